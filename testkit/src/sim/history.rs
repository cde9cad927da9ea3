//! An entity's journal, the states that it makes, and where in it what was asked is to be found.

use std::{fmt::Write, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{
    CodecError, Command, EntitySettings, Event, EventSourced, RequestId,
    testing::{self, Decided},
};
use duractor_journal::{EntityId, EventRecord, NewEvent, Seq, Timestamp};

use super::{
    notes::aside,
    sweep::{Misfit, Told, sweep},
};
use crate::{
    entity::{
        ORDER,
        tree::{Tree, changed, difference},
    },
    simulator::watchdog::alive,
};

/// How many events of a journal are printed.
const SHOWN: usize = 16;

/// What came of a command, as far as its caller knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Settled {
    /// It was answered: when, and with what. `again`: a try before that one may have taken effect.
    Replied { at: u64, reply: Bytes, again: bool },
    /// It may have taken effect.
    Unknown,
    /// It took no effect.
    Nothing,
}

type Judge<E> = dyn Fn(&E, &<E as EventSourced>::State, About<'_>) -> Result<Decided<E>, CodecError>
    + Send
    + Sync;

/// What a handler knows beside state and command: revision, time, request id.
pub(super) type About<'a> = (Seq, Timestamp, &'a RequestId);

pub(super) struct Asked<E: EventSourced> {
    pub(super) name: &'static str,
    pub(super) request: RequestId,
    pub(super) began: u64,
    pub(super) settled: Settled,
    /// After how many events, and when, its handler saw it. Known in the end.
    pub(super) seen: Vec<(Seq, Timestamp)>,
    /// What the handler makes of it on a state.
    pub(super) judge: Arc<Judge<E>>,
    /// One of its replies, to be compared and shown.
    pub(super) reply: fn(&Bytes) -> Option<Tree>,
}

impl<E: EventSourced> Asked<E> {
    /// Whether two replies are the same, whatever the order of their maps.
    fn same(&self, one: &Bytes, other: &Bytes) -> bool {
        one == other || (self.reply)(one).is_some_and(|one| Some(one) == (self.reply)(other))
    }

    /// A line that says where an answer differs from what the handler decides, if it does.
    fn differs(&self, answered: &Bytes, decided: Option<Decided<E>>) -> String {
        let decided = decided.and_then(|decided| (self.reply)(&decided.reply?));
        let both = (self.reply)(answered).zip(decided);
        let differs = both.and_then(|(answered, decided)| {
            difference(["answered", "decided"], &answered, &decided)
        });
        differs.map_or_else(String::new, |differs| format!("\n{differs}"))
    }
}

/// What is wrong with an entity: which invariant, what, and around which event of its journal.
pub(super) struct Wrong {
    pub(super) letter: &'static str,
    pub(super) what: String,
    pub(super) at: Option<usize>,
}

impl Wrong {
    fn at(at: usize, letter: &'static str, what: String) -> Self {
        Self { letter, what, at: Some(at) }
    }
}

/// How a command's records fit what its handler decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fits {
    /// It decides other events.
    Not,
    /// The events, and another answer.
    Written,
    /// Events and answer. There are events of the framework that it does not ask for, or none that it does.
    Events,
    /// All of it.
    Whole,
}

/// Said where a command was answered after a try of which nothing was heard.
const LATE: &str = ". An earlier try, of which nothing was heard, may have come late: what is refused without \
                    writing an event is not remembered";

/// Said where a handler decides otherwise when it is asked once more.
const BESIDE: &str = "Asked once more on the same state, it decides other events. Does it read a clock (take \
                      `Context::now`), make random numbers or ids (have them in the command), or look at \
                      anything else beside state, command and context?";

/// An encoded reply, to be compared and shown.
pub(super) fn reply<C: Command>(reply: &Bytes) -> Option<Tree> {
    Tree::of(&testing::decode_reply::<C>(reply).ok()?).ok()
}

/// An encoded state, to be compared and shown.
fn tree<E: EventSourced>(state: &[u8]) -> Option<Tree> {
    Tree::of(&testing::decode_state::<E>(state).ok()?).ok()
}

/// Where a state in memory differs from the one that the journal makes.
fn differing<E: EventSourced>(state: &[u8], made: &[u8]) -> Option<String> {
    if state == made {
        return None;
    }
    match (tree::<E>(state), tree::<E>(made)) {
        (Some(state), Some(made)) => difference(["in memory", "by the journal"], &state, &made),
        _ => Some("they do not decode".to_owned()),
    }
}

/// An entity's journal, and the states that it makes.
pub(super) struct Book<'a, E: EventSourced> {
    settings: &'a EntitySettings,
    /// So many events are before the journal's first: they were deleted, but for the last, whose state is
    /// known.
    before: usize,
    journal: &'a [EventRecord],
    /// The encoded state after so many records of the journal, from the entity's own `apply`.
    pub(super) states: Vec<Bytes>,
    _kind: PhantomData<fn() -> E>,
}

