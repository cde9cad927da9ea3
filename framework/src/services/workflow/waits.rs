//! The futures of a workflow's function, and the order in which they may complete.
//!
//! Only one future is ready at a time: the one with the oldest event. The outcome of a `select!`
//! therefore does not depend on the random order in which it polls its branches.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::Location,
    task::Waker,
    time::Duration,
};

use duractor_journal::Timestamp;

use super::{
    backlog::Backlog,
    record::{StepError, StepResult, Value},
};
use crate::support::counted::Counted;

/// How many waits that begin after a cancellation fail at once. A function that keeps waiting is in a
/// loop that ignores the cancellation, so its further waits fail only at this interval.
pub(super) const MAX_IGNORED: u32 = 100;
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The place in the application's code that has created a future.
pub(super) type Site = &'static Location<'static>;

/// What a future waits for. A cancellation ends futures in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Cancellation,
    /// The repetition of the cancellation that follows this many others.
    Repetition(usize),
    Signal(&'static str),
    Step(u32),
    /// The step could not begin.
    Nothing,
}

/// A future.
pub(super) struct Wait {
    goal: Goal,
    site: Site,
    /// Equal for futures that wait for equal steps.
    likeness: u64,
    /// The result if the source is [`Source::Nothing`].
    failure: Option<StepError>,
    /// The form in which a cancellation reaches it, if it was created after one.
    late: Option<Source>,
    /// Whether its child or call is cancelled however often the function has ignored that.
    pub(super) is_stoppable: bool,
    /// Whether it was created or last polled in a shield.
    is_shielded: bool,
    /// Set while it is being awaited.
    pub(super) waker: Option<Waker>,
    /// Where it was last polled.
    address: usize,
}

/// The part of a future that equal futures can [exchange](Waits::exchange).
#[derive(Clone, Copy)]
struct Goal {
    source: Source,
    /// The end of a sleep.
    due: Option<Timestamp>,
    /// The id of the future that was created for this goal.
    id: u32,
}

/// The order of the futures that one event could complete: by the end of a sleep, the source, the
/// site and the goal's id. Ids come last, because `select!` creates the futures of async blocks in
/// random order. The last field is the future's own id.
type Rank = (Option<Timestamp>, Source, Site, u32, u32);

#[derive(Default)]
pub(super) struct Waits {
    /// The number of events so far, including those of the backlog.
    pub(super) events: usize,
    /// The position of the latest event, which orders the five fields below.
    position: usize,
    results: BTreeMap<u32, (usize, StepResult)>,
    backlog: Backlog,
    signals: BTreeMap<&'static str, VecDeque<(usize, Value)>>,
    cancelled: Option<usize>,
    repetitions: Vec<usize>,
    /// How many waits the run has begun after its cancellation, only to have them fail. This is
    /// `None` until the history says that they are counted.
    pub(super) ignored: Option<u32>,
    /// When the history began, or was last cancelled.
    pub(super) last_cancelled: Timestamp,
    /// How many signals of each name the function has taken.
    pub(super) consumed: BTreeMap<&'static str, u32>,
    /// The promises of the updates that the function has taken, and has not answered.
    pub(super) unanswered: BTreeSet<u64>,
    all: BTreeMap<u32, Counted<Wait>>,
    pub(super) last: u32,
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
    pub(super) fn new(
        (source, due, failure): (Source, Option<Timestamp>, Option<StepError>),
        (site, likeness): (Site, u64),
        is_shielded: bool,
    ) -> Self {
        let goal = Goal { source, due, id: 0 };
        let (late, is_stoppable, waker, address) = Default::default();
        Self { goal, site, likeness, failure, late, is_stoppable, is_shielded, waker, address }
    }

