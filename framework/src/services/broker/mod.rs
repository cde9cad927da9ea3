//! Records from a message broker, and events for one.
//!
//! A [`Source`] turns each record of a topic into a command, which takes effect exactly once and in
//! order for its entity. A [`Publisher`] is a projection's sink that sends events to a topic, at
//! least once. Both use a [`Broker`]: the crate `duractor-brokers` has those for Kafka and NATS
//! JetStream, and the test kit has a simulated one.
//!
//! [`Node::sources`](crate::Node::sources) shows and steers the sources.

mod attendance;
mod client;
mod dead_letters;
mod handle;
mod metrics;
mod position;
mod progress;
mod publisher;
mod reader;
mod receiver;
mod source;
mod window;
mod worker;

use std::{collections::BTreeSet, sync::Arc};

pub use self::{
    client::{Bounds, Broker, BrokerError, BrokerFuture, Fetched, Message, Record},
    handle::{DeadRecord, PartitionStatus, Seek, SourceError, SourceStatus, Sources},
    publisher::{Publisher, publish},
    source::{Route, Source},
};
pub(crate) use self::{progress::SourceProgress, worker::workers};
use crate::{
    codec::{
        Shape,
        catalog::{NO_KIND, Role, Subject},
        declare::declared,
    },
    runtime::{
        error::NodeError,
        inbound::RateLimit,
        service::{Declarations, Service},
    },
    sharding::router::ClientAccess,
};

#[derive(Default)]
pub(crate) struct BrokerService {
    pub(crate) sources: Vec<Arc<Source>>,
}

impl Service for BrokerService {
    fn declare(&self, node: &mut Declarations) {
        node.kind(SourceProgress::default());
        node.shapes.extend(self.sources.iter().map(|source| {
            let subject = Subject::Source { name: source.name.clone() };
            declared(NO_KIND, subject, Shape::of::<()>(), Role::Payload)
        }));
        node.state(metrics::LocalSources::new(self.sources.clone()));
        node.command(ClientAccess::Denied, RateLimit::Counted, receiver::answer);
        node.metrics.push(metrics::collect);
    }

    fn check(&mut self, declared: &Declarations) -> Result<(), NodeError> {
        let mut names = BTreeSet::new();
        if let Some(source) = self.sources.iter().find(|it| !names.insert(&it.name)) {
            let reason = "another source has this name; set one with `Source::name`".to_owned();
            return Err(NodeError::InvalidSource { name: source.name.clone(), reason });
        }
        self.sources.iter().try_for_each(|source| source.check(&declared.kinds))
    }
}
