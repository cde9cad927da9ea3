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
//! struct Counter;
//!
//! #[entity(kind = "counter")]
//! impl Counter {
//!     fn apply(total: &mut i64, Changed::Added { by }: &Changed) {
//!         *total += by;
//!     }
//!
//!     #[command]
//!     fn add(by: i64) -> Effect<Self, i64> {
//!         Self::persist(Changed::Added { by }).reply(|total| *total)
//!     }
//!
//!     #[command]
//!     fn get(total: &i64) -> i64 {
//!         *total
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let data = dir.path();
//! let node = Node::builder(data).register(Counter).start().await?;
//! let counter = node.entity::<Counter>("one")?;
//! assert_eq!(counter.add(2).await?, 2);
//! assert_eq!(counter.get().await?, 2);
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Where to look
//!
//! The [`prelude`] has all that the example above uses. The last column names the module that has
//! the related types.
//!
//! ## Entities
//!
//! | To | Start with | More in |
//! |---|---|---|
//! | define an entity | [`#[entity]`](macro@entity), [`Effect`] | [`entities`] |
//! | implement an entity's traits by hand | [`EventSourced`], [`Handle`] | [`entities`] |
//! | store only an entity's latest state | [`DurableState`] | [`entities`] |
//! | define events and commands, and change them later | [`Event`], [`Command`] | [`codec`] |
//! | test that a release reads the data of earlier ones | [`SchemaFile`] | [`schema`] |
//! | send a command | [`Node::entity`], [`EntityRef`] | [`entities`] |
//! | send a command from outside the cluster | [`Client`] | [`client`] |
//! | handle an entity's own error | [`CommandError`] | |
//! | decide whether to retry a failed command | [`AskError::commit_status`], [`AskError::is_transient`] | |
//! | attach a correlation id or a trace context | [`Metadata`], [`Tracer`](entities::Tracer) | [`entities`] |
//! | reply with another entity's answer | [`Effect::ask`] | [`entities`] |
//! | keep state that is never stored | [`Context::unstored`] | |
//! | change several entities atomically | [`Node::transaction`] | [`transaction`] |
//! | keep the entities of different customers apart | [`Node::tenant`] | [`tenant`] |
//! | check that simulation tests reach a rare code path | [`sometimes!`] | |
//!
//! ## Services
//!
//! | To | Start with | More in |
//! |---|---|---|
//! | call an outside system | [`NodeBuilder::activity`] | [`activity`] |
//! | reply with the result of such a call | [`Effect::wait_for`] | [`activity`] |
//! | write a long process as an async function | [`NodeBuilder::workflow`] | [`workflow`] |
//! | keep values by key, without events | [`Store`](store::Store) | [`store`] |
//! | follow one entity as it changes | [`EntityRef::watch`] | [`watch`] |
//! | stream values that are never stored | [`Subscription`](watch::Subscription) | [`watch`] |
//! | list entities, or read stored events and past states | [`Node::keys`], [`EventQuery`](query::EventQuery) | [`query`] |
//! | build a read model | [`NodeBuilder::projection`] | [`projection`] |
//! | read commands from a broker, or publish events to one | [`NodeBuilder::source`] | [`broker`] |
//! | run one task, or a fixed number, across the cluster | [`NodeBuilder::singleton`], [`NodeBuilder::workers`] | [`coordination`] |
//! | run a task on a schedule, or only on the leader | [`NodeBuilder::scheduled`], [`NodeBuilder::leader_handler`] | [`coordination`] |
//! | use distributed locks | [`Node::lock`] | [`coordination`] |
//! | run a ractor actor as a singleton | [`NodeBuilder::singleton_actor`] | [`actor`] |
//!
//! ## Operations
//!
//! | To | Start with | More in |
//! |---|---|---|
//! | configure and start a node | [`Node::builder`], [`Node::clustered`], [`EntitySettings`] | [`config`] |
//! | add, drain and remove nodes | [`Node::cluster`] | [`cluster`] |
//! | read metrics, and react to failures | [`Node::metrics`], [`Node::events`] | [`monitoring`] |
//! | inspect entities without their Rust types | [`Node::inspect`] | [`inspect`] |
//! | erase a person's data | [`EntityRef::erase`] | [`erasure`] |
//! | export and import events | [`Node::export`] | [`export`] |
//! | encrypt stored data | [`Keyring`](encryption::Keyring) | [`encryption`] |
//! | replicate to another cluster | [`NodeBuilder::site`] | [`site`] |
//! | supply your own journal, transport or restore | [`Journal`] | [`storage`], [`link`], [`restore`] |
//!
//! ## Other crates
//!
//! | To | Add |
//! |---|---|
//! | test entities, and simulate clusters under faults | `duractor-testkit` |
//! | serve the admin API, the dashboard and Prometheus metrics | `duractor-admin` |
//! | serve entities over HTTP | `duractor-gateway` |
//! | keep read models in redb, PostgreSQL or Valkey | `duractor-sinks` |
//! | connect to Kafka or NATS JetStream | `duractor-brokers` |
//! | back up to object storage | `duractor-backup` |
//! | store the events in PostgreSQL | `duractor-postgres` |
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

