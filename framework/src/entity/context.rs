//! The contexts passed to command handlers and side effects.

use std::{
    any::{Any, TypeId},
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use duractor_journal::{EntityId, RequestId, Seq, Tenant, Timestamp};

use crate::entity::{
    metadata::Metadata,
    system_state::{AssignedNumbers, Origin},
    unstored::Unstored,
};

/// Information available to a handler in addition to the state and the command.
#[derive(Debug, Clone)]
pub struct Context {
    pub(crate) entity: EntityId,
    pub(crate) revision: Seq,
    pub(crate) now: Timestamp,
    pub(crate) request_id: Option<RequestId>,
    pub(crate) origin: Option<Box<Origin>>,
    pub(crate) metadata: Metadata,
    /// The numbers after which those of the effect's deliveries and calls begin.
    pub(crate) numbers: AssignedNumbers,
    /// Whether a command waits, so that a deletion would drop its reply.
    pub(crate) has_waiters: bool,
    /// The newest event that only records an answer, and the last event before it that does more.
    pub(crate) answered: (Seq, Seq),
    pub(crate) unstored: Unstored,
}

impl Context {
    pub(crate) fn new(entity: EntityId, revision: Seq, now: Timestamp) -> Self {
        Self {
            entity,
            revision,
            now,
            request_id: None,
            origin: None,
            metadata: Metadata::new(),
            numbers: AssignedNumbers::default(),
            has_waiters: false,
            answered: (Seq::ZERO, Seq::ZERO),
            unstored: Unstored::default(),
        }
    }

    /// Records that the next event, at `seq`, only records the answer to a request.
    pub(crate) fn note_answer(&mut self, seq: Seq) {
        self.answered = (seq, self.last_change());
    }

    /// Returns a revision since which the entity has at most answered requests.
    pub(crate) fn last_change(&self) -> Seq {
        if self.answered.0 == self.revision { self.answered.1 } else { self.revision }
    }

    /// Returns whether the entity has never written more than answers.
    pub(crate) fn is_unborn(&self) -> bool {
        self.last_change() == Seq::ZERO
    }

    /// Returns the id of the entity that handles the command.
    #[must_use]
    pub fn id(&self) -> &EntityId {
        &self.entity
    }

    /// Returns the entity's key within its tenant.
    #[must_use]
    pub fn key(&self) -> &str {
        self.entity.local_key()
    }

    /// Returns the entity's tenant. Every key that the handler's effect names is in this tenant.
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        Tenant::of(&self.entity)
    }

    /// Returns the revision of the state that the handler sees: the sequence number of its newest
    /// event, or zero if it has never existed. The framework's own events count too.
    #[must_use]
    pub fn revision(&self) -> Seq {
        if self.is_unborn() { Seq::ZERO } else { self.revision }
    }

    /// Returns the node's wall-clock time in milliseconds since the Unix epoch. The command's
    /// events carry this timestamp.
    ///
    /// Use it instead of the system clock, so that tests and simulations can control time.
    ///
    /// It can be earlier than the previous event's timestamp, because node clocks differ and the
    /// entity may have moved. [`Timestamp::since`] treats such a difference as zero.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the command's request id, if it has one. A command in a transaction has none.
    #[must_use]
    pub fn request_id(&self) -> Option<&RequestId> {
        self.request_id.as_ref()
    }

    /// Returns the command's metadata, which is stored with each of its events. A delivery and its
    /// outcome have that of the command that made the delivery.
    ///
    /// Do not base decisions on it: it is dropped in some cases, such as during an upgrade.
    #[must_use]
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Runs `f` with the entity's unstored value of the type `T`. The attribute
    /// [`entity`](macro@crate::entity) does this for an `#[unstored]` parameter.
    ///
    /// The value exists only in memory, so changing it writes nothing. It starts as `T::default()`,
    /// and does so again whenever the entity is passivated, restarts, moves or is deleted. A change
    /// stays even if the command then fails.
    ///
    /// Transactions and stale reads reject a command that calls this. A clone of the context, such
    /// as that of a lookup, does not have the entity's values.
    pub fn unstored<T: Default + Send + 'static, R>(&self, f: impl FnOnce(&mut T) -> R) -> R {
        self.unstored.with(f)
    }

    /// Returns a key that identifies this command across retries.
    ///
    /// It identifies only the command. Each new reminder has another key, so it cannot deduplicate
    /// a call that reminders repeat. To call an outside system, use an [activity](crate::activity).
    ///
    /// The key is the [request id](Self::request_id) or, for a delivery or a reminder, is derived
    /// from its unique identity. It is at most 400 bytes long. Returns `None` if the command has
    /// neither, because a retry is then indistinguishable from a new command.
    ///
    /// In a named tenant, the key includes the tenant, because tenants may choose the same request
    /// ids.
    #[must_use]
    pub fn idempotency_key(&self) -> Option<String> {
        if let Some(id) = &self.request_id {
            return Some(match self.entity.tenant() {
                Some(tenant) => format!("request {} of tenant {tenant}", id.stored()),
                None => id.stored().to_owned(),
            });
        }
        let entity = &self.entity;
        Some(match self.origin.as_deref()? {
            Origin::Delivery { from, number, .. } => format!("delivery {number} of {from}"),
            Origin::Record { from, number, .. } => {
                format!("record {number} of {}", from.as_stored())
            }
            Origin::Outcome { number, .. } => format!("outcome {number} of {entity}"),
            Origin::Reminder { id, .. } => format!("reminder {id} of {entity}"),
            Origin::Activity { number, .. } => format!("result {number} of {entity}"),
        })
    }
}

