//! Queries: streams of events, earlier states, and the keys of a kind.

pub(crate) mod change;
pub(crate) mod cursor;
pub(crate) mod entity;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod gaps;
pub(crate) mod keys;
mod lane;
pub(crate) mod listing;
mod live;
mod matcher;
pub(crate) mod merge;
pub(crate) mod owner;
pub(crate) mod progress;
pub(crate) mod reader;
pub(crate) mod selection;
pub(crate) mod source;
mod states;
pub(crate) mod wire;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use self::wire::{ClientRead, NodeRead};
use crate::{
    codec::command::Command,
    runtime::{
        actor::unread::DeletionRecorder,
        inbound::RateLimit,
        metrics::names,
        service::{Declarations, Service},
    },
    sharding::router::ClientAccess,
};

/// A node's counters of queries.
#[derive(Default)]
struct QueryCounters {
    /// The number of changes that event queries on this node yielded.
    yielded: AtomicU64,
    /// The number of records that this node read as an owner for other readers.
    sent: AtomicU64,
}

pub(super) struct QueryService;

impl Service for QueryService {
    fn declare(&self, node: &mut Declarations) {
        for (name, clients) in
            [(NodeRead::NAME, ClientAccess::Denied), (ClientRead::NAME, ClientAccess::AllEntities)]
        {
            node.raw_command(name, clients, RateLimit::Counted, Box::new(owner::inbound));
        }
        node.command(ClientAccess::AllEntities, RateLimit::Counted, keys::inbound);
        node.command(ClientAccess::Denied, RateLimit::Counted, keys::inbound_stored);
        node.state(QueryCounters::default());
        node.state(live::Scouts::default());
        node.state(DeletionRecorder(gaps::record));
        node.metrics.push(|out, shared| {
            let counters = shared.state::<QueryCounters>();
            out.counter(names::QUERY_YIELDED, counters.yielded.load(Relaxed));
            out.counter(names::QUERY_SENT, counters.sent.load(Relaxed));
        });
    }
}
