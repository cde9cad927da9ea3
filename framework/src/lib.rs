//! Durable, event-sourced actors for Rust.
//!
//! An *entity* has a key, a state, and commands that it takes. What a command changes is written as
//! *events* before anybody hears of it; after a crash the entity is made anew from them.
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
//! A handler that does not answer does not compile:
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
//! | you want | look at |
//! |---|---|
//! | to write an entity | [`EventSourced`], [`Handle`], [`Effect`]; [`DurableState`] for one that keeps only its newest state |
//! | its events and commands | [`Event`] and [`event`], [`Command`]; [`golden`], [`golden_state`] for tests |
//! | to send commands | [`Node::entity`], [`EntityRef`], [`Ask`] |
//! | to send them from a process that is no node of the cluster | [`Client`] |
//! | to go through all entities of a kind | [`Node::keys`] |
//! | a read model over all of them | [`Projection`], [`NodeBuilder::projection`] |
//! | one task in the whole cluster, or several | [`NodeBuilder::singleton`], [`NodeBuilder::workers`] |
//! | one that runs at certain times | [`NodeBuilder::scheduled`], [`Schedule`] |
//! | what only the leader does | [`Leader`], [`NodeBuilder::leader_handler`] |
//! | locks of the cluster | [`Node::lock`], [`Guard`]; [`Semaphore`], [`Barrier`], [`Session`] |
//! | to know whether a failed command took effect, and whether to try again | [`AskError::effect`], [`AskError::may_pass`] |
//! | to set limits and snapshots | [`EntitySettings`], [`NodeBuilder`] |
//! | to be sure that simulated tests take a rare way | [`sometimes!`] |
//!
//! # The way of a command
//!
//! The modules, in an order in which each uses only those above it:
//!
//! ```text
//! marks, planted            marks of coverage; bugs for simulations to find
//! task, settings            tasks that end with their owner; how a kind of entity behaves
//! codec, event, command     names, versions and bytes
//! pending, frames, load     questions that wait; frames of other nodes; how much is asked of which entity
//! link/, config/            the transport of real nodes; the one configuration
//! cluster/                  which nodes there are, and which of them keep what
//! replica/                  snapshots on their way to other nodes, and from them
//! error                     what can go wrong, and whether the command may have taken effect
//! meta/                     what is kept of an entity beside its state, as reserved events
//! history, follow_ups       the events that made an entity; what it has yet to do
//! step/                     commands of the framework itself: steps of transactions
//! entity, intent, effect    what a user writes, and what a handler decides; context: what it knows
//! durable_state             entities that keep their newest state, and not how they came to it
//! golden                    tests of bytes that are stored
//! outcome                   what came of a command to another entity
//! delivery, commands        a command with its caller; one that arrives as bytes
//! route/                    commands on their way to other nodes, and from them
//! stepping, coordinator     a step on its way through an entity; the entity that keeps what was decided
//! core/                     decisions: state, pipeline, dedup window; no actors, no clock, no journal
//! hold, runs                who owns a shard; whether its singletons are to finish
//! ledger, idle              what became of every command; who was idle longest
//! shadow                    states of entities that run elsewhere, from this node's replica
//! shared, slot/             what all of a node's parts share; where commands wait
//! look, kind                looks at an entity; which entities are in memory
//! post                      a command from one entity to another, wherever that is
//! afar                      what any node may ask of an entity beside its own commands
//! lifecycle/                the actor: permit, snapshot, replay, running, persisting, stopping
//! gauges                    what the node counts, for the application's metrics
//! shard, follow             the actors above: spawning, supervising, sweeping; claiming and letting go
//! tenant                    what the cluster asks of a node's entities before it changes a group
//! agenda/                   per shard: who is woken without being called, and when
//! keys                      which entities of a kind there are
//! entity_ref, parts         the way in; what effects may have beside events and an answer
//! singleton, schedule/      tasks of which one runs in the cluster; those that run at certain times
//! projection/               read models that follow the events of a kind
//! transact/                 commands on several entities, all carried out or none
//! coordination/, leader/    locks and the like as entities; the owner of shard 0
//! node/                     all of it together
//! client                    the way in for processes that are no nodes
//! testing, fuzzing          hooks of the test kits and of fuzzers
//! ```
//!
//! `ask` puts the command into its entity's slot (on the node that runs the entity: in a cluster that
//! may be another one, and `route` brings it there), and wakes or starts the entity's actor. The actor
//! handles it on a state that includes uncommitted events, applies its events, and submits them to
//! the journal at once; the next command follows without waiting. When the journal has committed the
//! events, everything that waited for them goes out: replies, side effects, timers, snapshots. If the
//! journal refuses them, the incarnation is dropped with all that was uncommitted, and the next one
//! recovers and goes on with the commands that wait.

