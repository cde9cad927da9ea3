//! What a handler knows beside the state and the command.

use std::{
    any::{Any, TypeId},
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use duractor_journal::{EntityId, RequestId, Seq, Timestamp};

use crate::entity::system_state::Origin;

/// What a handler knows beside the state and the command.
#[derive(Debug, Clone)]
pub struct Context {
    pub(crate) entity: EntityId,
    pub(crate) revision: Seq,
    pub(crate) now: Timestamp,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) origin: Option<Box<Origin>>,
}

impl Context {
    /// The entity that handles the command.
    #[must_use]
    pub fn id(&self) -> &EntityId {
        &self.entity
    }

    /// The entity's key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.entity.key()
    }

    /// How many events made the state that the handler sees: the sequence number of the newest one.
    #[must_use]
    pub fn revision(&self) -> Seq {
        self.revision
    }

    /// The node's wall-clock time, in milliseconds since 1970: the time that the events will carry.
    /// Use it in place of the system's clock, so that tests and simulations can set it.
    ///
    /// It may be earlier than that of the event before: clocks of nodes differ, and the entity may have
    /// moved. [`Timestamp::since`] takes that for no time at all.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The command's request id, where it has one. In a transaction it has none.
    #[must_use]
    pub fn request_id(&self) -> Option<&RequestId> {
        self.request_id.as_ref()
    }

    /// A name of this command for calls to other systems, the same in each try: what they know repeats by. It
    /// is the [request id](Self::request_id), or made from what tells a delivery or a reminder from all
    /// others, in up to 400 bytes. `None` where the command has neither: a try again cannot be told from
    /// another command.
    #[must_use]
    pub fn idempotency_key(&self) -> Option<String> {
        if let Some(id) = &self.request_id {
            return Some(id.as_str().to_owned());
        }
        let entity = &self.entity;
        Some(match self.origin.as_deref()? {
            Origin::Delivery { from, number, .. } => format!("delivery {number} of {from}"),
            Origin::Outcome { number, .. } => format!("outcome {number} of {entity}"),
            Origin::Reminder { id, .. } => format!("reminder {id} of {entity}"),
        })
    }
}

/// At which revisions and times handlers saw a request.
type Seen = BTreeMap<(EntityId, RequestId), Vec<(Seq, Timestamp)>>;

thread_local! {
    /// Of this thread's handlers, for simulations: they have a handler decide once more where it did. `None`
    /// where nobody wants to know.
    static SEEN: RefCell<Option<Seen>> = const { RefCell::new(None) };
}

impl Context {
    /// A handler is about to see this.
    pub(crate) fn note(&self) {
        let Some(request) = &self.request_id else { return };
        SEEN.with_borrow_mut(|seen| {
            if let Some(seen) = seen {
                let at = seen.entry((self.entity.clone(), request.clone())).or_default();
                at.push((self.revision, self.now));
            }
        });
    }
}

/// Begins to note of all handlers that this thread runs at which revision and time they see a command with a
/// request id; or ends that. What was noted before is forgotten.
pub fn note_seen(begin: bool) {
    SEEN.set(begin.then(Seen::new));
}

/// At which revisions and times an entity's handler saw a request since then: several where a try came to
/// nothing.
#[must_use]
pub fn seen(entity: &EntityId, request: &RequestId) -> Vec<(Seq, Timestamp)> {
    let of = (entity.clone(), request.clone());
    SEEN.with_borrow(|seen| seen.as_ref()?.get(&of).cloned()).unwrap_or_default()
}

/// The kinds of a node by the type that implements them. Looked up, never iterated.
pub(crate) type Kinds = HashMap<TypeId, Arc<dyn Any + Send + Sync>>;

/// What a side effect gets to work with: see
/// [`Unanswered::then`](crate::effect::Unanswered::then).
#[derive(Clone)]
pub struct SideContext {
    pub(crate) entity: EntityId,
    pub(crate) revision: Seq,
    pub(crate) kinds: Weak<Kinds>,
}

impl SideContext {
    /// The entity whose command had this side effect.
    #[must_use]
    pub fn id(&self) -> &EntityId {
        &self.entity
    }

    /// The entity's revision after that command. It is the same for all side effects of the command, and for
    /// commands after it that write nothing. So it names none of them: to make calls to other systems
    /// idempotent, take the name that the handler knows, [`Context::idempotency_key`].
    #[must_use]
    pub fn revision(&self) -> Seq {
        self.revision
    }
}
