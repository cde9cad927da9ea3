//! Durable, event-sourced actors for Rust.
//!
//! An *entity* has a key, a state and a set of commands that it handles. The changes that a command
//! makes are written as *events* before any reply is sent. After a crash, the entity recovers its
//! state from those events.
//!
//! ```
//! use duractor::prelude::*;
//!
//! #[derive(Event)]
//! enum Changed {
//!     Added { by: i64 },
//! }
//!
//! #[derive(Command)]
//! #[command(reply = i64)]
//! struct Add {
//!     by: i64,
//! }
//!
//! #[derive(Command)]
//! #[command(reply = i64)]
//! struct Get;
//!
//! struct Counter;
//!
//! impl EventSourced for Counter {
//!     const KIND: &'static str = "counter";
//!     type State = i64;
//!     type Event = Changed;
//!     type Commands = (Add, Get);
//!
//!     fn apply(state: &mut i64, event: &Changed) {
//!         let Changed::Added { by } = event;
//!         *state += by;
//!     }
//! }
//!
//! impl Handle<Add> for Counter {
//!     fn handle(&self, _: &i64, add: Add, _: &Context) -> Effect<Self, i64> {
//!         Effect::persist(Changed::Added { by: add.by }).reply(|state| *state)
//!     }
//! }
//!
//! impl Handle<Get> for Counter {
//!     fn handle(&self, state: &i64, _: Get, _: &Context) -> Effect<Self, i64> {
//!         Effect::reply(*state)
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let data = dir.path();
//! let node = Node::builder(data).register(Counter).start().await?;
//! let counter = node.entity::<Counter>("one")?;
//! assert_eq!(counter.ask(Add { by: 2 }).await?, 2);
//! assert_eq!(counter.ask(Get).await?, 2);
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! A handler that does not reply fails to compile:
//!
//! ```compile_fail,E0308
//! # use duractor::prelude::*;
//! # #[derive(Event)] enum Changed { Added { by: i64 } }
//! # #[derive(Command)] #[command(reply = i64)] struct Add { by: i64 }
//! # struct Counter;
//! # impl EventSourced for Counter {
//! #     const KIND: &'static str = "counter";
//! #     type State = i64;
//! #     type Event = Changed;
//! #     type Commands = (Add,);
//! #     fn apply(_: &mut i64, _: &Changed) {}
//! # }
//! impl Handle<Add> for Counter {
//!     fn handle(&self, _: &i64, add: Add, _: &Context) -> Effect<Self, i64> {
//!         Effect::persist(Changed::Added { by: add.by })
//!     }
//! }
//! ```
//!
//! # Where to look
//!
//! | To | See |
//! |---|---|
//! | define an entity | [`EventSourced`], [`Handle`], [`Effect`]; [`DurableState`] to store only the latest state |
//! | define its events and commands | [`Event`] and [`event`], [`Command`]; [`golden`] and [`golden_state`] to test their encoding |
//! | send commands | [`Node::entity`], [`EntityRef`], [`Ask`] |
//! | send commands from a process outside the cluster | [`Client`] |
//! | attach a correlation id or a trace context to commands and events | [`Metadata`], [`Tracer`] |
//! | keep values by key, without events | [`store::Store`] |
//! | list all entities of a kind | [`Node::keys`] |
//! | build a read model over all entities of a kind | [`Projection`], [`NodeBuilder::projection`] |
//! | keep the entities of different customers apart | [`Tenant`], [`Node::tenant`] |
//! | run one task, or a fixed number of tasks, across the cluster | [`NodeBuilder::singleton`], [`NodeBuilder::workers`] |
//! | run a task on a schedule | [`NodeBuilder::scheduled`], [`Schedule`] |
//! | run work only on the leader | [`Leader`], [`NodeBuilder::leader_handler`] |
//! | react to failures and other changes in the cluster | [`Node::events`] |
//! | use distributed locks | [`Node::lock`], [`Guard`]; [`Semaphore`], [`Barrier`], [`Session`] |
//! | check whether a failed command took effect, and whether to retry | [`AskError::commit_status`], [`AskError::is_transient`] |
//! | configure limits and snapshots | [`EntitySettings`], [`NodeBuilder`] |
//! | check that simulation tests reach a rare code path | [`sometimes!`] |
//!
//! # How a command is processed
//!
//! `ask` puts the command in the entity's mailbox and wakes or starts the entity's actor. If
//! another node of the cluster runs the entity, the command is first routed to that node.
//!
//! The actor handles the command against a state that includes uncommitted events, applies the new
//! events, and submits them to the journal immediately. It then takes the next command without
//! waiting for the commit. Once the journal has committed the events, their replies, side effects,
//! timers and snapshots are released.
//!
//! If the journal rejects the events, the incarnation is dropped together with all uncommitted
//! changes. The next incarnation recovers from the journal and continues with the queued commands.

// The source has ten layers, and each imports only those before it: support, codec, entity, net,
// config, cluster, sharding, runtime, services, node.

// Lets derive-generated `::duractor` paths resolve inside this crate.
extern crate self as duractor;
#[macro_use(planted)]
extern crate duractor_journal;

pub mod cluster;
pub mod codec;
pub mod config;
mod entity;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod net;
mod node;
mod runtime;
mod services;
mod sharding;
mod support;
#[doc(hidden)]
pub mod testing;

