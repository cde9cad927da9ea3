//! A replicated, typed key-value store, for data that needs no events of its own.
//!
//! Implement [`Storable`], register the type with [`NodeBuilder::store`](crate::NodeBuilder::store),
//! and get a [`Store`] from [`Node::store`](crate::Node::store) or
//! [`Client::store`](crate::Client::store). Each key is an entity, so backups, exports, erasure and
//! the admin API work as for any other kind.

pub(crate) mod backend;
mod cache;
mod chunks;
mod commands;
mod entity;
mod error;
mod event;
mod handle;
mod list;
mod read;
mod scope;
mod state;
mod sweep;
mod transaction;
mod value;
mod write;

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
