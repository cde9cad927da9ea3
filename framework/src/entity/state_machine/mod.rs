//! An entity's state machine, free of actors, clocks and journals. It takes a command and returns a
//! decision, which the entity's actor carries out.
//!
//! The state is *speculative*: it includes events that have been submitted but not yet committed.
//! The next command can therefore be handled immediately, while each reply waits in the
//! [`Pipeline`] until the events that it may depend on are committed.

mod capacity;
mod decide;
mod deletion;
pub(crate) mod image;
mod kept;
mod multi_site;
pub(crate) mod pipeline;
pub(crate) mod requests;
mod rollback;
mod snapshot;
mod stash;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod timers;
mod transact;
mod waiting;
pub(crate) mod window;

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    ops::RangeInclusive,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    Backpressure, EntityId, JournalError, Limits, NewEvent, Request, RequestId, Seq, Timestamp,
};
use tokio::time::Instant;

use self::{
    capacity::{BacklogState, Warnings},
    pipeline::{PendingReply, Pipeline, Released, ReplyKind},
    requests::Surroundings,
    stash::{LOOKING_UP, Stash},
    timers::Timers,
    transact::TentativeCommand,
    waiting::Completion,
    window::DedupWindow,
};
pub(crate) use self::{
    stash::DEFERRED,
    transact::{Offer, Undecided},
};
use crate::{
    codec::CodecError,
    codec::{Schema, escape::has_ignorable},
    entity::{
        activity_result::resumed_by,
        answer::answered_by,
        backlog::Backlogs,
        context::Context,
        erased::{BoxEntity, BoxState, Events},
        erased_effect::{BoxEnvelope, Envelope, ErasedEffect, panic_text},
        error::AskError,
        metadata::Metadata,
        multi_site::stamp::Replica,
        settings::EntitySettings,
        system_state::{Reserved, SystemState, activities::CallKey},
    },
};

type Rejection = dyn Fn(&EntityId, u64) -> Option<String> + Send + Sync;

/// The behavior, settings and limits shared by all entities of a kind.
pub(crate) struct Rules {
    pub(crate) entity: BoxEntity,
    pub(crate) settings: EntitySettings,
    pub(crate) limits: Limits,
    /// The generation of each state version's shape, unless it is the first.
    pub(crate) generations: BTreeMap<u16, u64>,
    /// The node's backlogs, which all kinds share.
    pub(crate) backlogs: Arc<Backlogs>,
    /// Returns the key for a new call.
    pub(crate) call_key: Box<dyn Fn() -> CallKey + Send + Sync>,
    /// Returns this cluster as a writer of multi-site entities.
    pub(crate) replica: Box<dyn Fn() -> Replica + Send + Sync>,
    /// Returns the node's part in remembering requests for this long.
    pub(crate) surroundings: Box<dyn Fn(Duration) -> Surroundings + Send + Sync>,
    /// Returns the last error of an entity's delivery, if that or its outcome was rejected.
    pub(crate) rejection: Box<Rejection>,
    /// The commands that another command can continue.
    waiting: Vec<&'static str>,
    /// Whether one of them asks another entity.
    asks: bool,
    warnings: Warnings,
    /// The event names, interned once.
    names: Vec<(&'static str, Arc<str>)>,
}

impl Rules {
    pub(crate) fn new(entity: BoxEntity, limits: Limits) -> Self {
        let settings = entity.settings().checked();
        let names = entity.event_schemas().iter().map(|s| (s.name, s.name.into())).collect();
        let (backlogs, warnings) = Default::default();
        let generations = BTreeMap::new();
        let commands = entity.command_schemas();
        let waiting = commands.iter().filter_map(|it| resumed_by(it.name).or(answered_by(it.name)));
        Self {
            rejection: Box::new(|_, _| None),
            waiting: waiting.collect(),
            asks: commands.iter().any(|it| answered_by(it.name).is_some()),
            entity,
            settings,
            limits,
            generations,
            backlogs,
            call_key: Box::new(CallKey::default),
            replica: Box::new(Replica::default),
            surroundings: Box::new(|_| Surroundings::default()),
            warnings,
            names,
        }
    }

