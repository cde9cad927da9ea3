//! A watchdog for hung simulations. If a task never yields, virtual time stops and no timeout can
//! fire.

use std::{
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    time::Duration,
};

/// Interval between checks, in real time.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks without a heartbeat after which a run is considered hung. Counting
/// checks rather than time lets a process survive being suspended, for example by a debugger.
const MAX_MISSED_CHECKS: u32 = 60;

thread_local! {
    static HEARTBEATS: Arc<AtomicU64> = Arc::default();
}

/// Records a heartbeat for this thread. Called when the thread parks, which it must do for virtual
/// time to advance, or otherwise shows progress.
pub fn alive() {
    HEARTBEATS.with(|heartbeats| heartbeats.fetch_add(1, Ordering::Relaxed));
}

/// Watches the thread that created it, until dropped.
pub struct Watchdog {
    _watched: mpsc::Sender<()>,
}

impl Watchdog {
    /// Calls `hung` on a separate thread once too many checks have seen no heartbeat.
    #[allow(clippy::disallowed_methods, reason = "the watchdog runs outside the simulation")]
    pub fn new(interval: Duration, hung: impl FnOnce() + Send + 'static) -> Self {
        let (_watched, ends) = mpsc::channel::<()>();
        let heartbeats = HEARTBEATS.with(Arc::clone);
        std::thread::spawn(move || {
            let (mut seen, mut missed) = (heartbeats.load(Ordering::Relaxed), 0);
            // The loop ends when the sender is dropped.
            while ends.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                let now = heartbeats.load(Ordering::Relaxed);
                missed = if now == seen { missed + 1 } else { 0 };
                seen = now;
                if missed == MAX_MISSED_CHECKS {
                    return hung();
                }
            }
        });
        Self { _watched }
    }
}

/// Exits the process if a test kit step hangs, because a task that never yields cannot be
/// cancelled.
pub fn watch(kit: &'static str) -> Watchdog {
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    Watchdog::new(CHECK_INTERVAL, move || {
        let text = format!(
            "\n{test} hangs: a step of its `{kit}` cannot finish because virtual time has \
             stopped. A task never yields, such as entities that send each other commands \
             forever, or blocks the thread.\n"
        );
        end(&text)
    })
}

/// Exits the process and reports the seed if a `sim` scenario hangs. Disabled while tracing,
/// because a slow reader of the trace can block the run.
pub fn watch_seed(
    scenario: &str,
    seed: u64,
    planted: Option<&str>,
    trace: bool,
) -> Option<Watchdog> {
    let planted = planted.map(|bug| format!(" --planted {bug}")).unwrap_or_default();
    let text = format!(
        "\nA seed hangs: virtual time has stopped because a task never yields.\nreplay: sim \
         --scenario {scenario} --seed {seed} --seeds 1{planted} --trace\n"
    );
    (!trace).then(|| Watchdog::new(CHECK_INTERVAL, move || end(&text)))
}

/// Prints `text` and exits the process of a hung test.
pub fn end(text: &str) -> ! {
    // The test harness buffers `eprintln!` output until the test ends, which would never happen.
    let _ = std::io::stderr().write_all(text.as_bytes());
    std::process::exit(101);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a watchdog for this thread and a receiver that is notified when it fires.
    fn watchdog(interval: Duration) -> (Watchdog, mpsc::Receiver<()>) {
        let (sender, fired) = mpsc::channel();
        let hung = move || {
            let _ = sender.send(());
        };
        (Watchdog::new(interval, hung), fired)
    }

    #[test]
    fn fires_without_heartbeats() {
        let (_watchdog, fired) = watchdog(Duration::from_millis(1));
        assert_eq!(fired.recv(), Ok(()));
    }

    #[test]
    fn dropped_watchdog_does_not_fire() {
        let (watchdog, fired) = watchdog(Duration::from_secs(3_600));
        drop(watchdog);
        // The callback was dropped without being called.
        assert!(fired.recv().is_err());
    }
}