impl<'a, E: EventSourced> Book<'a, E> {
    pub(super) fn read(
        journal: &'a [EventRecord],
        settings: &'a EntitySettings,
    ) -> Result<Self, CodecError> {
        let mut state = E::State::default();
        let whole = match journal.first() {
            Some(first) if first.seq.0 > 1 => journal.iter().position(|it| !testing::is_kept(it)),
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
            states.push(testing::encode_state::<E>(&state)?);
        }
        Ok(Self { settings, before, journal, states, _kind: PhantomData })
    }

    /// Whether a command came when the journal begins, or later.
    pub(super) fn has(&self, command: &Asked<E>) -> bool {
        command.seen.iter().all(|(revision, _)| revision.0 as usize >= self.before)
    }

    pub(super) fn check(
        &self,
        entity: &E,
        commands: &[&Asked<E>],
        state: &[u8],
    ) -> Result<u64, Wrong> {
        if let Some(differs) = self.states.last().and_then(|last| differing::<E>(state, last)) {
            let what = format!("the state in memory is not what the journal makes: {differs}");
            return Err(Wrong { letter: "C", what, at: None });
        }
        let told = commands.iter().map(|command| self.find(entity, command));
        let told = told.collect::<Result<Vec<_>, _>>()?;
        let fits = |n: usize, place: usize| {
            alive();
            let (command, revision) = (commands[n], self.revision(place));
            let there = command.seen.iter().filter(|(seen, _)| *seen == revision);
            there.map(|(_, now)| *now).any(|now| self.answers(entity, command, place, now))
        };
        match sweep(&told, self.journal.len(), fits) {
            Ok(()) => Ok(told.iter().filter(|told| told.ended.is_some()).count() as u64),
            Err(misfit) => Err(self.tell(commands, &told, entity, misfit)),
        }
    }

    /// The entity's revision after so many records.
    fn revision(&self, after: usize) -> Seq {
        Seq((self.before + after) as u64)
    }

    /// Whether the handler decides after so many records, at that time, to write nothing and answer so.
    fn answers(&self, entity: &E, command: &Asked<E>, after: usize, now: Timestamp) -> bool {
        let Settled::Replied { reply, .. } = &command.settled else { return false };
        let Some(decided) = self.decide(entity, command, after, now) else { return false };
        !decided.writes && decided.reply.is_some_and(|decided| command.same(&decided, reply))
    }

    /// Where a command is in the journal, if it is there; it must be there as its handler decides.
    fn find(&self, entity: &E, command: &Asked<E>) -> Result<Told, Wrong> {
        // No virtual time passes while commands are checked, and there may be many.
        alive();
        let text = || format!("{} {}", command.name, command.request.as_str());
        let has = |record: &EventRecord| {
            record.request.as_ref().is_some_and(|request| request.id == command.request)
        };
        let mut found = (0..self.journal.len()).filter(|at| has(&self.journal[*at]));
        let (first, second) = (found.next(), found.next());
        let Asked { began, settled, .. } = command;
        let ended = match settled {
            Settled::Replied { at, .. } => Some(*at),
            Settled::Unknown | Settled::Nothing => None,
        };
        let Some(last) = first else { return Ok(Told { began: *began, ended, written: None }) };
        if let Some(second) = second {
            if self.forgot(last, second) {
                // A repeat was another command then, and which of them was answered is not known.
                return Ok(Told { began: *began, ended: None, written: None });
            }
            return Err(Wrong::at(last, "A", format!("{}, is in the journal twice", text())));
        }
        if *settled == Settled::Nothing {
            let what = format!("{}, was refused without effect, and is in the journal", text());
            return Err(Wrong::at(last, "A", what));
        }
        let told = self.journal[last].request.as_ref().map(|request| &request.reply);
        if let Settled::Replied { reply, again, .. } = settled
            && !told.is_some_and(|told| command.same(reply, told))
        {
            let why = if *again { LATE } else { "" };
            let what = format!("{}, was answered otherwise than the journal says{why}", text());
            return Err(Wrong::at(last, "L", what));
        }
        // Its batch begins where its handler saw it; or where that saw it in another try, which came to
        // nothing.
        let starts = command.seen.iter().rev();
        let starts = starts.filter_map(|(seen, _)| (seen.0 as usize).checked_sub(self.before));
        let starts = starts.filter(|from| *from <= last);
        let explained = starts.map(|from| (from, self.explains(entity, command, from, last)));
        let explained = explained.filter(|(_, fits)| *fits > Fits::Not);
        // The newest of those that fit best.
        match explained.reduce(|best, other| if other.1 > best.1 { other } else { best }) {
            Some((from, Fits::Events | Fits::Whole)) => {
                Ok(Told { began: *began, ended, written: Some((from, last + 1)) })
            }
            Some((from, _)) => {
                let decided = self.decide(entity, command, from, self.journal[last].timestamp);
                let differs = told.map_or_else(String::new, |told| command.differs(told, decided));
                let what =
                    format!("{}, was answered as its handler does not decide{differs}", text());
                Err(Wrong::at(last, "L", what))
            }
            None => {
                // Events need not be serializable, so their bytes are all there is to compare.
                let what = format!(
                    "{}, wrote what its handler does not decide.\n{BESIDE} {ORDER}",
                    text()
                );
                Err(Wrong::at(last, "L", what))
            }
        }
    }

