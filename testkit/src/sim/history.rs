//! An entity's journal, the states that it produces, and the location of each command in it.

use std::{fmt::Write, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{
    Command, EntitySettings, Event, EventSourced, RequestId,
    codec::CodecError,
    testing::{self, Decided},
};
use duractor_journal::{EntityId, EventRecord, NewEvent, Seq, Timestamp};

use super::{
    notes::isolated,
    sweep::{Mismatch, ObservedCommand, sweep},
};
use crate::{
    entity::{
        HASH_ORDER_HINT,
        tree::{Tree, changed, difference},
    },
    simulator::watchdog::alive,
};

/// Number of journal events printed in a failure report.
const SHOWN: usize = 16;

/// The outcome of a command as its caller saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CommandOutcome {
    /// The command got `reply` at time `at`. `again` is set if an earlier attempt may have taken
    /// effect.
    Replied { at: u64, reply: Bytes, again: bool },
    /// The command may have taken effect.
    Unknown,
    /// The command had no effect.
    Nothing,
}

type Judge<E> = dyn Fn(&E, &<E as EventSourced>::State, HandlerContext<'_>) -> Result<Decided<E>, CodecError>
    + Send
    + Sync;

/// A handler's context besides the state and command: revision, time and request id.
pub(super) type HandlerContext<'a> = (Seq, Timestamp, &'a RequestId);

pub(super) struct SentCommand<E: EventSourced> {
    pub(super) name: &'static str,
    pub(super) request: RequestId,
    pub(super) began: u64,
    pub(super) settled: CommandOutcome,
    /// The revision and time of each handler invocation. Filled in at the end of the run.
    pub(super) seen: Vec<(Seq, Timestamp)>,
    /// Re-runs the handler for this command on a given state.
    pub(super) judge: Arc<Judge<E>>,
    /// Decodes a reply for comparison and display.
    pub(super) reply: fn(&Bytes) -> Option<Tree>,
}

impl<E: EventSourced> SentCommand<E> {
    /// Returns whether two replies are equal, ignoring the order of map entries.
    fn same(&self, one: &Bytes, other: &Bytes) -> bool {
        one == other || (self.reply)(one).is_some_and(|one| Some(one) == (self.reply)(other))
    }

    /// Describes how a reply differs from the handler's decision, if it does.
    fn differs(&self, replied: &Bytes, decided: Option<Decided<E>>) -> String {
        let decided = decided.and_then(|decided| (self.reply)(&decided.reply?));
        let both = (self.reply)(replied).zip(decided);
        let differs = both
            .and_then(|(replied, decided)| difference(["replied", "decided"], &replied, &decided));
        differs.map_or_else(String::new, |differs| format!("\n{differs}"))
    }
}

/// A violation in an entity: the invariant, a description, and the nearby journal event.
pub(super) struct EntityViolation {
    pub(super) encoded: &'static str,
    pub(super) what: String,
    pub(super) at: Option<usize>,
}

impl EntityViolation {
    fn at(at: usize, encoded: &'static str, what: String) -> Self {
        Self { encoded, what, at: Some(at) }
    }
}

/// How well a command's records match its handler's decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fits {
    /// The events differ.
    Not,
    /// The events match, but the reply differs.
    Written,
    /// The events and reply match, but framework events are unexpectedly present or missing.
    Events,
    /// Everything matches.
    Whole,
}

/// How often a workflow decides a command before its events count as different.
const WORKFLOW_TRIES: usize = 200;

/// Hint for a command that got its reply after an attempt with an unknown outcome.
const LATE_ATTEMPT_HINT: &str = ". An earlier attempt with an unknown outcome may have arrived late: a \
                    command that only replies, and not with an `Err`, is not deduplicated";

/// Hint for a handler that decides differently when it is re-run.
const IMPURE_HANDLER_HINT: &str = "Re-running the handler on the same state produces different events. Does \
                      it read a clock (use `Context::now`), generate random numbers or ids (pass \
                      them in the command), or depend on anything other than the state, command \
                      and context?";

/// Decodes a reply for comparison and display.
pub(super) fn reply<C: Command>(reply: &Bytes) -> Option<Tree> {
    Tree::of(&testing::decode_reply::<C>(reply).ok()?).ok()
}

/// Decodes a state for comparison and display.
fn tree<E: EventSourced>(state: &[u8]) -> Option<Tree> {
    Tree::of(&testing::decode_state::<E>(state).ok()?).ok()
}