pub use cluster::model::load;
#[doc(inline)]
pub use codec::{command, event, json};
pub use net::link;
pub use node::client::transaction::ClientTransaction;
pub use services::{batch::AskBatch, export, store};
pub use services::{erasure, inspect, restore, site};
#[cfg(feature = "planted")]
#[doc(hidden)]
pub use support::planted;

pub use codec::{
    CodecError, Payload, Schema, SchemaError, Shape,
    catalog::SchemaConflict,
    check_schemas,
    command::{Command, decode_reply, encode_reply},
    event::{Event, Upcast},
    json::Json,
    shape::render::RenderError,
};
pub use entity::golden::{golden, golden_command, golden_reply, golden_state};

pub use cluster::model::{lineage::Lineage, readiness::NotReady};
pub use entity::{
    context::{Context, SideEffectContext},
    delivery_outcome::{DeliveryError, Outcome},
    durable_state::{DurableState, Replace, Replaced},
    effect::{Effect, EffectBuilder, Handle, Persist},
    erased_effect::BoxError,
    error::AskError,
    event_sourced::{CommandSet, EventSourced},
    metadata::{Metadata, MetadataError},
    pending_work::{PendingDelivery, PendingReminder, PendingWork},
    settings::{EntitySettings, Eviction},
    trace::{TraceContext, Tracer},
};
pub use node::{
    Node, NodeBuilder,
    client::{Client, ClientAsk, ClientRef},
    events::{
        ClusterHealth, InvalidNodeEventId, NodeEvent, NodeEventId, NodeEventKind, NodeEvents,
    },
    tenant::{TenantClient, TenantNode},
};
#[doc(hidden)]
pub use runtime::backup_hooks::{BackupHooks, BackupReadings};
pub use runtime::{
    actor::past::AsOf,
    command_counters::CommandStats,
    encryption::EncryptionStatus,
    entity_ref::{Ask, AskStale, EntityRef, Stale},
    error::NodeError,
    history::RecordedEvent,
};
pub use services::{
    coordination::{
        Barrier, CoordinationError, Guard, HolderInfo, Lock, MAX_PARTIES, MAX_PERMITS, Semaphore,
        Session, SessionId, SessionOptions,
    },
    leader::{Forward, Leader, LeaderCall, LeaderError, LeaderInfo, Leadership},
    projection::{
        Batch, Chunk, Committed, ConsistencyToken, DeadLetter, Deletion, FailurePolicy,
        InvalidToken, Projection, ProjectionError, ProjectionName, ProjectionPhase, ProjectionSpec,
        ProjectionStatus, Projections, Resume, Sink, SinkError, Worker, WorkerStatus,
    },
    query::{
        change::{Action, Change},
        cursor::EventCursor,
        entity::PastState,
        error::QueryError,
        events::{Events, Update},
        selection::EventQuery,
    },
    schedule::{Occurrence, Schedule},
    schemas::{SchemaFile, SchemaFileError, StoredSchemas},
    singleton::Singleton,
    transaction::{ReplyKey, Transaction, TransactionError, TransactionReplies, Veto},
};

pub use duractor_derive::{Command, Event, Payload};
#[doc(inline)]
pub use duractor_journal::encryption;
pub use duractor_journal::{
    Ack, CommitStatus, EntityId, Env, InvalidTenant, Journal, JournalError, Member, NodeId,
    Position, RequestId, Seq, ShardId, ShardMap, Tenant, Timestamp, env::Clock,
};
pub use duractor_snapshot::SnapshotStore;

// The former name. A deprecated type alias would break `use TookEffect::*`.
#[doc(hidden)]
pub use duractor_journal::CommitStatus as TookEffect;

// Former names.
#[doc(hidden)]
#[allow(deprecated, reason = "re-exports the aliases")]
pub use self::{
    entity::{
        context::SideContext,
        delivery_outcome::Undelivered,
        effect::Unanswered,
        erased_effect::SideError,
        pending_work::{FollowUps, SetReminder},
    },
    runtime::{command_counters::LedgerCounts, history::Recorded},
    services::transaction::{Done, Ticket},
};

/// The values that [`Node::metrics`] and [`Node::traffic`] return.
pub mod monitoring {
    pub use duractor_journal::Histogram;

    pub use crate::runtime::metrics::{
        recorder::TARGET,
        series::{Series, Traffic, Value},
    };
}

/// The types and traits needed to define an entity.
pub mod prelude {
    pub use crate::{
        AskError, Command, Context, Effect, EntityRef, EntitySettings, Event, EventSourced, Handle,
        Node, NodeBuilder, Persist,
    };
}

/// Items used by derive-generated code. Not public API.
#[doc(hidden)]
pub mod __private {
    pub use crate::codec::{
        Decoder, Encoder,
        declare::CommandLayout,
        event::upcast,
        shape::layout::{Field, Fields, Layout, Style},
        unknown,
    };
    pub use bytes::Bytes;
    pub use std::{
        convert::From,
        option::Option::{self, Some},
        primitive::{str, u8, u16},
        result::Result::{self, Err, Ok},
        vec::Vec,
    };
}

#[doc(hidden)]
pub use runtime::backup_hooks::sessions_entity as backup_sessions_entity;
