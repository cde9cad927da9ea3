//! Watching one entity: a live stream of its committed events, or of its state.
//!
//! Start with [`EntityRef::watch`](crate::EntityRef::watch) or
//! [`EntityRef::watch_state`](crate::EntityRef::watch_state). A [client](crate::client::ClientRef)
//! has the same methods. A [`Subscription`] streams the entity's live output, which is never stored.

mod cursor;
mod items;
mod live;
mod node;
mod owner;
pub(crate) mod reader;
mod stream;
pub(crate) mod wire;

pub use self::{
    cursor::WatchCursor,
    live::{Live, Source, Subscription},
    stream::Watch,
};

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::{
    runtime::{
        inbound::RateLimit,
        live::Outputs,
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
        node.state(Arc::<Outputs>::default());
        node.metrics.push(|out, shared| {
            out.gauge(names::WATCHED, shared.feeds.count() as u64);
            out.counter(names::WATCH_REPLAYED, shared.state::<Replayed>().0.load(Relaxed));
        });
    }
}
