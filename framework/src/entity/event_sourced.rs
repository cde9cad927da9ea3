//! The definition of an entity: its state, events and commands.

use std::any::{Any, TypeId};

use serde::{Serialize, de::DeserializeOwned};

use duractor_journal::{EntityId, Seq};

use crate::{
    codec::{Schema, catalog::ReplyHistory, declare::CommandLayout, event::Event},
    entity::{multi_site::stamp::EventOrigin, settings::EntitySettings},
};

/// A function that adapts an event's payload to another sequence number.
pub(crate) type Renumber = fn(&[u8], Seq) -> Option<bytes::Bytes>;

/// An event-sourced entity: handlers decide on commands using the state, and events change the
/// state.
///
/// The implementing type holds what all entities of the kind share, such as settings or clients for
/// other systems. It is often a unit struct. The state of an individual entity is
/// [`State`](Self::State).
///
/// The attribute [`entity`](macro@crate::entity) implements this trait and [`Handle`](crate::Handle).
///
/// # Rules
///
/// - `apply` must make no decisions and read nothing but its arguments, because it runs again in
///   every recovery, in every later release. It must not panic.
/// - `handle` must not change anything or block. It returns an [`Effect`](crate::Effect), which the
///   framework executes.
pub trait EventSourced: Sized + Send + Sync + 'static {
    /// The name of the entity kind: 1 to 64 bytes, without `/`. It is stored, so never change it.
    const KIND: &'static str;
    /// The entity's state. An entity without events has the `Default` value. Snapshots encode it
    /// with postcard.
    type State: Default + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The events that change the state.
    type Event: Event;
    /// The commands that the entity accepts, as a tuple. Each needs an implementation of
    /// [`Handle`](crate::Handle).
    type Commands: CommandSet<Self>;

    /// Applies one event to the state.
    fn apply(state: &mut Self::State, event: &Self::Event);

    /// Returns the settings for entities of this kind. Called only while the node is being set up.
    fn settings(&self) -> EntitySettings {
        EntitySettings::default()
    }

    /// Returns the tags to store with an event, for use by [projections](crate::projection::Committed::tags).
    fn tags(&self, event: &Self::Event) -> Vec<String> {
        let _ = event;
        Vec::new()
    }

    /// Returns whether to take a snapshot after this event, in addition to those taken by
    /// [`EntitySettings::snapshot_every`]. If another snapshot is being saved, this one is taken
    /// afterwards. It is also called for replayed events, and the snapshot then follows the replay.
    fn wants_snapshot(&self, state: &Self::State, event: &Self::Event, revision: Seq) -> bool {
        let _ = (state, event, revision);
        false
    }

    /// Decodes the state from a snapshot with an older
    /// [`state_version`](EntitySettings::state_version). Return `None` to replay the events
    /// instead.
    fn upgrade_state(&self, version: u16, bytes: &[u8]) -> Option<Self::State> {
        let _ = (version, bytes);
        None
    }

    /// Finds, in an encoded state, the oldest event that must not be deleted although a snapshot of
    /// that state covers it. Only stores use this.
    #[doc(hidden)]
    const FIRST_NEEDED_EVENT: Option<fn(&[u8]) -> Seq> = None;

    /// Adapts an event from another site to its place in this site's stream. Only stores use this.
    #[doc(hidden)]
    const RENUMBER_EVENT: Option<Renumber> = None;

    /// Describes the replies that the state holds. Only workflows use this.
    #[doc(hidden)]
    const REPLY_HISTORY: Option<ReplyHistory> = None;

    /// The name of the event whose metadata all later deliveries, calls and reminders inherit, and
    /// the names of the events that end this. Only workflows use this.
    #[doc(hidden)]
    const METADATA_SCOPE: Option<(&'static str, &'static [&'static str])> = None;

    /// Returns the reason to quarantine an entity that has recovered this state. Only workflows use
    /// this.
    #[doc(hidden)]
    fn check_recovered(_: &EntityId, _: &Self::State) -> Result<(), String> {
        Ok(())
    }

    /// Applies one event of a [multi-site](EntitySettings::multi_site) kind, whichever site wrote
    /// it. Such kinds use this instead of [`apply`](Self::apply), which the default calls.
    ///
    /// Each site applies every event once, and after all events that its writer had seen.
    /// Concurrent events arrive in any order, and the resulting state must not depend on it.
    fn apply_from(state: &mut Self::State, event: &Self::Event, origin: &EventOrigin) {
        let _ = origin;
        Self::apply(state, event);
    }
}

/// The set of commands that an entity accepts: a tuple of up to 24 command types, or
/// [`commands!`](crate::entities::commands) with any number.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a valid command set for `{E}`",
    label = "expected a tuple of commands, each with `impl Handle<TheCommand> for {E}`; write \
             `(TheCommand,)` for a single command",
    note = "for more than 24 commands, write `duractor::entities::commands![A, B, ..]`"
)]
pub trait CommandSet<E> {
    /// Returns whether the set contains this command type.
    #[doc(hidden)]
    fn contains(command: TypeId) -> bool;

    /// Returns the commands' names and versions.
    #[doc(hidden)]
    fn schemas() -> Vec<Schema>;

    /// Describes the commands and their replies.
    #[doc(hidden)]
    fn layouts() -> Vec<CommandLayout> {
        Vec::new()
    }

    /// Returns the decoder for the command with this name, as a boxed `CommandDecoder`.
    #[doc(hidden)]
    fn door(name: &str) -> Option<Box<dyn Any>>;
}