// What the derives generate says `::duractor`, within this crate too.
extern crate self as duractor;

/// Whether this bug is planted: never in builds without the feature.
#[cfg(feature = "planted")]
macro_rules! planted {
    ($bug:ident) => {
        crate::support::planted::is(crate::support::planted::Planted::$bug)
    };
}
#[cfg(not(feature = "planted"))]
macro_rules! planted {
    ($bug:ident) => {
        false
    };
}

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
pub use codec::{command, event};
pub use net::link;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub use support::planted;

pub use codec::{
    CodecError, Payload, Schema, SchemaError, check_schemas,
    command::{Command, decode_reply, encode_reply},
    event::{Event, Upcast},
};
pub use entity::golden::{golden, golden_command, golden_reply, golden_state};

pub use entity::{
    context::{Context, SideContext},
    delivery_outcome::{Outcome, Undelivered},
    durable_state::{DurableState, Replace, Replaced},
    effect::{Effect, Handle, Persist, Unanswered},
    erased_effect::SideError,
    error::AskError,
    event_sourced::{CommandSet, EventSourced},
    pending_work::{FollowUps, PendingDelivery, SetReminder},
    settings::{EntitySettings, Eviction},
};
pub use node::{
    Node, NodeBuilder,
    client::{Client, ClientAsk, ClientRef},
};
pub use runtime::{
    command_counters::LedgerCounts,
    entity_ref::{Ask, AskStale, EntityRef, Stale},
    error::NodeError,
    history::Recorded,
};
pub use services::{
    coordination::{
        Barrier, CoordinationError, Guard, HolderInfo, Lock, MAX_PARTIES, MAX_PERMITS, Semaphore,
        Session, SessionId, SessionOptions,
    },
    leader::{Forward, Leader, LeaderCall, LeaderError, LeaderInfo, Leadership},
    projection::{Chunk, Committed, Projection, Resume},
    schedule::{Occurrence, Schedule},
    singleton::Singleton,
    transaction::{Done, Ticket, Transaction, TransactionError, Veto},
};

pub use duractor_derive::{Command, Event, Payload};
pub use duractor_journal::{
    Effect as TookEffect, EntityId, Env, Journal, JournalError, Member, NodeId, Position,
    RequestId, Seq, ShardId, Timestamp,
};
pub use duractor_snapshot::SnapshotStore;

/// Everything that an entity's source file needs.
pub mod prelude {
    pub use crate::{
        AskError, Command, Context, Effect, EntityRef, EntitySettings, Event, EventSourced, Handle,
        Node, NodeBuilder, Persist,
    };
}

/// What the derives' code refers to. Not for use by hand.
#[doc(hidden)]
pub mod __private {
    pub use crate::codec::{Decoder, Encoder, event::upcast, unknown};
    pub use bytes::Bytes;
    pub use std::{
        convert::From,
        primitive::{str, u8, u16},
        result::Result::{self, Err, Ok},
        vec::Vec,
    };
}
