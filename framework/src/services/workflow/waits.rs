//! The futures of a workflow's function, and the order in which they may complete.
//!
//! Only one future is ready at a time: the one with the oldest event. The outcome of a `select!`
//! therefore does not depend on the random order in which it polls its branches.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::Location,
    task::Waker,
};

use bytes::Bytes;
use duractor_journal::Timestamp;

use super::record::{StepError, StepResult};
use crate::support::counted::Counted;

/// A version and a payload.
pub(super) type Value = (u16, Bytes);
/// The place in the application's code that has created a future.
pub(super) type Site = &'static Location<'static>;

/// What a future waits for. A cancellation ends futures in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Cancellation,
    Signal(&'static str),
    Step(u32),
    /// The step could not begin.
    Nothing,
}

/// A future.
pub(super) struct Wait {
    pub(super) source: Source,
    pub(super) site: Site,
    /// The end of a sleep.
    pub(super) due: Option<Timestamp>,
    /// The result if the source is [`Source::Nothing`].
    pub(super) failure: Option<StepError>,
    /// Whether it was created or last polled in a shield.
    pub(super) is_shielded: bool,
    /// Set while it is being awaited.
    pub(super) waker: Option<Waker>,
}

/// The order of the futures that one event could complete: by the end of a sleep, the source and the
/// site. Ids come last, because `select!` creates the futures of async blocks in random order.
type Rank = (Option<Timestamp>, Source, Site, u32);

#[derive(Default)]
pub(super) struct Waits {
    /// The number of events so far, which orders the three fields below.
    pub(super) events: usize,
    results: BTreeMap<u32, (usize, StepResult)>,
    signals: BTreeMap<&'static str, VecDeque<(usize, Value)>>,
    cancelled: Option<usize>,
    /// How many signals of each name the function has taken.
    pub(super) consumed: BTreeMap<&'static str, u32>,
    all: BTreeMap<u32, Counted<Wait>>,
    last: u32,
    /// The futures that are being awaited, by each source that can complete them.
    listeners: BTreeMap<Source, BTreeSet<Rank>>,
    /// Every source that has both an event and a listener, and possibly outdated ones.
    ready: BTreeSet<(usize, Source)>,
    /// The sleeps that have a future and have not ended.
    sleeps: BTreeSet<(Timestamp, u32)>,
    /// The only future that may complete during the current poll, and the reason.
    pub(super) granted: Option<(u32, Source)>,
}

impl Wait {
    fn sources(&self) -> impl Iterator<Item = Source> + use<> {
        let only_waits = self.due.is_some() || matches!(self.source, Source::Signal(_));
        let cancellation = (only_waits && !self.is_shielded).then_some(Source::Cancellation);
        cancellation.into_iter().chain([self.source])
    }

    pub(super) fn shielded_step(&self) -> Option<u32> {
        let Source::Step(step) = self.source else { return None };
        self.is_shielded.then_some(step)
    }

    fn sleep(&self) -> Option<(Timestamp, u32)> {
        let Source::Step(step) = self.source else { return None };
        Some((self.due?, step))
    }
}

impl Waits {
    pub(super) fn signal(&mut self, name: &'static str, value: Value) {
        self.signals.entry(name).or_default().push_back((self.events, value));
        self.check(Source::Signal(name));
    }

    pub(super) fn cancel(&mut self) {
        self.cancelled.get_or_insert(self.events);
        self.check(Source::Cancellation);
    }

    pub(super) fn end(&mut self, step: u32, result: StepResult) {
        self.results.insert(step, (self.events, result));
        self.check(Source::Step(step));
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.cancelled.is_some()
    }