    fn sources(&self) -> impl Iterator<Item = Source> + use<> {
        let Goal { source, due, .. } = self.goal;
        let only_waits = due.is_some() || matches!(source, Source::Signal(_));
        let is_held = self.is_stoppable && matches!(self.late, Some(Source::Repetition(_)));
        let (is_interrupted, has_own) = match source {
            Source::Cancellation => (true, false),
            _ if self.is_shielded => (false, true),
            // The result of the cancelled work counts only after the next repetition.
            _ => (only_waits || is_held, !is_held),
        };
        let cancellation = is_interrupted.then(|| self.late.unwrap_or(Source::Cancellation));
        cancellation.into_iter().chain(has_own.then_some(source))
    }

    fn rank(&self, id: u32) -> Rank {
        (self.goal.due, self.goal.source, self.site, self.goal.id, id)
    }

    fn step(&self) -> Option<u32> {
        if let Source::Step(step) = self.goal.source { Some(step) } else { None }
    }

    pub(super) fn shielded_step(&self) -> Option<u32> {
        self.step().filter(|_| self.is_shielded)
    }

    fn sleep(&self) -> Option<(Timestamp, u32)> {
        self.goal.due.zip(self.step())
    }
}

impl Waits {
    /// Creates the waits of a history that begins with this backlog.
    pub(super) fn new(backlog: &Backlog) -> Self {
        let cancelled = backlog.cancellation.as_ref().map(|(position, _)| *position);
        let (events, position, backlog) = (backlog.len(), backlog.last, backlog.clone());
        Self { events, position, backlog, cancelled, ..Self::default() }
    }

    /// Counts an event, before it is added.
    pub(super) fn count(&mut self) {
        (self.events, self.position) = (self.events + 1, self.position + 1);
    }

    pub(super) fn signal(&mut self, name: &'static str, value: Value) {
        self.signals.entry(name).or_default().push_back((self.position, value));
        self.check(Source::Signal(name));
    }

    /// Lets the waits that were held back fail. Returns how often that has happened.
    pub(super) fn repeat_cancellation(&mut self) -> usize {
        self.repetitions.push(self.position);
        self.check(Source::Repetition(self.repetitions.len() - 1));
        self.repetitions.len()
    }

    /// Returns when the waits that are held back may fail, and how many have failed before.
    pub(super) fn next_repetition(&self) -> Option<(Timestamp, u32)> {
        let is_awaited = self.listeners.contains_key(&Source::Repetition(self.repetitions.len()));
        is_awaited.then(|| self.last_cancelled.plus(REPEAT_INTERVAL)).zip(self.ignored)
    }

    pub(super) fn cancel(&mut self) {
        self.cancelled.get_or_insert(self.position);
        self.check(Source::Cancellation);
    }

