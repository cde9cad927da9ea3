//! The features, one in each module. The other modules are parts of a feature, or shared.

mod activities;
mod actors;
mod asks;
mod backups;
mod barriers;
mod bootstrap;
mod brokers;
mod clients;
mod deliveries;
mod encryption;
mod erasure;
mod export;
mod leader;
mod locks;
mod maintenance;
mod nodes;
mod postgres;
mod pressure;
mod queries;
mod read_models;
mod redundancy;
mod releases;
mod reminders;
mod repairs;
mod requests;
mod resource;
mod restores;
mod restoring;
mod ring;
mod schedules;
mod singletons;
mod sites;
mod speeches;
mod splits;
mod tells;
mod tenants;
mod tier;
mod transactions;
mod watches;
mod witness;
mod workflows;

use duractor_testkit::sim::SimBroker;

use super::{names::Name, run::Run, swarm::Feature};
use crate::scenarios::prelude::*;

pub(crate) fn create(name: Name, run: &Arc<Run>, rng: &mut Rng) -> Arc<dyn Feature> {
    match name {
        Name::Sites => Arc::new(sites::Sites::new(run, rng)),
        Name::Requests => Arc::new(requests::Requests::default()),
        Name::Releases => Arc::new(releases::Releases::default()),
        Name::Splits => Arc::new(splits::Splits),
        Name::Tenants => Arc::new(tenants::Tenants),
        Name::Transactions => Arc::new(transactions::Transactions::default()),
        Name::Deliveries => Arc::new(deliveries::Deliveries(ring::Ring::draw(run, rng))),
        Name::Activities => Arc::new(activities::Activities),
        Name::Workflows => Arc::new(workflows::Workflows),
        Name::Watches => Arc::new(watches::Watches::default()),
        Name::Actors => Arc::new(actors::Actors::default()),
        Name::Clients => Arc::new(clients::Clients::default()),
        Name::Reminders => Arc::new(reminders::Reminders::default()),
        Name::Locks => Arc::new(locks::Locks::default()),
        Name::Barriers => Arc::new(barriers::Barriers::new(run, rng)),
        Name::Singletons => Arc::new(singletons::Singletons::new(rng)),
        Name::Leader => Arc::new(leader::Leader::default()),
        Name::Schedules => Arc::new(schedules::Schedules::new(rng)),
        Name::Bootstrap => Arc::new(bootstrap::Bootstrap::new(rng)),
        Name::Queries => Arc::new(queries::Queries::default()),
        Name::Maintenance => Arc::new(maintenance::Maintenance::new(run, rng)),
        Name::Postgres => Arc::new(postgres::Postgres::new(rng)),
        Name::ReadModels => Arc::new(read_models::ReadModels::new(run, rng)),
        Name::Export => Arc::new(export::Export),
        Name::Erasure => Arc::new(erasure::Erasure::default()),
        Name::Backups => Arc::new(backups::Backups::new(run)),
        Name::Restores => Arc::new(restores::Restores),
        Name::Encryption => Arc::new(encryption::Encryption::new(run, rng)),
        Name::Tier => Arc::new(tier::Tier::new(run, rng)),
        Name::Nodes => Arc::new(nodes::Nodes),
        Name::Brokers => {
            Arc::new(brokers::Brokers(SimBroker::new(rng.next_u64()), Default::default()))
        }
        Name::Witness => Arc::new(witness::Witness::new(run, rng)),
    }
}
