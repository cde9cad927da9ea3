//! Layer 8: running entities.
//!
//! A command waits in a `mailbox` until the entity's `actor` handles it. The `supervisor` spawns
//! these actors and passivates entities, and the `ownership_watcher` stops them when the node loses
//! their shard. Features plug in as a `service`, and no module of this layer imports one.

pub(crate) mod actor;
pub(crate) mod all_voters;
pub(crate) mod backup_hooks;
pub(crate) mod clock_watch;
pub(crate) mod command_counters;
pub(crate) mod dispatch;
pub(crate) mod encryption;
pub(crate) mod entity_ref;
pub(crate) mod erased_tenants;
pub(crate) mod error;
pub(crate) mod failing_work;
pub(crate) mod feeds;
pub(crate) mod handoff;
pub(crate) mod history;
pub(crate) mod idle_tracker;
pub(crate) mod imported_work;
pub(crate) mod inbound;
pub(crate) mod kind;
pub(crate) mod lineage_watch;
pub(crate) mod live;
pub(crate) mod mailbox;
pub(crate) mod memory_budget;
pub(crate) mod metrics;
pub(crate) mod node_context;
pub(crate) mod observed;
pub(crate) mod ownership_watcher;
pub(crate) mod quarantine_log;
pub(crate) mod readers;
pub(crate) mod recent_commands;
pub(crate) mod registry;
pub(crate) mod remote_inspect;
pub(crate) mod replica_cache;
pub(crate) mod sending;
pub(crate) mod service;
pub(crate) mod split;
pub(crate) mod stale_read;
pub(crate) mod stored_reply;
pub(crate) mod supervisor;
pub(crate) mod system_commands;
pub(crate) mod tenant_limiter;
pub(crate) mod wakeups;
pub(crate) mod watchdog;
pub(crate) mod write_gate;