    /// Returns whether the function awaits any of its futures.
    pub(super) fn is_waiting(&self) -> bool {
        !self.listeners.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Wait> {
        self.all.values().map(|wait| &**wait)
    }

    /// Returns the position of a source's oldest event.
    fn position(&self, source: Source) -> Option<usize> {
        match source {
            Source::Cancellation => self.cancelled,
            Source::Signal(name) => Some(self.signals.get(name)?.front()?.0),
            Source::Step(step) => Some(self.results.get(&step)?.0),
            Source::Nothing => Some(0),
        }
    }

    fn check(&mut self, source: Source) {
        let position = self.position(source).filter(|_| self.listeners.contains_key(&source));
        self.ready.extend(position.map(|position| (position, source)));
    }

    /// Registers a future, and returns its id.
    pub(super) fn add(&mut self, wait: Wait) -> u32 {
        self.last += 1;
        self.sleeps.extend(wait.sleep());
        self.all.insert(self.last, Counted(wait));
        self.last
    }

    pub(super) fn remove(&mut self, id: u32) -> Option<Wait> {
        self.stop_listening(id);
        let Counted(wait) = self.all.remove(&id)?;
        wait.sleep().map(|sleep| self.sleeps.remove(&sleep));
        Some(wait)
    }

    fn stop_listening(&mut self, id: u32) -> Option<Waker> {
        let Counted(wait) = self.all.get_mut(&id)?;
        let waker = wait.waker.take()?;
        for source in wait.sources() {
            let ranks = self.listeners.entry(source).or_default();
            ranks.remove(&(wait.due, wait.source, wait.site, id));
            if ranks.is_empty() {
                self.listeners.remove(&source);
            }
        }
        Some(waker)
    }

    fn listen(&mut self, id: u32, waker: &Waker, is_shielded: bool) {
        self.stop_listening(id);
        let Some(Counted(wait)) = self.all.get_mut(&id) else { return };
        (wait.waker, wait.is_shielded) = (Some(waker.clone()), is_shielded);
        let rank = (wait.due, wait.source, wait.site, id);
        for source in wait.sources() {
            self.listeners.entry(source).or_default().insert(rank);
            self.check(source);
        }
    }

    /// Lets the next future complete, and returns its waker. In a run that is not revised, the
    /// futures of one event complete in the order of their creation.
    pub(super) fn grant(&mut self, is_revised: bool) -> Option<Waker> {
        loop {
            let (position, source) = *self.ready.first()?;
            let is_current = self.position(source) == Some(position);
            let mut ids = self.listeners.get(&source).into_iter().flatten().map(|rank| rank.3);
            let is_ranked = is_revised && !planted!(RandomBranch);
            let first = if is_ranked { ids.next() } else { ids.min() };
            if let Some(id) = first.filter(|_| is_current) {
                self.granted = Some((id, source));
                return self.stop_listening(id);
            }
            self.ready.pop_first();
        }
    }

    /// Returns a future's result if it may complete.
    pub(super) fn poll(
        &mut self,
        id: u32,
        waker: &Waker,
        is_shielded: bool,
    ) -> Option<Result<Value, StepError>> {
        let granted = self.granted.take_if(|(granted, _)| *granted == id);
        let wait = self.all.get(&id)?;
        let result = match granted.map(|(_, source)| source) {
            Some(Source::Cancellation) if !is_shielded || wait.source == Source::Cancellation => {
                Some(Err(StepError::Cancelled))
            }
            Some(Source::Signal(name)) => self.take_signal(name).map(Ok),
            Some(Source::Step(step)) => {
                self.results.remove(&step).map(|(_, result)| result.map(|reply| (0, reply)))
            }
            Some(Source::Nothing) => wait.failure.clone().map(Err),
            Some(Source::Cancellation) | None => None,
        };
        match result {
            Some(_) => drop(self.remove(id)),
            None => self.listen(id, waker, is_shielded),
        }
        result
    }

    pub(super) fn take_signal(&mut self, name: &'static str) -> Option<Value> {
        let (_, value) = self.signals.get_mut(name)?.pop_front()?;
        *self.consumed.entry(name).or_default() += 1;
        self.check(Source::Signal(name));
        Some(value)
    }

    /// Returns the end and the step of the first sleep that still has a future and has not ended.
    pub(super) fn next_sleep(&mut self) -> Option<(Timestamp, u32)> {
        while self.sleeps.first().is_some_and(|(_, step)| self.results.contains_key(step)) {
            self.sleeps.pop_first();
        }
        self.sleeps.first().copied()
    }
}
