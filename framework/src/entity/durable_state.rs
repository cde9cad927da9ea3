//! Durable-state entities, which store their latest state instead of a history of events.
//!
//! They use the event-sourced runtime with a single event that replaces the whole state, so request
//! ids, expected revisions, pipelining and snapshots all work the same way. Superseded states are
//! deleted: a snapshot is taken every [`EntitySettings::snapshot_every`] changes, and the states
//! written before it are removed. The newest state stays in the journal for change streams.

use std::{fmt, marker::PhantomData};

use bytes::Bytes;
use duractor_journal::Seq;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    codec::{
        CodecError, Decoder, Encoder, Schema,
        event::Event,
        shape::layout::{Field, Fields, Layout, Style},
        unknown,
    },
    entity::{
        effect::{Effect, EffectBuilder},
        event_sourced::{CommandSet, EventSourced},
        settings::EntitySettings,
    },
};

/// The default number of changes between snapshots.
const SNAPSHOT_EVERY: u64 = 100;

/// An entity that stores only its latest state.
///
/// Like an [`EventSourced`] entity, it handles commands through [`Handle`](crate::Handle). Handlers
/// change the state with [`Replace::replace`].
///
/// Each change increments the entity's revision. For optimistic concurrency control, use
/// `ask(..).expected_revision(..)`, which rejects a command if another caller changed the entity
/// first.
///
/// # Examples
///
/// ```
/// use duractor::{Command, Context, DurableState, Effect, Handle, Replace};
///
/// #[derive(Command)]
/// #[command(reply = ())]
/// struct Rename {
///     to: String,
/// }
///
/// struct Profile;
///
/// impl DurableState for Profile {
///     const KIND: &'static str = "profile";
///     type State = String;
///     type Commands = (Rename,);
/// }
///
/// impl Handle<Rename> for Profile {
///     fn handle(&self, _: &String, rename: Rename, _: &Context) -> Effect<Self, ()> {
///         Self::replace(rename.to).no_reply()
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an entity",
    label = "put `#[entity]` on its `impl` block, or implement `EventSourced` or `DurableState`",
    note = "an entity's state, events and commands are separate types",
    note = "if this is a workflow, write `.workflow::<{Self}>()` instead of `.register(..)`, and \
            address it as `Run<{Self}>`"
)]
pub trait DurableState: Sized + Send + Sync + 'static {
    /// The name of the entity kind. See [`EventSourced::KIND`].
    const KIND: &'static str;
    /// The schema version of the state. Raise it when the type changes, and decode older versions
    /// in [`upgrade`](Self::upgrade).
    const VERSION: u16 = 1;
    /// The entity's state. An entity that was never changed has the `Default` value.
    type State: Default + Clone + Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The commands that the entity accepts, as a tuple.
    type Commands: CommandSet<Self>;

    /// Returns the settings for entities of this kind.
    ///
    /// Regardless of these settings, the state version is [`VERSION`](Self::VERSION) and superseded
    /// states are deleted. [`snapshot_every`](EntitySettings::snapshot_every) defaults to 100
    /// changes.
    fn settings(&self) -> EntitySettings {
        EntitySettings::default().keep_snapshots(1)
    }

    /// Returns whether to snapshot the state that was just written, in addition to the snapshots
    /// taken by [`snapshot_every`](EntitySettings::snapshot_every).
    fn wants_snapshot(&self, state: &Self::State) -> bool {
        let _ = state;
        false
    }

    /// Decodes a state of an older version. Returning `None` marks it as unreadable, which
    /// quarantines the entity.
    fn upgrade(version: u16, bytes: &[u8]) -> Option<Self::State> {
        let _ = (version, bytes);
        None
    }
}

/// The only event of a [`DurableState`] entity, which replaces its whole state.
///
/// A [query](crate::query::EventQuery) of such a kind is a change stream: it may omit superseded states,
/// but always arrives at the current state of every entity.
pub struct Replaced<T: DurableState> {
    state: T::State,
    entity: PhantomData<fn() -> T>,
}

impl<T: DurableState> fmt::Debug for Replaced<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replaced").finish_non_exhaustive()
    }
}

/// The stored name of the event.
const NAME: &str = "state";

impl<T: DurableState> Replaced<T> {
    const SCHEMAS: &'static [Schema] = &[Schema { name: NAME, version: T::VERSION }];

    /// Returns the new state.
    #[must_use]
    pub fn state(&self) -> &T::State {
        &self.state
    }

    /// Converts the event into the new state.
    #[must_use]
    pub fn into_state(self) -> T::State {
        self.state
    }
}

impl<T: DurableState> Clone for Replaced<T> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone(), entity: PhantomData }
    }
}

impl<T: DurableState> Event for Replaced<T> {
    fn schemas() -> &'static [Schema] {
        Self::SCHEMAS
    }

    fn schema(&self) -> Schema {
        Schema { name: NAME, version: T::VERSION }
    }

    fn encode(&self) -> Result<Bytes, CodecError> {
        let mut out = Encoder::new(NAME);
        out.checked_field("state", &self.state)?;
        out.checked_finish()
    }

    fn decode(name: &str, version: u16, payload: &[u8]) -> Result<Vec<Self>, CodecError> {
        if name != NAME || version > T::VERSION {
            return Err(unknown(Self::SCHEMAS, name, version));
        }
        let state = if version == T::VERSION {
            let mut input = Decoder::new(name, version, payload);
            let state = input.field("state")?;
            input.finish()?;
            state
        } else {
            T::upgrade(version, payload).ok_or_else(|| unknown(Self::SCHEMAS, name, version))?
        };
        Ok(vec![Replaced { state, entity: PhantomData }])
    }

    fn is_whole_state() -> bool {
        true
    }

    fn layouts() -> Vec<Layout> {
        let fields = Some(Fields(Style::Named, vec![Field::of::<T::State>("state", 0)]));
        vec![Layout { name: NAME, versions: T::VERSION..=T::VERSION, fields }]
    }
}

impl<T: DurableState> EventSourced for T {
    const KIND: &'static str = T::KIND;
    type State = T::State;
    type Event = Replaced<T>;
    type Commands = T::Commands;

    fn apply(state: &mut T::State, event: &Replaced<T>) {
        state.clone_from(&event.state);
    }

    fn settings(&self) -> EntitySettings {
        let settings = DurableState::settings(self).state_version(T::VERSION).delete_events(true);
        let every = settings.snapshot_every.unwrap_or(SNAPSHOT_EVERY);
        settings.snapshot_every(every)
    }

    fn wants_snapshot(&self, state: &T::State, _: &Replaced<T>, _: Seq) -> bool {
        DurableState::wants_snapshot(self, state)
    }

    fn upgrade_state(&self, version: u16, bytes: &[u8]) -> Option<T::State> {
        T::upgrade(version, bytes)
    }
}

/// Methods for changing the state of a [`DurableState`] entity.
pub trait Replace: DurableState {
    /// Starts an effect that persists a new state. The effect still needs a reply.
    fn replace(state: Self::State) -> EffectBuilder<Self> {
        Effect::persist(Replaced { state, entity: PhantomData })
    }

    /// Starts an effect that persists a modified copy of the state:
    /// `Self::update(state, |profile| profile.name = name)`.
    fn update(state: &Self::State, change: impl FnOnce(&mut Self::State)) -> EffectBuilder<Self> {
        let mut state = state.clone();
        change(&mut state);
        Self::replace(state)
    }
}

impl<T: DurableState> Replace for T {}
