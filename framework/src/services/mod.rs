//! Layer 9: features built on entities, such as transactions, locks, singletons and projections.
//!
//! A feature plugs into a node by implementing [`Service`](crate::runtime::service::Service). To
//! add one, write its module and add a line to [`all`]. `toy` is a complete example.

pub mod activity;
pub mod actor;
mod asks;
pub(crate) mod backup;
pub(crate) mod batch;
pub mod broker;
pub(crate) mod coordination;
pub mod erasure;
pub(crate) mod erasure_notice;
pub mod export;
pub(crate) mod inspect;
pub(crate) mod leader;
pub(crate) mod lineage;
mod moved_shards;
pub(crate) mod projection;
pub(crate) mod query;
mod recheck;
pub mod restore;
pub(crate) mod scan;
pub(crate) mod schedule;
pub(crate) mod schemas;
pub(crate) mod send;
pub(crate) mod singleton;
pub mod site;
pub mod store;
pub(crate) mod tables;
mod tier;
#[cfg(test)]
mod toy;
pub(crate) mod transaction;
mod wakeups;
pub mod watch;
pub mod workflow;

use crate::runtime::service::Services;

/// Creates the services of a node. They register their kinds and start their tasks in this order.
pub(crate) fn all() -> Services {
    Services(vec![
        Box::<coordination::CoordinationService>::default(),
        Box::new(transaction::TransactionService),
        Box::new(schedule::ScheduleService),
        Box::<erasure::ErasureService>::default(),
        Box::new(moved_shards::MovedShardService),
        Box::new(wakeups::WakeupService),
        Box::<schemas::SchemaService>::default(),
        Box::<site::SiteService>::default(),
        Box::new(lineage::LineageService),
        Box::<projection::ProjectionService>::default(),
        Box::<broker::BrokerService>::default(),
        Box::<singleton::SingletonService>::default(),
        Box::<actor::ActorService>::default(),
        Box::<leader::LeaderService>::default(),
        Box::new(query::QueryService),
        Box::new(watch::WatchService),
        Box::new(inspect::InspectService),
        Box::new(export::ExportService),
        Box::new(scan::ScanService),
        Box::new(send::SendService),
        Box::new(store::StoreService),
        Box::<backup::BackupService>::default(),
        Box::new(tier::TierService),
        Box::<activity::ActivityService>::default(),
        Box::new(asks::AskService),
        Box::new(workflow::WorkflowService),
        Box::<recheck::RecheckService>::default(),
        #[cfg(test)]
        Box::<toy::ToyService>::default(),
    ])
}

#[cfg(test)]
mod tests {
    use crate::runtime::{inbound::RateLimit, service::Declarations};

    #[test]
    fn core_names_no_service() {
        let core = [
            ("builder", include_str!("../node/builder.rs")),
            ("assembly", include_str!("../node/assemble.rs")),
            ("dispatcher", include_str!("../runtime/inbound.rs")),
            ("node context", include_str!("../runtime/node_context.rs")),
            ("node's entities", include_str!("../runtime/node_context/entities.rs")),
            ("node's shards", include_str!("../runtime/node_context/shards.rs")),
            ("router", include_str!("../sharding/router/mod.rs")),
        ];
        for (name, source) in core {
            let source = source.replace("services::all()", "");
            assert!(!source.contains("services::"), "the {name} imports a service");
        }
    }

    /// Clients of other releases rely on these names, and on nothing else being open to them.
    #[test]
    fn commands_keep_their_client_access_and_rate_limit() {
        let mut declared = Declarations::default();
        super::all().0.iter().for_each(|service| service.declare(&mut declared));
        let names = || declared.handlers.commands.iter().map(|(name, ..)| *name);
        let open_to = |kind| -> Vec<_> {
            let all = names().chain(["duractor.schemas.read", "duractor.schemas.append"]);
            let open = all.filter(|name| declared.client_commands.allows(kind, name));
            open.map(|name| name.trim_start_matches("duractor.")).collect()
        };
        assert_eq!(
            open_to("duractor.lock"),
            ["projection", "client-query", "keys", "schemas.read"]
        );
        assert_eq!(
            open_to("order"),
            [
                "transact",
                "follow-tells",
                "stale-read",
                "projection",
                "client-query",
                "keys",
                "watch",
                "schemas.read"
            ]
        );
        let exempt = declared.handlers.commands.iter().filter(|it| it.1 == RateLimit::Exempt);
        let exempt: Vec<_> = exempt.map(|(name, ..)| *name).collect();
        assert_eq!(
            exempt,
            [
                "duractor.transact",
                "duractor.follow-tells",
                "duractor.adopt-wakeups",
                "duractor.watch",
                "duractor.await-workflow"
            ]
        );
    }
}