/// Describes how the in-memory state differs from the state replayed from the journal.
fn differing<E: EventSourced>(state: &[u8], made: &[u8]) -> Option<String> {
    if state == made {
        return None;
    }
    match (tree::<E>(state), tree::<E>(made)) {
        (Some(state), Some(made)) => difference(["in memory", "from the journal"], &state, &made),
        _ => Some("failed to decode them".to_owned()),
    }
}

/// An entity's journal and the states that it produces.
pub(super) struct JournalModel<'a, E: EventSourced> {
    settings: &'a EntitySettings,
    /// Number of events before `journal`. All were deleted except the last, whose state is known.
    before: usize,
    journal: &'a [EventRecord],
    /// The encoded state after each number of records, computed with the entity's own `apply`.
    pub(super) states: Vec<Bytes>,
    _kind: PhantomData<fn() -> E>,
}

impl<'a, E: EventSourced> JournalModel<'a, E> {
    pub(super) fn read(
        journal: &'a [EventRecord],
        settings: &'a EntitySettings,
    ) -> Result<Self, CodecError> {
        let mut state = E::State::default();
        let whole = match journal.first() {
            Some(first) if first.seq.0 > 1 => {
                journal.iter().position(|it| !testing::is_kept(it) || testing::is_deletion(it))
            }
            _ => None,
        };
        let (first, journal) = journal.split_at(whole.map_or(0, |at| at + 1));
        let before = first.last().map_or(0, |record| record.seq.0 as usize);
        if let Some(record) = first.last() {
            events_of::<E>(record)?.iter().for_each(|event| E::apply(&mut state, event));
        }
        let mut states = vec![testing::encode_state::<E>(&state)?];
        for record in journal {
            for event in events_of::<E>(record)? {
                E::apply(&mut state, &event);
            }
            if testing::is_deletion(record) {
                state = E::State::default();
            }
            states.push(testing::encode_state::<E>(&state)?);
        }
        Ok(Self { settings, before, journal, states, _kind: PhantomData })
    }

    /// Returns whether a command was handled within the retained part of the journal.
    pub(super) fn has(&self, command: &SentCommand<E>) -> bool {
        command.seen.iter().all(|(revision, _)| revision.0 as usize >= self.before)
    }

    pub(super) fn check(
        &self,
        entity: &E,
        commands: &[&SentCommand<E>],
        state: &[u8],
    ) -> Result<u64, EntityViolation> {
        if let Some(differs) = self.states.last().and_then(|last| differing::<E>(state, last)) {
            let what = format!(
                "the in-memory state differs from the state replayed from the journal: {differs}"
            );
            return Err(EntityViolation { encoded: "C", what, at: None });
        }
        let observed = commands.iter().map(|command| self.find(entity, command));
        let observed = observed.collect::<Result<Vec<_>, _>>()?;
        let fits = |n: usize, place: usize| {
            alive();
            let (command, revision) = (commands[n], self.revision(place));
            let there = command.seen.iter().filter(|(seen, _)| *seen == revision);
            there.map(|(_, now)| *now).any(|now| self.replies(entity, command, place, now))
        };
        match sweep(&observed, self.journal.len(), fits) {
            Ok(()) => {
                Ok(observed.iter().filter(|observed| observed.ended.is_some()).count() as u64)
            }
            Err(misfit) => Err(self.describe_mismatch(commands, &observed, entity, misfit)),
        }
    }

    /// Returns the entity's revision after `after` records.
    fn revision(&self, after: usize) -> Seq {
        Seq((self.before + after) as u64)
    }

    /// Returns whether the handler, run after `after` records at time `now`, writes nothing and
    /// gives the observed reply.
    fn replies(&self, entity: &E, command: &SentCommand<E>, after: usize, now: Timestamp) -> bool {
        let CommandOutcome::Replied { reply, .. } = &command.settled else { return false };
        let Some(decided) = self.decide(entity, command, after, now) else { return false };
        !decided.writes && decided.reply.is_some_and(|it| it.is_empty() || command.same(&it, reply))
    }

