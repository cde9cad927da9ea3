//! Sites: clusters that replicate one application's data to each other.
//!
//! One site is the primary, and the others are standbys. The `duractor-backup` crate runs the
//! replication. Entities whose kind is [`multi_site`](crate::EntitySettings::multi_site) accept
//! commands at every site; [`Counter`], [`OrSet`] and [`Register`] help their states to converge.

mod admission;
mod changes;
mod erase;
mod merge;
mod role;
mod runtime;
pub(crate) mod stale_read;
mod watch;

use std::sync::Arc;

use duractor_journal::ShardId;

use self::{role::SiteStream, watch::SiteWatch};
use crate::{
    cluster::model::readiness::NotReady,
    config::{Config, SiteSection},
    runtime::{
        error::NodeError,
        inbound::RateLimit,
        kind::Kind,
        metrics::{collect::Collected, names, series::Value},
        node_context::NodeContext,
        service::{Declarations, Service, Starting, Startup},
    },
    services::erasure::state::ErasureState,
    sharding::router::ClientAccess,
};
pub use crate::{
    cluster::model::site::SiteRole,
    entity::multi_site::{
        crdt::{Counter, OrSet, Register},
        stamp::{EventOrigin, VersionVector},
    },
};

/// The node's side of the replication, for `duractor-backup` and the test kit. Not public API.
#[doc(hidden)]
pub mod internal {
    pub use super::{
        changes::{Deletion, ShardChanges, SystemChanges},
        role::SiteStream,
        runtime::SiteRuntime,
        watch::SiteHooks,
    };
    pub use crate::{
        cluster::model::site::{PrimaryTerm, SiteLineage, SiteRecord},
        entity::multi_site::stamp::{Clock, MULTI_SITE_TAG, Replica, Stamp},
    };
}

#[derive(Default)]
pub(crate) struct SiteService {
    pub(crate) settings: Option<SiteSection>,
    watch: Arc<SiteWatch>,
}

impl Service for SiteService {
    fn configure(&mut self, config: &Config) {
        self.settings.get_or_insert_with(|| config.site.clone());
    }

    fn declare(&self, node: &mut Declarations) {
        node.state(self.watch.clone());
        node.admission = Some(self.watch.clone());
        node.command(ClientAccess::Denied, RateLimit::Counted, runtime::inbound);
        node.command(ClientAccess::ApplicationEntities, RateLimit::Counted, stale_read::inbound);
        node.metrics.push(metrics);
        node.split.pinned.push(|shard, map| match shard {
            ShardId(0) => {
                let streams = SiteStream::ALL.iter().map(|stream| stream.entity(map));
                streams.chain([role::promotion_entity(map)]).collect()
            }
            _ => Ok(Vec::new()),
        });
    }

    fn check(&mut self, declared: &Declarations) -> Result<(), NodeError> {
        let multi_site = declared.kinds.iter().filter(|kind| kind.entity.settings().multi_site);
        self.watch.multi_site_kinds.get_or_init(|| multi_site.map(Kind::name).collect());
        Ok(())
    }

    fn attach(&mut self, node: &Startup) {
        node.shared.state::<ErasureState>().sites.get_or_init(|| self.watch.clone());
        let settings = self.settings.take().or_else(|| Some(node.config()?.site.clone()));
        self.watch.set_up(settings.unwrap_or_default());
    }

    fn check_attached(&self, _: &NodeContext) -> Result<(), NotReady> {
        let is_attached = self.watch.hooks.get().is_some_and(|hooks| hooks.strong_count() > 0);
        if !is_attached && !self.watch.settings().name.is_empty() {
            let component = "the replication between sites";
            return Err(NotReady::MissingComponent { setting: "site.name", component });
        }
        Ok(())
    }

    fn prepare<'a>(&'a mut self, node: &'a mut Startup) -> Starting<'a> {
        Box::pin(async move {
            match role::refresh(&node.shared).await {
                // A node with a router may lack the replica, and reads the role at each claim.
                Err(error) if node.shared.router.is_none() => Err(error.into()),
                _ => Ok(()),
            }
        })
    }
}

fn metrics(out: &mut Collected, shared: &NodeContext) {
    let site = shared.site();
    let Some(hooks) = site.hooks.get().and_then(|hooks| hooks.upgrade()) else { return };
    let (lag, problems) = hooks.readings();
    out.gauge(names::SITE_PRIMARY, site.is_primary());
    out.gauge(names::SITE_FENCED, site.role() == SiteRole::Fenced);
    out.add(names::SITE_LAG, Value::Gauge(lag.as_secs_f64()));
    out.gauge(names::SITE_PROBLEMS, problems);
}