    fn may_wait(&self, command: &str) -> bool {
        self.waiting.contains(&command)
    }

    /// Returns whether an outcome that has to wait is [kept](Reserved::OutcomeKept).
    pub(crate) fn keeps_outcomes(&self) -> bool {
        self.asks && !self.has_older_member()
    }

    /// Returns whether a member's release has less than cluster level 10.
    fn has_older_member(&self) -> bool {
        (self.surroundings)(Duration::ZERO).has_older_member
    }

    fn name(&self, name: &'static str) -> Arc<str> {
        let known = self.names.iter().find(|(known, _)| *known == name);
        known.map_or_else(|| name.into(), |(_, name)| name.clone())
    }
}

/// The state machine of one incarnation of an entity.
pub(crate) struct StateMachine {
    state: BoxState,
    /// The context passed to handlers. Its revision is that of the state.
    context: Context,
    window: DedupWindow,
    meta: SystemState,
    /// The command tentatively evaluated for a single-shard transaction.
    considering: Option<TentativeCommand>,
    pipeline: Pipeline,
    /// Allocated by the first stashed command.
    stash: Option<Box<Stash>>,
    /// Whether a transaction has deleted the entity, so that the stashed commands are handled next.
    must_unstash: bool,
    /// The sequence number of the newest snapshot taken or loaded.
    snapshot_at: Seq,
    /// No event in the state has a later timestamp.
    pub(crate) latest_time: Timestamp,
    /// Whether a snapshot is being saved. No other is taken until it finishes.
    saving: bool,
    /// Whether the entity requested a snapshot during that save or during replay. It is taken
    /// afterwards.
    snapshot_deferred: bool,
    /// Whether the state lacks fields of a newer release, which would trust a snapshot of it.
    pub(crate) has_ignored_fields: bool,
    /// Allocated by the first change to a timer.
    pub(crate) timers: Option<Box<Timers>>,
    /// The journal's current backpressure, if any.
    shortage: Option<Box<Backpressure>>,
    /// Whether the journal's lease has run out, so that lease reads need a confirmation too.
    lacks_lease: bool,
    backlog: BacklogState,
    /// The number of running side effects.
    side_effects: u32,
    /// Set while a handler runs. It remains set if that panics.
    in_handler: bool,
}

/// A batch to submit to the journal.
pub(crate) struct PendingBatch {
    pub(crate) expected: Seq,
    pub(crate) last: Seq,
    pub(crate) timestamp: Timestamp,
    pub(crate) request: Option<Request>,
    pub(crate) events: Vec<NewEvent>,
    /// When the entity next has background work due, as of this batch.
    pub(crate) due: Option<Timestamp>,
    /// Whether the caller accepts a reply before the commit.
    pub(crate) early: bool,
}

impl PendingBatch {
    fn new(expected: Seq, last: Seq, timestamp: Timestamp, events: Vec<NewEvent>) -> Self {
        Self { expected, last, timestamp, request: None, events, due: None, early: false }
    }
}

/// The result of handling a command.
pub(crate) enum Decision {
    /// The reply is in the pipeline.
    Held,
    /// The reply is in the pipeline, and this batch must be submitted.
    Submit(PendingBatch),
    /// This must be written atomically with other entities' batches. The entity is locked until
    /// then.
    Considered(Offer),
    /// The state may be partially changed, so it must be recovered again. Nothing was submitted.
    Crashed(BoxEnvelope, String),
}

/// The result of a successfully handled command.
struct Outcome {
    draft: Option<(PendingBatch, usize)>,
    effect: ErasedEffect,
    snapshot: Option<Bytes>,
    completion: Completion,
}

impl Outcome {
    fn new(
        draft: Option<(PendingBatch, usize)>,
        effect: ErasedEffect,
        snapshot: Option<Bytes>,
    ) -> Self {
        Self { draft, effect, snapshot, completion: Completion::Replies }
    }
}

impl StateMachine {
    pub(crate) fn new(
        entity: EntityId,
        state: BoxState,
        seq: Seq,
        (window, meta): (DedupWindow, SystemState),
    ) -> Self {
        let context = Context::new(entity, seq, Timestamp::default());
        Self {
            state,
            context,
            window,
            meta,
            considering: None,
            pipeline: Pipeline::new(),
            stash: None,
            must_unstash: false,
            snapshot_at: seq,
            latest_time: Timestamp::default(),
            saving: false,
            snapshot_deferred: false,
            has_ignored_fields: false,
            timers: None,
            shortage: None,
            lacks_lease: false,
            backlog: BacklogState::default(),
            side_effects: 0,
            in_handler: false,
        }
    }

