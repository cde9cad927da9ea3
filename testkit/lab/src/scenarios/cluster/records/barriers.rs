//! Arrivals at the barrier, as recorded during a run.

use crate::scenarios::{cluster::history::Moment, prelude::*};

/// All recorded arrivals.
#[derive(Default)]
pub(crate) struct Barriers {
    pub(crate) inner: Mutex<Vec<Party>>,
}

/// One arrival at the barrier.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Party {
    pub(crate) arrived: Moment,
    /// When the party got its result, its generation, and whether it passed. `None` if the outcome
    /// is unknown, in which case it may have been counted.
    pub(crate) outcome: Option<(Moment, u64, bool)>,
}

impl Barriers {
    pub(crate) fn arrive(&self, arrived: Moment) -> usize {
        let mut all = self.inner.lock();
        all.push(Party { arrived, outcome: None });
        all.len() - 1
    }

    pub(crate) fn outcome(&self, party: usize, now: Moment, generation: u64, passed: bool) {
        if let Some(party) = self.inner.lock().get_mut(party) {
            party.outcome = Some((now, generation, passed));
        }
    }
}

/// Checks that all parties' results are consistent.
pub(crate) fn check(all: &[Party], parties: usize) -> Result<(), String> {
    let mut opened: BTreeMap<u64, Vec<(Moment, Moment)>> = BTreeMap::new();
    let mut outcome = Vec::new();
    for party in all {
        let Some((at, generation, passed)) = party.outcome else { continue };
        outcome.push((at, generation));
        if passed {
            opened.entry(generation).or_default().push((party.arrived, at));
        }
    }
    outcome.sort_unstable();
    for party in all {
        let Some((_, generation, passed)) = party.outcome else { continue };
        if !passed && opened.contains_key(&generation) {
            return Err(format!(
                "W: generation {generation} of a barrier was both broken and passed"
            ));
        }
        let before = outcome.iter().take_while(|(at, _)| *at < party.arrived);
        if let Some((_, last)) =
            before.max_by_key(|(_, of)| *of).filter(|(_, of)| *of >= generation)
        {
            return Err(format!("W: generation {generation} of a barrier comes after {last}"));
        }
    }
    // A party with an unknown outcome was counted at most once.
    let mut unknown = 0;
    for (generation, passed) in &opened {
        let first = passed.iter().map(|(_, at)| *at).min().unwrap_or_default();
        let late = passed.iter().any(|(arrived, _)| *arrived > first);
        unknown += parties.saturating_sub(passed.len());
        let may =
            all.iter().filter(|party| party.outcome.is_none() && party.arrived < first).count();
        if passed.len() > parties || late || unknown > may {
            return Err(format!(
                "W: {passed:?} pass as generation {generation} of a barrier for {parties} \
                 parties, and {may} others with unknown outcome arrived earlier"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn party(arrived: Moment, outcome: Option<(Moment, u64, bool)>) -> Party {
        Party { arrived, outcome }
    }

    #[test]
    fn detects_each_violation() {
        let pass = |arrived, at, generation| party(arrived, Some((at, generation, true)));
        let broken = |arrived, at, generation| party(arrived, Some((at, generation, false)));
        let valid = [pass(1, 4, 0), pass(2, 3, 0), broken(5, 8, 1), party(6, None), pass(9, 11, 2)];
        assert_eq!(
            check(&valid, 2),
            Ok(()),
            "the party with unknown outcome may have been the second one"
        );
        for (all, what) in [
            (vec![pass(1, 4, 0), pass(2, 5, 0), pass(3, 6, 0)], "pass as generation 0"),
            (vec![pass(1, 2, 0), pass(3, 4, 0)], "comes after 0"),
            (vec![pass(1, 2, 0)], "0 others with unknown outcome"),
            (vec![pass(1, 2, 0), party(3, None)], "0 others with unknown outcome"),
            (vec![party(1, None), pass(2, 3, 0), pass(4, 5, 1)], "pass as generation 1"),
            (vec![pass(1, 4, 0), pass(2, 4, 0), broken(3, 5, 0)], "was both broken and passed"),
            (vec![pass(1, 4, 1), pass(2, 4, 1), broken(5, 6, 0)], "comes after 1"),
        ] {
            assert!(check(&all, 2).expect_err(what).contains(what), "{all:?}");
        }
    }
}