    /// Locates a command in the journal, and checks that its records match the handler's decision.
    fn find(
        &self,
        entity: &E,
        command: &SentCommand<E>,
    ) -> Result<ObservedCommand, EntityViolation> {
        // Reset the watchdog: no virtual time passes during this check, and there may be many
        // commands.
        alive();
        let text = || format!("{} {}", command.name, command.request.as_str());
        let has = |record: &EventRecord| {
            record.request.as_ref().is_some_and(|request| request.id == command.request)
        };
        let mut found = (0..self.journal.len()).filter(|at| has(&self.journal[*at]));
        let (first, second) = (found.next(), found.next());
        let SentCommand { began, settled, .. } = command;
        let ended = match settled {
            CommandOutcome::Replied { at, .. } => Some(*at),
            CommandOutcome::Unknown | CommandOutcome::Nothing => None,
        };
        let Some(last) = first else {
            return Ok(ObservedCommand { began: *began, ended, written: None });
        };
        if let Some(second) = second {
            if self.forgot(last, second) {
                // The retry counted as a new command, and it is unknown which of the two replied.
                return Ok(ObservedCommand { began: *began, ended: None, written: None });
            }
            let what = format!("{}, is in the journal twice", text());
            return Err(EntityViolation::at(last, "A", what));
        }
        if *settled == CommandOutcome::Nothing {
            let what = format!("{}, was rejected without effect, but is in the journal", text());
            return Err(EntityViolation::at(last, "A", what));
        }
        let observed = self.journal[last].request.as_ref().map(|request| &request.reply);
        if let CommandOutcome::Replied { reply, again, .. } = settled
            && !observed.is_some_and(|observed| command.same(reply, observed))
        {
            let detail = if *again { LATE_ATTEMPT_HINT } else { "" };
            let what =
                format!("{}, got a different reply than the journal records{detail}", text());
            return Err(EntityViolation::at(last, "L", what));
        }
        // The batch starts at a revision that the handler saw. Some of those may belong to attempts
        // that had no effect.
        let starts = command.seen.iter().rev();
        let starts = starts.filter_map(|(seen, _)| (seen.0 as usize).checked_sub(self.before));
        let starts = starts.filter(|from| *from <= last);
        let explained = starts.map(|from| (from, self.explains(entity, command, from, last)));
        let explained = explained.filter(|(_, fits)| *fits > Fits::Not);
        // Pick the newest of the best matches.
        match explained.reduce(|best, other| if other.1 > best.1 { other } else { best }) {
            Some((from, Fits::Events | Fits::Whole)) => {
                Ok(ObservedCommand { began: *began, ended, written: Some((from, last + 1)) })
            }
            Some((from, _)) => {
                let decided = self.decide(entity, command, from, self.journal[last].timestamp);
                let differs = observed
                    .map_or_else(String::new, |observed| command.differs(observed, decided));
                let what = format!(
                    "{}, got a reply that differs from its handler's decision{differs}",
                    text()
                );
                Err(EntityViolation::at(last, "L", what))
            }
            None => {
                // Events need not implement `Serialize`, so only their bytes can be compared.
                let what = format!(
                    "{}, wrote events that differ from its handler's decision.\n{IMPURE_HANDLER_HINT} {HASH_ORDER_HINT}",
                    text()
                );
                Err(EntityViolation::at(last, "L", what))
            }
        }
    }

    /// Returns whether a request may have left the deduplication window by a later record, because
    /// of its age.
    fn forgot(&self, first: usize, second: usize) -> bool {
        // Clocks jump. If one was far ahead in between, the request may have expired for good.
        let later = self.journal[first..=second].iter().map(|record| record.timestamp.0).max();
        let age = later.unwrap_or_default() - self.journal[first].timestamp.0;
        // Without deduplication, no request is resent.
        self.settings.dedup_count > 0 && Duration::from_millis(age) > self.settings.dedup_age
    }

    /// Compares these records with the handler's decision on the state before them.
    fn explains(&self, entity: &E, command: &SentCommand<E>, from: usize, last: usize) -> Fits {
        // A workflow's `select!` may begin its steps in any order.
        let tries = if E::REPLY_HISTORY.is_some() { WORKFLOW_TRIES } else { 1 };
        let mut fits = (0..tries).map(|_| self.compare(entity, command, from, last));
        fits.find(|fits| *fits > Fits::Not).unwrap_or(Fits::Not)
    }