    /// Returns the sequence number of the last event included in the state.
    pub(crate) fn seq(&self) -> Seq {
        self.context.revision
    }

    /// Applies one stored event during recovery.
    pub(crate) fn replay(
        &mut self,
        rules: &Rules,
        event: &NewEvent,
        seq: Seq,
    ) -> Result<(), CodecError> {
        let at = (&*rules.entity, seq);
        let origin = self.observe(rules, event);
        self.share_metadata(rules, event);
        let NewEvent { name, schema_version, payload, .. } = event;
        let is_older = |known: &Schema| known.name == &**name && known.version < *schema_version;
        self.has_ignored_fields |=
            has_ignorable(payload) && rules.entity.event_schemas().iter().any(is_older);
        self.snapshot_deferred |=
            self.state.replay(name, *schema_version, payload, at, origin.as_ref())?;
        self.context.revision = seq;
        Ok(())
    }

    /// Applies one stored system event during recovery.
    pub(crate) fn replay_reserved(
        &mut self,
        (events, stored): (Vec<Reserved>, &NewEvent),
        seq: Seq,
        at: Timestamp,
        rules: &Rules,
    ) {
        self.observe(rules, stored);
        for event in events {
            self.apply_reserved(rules, (event, stored), seq, at);
        }
        self.context.revision = seq;
    }

    /// Returns the reason why the entity cannot continue from the state that it has recovered.
    pub(crate) fn check_recovered(&self) -> Result<(), String> {
        self.state.check_recovered(&self.context.entity)
    }

    /// Returns the entity's system state, including uncommitted changes.
    pub(crate) fn meta(&self) -> &SystemState {
        &self.meta
    }

    pub(crate) fn pipeline(&mut self) -> &mut Pipeline {
        &mut self.pipeline
    }

    /// Returns whether the pipeline has capacity for another command.
    pub(crate) fn has_capacity(&self, settings: &EntitySettings) -> bool {
        self.pipeline.has_capacity(settings.max_in_flight, settings.max_in_flight_bytes)
    }

    /// Returns whether a command that passivates the entity is awaiting its commit.
    pub(crate) fn is_passivating(&self) -> bool {
        self.pipeline.has_passivation()
    }

    /// Returns whether no command is awaiting a commit, a timer or an unstashing, or holds a
    /// transaction lock.
    pub(crate) fn is_idle(&self) -> bool {
        self.pipeline.is_empty() && !self.has_waiting_commands() && !self.is_held()
    }

    /// Returns whether there are stashed commands or timers.
    fn has_waiting_commands(&self) -> bool {
        self.stash.as_ref().is_some_and(|stash| !stash.is_empty())
            || self.timers.as_ref().is_some_and(|timers| !timers.is_empty())
    }

    /// Returns whether a snapshot is being saved, or is due after that.
    pub(crate) fn is_saving(&self) -> bool {
        self.saving || self.snapshot_deferred
    }

    /// Returns an estimate of the memory of an idle entity, without what its state refers to.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + size_of::<PendingReply>()
            + size_of_val(&*self.state)
            + self.window.bytes()
    }

    /// Records the outcome of a batch.
    pub(crate) fn resolve(&mut self, last: Seq, result: Result<(), JournalError>) {
        self.pipeline.resolve(last, result);
    }