    /// Whether the entity may have forgotten a request by a later record: it was too old then, or too many
    /// others had come.
    fn forgot(&self, first: usize, second: usize) -> bool {
        let EntitySettings { dedup_count, dedup_age, .. } = *self.settings;
        let others = self.journal[first + 1..second].iter();
        let others = others.filter(|record| record.request.is_some()).count();
        // Clocks jump: it is forgotten for good where one was far ahead meanwhile.
        let later = self.journal[first..=second].iter().map(|record| record.timestamp.0).max();
        let age = later.unwrap_or_default() - self.journal[first].timestamp.0;
        // Where none is remembered, none is sent again.
        dedup_count > 0 && (others >= dedup_count || Duration::from_millis(age) > dedup_age)
    }

    /// How far what the handler decides on the state before these records is what is there.
    fn explains(&self, entity: &E, command: &Asked<E>, from: usize, last: usize) -> Fits {
        let written = self.journal[from..=last].iter().filter(|record| !testing::is_kept(record));
        let written: Vec<_> = written.map(|record| &record.event).collect();
        let now = self.journal[last].timestamp;
        let Some(decided) = self.decide(entity, command, from, now) else { return Fits::Not };
        let same = |(event, stored): (&E::Event, &&NewEvent)| {
            let schema = event.schema();
            let named = (schema.name, schema.version) == (&*stored.name, stored.schema_version);
            named && event.encode().is_ok_and(|payload| payload == stored.payload)
        };
        let events = decided.events.len() == written.len();
        if !events || !decided.events.iter().zip(&written).all(same) {
            return Fits::Not;
        }
        let told = self.journal[last].request.as_ref().map(|request| &request.reply);
        let answer = decided.reply.as_ref().zip(told);
        if answer.is_some_and(|(decided, told)| !command.same(decided, told)) {
            return Fits::Written;
        }
        // Its follow-ups are written as the framework's events.
        let others = last + 1 - from > written.len();
        if others == decided.follow_ups { Fits::Whole } else { Fits::Events }
    }

    /// What the handler decides after so many records, at that time. `None` where it fails.
    fn decide(
        &self,
        entity: &E,
        command: &Asked<E>,
        after: usize,
        now: Timestamp,
    ) -> Option<Decided<E>> {
        let state = testing::decode_state::<E>(&self.states[after]).ok()?;
        let about = (self.revision(after), now, &command.request);
        aside(|| (command.judge)(entity, &state, about))?.ok()
    }

    fn tell(&self, commands: &[&Asked<E>], told: &[Told], entity: &E, misfit: Misfit) -> Wrong {
        let text = |n: usize| format!("{} {}", commands[n].name, commands[n].request.as_str());
        match misfit {
            Misfit::Order { earlier, later } => {
                let at = told[later].written.map_or(0, |(from, _)| from);
                let (earlier, later) = (text(earlier), text(later));
                let what = format!("{later}, began when {earlier} was answered, and is before it");
                Wrong::at(at, "L", what)
            }
            Misfit::Answer { command, from, to } => {
                let why = self.misfit(entity, commands[command], to);
                let (first, last) = (self.revision(from), self.revision(to));
                let when = format!("between event {first} and event {last}");
                Wrong::at(to, "A/L", format!("{}, {when}: {why}", text(command)))
            }
        }
    }

    /// Why an answer fits no state up to the one after so many records.
    fn misfit(&self, entity: &E, command: &Asked<E>, to: usize) -> String {
        // On the state that its handler saw.
        let decided = command.seen.last().and_then(|(seen, now)| {
            let after = (seen.0 as usize).saturating_sub(self.before).min(to);
            self.decide(entity, command, after, *now)
        });
        if decided.as_ref().is_some_and(|decided| decided.writes) {
            return "it was acknowledged, and what it should have written is not there".to_owned();
        }
        let differs = match &command.settled {
            Settled::Replied { reply, .. } => command.differs(reply, decided),
            Settled::Unknown | Settled::Nothing => String::new(),
        };
        format!("its answer fits no state that the entity had meanwhile{differs}")
    }

    /// The journal for a person to read: as much of it as is worth printing, around an event.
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
                _ => "does not decode".to_owned(),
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
