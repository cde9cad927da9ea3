//! A linearizability check of callers' results against an entity's journal.
//!
//! The journal fixes the order of the commands that wrote events, so only read-only commands need
//! to be placed. Each is placed as early as possible; if that is too late for one of them, no other
//! order would work either.

/// A command as its caller saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ObservedCommand {
    /// Start time, from the same clock as `ended`. All times are distinct.
    pub(super) began: u64,
    /// When the caller received a reply, if it did.
    pub(super) ended: Option<u64>,
    /// The half-open range of journal events that it wrote, or `None` if it wrote none.
    pub(super) written: Option<(usize, usize)>,
}

/// An inconsistency. Commands are identified by index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Mismatch {
    /// `later` started after `earlier` got its reply, but precedes it in the journal.
    Order { earlier: usize, later: usize },
    /// The reply matches none of the states after `from` to `to` events, which the entity had
    /// during the call.
    Reply { command: usize, from: usize, to: usize },
}

/// Checks commands against a journal of `events` events. `fits(command, n)` returns whether a
/// read-only command's reply matches the state after `n` events.
pub(super) fn sweep(
    commands: &[ObservedCommand],
    events: usize,
    fits: impl Fn(usize, usize) -> bool,
) -> Result<(), Mismatch> {
    let mut by_end: Vec<usize> =
        (0..commands.len()).filter(|n| commands[*n].ended.is_some()).collect();
    by_end.sort_by_key(|n| commands[*n].ended);
    // Journal positions at which completed commands took effect, by completion time. They never
    // decrease.
    let mut effects: Vec<(u64, usize, usize)> = Vec::new();
    for n in by_end {
        let ObservedCommand { began, ended, written } = commands[n];
        let ended = ended.unwrap_or_default();
        let before = effects.partition_point(|(at, ..)| *at < began);
        let earliest = before.checked_sub(1).map(|n| (effects[n].1, effects[n].2));
        let (from, earlier) = earliest.unwrap_or((0, n));
        let place = match written {
            Some((begin, _)) if begin < from => return Err(Mismatch::Order { earlier, later: n }),
            Some((_, end)) => end,
            None => {
                let to = latest(commands, ended, events);
                let place = (from..=to).find(|place| fits(n, *place));
                place.ok_or(Mismatch::Reply { command: n, from, to })?
            }
        };

        let (place, command) = match effects.last() {
            Some((_, last, command)) if *last >= place => (*last, *command),
            _ => (place, n),
        };
        effects.push((ended, place, command));
    }
    // Commands without a reply are constrained only by those that ended before they started.
    for (n, command) in commands.iter().enumerate() {
        let (None, Some((begin, _))) = (command.ended, command.written) else { continue };
        let before = effects.partition_point(|(at, ..)| *at < command.began);
        let earliest = before.checked_sub(1).map(|last| effects[last]);
        if let Some((_, _, earlier)) = earliest.filter(|(_, place, _)| begin < *place) {
            return Err(Mismatch::Order { earlier, later: n });
        }
    }
    Ok(())
}

/// Returns the maximum number of events when a command ended, which excludes those of commands that
/// started later.
fn latest(commands: &[ObservedCommand], ended: u64, events: usize) -> usize {
    let later = commands.iter().filter(|other| other.began > ended);
    later.filter_map(|other| other.written).map(|(begin, _)| begin).min().unwrap_or(events)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        linear::{Call, Outcome, check},
        simulator::rng::Rng,
    };

    fn wrote(began: u64, ended: u64, written: usize) -> ObservedCommand {
        ObservedCommand { began, ended: Some(ended), written: Some((written - 1, written)) }
    }

    fn read(began: u64, ended: u64) -> ObservedCommand {
        ObservedCommand { began, ended: Some(ended), written: None }
    }

    #[test]
    fn read_is_placed_between_earlier_and_later_writes() {
        let commands = [wrote(1, 2, 1), wrote(3, 8, 2), read(4, 5), wrote(9, 10, 3)];
        let at = |seen: usize| sweep(&commands, 3, |_, place| place == seen);
        assert_eq!(at(1), Ok(()));
        assert_eq!(at(2), Ok(()));
        let misfit = Mismatch::Reply { command: 2, from: 1, to: 2 };
        assert_eq!(at(0), Err(misfit.clone()), "the first write had ended");
        assert_eq!(at(3), Err(misfit), "the third write had not started");
    }

    #[test]
    fn reads_are_monotonic() {
        let commands = [wrote(1, 20, 1), read(2, 3), read(4, 5)];
        let seen = |places: [usize; 2]| sweep(&commands, 1, |n, place| places[n - 1] == place);
        assert_eq!(seen([0, 0]), Ok(()));
        assert_eq!(seen([0, 1]), Ok(()));
        assert_eq!(seen([1, 1]), Ok(()));
        assert_eq!(seen([1, 0]), Err(Mismatch::Reply { command: 2, from: 1, to: 1 }));
    }

    #[test]
    fn writes_respect_real_time_order() {
        let misfit = Err(Mismatch::Order { earlier: 0, later: 1 });
        assert_eq!(sweep(&[wrote(1, 2, 2), wrote(3, 4, 1)], 2, |_, _| true), misfit);
        let unacknowledged = ObservedCommand { began: 3, ended: None, written: Some((0, 1)) };
        assert_eq!(sweep(&[wrote(1, 2, 2), unacknowledged.clone()], 2, |_, _| true), misfit);
        assert_eq!(sweep(&[wrote(1, 4, 2), unacknowledged], 2, |_, _| true), Ok(()));
    }

    /// For a register whose writes are in the journal, the sweep and the general checker agree.
    #[test]
    fn agrees_with_general_checker() {
        let (mut good, mut bad) = (0, 0);
        for seed in 0..3_000 {
            let mut rng = Rng::new(seed);
            let (mut commands, mut seen, mut written) = (Vec::new(), Vec::new(), 0);
            for n in 0..7_u64 {
                let began = 10 * n + rng.below(40);
                let ended = began + 1 + rng.below(40);
                let (began, ended) = (2 * began * 16 + n, (2 * ended + 1) * 16 + n);
                let writes = rng.chance(0.5);
                written += usize::from(writes);
                commands.push(ObservedCommand {
                    began,
                    ended: Some(ended),
                    written: writes.then(|| (written - 1, written)),
                });
                seen.push(rng.index(written + 1));
            }
            let swept = sweep(&commands, written, |n, place| seen[n] == place);
            let calls = commands.iter().zip(&seen).map(|(observed, seen)| {
                let outcome = Outcome::Replied { at: observed.ended.unwrap_or(0), reply: *seen };
                Call { key: (), op: observed.written, began: observed.began, outcome }
            });
            let calls: Vec<_> = calls.collect();
            type Op = Option<(usize, usize)>;
            let step = |_: &(), state: &usize, op: &Op, reply: Option<&usize>| match op {
                Some((begin, end)) => (begin == state).then_some(*end),
                None => reply.is_none_or(|seen| seen == state).then_some(*state),
            };
            let searched = check(&calls, |()| 0, step);
            assert_eq!(
                swept.is_ok(),
                searched.is_ok(),
                "seed {seed}: {swept:?} {commands:?} {seen:?}"
            );
            if swept.is_ok() { good += 1 } else { bad += 1 }
        }
        assert!(good > 300 && bad > 300, "{good} good, {bad} bad");
    }
}
