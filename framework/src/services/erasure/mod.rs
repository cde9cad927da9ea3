//! Erasure: removing an entity's data from every node, for example to honor a person's request.
//!
//! [`Node::erase`](crate::Node::erase) commits an erasure. From then on, commands to the entity
//! fail with [`AskError::Erased`](crate::AskError::Erased). Every node then removes the data from
//! its files in the background, and [`ErasureStatus`] shows when all have. `docs/guides/deleting.md` lists
//! what remains.

// | Module | Contents |
// |---|---|
// | `model`, `wire` | the public types, and the messages between nodes |
// | `register` | the events of a shard's register, and their sum in memory |
// | `service` | a node's state |
// | `request`, `caller` | committing an erasure on the owner, and asking for it |
// | `copied` | repeating the erasures of another site |
// | `tenant` | erasing all entities of a tenant |
// | `references` | removing the key from wakeup indexes and transaction coordinators |
// | `owner` | taking a shard's erasures through their stages |
// | `purge` | removing the data from this node's files |
// | `task` | running `owner` and `purge` when there is work |
pub(crate) mod caller;
pub(crate) mod copied;
mod model;
mod owner;
mod purge;
mod references;
mod register;
pub(crate) mod request;
pub(crate) mod service;
pub(crate) mod task;
pub(crate) mod tenant;
pub(crate) mod wire;

pub use duractor_journal::erasure::{Erasure, is_erased, record, record_all};
pub use model::{EraseError, ErasureStage, ErasureStatus, PendingNode, TenantErasure};
