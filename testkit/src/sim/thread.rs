//! A new thread for each run, so that thread-local state, such as the keys of the next `HashMap`,
//! depends on the seed and not on earlier runs.

use std::{panic::resume_unwind, thread};

/// Calls `run` on a new thread and returns its result. With the `entropy` feature, that thread's
/// operating system randomness is derived from `seed`.
#[cfg_attr(not(feature = "entropy"), expect(unused_variables))]
pub(super) fn on_own_thread<T: Send>(seed: u64, run: impl FnOnce() -> T + Send) -> T {
    let seeded = || {
        // Mix the seed so that consecutive seeds do not start alike.
        #[cfg(feature = "entropy")]
        duractor_testkit_entropy::seed_thread(crate::simulator::rng::mix(seed));
        run()
    };
    thread::scope(|scope| scope.spawn(seeded).join()).unwrap_or_else(|panic| resume_unwind(panic))
}