/// The contexts with which handlers saw each request.
type Seen = BTreeMap<(EntityId, RequestId), Vec<Context>>;

thread_local! {
    /// The requests seen by this thread's handlers, or `None` if recording is off. Simulations use
    /// them to re-run a handler at the same revision and time.
    static SEEN: RefCell<Option<Seen>> = const { RefCell::new(None) };
}

impl Context {
    /// Records that a handler is about to run with this context.
    pub(crate) fn note(&self) {
        let Some(request) = &self.request_id else { return };
        SEEN.with_borrow_mut(|seen| {
            if let Some(seen) = seen {
                let at = seen.entry((self.entity.clone(), request.clone())).or_default();
                at.push(self.clone());
            }
        });
    }

    /// Takes the numbers and level with which a handler saw this context, if that was recorded.
    pub(crate) fn with_noted_numbers(self) -> Self {
        let mut all = self.request_id.iter().flat_map(|request| noted(&self.entity, request));
        let same = all.rfind(|it| (it.revision, it.now) == (self.revision, self.now));
        let Some(Self { numbers, answered, .. }) = same else { return self };
        Self { numbers, answered, ..self }
    }
}

/// Starts or stops recording the revision and time at which this thread's handlers see each command
/// that has a request id. Discards earlier records.
pub fn note_seen(begin: bool) {
    SEEN.set(begin.then(Seen::new));
}

/// Returns the revisions and times at which an entity's handler saw a request since recording
/// started. There are several if an attempt had no effect.
#[must_use]
pub fn seen(entity: &EntityId, request: &RequestId) -> Vec<(Seq, Timestamp)> {
    noted(entity, request).into_iter().map(|it| (it.revision, it.now)).collect()
}

fn noted(entity: &EntityId, request: &RequestId) -> Vec<Context> {
    let of = (entity.clone(), request.clone());
    SEEN.with_borrow(|seen| seen.as_ref()?.get(&of).cloned()).unwrap_or_default()
}

/// A node's entity registries, by the type that implements the kind. Used for lookups only, never
/// iterated.
pub(crate) type Kinds = HashMap<TypeId, Arc<dyn Any + Send + Sync>>;

/// The context passed to a side effect. See
/// [`EffectBuilder::then`](crate::entity::effect::EffectBuilder::then).
#[derive(Clone)]
pub struct SideEffectContext {
    pub(crate) entity: EntityId,
    pub(crate) revision: Seq,
    pub(crate) kinds: Weak<Kinds>,
}

impl SideEffectContext {
    /// Returns the id of the entity whose command produced this side effect.
    #[must_use]
    pub fn id(&self) -> &EntityId {
        &self.entity
    }

    /// Returns that entity's key within its tenant, like [`Context::key`].
    #[must_use]
    pub fn key(&self) -> &str {
        self.entity.local_key()
    }

    /// Returns that entity's tenant.
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        Tenant::of(&self.entity)
    }

    /// Returns the entity's revision after that command.
    ///
    /// The revision does not identify a side effect: it is shared by all side effects of the
    /// command, and by later commands that write nothing. To make calls to external systems
    /// idempotent, use an [activity](crate::activity).
    #[must_use]
    pub fn revision(&self) -> Seq {
        self.revision
    }
}
