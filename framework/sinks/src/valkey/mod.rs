//! A cache of entity states in Valkey or Redis.
//!
//! [`Valkey::cache`] creates a [`StateCache`] for one kind of entity. Register its
//! [projection](StateCache::projection) on every node, and read it from any process.
//!
//! The page `docs/guides/sinks.md` has an example and describes the keys.

mod cache;
mod fold;
mod keys;
mod scripts;
mod sentinel;
mod server;
mod sink;

pub use cache::StateCache;
pub use server::{CacheError, Valkey};
