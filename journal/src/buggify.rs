//! Forces rare code paths to run often in simulations.
//!
//! Some code paths run only when several unlikely conditions coincide, so simulations would almost
//! never reach them. A [`buggify`] call at such a point randomly forces the path. All guarantees
//! must hold whatever it returns: a point may change when and how something is done, but never the
//! outcome. The name comes from FoundationDB's simulator.
//!
//! Without the `planted` feature, it always returns `false` and is optimized away.

/// Returns whether to take the rare code path at this point.
#[cfg(not(feature = "planted"))]
#[must_use]
#[inline(always)]
pub const fn buggify(_point: &'static str) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use on::{begin, buggify, end};

#[cfg(feature = "planted")]
mod on {
    use std::{cell::RefCell, collections::BTreeMap};

    use xxhash_rust::xxh3::xxh3_64_with_seed;

    /// State of the simulation run on this thread.
    struct Run {
        seed: u64,
        draws: u64,
        fired: BTreeMap<&'static str, u64>,
    }

    thread_local! {
        static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
    }

    /// Enables rare code paths on this thread. The seed determines which points fire, how often and
    /// when. About half of the points are active in a run.
    pub fn begin(seed: u64) {
        RUN.set(Some(Run { seed, draws: 0, fired: BTreeMap::new() }));
    }

    /// Disables rare code paths and returns how often each point fired.
    pub fn end() -> BTreeMap<&'static str, u64> {
        RUN.take().map(|run| run.fired).unwrap_or_default()
    }

    /// Returns whether to take the rare code path at this point.
    #[must_use]
    pub fn buggify(point: &'static str) -> bool {
        RUN.with_borrow_mut(|run| run.as_mut().is_some_and(|run| run.draw(point)))
    }

    impl Run {
        fn draw(&mut self, point: &'static str) -> bool {
            let point_hash = xxh3_64_with_seed(point.as_bytes(), self.seed);
            // The point fires once in `every` calls on average. In half of the runs it never fires.
            let every = [0, 0, 0, 3, 20, 100][(point_hash % 6) as usize];
            if every == 0 {
                return false;
            }
            self.draws += 1;
            let drawn = xxh3_64_with_seed(&self.draws.to_le_bytes(), point_hash);
            let fired = drawn.is_multiple_of(every);
            if fired {
                *self.fired.entry(point).or_default() += 1;
            }
            fired
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn seed_determines_which_points_fire() {
            let points = ["one", "another", "a third"];
            let run = |seed| {
                begin(seed);
                let results: Vec<_> = (0..900).map(|n| buggify(points[n % 3])).collect();
                (results, end())
            };
            assert!(!buggify("one"), "must not fire before `begin`");
            assert_eq!(run(7), run(7));
            let runs: Vec<_> = (0..40).map(run).collect();
            for point in points {
                let with = runs.iter().filter(|(_, fired)| fired.contains_key(point)).count();
                assert!((8..32).contains(&with), "{point} fired in {with} of 40 runs");
            }
            assert!(!buggify("one"), "must not fire after `end`");
        }
    }
}
