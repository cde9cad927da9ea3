//! Watching one entity: a live stream of its committed events, or of its state.
//!
//! Start with [`EntityRef::watch`](crate::EntityRef::watch) or
//! [`EntityRef::watch_state`](crate::EntityRef::watch_state). A [client](crate::client::ClientRef)
//! has the same methods.

mod cursor;
mod items;
mod node;
mod owner;
pub(crate) mod reader;
mod stream;
pub(crate) mod wire;

pub use self::{cursor::WatchCursor, stream::Watch};

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::{
    runtime::{
        inbound::RateLimit,
        metrics::names,
        service::{Declarations, Service},
    },
    sharding::router::ClientAccess,
};

/// The number of records that this node has read from its journal for watchers.
#[derive(Default)]
struct Replayed(AtomicU64);

pub(super) struct WatchService;

impl Service for WatchService {
    fn declare(&self, node: &mut Declarations) {
        node.command(ClientAccess::ApplicationEntities, RateLimit::Exempt, owner::answer);
        node.state(reader::Limits::default());
        node.state(Replayed::default());
        node.metrics.push(|out, shared| {
            out.gauge(names::WATCHED, shared.feeds.count() as u64);
            out.counter(names::WATCH_REPLAYED, shared.state::<Replayed>().0.load(Relaxed));
        });
    }
}
