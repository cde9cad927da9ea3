//! A replicated, typed key-value store, for data that needs no events of its own.
//!
//! Implement [`Storable`], register the type with [`NodeBuilder::store`](crate::NodeBuilder::store),
//! and get a [`Store`] from [`Node::store`](crate::Node::store) or
//! [`Client::store`](crate::Client::store). Each key is an entity, so backups, exports, erasure and
//! the admin API work as for any other kind.

pub(crate) mod backend;
mod cache;
mod chunks;
pub(crate) mod commands;
mod entity;
mod error;
mod event;
mod handle;
mod list;
mod read;
mod scope;
mod state;
mod sweep;
pub(crate) mod totals;
mod transaction;
mod value;
mod write;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use self::totals::Stores;
pub use self::{
    cache::{CacheOptions, CacheStats},
    entity::StoreEntity,
    error::StoreError,
    event::{InternalEvent, StoreEvent},
    handle::Store,
    list::StorePage,
    state::LargeValue,
    transaction::StoreTransaction,
    value::{MAX_VALUE_BYTES, Storable, Version, Versioned},
    write::StoreWrite,
};
use crate::runtime::{
    metrics::names,
    service::{Declarations, Service},
};

/// The service of the state that all stores share. Each store's kind is the application's.
pub(super) struct StoreService;

impl Service for StoreService {
    fn declare(&self, node: &mut Declarations) {
        node.state(Arc::<Stores>::default());
        node.metrics.push(|out, shared| {
            let stores = shared.state::<Arc<Stores>>();
            out.counter(names::CACHE_HITS, stores.hits.load(Relaxed));
            out.counter(names::CACHE_MISSES, stores.misses.load(Relaxed));
            out.counter(names::CACHE_INVALIDATIONS, stores.invalidations.load(Relaxed));
            out.counter(names::CACHE_EVICTIONS, stores.evictions.load(Relaxed));
            out.gauge(names::CACHE_ENTRIES, stores.entries.load(Relaxed));
            out.gauge(names::CACHE_BYTES, stores.bytes.load(Relaxed));
        });
    }
}
