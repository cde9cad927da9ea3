//! A new thread for each run. What a thread keeps, as the keys of its next `HashMap`, then comes of the seed, and
//! not of the runs that it had before.

use std::{panic::resume_unwind, thread};

/// What `run` gives on a new thread. With the feature `entropy`, the random numbers of the operating system follow
/// from `seed` there.
#[cfg_attr(not(feature = "entropy"), expect(unused_variables))]
pub(super) fn on_own_thread<T: Send>(seed: u64, run: impl FnOnce() -> T + Send) -> T {
    let seeded = || {
        // Mixed, so that neighbouring seeds do not begin alike.
        #[cfg(feature = "entropy")]
        duractor_testkit_entropy::seed_thread(crate::simulator::rng::mix(seed));
        run()
    };
    thread::scope(|scope| scope.spawn(seeded).join()).unwrap_or_else(|panic| resume_unwind(panic))
}