    /// Returns the next reply that is ready to send.
    pub(crate) fn release(&mut self, rules: &Rules) -> Option<Released> {
        let released = self.pipeline.pop()?;
        if released.error.is_none() && self.window.has_recent() {
            self.window.committed(released.held.until, rules.bounds().recent);
        }
        Some(released)
    }

    pub(crate) fn take_stash(&mut self) -> VecDeque<BoxEnvelope> {
        self.stash.take().map(|stash| stash.into_commands()).unwrap_or_default()
    }

    /// Returns the commands that a transaction has unstashed, which must be handled next.
    pub(crate) fn take_unstashed(&mut self) -> VecDeque<BoxEnvelope> {
        if mem::take(&mut self.must_unstash) { self.unstash(None) } else { VecDeque::new() }
    }

    /// Takes the stashed commands with these ranks, or all that do not wait for their own call.
    fn unstash(&mut self, ranks: Option<&RangeInclusive<u64>>) -> VecDeque<BoxEnvelope> {
        let ranks = ranks.unwrap_or(&(0..=DEFERRED));
        self.stash.as_mut().map(|stash| stash.take_ranks(ranks)).unwrap_or_default()
    }

    /// Removes and returns the expired stashed commands. They would otherwise keep the entity in
    /// memory and take stash capacity from live commands.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Vec<BoxEnvelope> {
        let Some(stash) = &mut self.stash else { return Vec::new() };
        std::iter::from_fn(|| stash.pop_expired(now)).collect()
    }

    pub(crate) fn snapshot_saved(&mut self, saving: bool) {
        self.saving = saving;
    }

    /// Returns whether the entity has a snapshot, and events after it.
    pub(crate) fn has_outdated_snapshot(&self) -> bool {
        Seq::ZERO < self.snapshot_at && self.snapshot_at < self.seq()
    }

    /// Takes the deferred snapshot, if any. There may be no further event to trigger it.
    pub(crate) fn take_deferred_snapshot(&mut self, rules: &Rules) {
        if (mem::take(&mut self.snapshot_deferred)
            || !self.saving && self.has_released_events(rules))
            && let Some(image) = self.snapshot(rules)
        {
            self.hold(ReplyKind::Repeat, None, ErasedEffect::default(), Some(image));
        }
    }

    /// Takes the snapshot that became due among the replayed events, if any. The entity may never
    /// be written to again, and every recovery would then repeat the replay.
    pub(crate) fn take_snapshot_after_replay(&mut self, rules: &Rules, now: Timestamp) {
        self.meta.expire_replies(now);
        self.snapshot_deferred |= self.wants_snapshot(&rules.settings, 0);
        self.take_deferred_snapshot(rules);
    }

    /// Sets the journal's current backpressure. Must be called before each command; a command that
    /// would write more than it allows is rejected.
    pub(crate) fn set_backpressure(&mut self, shortage: Option<Backpressure>) {
        self.shortage = shortage.map(Box::new);
    }

    /// Sets whether the journal has a lease. Must be called before each lease read.
    pub(crate) fn set_lease(&mut self, has_lease: bool) {
        self.lacks_lease = !has_lease;
    }

    /// Sets the metadata that handlers see and that events are written with, until the next call.
    pub(crate) fn set_metadata(&mut self, metadata: Metadata) {
        self.context.metadata = metadata.without_request_digest();
    }

    /// Runs a read-only command against the state, and rejects it if it would change anything.
    /// Returns false if its handler panicked.
    pub(crate) fn inspect(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        envelope: &mut dyn Envelope,
    ) -> bool {
        self.context.now = now;
        (self.context.request_id, self.context.origin) = (None, None);
        if self.reject_revision_mismatch(envelope) {
            return true;
        }
        self.set_metadata(envelope.options().metadata.clone());
        let entity = self.context.entity.clone();
        let looked = catch_unwind(AssertUnwindSafe(|| {
            let context = self.context.clone();
            let effect = envelope.handle(&*rules.entity, &*self.state, &context);
            if effect.changes_nothing() && !context.unstored.is_used() {
                envelope.settle(&*self.state);
            } else {
                envelope.reject(AskError::NotARead { entity: entity.clone() });
            }
        }));
        self.set_metadata(Metadata::new());
        if let Err(panic) = &looked {
            let reason = panic_text(panic.as_ref());
            envelope.reject(AskError::Crashed { entity, reason });
        }
        looked.is_ok()
    }

    /// Handles one command. Also returns any unstashed commands, which must be handled next.
    pub(crate) fn command(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        mut envelope: BoxEnvelope,
    ) -> (Decision, VecDeque<BoxEnvelope>) {
        let mut unstashed = VecDeque::new();
        self.meta.expire_replies(now);
        let id = rules.stored_id(&mut *envelope);
        if envelope.is_step() {
            return (self.step(rules, now, envelope, id), self.take_unstashed());
        }
        if let Some(awaited) = self.awaited_by(&*envelope) {
            return (self.join_wait(rules, awaited, envelope, id.as_ref()), unstashed);
        }
        if let Some(what) = self.reply_without_handler(rules, &mut envelope, id.as_ref()) {
            return (self.reply(what, envelope), unstashed);
        }
        if self.must_defer(&*envelope) {
            return (self.defer(rules, envelope), unstashed);
        }
        let lease_read = envelope.options().lease_read && !self.lacks_lease;
        let decide = || self.decide(rules, now, envelope.as_mut(), id);
        let decided = catch_unwind(AssertUnwindSafe(decide));
        let decision = match decided {
            Err(panic) => Decision::Crashed(envelope, panic_text(panic.as_ref())),
            Ok(Err(halt)) => self.halt(envelope, halt),
            Ok(Ok(Outcome { draft, mut effect, snapshot, completion })) => {
                if effect.unstash {
                    unstashed = self.unstash(effect.ranks.as_ref());
                }
                let read = if lease_read { ReplyKind::LeaseRead } else { ReplyKind::Read };
                let what = draft.as_ref().map_or(read, |(_, bytes)| ReplyKind::Write(*bytes));
                let envelope = match completion {
                    Completion::Replies | Completion::Resumes { .. } => Some(envelope),
                    Completion::Waits { next, .. } => self.begin_waiting(next, envelope),
                    Completion::Stashed => {
                        self.stash(rules, envelope, &mut effect);
                        None
                    }
                };
                self.hold(what, envelope, effect, snapshot);
                self.end_waiting(completion);
                draft.map_or(Decision::Held, |(draft, _)| Decision::Submit(draft))
            }
        };
        (decision, unstashed)
    }

    /// Stashes a command, and begins its lookup if it has one.
    fn stash(&mut self, rules: &Rules, envelope: BoxEnvelope, effect: &mut ErasedEffect) {
        let mut rank = effect.ranks.as_ref().map_or(0, |ranks| *ranks.start());
        let stash = self.stash.get_or_insert_default();
        if let Some(begin) = effect.lookup.take() {
            (stash.lookup, stash.is_looking_up) = (Some(begin(&*rules.entity)), true);
            rank = LOOKING_UP;
        }
        stash.push(envelope, rank);
    }

    /// Replies to a command that does not need to reach its handler.
    fn reply_without_handler(
        &self,
        rules: &Rules,
        envelope: &mut BoxEnvelope,
        id: Option<&RequestId>,
    ) -> Option<ReplyKind> {
        if envelope.is_wake() {
            return Some(ReplyKind::Repeat);
        }
        if let Some(earlier) = self.earlier_request(rules, &**envelope, id) {
            self.repeat(&mut **envelope, earlier);
            return Some(ReplyKind::Repeat);
        }
        let known = self.reply_if_duplicate(envelope);
        if known.is_some() {
            return known;
        }
        // The command has been consumed, and nothing connects it with its wait any more.
        if envelope.is_waiting() {
            envelope.reject(AskError::Lost { entity: self.context.entity.clone() });
            return Some(ReplyKind::Repeat);
        }
        self.reject_revision_mismatch(envelope.as_mut()).then_some(ReplyKind::Read)
    }

    /// Rejects a command whose expected revision differs from the current one. Returns whether it
    /// was rejected.
    fn reject_revision_mismatch(&self, envelope: &mut dyn Envelope) -> bool {
        let actual = self.seq();
        let current = self.context.last_change()..=actual;
        let wanted = envelope.options().expected_revision.filter(|it| !current.contains(it));
        let Some(expected) = wanted else { return false };
        envelope.reject(AskError::RevisionMismatch { expected, actual: self.context.revision() });
        true
    }

    /// Applies the events, and returns whether a snapshot should be taken. Only multi-site kinds
    /// and workflows need their `encoded` form.
    fn apply(&mut self, rules: &Rules, events: &Events, encoded: &[NewEvent]) -> bool {
        encoded.iter().for_each(|event| self.share_metadata(rules, event));
        let mut wanted = false;
        for (n, event) in events.iter().enumerate() {
            let origin = encoded.get(n).and_then(|encoded| self.observe(rules, encoded));
            self.state.apply(event, origin.as_ref());
            self.context.revision = self.seq().next();
            wanted |= rules.entity.wants_snapshot(&*self.state, event, self.seq());
        }
        self.takes_snapshot(wanted, &rules.settings)
    }

    /// Returns whether to take a snapshot now. One that the entity requests while another is being
    /// saved is deferred.
    fn takes_snapshot(&mut self, wanted: bool, settings: &EntitySettings) -> bool {
        self.snapshot_deferred |= wanted;
        (!self.saving && mem::take(&mut self.snapshot_deferred)) || self.wants_snapshot(settings, 0)
    }

    /// Returns whether enough events have accumulated since the last snapshot to take another,
    /// counting `ahead` events that are about to be applied.
    fn wants_snapshot(&self, settings: &EntitySettings, ahead: usize) -> bool {
        let since = self.seq().0 + ahead as u64 - self.snapshot_at.0;
        !self.saving
            && settings.snapshot_every.is_some_and(|n| since >= n)
            // A snapshot would make an entity exist that has only answered requests.
            && (ahead > 0 || !self.context.is_unborn())
    }

    fn limit(&self, what: &'static str, limit: usize) -> Halt {
        let entity = self.context.entity.clone();
        Halt::Refuse(AskError::LimitReached { entity, what: what.into(), limit })
    }

    fn hold(
        &mut self,
        what: ReplyKind,
        envelope: Option<BoxEnvelope>,
        effect: ErasedEffect,
        snapshot: Option<Bytes>,
    ) {
        // A stashed command has not completed, and the next incarnation would stash it again.
        let passivate = effect.passivate && !effect.stash;
        let after = effect.after;
        for change in &after.timers {
            self.timers.get_or_insert_default().decide(change);
        }
        let until = self.seq();
        let reply = PendingReply { until, what, envelope, after, passivate, snapshot, span: None };
        self.pipeline.push(reply);
    }

    /// Holds a reply that has no effect.
    fn reply(&mut self, what: ReplyKind, envelope: BoxEnvelope) -> Decision {
        self.hold(what, Some(envelope), ErasedEffect::default(), None);
        Decision::Held
    }
}

/// The reason why a command failed.
enum Halt {
    /// The command is rejected, and nothing was changed.
    Refuse(AskError),
    /// The state was changed, but the events that changed it cannot be written.
    Crash(String),
}

fn crash(error: impl ToString) -> Halt {
    Halt::Crash(error.to_string())
}

/// Turns a rejection into a crash, for failures after the state was changed.
fn into_crash(halt: Halt) -> Halt {
    match halt {
        Halt::Refuse(error) => crash(error),
        crashed @ Halt::Crash(_) => crashed,
    }
}

fn codec(error: CodecError) -> Halt {
    Halt::Refuse(AskError::Codec(error))
}

fn reject(error: JournalError) -> Halt {
    Halt::Refuse(AskError::Journal(error))
}