    fn compare(&self, entity: &E, command: &SentCommand<E>, from: usize, last: usize) -> Fits {
        let written = self.journal[from..=last].iter().filter(|record| !testing::is_kept(record));
        let written: Vec<_> = written.map(|record| &record.event).collect();
        let now = self.journal[last].timestamp;
        let Some(decided) = self.decide(entity, command, from, now) else { return Fits::Not };
        // The rest of the decision depends on the result of a call or a lookup.
        if decided.reply.as_ref().is_some_and(Bytes::is_empty) {
            return Fits::Events;
        }
        let same = |(event, stored): (&E::Event, &&NewEvent)| {
            event.schema().name == &*stored.name
                && event.encode_oldest().is_ok_and(|(version, payload)| {
                    (version, &payload) == (stored.schema_version, &stored.payload)
                })
        };
        let events = decided.events.len() == written.len();
        if !events || !decided.events.iter().zip(&written).all(same) {
            return Fits::Not;
        }
        let observed = self.journal[last].request.as_ref().map(|request| &request.reply);
        let reply = decided.reply.as_ref().zip(observed);
        if reply.is_some_and(|(decided, observed)| !command.same(decided, observed)) {
            return Fits::Written;
        }
        // Deliveries and reminders are stored as framework events.
        let others = last + 1 - from > written.len();
        if others == decided.follow_ups { Fits::Whole } else { Fits::Events }
    }

    /// Returns the handler's decision after `after` records at time `now`, or `None` if it fails.
    fn decide(
        &self,
        entity: &E,
        command: &SentCommand<E>,
        after: usize,
        now: Timestamp,
    ) -> Option<Decided<E>> {
        let state = testing::decode_state::<E>(&self.states[after]).ok()?;
        let about = (self.revision(after), now, &command.request);
        isolated(|| (command.judge)(entity, &state, about))?.ok()
    }

    fn describe_mismatch(
        &self,
        commands: &[&SentCommand<E>],
        observed: &[ObservedCommand],
        entity: &E,
        misfit: Mismatch,
    ) -> EntityViolation {
        let text = |n: usize| format!("{} {}", commands[n].name, commands[n].request.as_str());
        match misfit {
            Mismatch::Order { earlier, later } => {
                let at = observed[later].written.map_or(0, |(from, _)| from);
                let (earlier, later) = (text(earlier), text(later));
                let what = format!(
                    "{later}, started after {earlier} got its reply, but precedes it in the \
                     journal"
                );
                EntityViolation::at(at, "L", what)
            }
            Mismatch::Reply { command, from, to } => {
                let detail = self.misfit(entity, commands[command], to);
                let (first, last) = (self.revision(from), self.revision(to));
                let when = format!("between event {first} and event {last}");
                EntityViolation::at(to, "A/L", format!("{}, {when}: {detail}", text(command)))
            }
        }
    }

    /// Explains why a reply matches no state up to the one after `to` records.
    fn misfit(&self, entity: &E, command: &SentCommand<E>, to: usize) -> String {
        // Use the state that the handler saw.
        let decided = command.seen.last().and_then(|(seen, now)| {
            let after = (seen.0 as usize).saturating_sub(self.before).min(to);
            self.decide(entity, command, after, *now)
        });
        if decided.as_ref().is_some_and(|decided| decided.writes) {
            return "it was acknowledged, but its events are missing from the journal".to_owned();
        }
        let differs = match &command.settled {
            CommandOutcome::Replied { reply, .. } => command.differs(reply, decided),
            CommandOutcome::Unknown | CommandOutcome::Nothing => String::new(),
        };
        format!("its reply matches no state that the entity had during the call{differs}")
    }

    /// Formats the part of the journal around an event for a failure report.
    pub(super) fn print(&self, id: &EntityId, around: Option<usize>) -> String {
        let all = self.journal.len();
        let (from, to) = match around {
            Some(at) => (at.saturating_sub(SHOWN / 2), (at + SHOWN / 2).min(all)),
            None => (all.saturating_sub(SHOWN), all),
        };
        let (first, last, newest) = (self.revision(from), self.revision(to), self.revision(all));
        let mut text =
            format!("events {first} to {last} of {newest} of {id}, each with the state after it:");
        for (n, record) in self.journal.iter().enumerate().take(to).skip(from) {
            let EventRecord { seq, timestamp, epoch, request, event, .. } = record;
            let request = request.as_ref().map(|request| format!(", {}", request.id.as_str()));
            let (name, at, request) = (&event.name, timestamp.0, request.unwrap_or_default());
            let state = match (tree::<E>(&self.states[n]), tree::<E>(&self.states[n + 1])) {
                (Some(before), Some(state)) => changed(&before, &state),
                _ => "failed to decode".to_owned(),
            };
            let _ = write!(text, "\n  {seq} {name}: {state}, at {at}, {epoch}{request}");
        }
        text
    }
}

fn events_of<E: EventSourced>(record: &EventRecord) -> Result<Vec<E::Event>, CodecError> {
    if testing::is_kept(record) {
        return Ok(Vec::new());
    }
    let NewEvent { name, schema_version, payload, .. } = &record.event;
    E::Event::decode(name, *schema_version, payload)
}
