//! Environments for tests that pause Tokio's clock.

use std::sync::Arc;

use duractor::{Env, Timestamp};
use duractor_journal::{__private::Inline, env::Clock};

pub(crate) fn inline_env() -> Env {
    Env { offload: Arc::new(Inline), ..Env::production() }
}

/// A wall clock that follows Tokio's.
struct Paused(Timestamp, tokio::time::Instant);

impl Clock for Paused {
    fn now(&self) -> Timestamp {
        self.0.plus(self.1.elapsed())
    }
}

/// Returns an environment in which the wall clock is paused too.
pub(crate) fn paused_env() -> Env {
    let clock = Arc::new(Paused(Env::production().clock.now(), tokio::time::Instant::now()));
    Env { clock, ..inline_env() }
}
