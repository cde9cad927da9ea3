//! Node logs for a replayed seed.

use std::{cell::Cell, fmt, io::IsTerminal};

use tokio::time::Instant;
use tracing_subscriber::{
    EnvFilter,
    fmt::{format::Writer, time::FormatTime},
};

thread_local! {
    static BEGUN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Records the start time of this thread's run.
pub(super) fn begin(begun: Instant) {
    BEGUN.set(Some(begun));
}

/// Prints the logs selected by `RUST_LOG`, if it is set and no other subscriber is installed.
pub(super) fn show() {
    if std::env::var_os(EnvFilter::DEFAULT_ENV).is_some() {
        let printed = tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env());
        // Keep an existing subscriber.
        let _ = printed
            .with_ansi(std::io::stdout().is_terminal())
            .with_timer(Elapsed)
            .with_test_writer()
            .try_init();
    }
}

/// Formats log timestamps like the trace, as virtual time since the start of the run.
struct Elapsed;

impl FormatTime for Elapsed {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let elapsed = BEGUN.get().map(|begun| begun.elapsed()).unwrap_or_default();
        write!(writer, "{:>8.3} s", elapsed.as_secs_f64())
    }
}