// The root documents only what nearly every application uses. Add other items to a module.
pub use codec::{command::Command, event::Event};
#[doc = include_str!("entity/attribute.md")]
pub use duractor_derive::entity;
pub use duractor_derive::{Command, Event, Payload};
#[doc(inline)]
pub use duractor_journal::{CommitStatus, EntityId, RequestId, Seq, Timestamp, encryption};
pub use entity::{
    caller::CommandError,
    context::Context,
    durable_state::DurableState,
    effect::{Effect, Handle, Persist},
    erased_effect::BoxError,
    error::AskError,
    event_sourced::EventSourced,
    settings::EntitySettings,
};
pub use net::link;
pub use node::{Node, NodeBuilder};
pub use runtime::{entity_ref::EntityRef, error::NodeError};
pub use services::{
    activity, actor, broker, erasure, export, restore, site, store, watch, workflow,
};

/// Inspecting and repairing entities by name, without their Rust types: states, events, tables,
/// commands, quarantines, deliveries, locks, singletons, schedules and transactions.
///
/// Start with [`Node::inspect`]. The admin API is built on this module.
pub mod inspect {
    pub use crate::{
        codec::shape::columns::ColumnType,
        services::{
            inspect::*,
            send::{Dispatch, SendOutcome, Sent},
            tables::{Column, RowFilter, Table, TableContents, TableWarning},
        },
    };
}

/// Sending commands from a process that is not a member of the cluster.
pub mod client {
    pub use crate::node::client::{Client, ClientAsk, ClientRef, transaction::ClientTransaction};
}

/// Locks, semaphores, barriers, singletons, schedules and the cluster leader.
pub mod coordination {
    pub use crate::services::{
        coordination::{
            Barrier, CoordinationError, Guard, HolderInfo, Lock, MAX_PARTIES, MAX_PERMITS,
            Semaphore, Session, SessionId, SessionOptions,
        },
        leader::{Forward, Leader, LeaderCall, LeaderError, LeaderInfo, Leadership},
        schedule::{Occurrence, Schedule},
        singleton::Singleton,
    };
}

/// The less common types for defining entities and sending commands to them.
pub mod entities {
    #[doc(inline)]
    pub use crate::__commands as commands;
    pub use crate::{
        entity::{
            answer::Answered,
            caller::{Recipient, TryAsk},
            context::SideEffectContext,
            delivery_outcome::{DeliveryError, Outcome},
            durable_state::{Replace, Replaced},
            effect::EffectBuilder,
            event_sourced::CommandSet,
            metadata::{Metadata, MetadataError},
            pending_work::{PendingCall, PendingDelivery, PendingReminder, PendingWork},
            settings::Eviction,
            trace::{TraceContext, Tracer},
        },
        runtime::entity_ref::{Ask, AskStale, Stale},
        services::batch::AskBatch,
    };
}

/// A node's metrics, status and events.
pub mod monitoring {
    pub use duractor_journal::Histogram;

    pub use crate::{
        node::events::{
            ClusterHealth, InvalidNodeEventId, NodeEvent, NodeEventId, NodeEventKind, NodeEvents,
        },
        runtime::{
            command_counters::CommandStats,
            encryption::EncryptionStatus,
            metrics::{
                recorder::TARGET,
                series::{Series, Traffic, Value},
            },
            recent_commands::{RecentCommands, SampledCommand},
        },
    };
}