    pub(super) fn end(&mut self, step: u32, result: StepResult) {
        self.results.insert(step, (self.position, result));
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
            Source::Repetition(earlier) => self.repetitions.get(earlier).copied(),
            Source::Signal(name) => match self.backlog.front(name) {
                Some((position, _)) => Some(*position),
                None => Some(self.signals.get(name)?.front()?.0),
            },
            Source::Step(step) => Some(self.results.get(&step)?.0),
            Source::Nothing => Some(0),
        }
    }

    fn check(&mut self, source: Source) {
        let position = self.position(source).filter(|_| self.listeners.contains_key(&source));
        self.ready.extend(position.map(|position| (position, source)));
    }

    /// Registers a future, and returns its id.
    pub(super) fn add(&mut self, mut wait: Wait) -> u32 {
        self.last += 1;
        wait.goal.id = self.last;
        wait.late = self.cancelled.map(|_| match self.ignored {
            Some(MAX_IGNORED..) => Source::Repetition(self.repetitions.len()),
            _ => Source::Cancellation,
        });
        self.sleeps.extend(wait.sleep());
        self.all.insert(self.last, Counted(wait));
        self.last
    }

    /// Returns the step that a future waits for.
    pub(super) fn step(&self, id: u32) -> Option<u32> {
        self.all.get(&id)?.step()
    }

    /// Returns the ids and addresses of the awaited futures after the id `since`, in groups that
    /// nothing but the order of their creation tells apart.
    pub(super) fn ties(&self, since: u32) -> Vec<Vec<(u32, usize)>> {
        if self.last < since + 2 {
            return Vec::new();
        }
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (id, wait) in self.all.range(since + 1..).filter(|(_, wait)| wait.waker.is_some()) {
            let source = wait.step().is_none().then_some(wait.goal.source);
            groups.entry((source, wait.likeness, wait.site)).or_default().push((*id, wait.address));
        }
        groups.into_values().filter(|group| group.len() > 1).collect()
    }

    /// Gives the first future of each pair the goal that the second has had.
    pub(super) fn exchange(&mut self, pairs: &[(u32, u32)]) {
        let goals = Vec::from_iter(pairs.iter().map(|it| Some(self.all.get(&it.1)?.goal)));
        for (&(id, _), goal) in pairs.iter().zip(goals) {
            let Some((waker, goal)) = self.stop_listening(id).zip(goal) else { continue };
            let Some(Counted(wait)) = self.all.get_mut(&id) else { continue };
            wait.goal = goal;
            self.listen(id, waker);
        }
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
            ranks.remove(&wait.rank(id));
            if ranks.is_empty() {
                self.listeners.remove(&source);
            }
        }
        Some(waker)
    }

    fn listen(&mut self, id: u32, waker: Waker) {
        let Some(Counted(wait)) = self.all.get_mut(&id) else { return };
        wait.waker = Some(waker);
        let rank = wait.rank(id);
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
            let mut ids = self.listeners.get(&source).into_iter().flatten().map(|rank| rank.4);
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
        (waker, address): (&Waker, usize),
        is_shielded: bool,
    ) -> Option<Result<Value, StepError>> {
        let granted = self.granted.take_if(|(granted, _)| *granted == id);
        let wait = self.all.get(&id)?;
        let result = match granted.map(|(_, source)| source) {
            Some(Source::Repetition(_)) if wait.is_stoppable => None,
            Some(Source::Cancellation | Source::Repetition(_))
                if !is_shielded || wait.goal.source == Source::Cancellation =>
            {
                Some(Err(StepError::Cancelled))
            }
            Some(Source::Signal(name)) => self.take_signal(name).map(Ok),
            Some(Source::Step(step)) => {
                let value = |payload| Value { version: 0, payload, promise: None };
                self.results.remove(&step).map(|(_, result)| result.map(value))
            }
            Some(Source::Nothing) => wait.failure.clone().map(Err),
            Some(Source::Cancellation | Source::Repetition(_)) | None => None,
        };
        if result.is_some() {
            let wait = self.remove(id)?;
            let is_cancelled = matches!(result, Some(Err(StepError::Cancelled)))
                || wait.is_stoppable && !is_shielded;
            let is_ignored = u32::from(is_cancelled && wait.late.is_some());
            self.ignored = self.ignored.map(|count| count.saturating_add(is_ignored));
            return result;
        }
        self.stop_listening(id);
        let Counted(wait) = self.all.get_mut(&id)?;
        (wait.is_shielded, wait.address) = (is_shielded, address);
        if wait.is_stoppable && matches!(granted, Some((_, Source::Repetition(_)))) {
            wait.late = Some(Source::Cancellation);
        }
        self.listen(id, waker.clone());
        None
    }

    pub(super) fn take_signal(&mut self, name: &'static str) -> Option<Value> {
        let carried = self.backlog.front(name).and_then(|(_, record)| record.signal());
        let value = match carried {
            Some((_, value)) => {
                self.backlog.skip(name, 1);
                value
            }
            None => self.signals.get_mut(name)?.pop_front()?.1,
        };
        *self.consumed.entry(name).or_default() += 1;
        self.unanswered.extend(value.promise);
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
