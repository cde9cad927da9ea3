//! A monotonic clock that keeps running while the machine is suspended, as other machines' clocks do.

use duractor_journal::env::Clock;
use tokio::time::Instant;

pub(crate) fn now(clock: &dyn Clock) -> Instant {
    Instant::now() + clock.suspended()
}