/// Projections, which feed events to read models and other sinks.
pub mod projection {
    pub use crate::services::projection::{
        Batch, Chunk, Committed, ConsistencyToken, DeadLetter, Deletion, FailurePolicy,
        InvalidToken, Projection, ProjectionError, ProjectionName, ProjectionPhase, ProjectionSpec,
        ProjectionStatus, Projections, Resume, Sink, SinkError, SinkRows, SinkTable, Worker,
        WorkerStatus,
    };
}

/// Reading stored events and past states.
pub mod query {
    pub use crate::services::scan::{EntityState, States};
    pub use crate::{
        runtime::{actor::past::AsOf, history::RecordedEvent},
        services::query::{
            change::{Action, Change},
            cursor::EventCursor,
            entity::PastState,
            error::QueryError,
            events::{Events, Update},
            selection::EventQuery,
        },
    };
}

/// Checks that a release can still read the events, commands and states of earlier ones.
pub mod schema {
    pub use crate::{
        codec::{
            catalog::{SchemaConflict, UnstorableType},
            shape::render::RenderError,
            stored_name::StoredName,
        },
        entity::golden::{golden, golden_command, golden_reply, golden_state},
        services::schemas::{SchemaFile, SchemaFileError, StoredSchemas},
    };
}

/// The journal, the snapshot store and the environment on which a node runs.
pub mod storage {
    pub use duractor_journal::{
        Ack, Env, Journal, JournalError, Position, ShardId, ShardMap, env::Clock,
    };
    pub use duractor_snapshot::SnapshotStore;
}

/// Keeping the entities of different customers apart.
pub mod tenant {
    pub use duractor_journal::{InvalidTenant, Tenant};

    pub use crate::node::tenant::{TenantClient, TenantNode};
}

/// Atomic changes to several entities.
pub mod transaction {
    pub use crate::services::transaction::{
        ReplyKey, Transaction, TransactionError, TransactionReplies, Veto,
    };
}

/// The types and traits needed to define an entity.
pub mod prelude {
    pub use duractor_derive::entity;

    pub use crate::{
        AskError, Command, Context, Effect, EntityRef, EntitySettings, Event, EventSourced, Handle,
        Node, NodeBuilder, Persist,
    };
}

/// Plumbing for derive-generated code and for Duractor's other crates. It can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::cluster::data_dir::files::{parse_format, read_file, write_atomically};
    pub use crate::codec::{
        Decoder, Encoder,
        catalog::ReplyHistory,
        command::ReplyUpcasts,
        declare::CommandLayout,
        digest::{Canonical, Failed},
        event::{decode_newer, upcast},
        shape::layout::{Field, Fields, Layout, Style},
        unknown,
        variants::{MaybeDebug, is_same},
    };
    pub use crate::entity::{
        command_set::Chain,
        read::{MaybeResult, reply_to_read},
    };
    pub use crate::node::parts::{memory, problems, set_outside_problems};
    pub use crate::runtime::backup_hooks::{
        BackupHooks, BackupReadings, sessions_entity as backup_sessions_entity,
    };
    pub use bytes::Bytes;
    pub use std::{
        convert::From,
        fmt::Debug,
        option::Option::{self, Some},
        primitive::{bool, str, u8, u16},
        result::Result::{self, Err, Ok},
        sync::LazyLock,
        vec::Vec,
    };

    /// Lets a node that gets no commands start without its entities' activities.
    pub fn allow_missing_activities(node: crate::NodeBuilder) -> crate::NodeBuilder {
        node.allow_missing_activities()
    }
}

#[cfg(feature = "planted")]
#[doc(hidden)]
pub use support::planted;

// Short paths that the manual, this reference and error messages show.
#[doc(no_inline)]
pub use self::{
    client::Client,
    codec::{
        Payload, Schema, SchemaError, Shape, check_schemas,
        event::Upcast,
        json::{self, Json},
    },
    coordination::{Schedule, Singleton},
    entities::{Metadata, Outcome, Replace, TraceContext},
    monitoring::NodeEventKind,
    projection::{Chunk, Projection},
    schema::{SchemaFile, StoredSchemas, golden},
    storage::{Env, Journal},
    transaction::TransactionError,
};
