//! The suspended functions of the runs that are in memory.
//!
//! A function does not have to be `Send`, but its entity moves between threads. Each thread therefore
//! keeps its own copy, which catches up with the records that other threads have added. A copy is
//! only a cache: it is used only if the history has every record that it has produced.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    sync::Weak,
};

use duractor_journal::EntityId;

use super::{
    history::History,
    record::Record,
    replay::{Code, Replay},
};

/// How many functions each use checks for a run that has left memory.
const SWEEP_STEPS: usize = 2;

struct Suspended {
    replay: Replay,
    history: Weak<()>,
    /// The length of the history, and the records that the function's last turn should have added.
    seen: usize,
    added: Vec<Record>,
}

thread_local! {
    /// The functions by the address of their history's identity, which each keeps allocated.
    static SUSPENDED: RefCell<BTreeMap<usize, Suspended>> = const { RefCell::new(BTreeMap::new()) };
    static SWEPT_TO: Cell<usize> = const { Cell::new(0) };
    static ALWAYS_REPLAY: Cell<bool> = const { Cell::new(false) };
}

/// Sets whether this thread replays workflows at every event, which exposes code that is not
/// deterministic. Returns the previous setting.
pub(crate) fn always_replay(is_on: bool) -> bool {
    ALWAYS_REPLAY.replace(is_on)
}

/// Returns the function after the whole history.
pub(super) fn resume(code: Code, id: &EntityId, history: &History) -> Replay {
    let key = history.identity.get().as_ptr().addr();
    let found = SUSPENDED.with_borrow_mut(|all| all.remove(&key));
    let Some(Suspended { mut replay, seen, added, .. }) = found.filter(|it| it.fits(history))
    else {
        return Replay::new(code, id, history, history.handled());
    };
    if history.records.len() > seen + added.len() {
        replay.catch_up(history, (seen + added.len(), history.handled()));
    }
    // Another thread's copy may have taken another branch of a tie.
    if replay.may_be_mistaken() {
        Replay::new(code, id, history, history.handled())
    } else {
        replay
    }
}

/// Keeps a function for the next turn, which should find the `added` records after the history.
pub(super) fn suspend(replay: Replay, history: &History, added: Vec<Record>) {
    if ALWAYS_REPLAY.get() {
        return;
    }
    let (seen, history) = (history.records.len(), history.identity.get());
    let (key, suspended) = (history.as_ptr().addr(), Suspended { replay, history, seen, added });
    // They are dropped after the borrow, because they run the application's destructors.
    let _removed = SUSPENDED.with_borrow_mut(|all| {
        (all.insert(key, suspended), [(); SWEEP_STEPS].map(|()| sweep(all)))
    });
}

/// Removes the next function in turn if its run has left memory.
fn sweep(all: &mut BTreeMap<usize, Suspended>) -> Option<Suspended> {
    let (key, next) = all.range(SWEPT_TO.get() + 1..).next().or_else(|| all.first_key_value())?;
    SWEPT_TO.set(*key);
    if next.history.strong_count() == 0 { all.remove(&SWEPT_TO.get()) } else { None }
}

impl Suspended {
    fn fits(&self, history: &History) -> bool {
        let Some(later) = history.records.get(self.seen..) else { return false };
        let is_same = |pair: (&Record, &Record)| {
            matches!(pair, (Record::Progressed { .. }, Record::Progressed { .. }))
                || pair.0 == pair.1
        };
        // Another thread may have recorded the steps that this copy has begun.
        let execution = self.replay.execution();
        let is_ahead = execution.has_unrecorded()
            || execution.progress.is_some()
            || !execution.ties.new.is_empty();
        later.len() >= self.added.len()
            && later.iter().zip(&self.added).all(is_same)
            && (!is_ahead || later.len() == self.added.len())
            && !ALWAYS_REPLAY.get()
    }
}
