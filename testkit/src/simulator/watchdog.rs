//! An end for simulated runs that nothing else can end. Where a task never waits, virtual time stands still,
//! and no timeout ever comes.

use std::{
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    time::Duration,
};

/// Between two looks, in real time.
pub(crate) const LOOK: Duration = Duration::from_secs(1);
/// So many looks without a sign of life are enough. Looks are counted and not the time, so that a process
/// that somebody stops for a while, as with a debugger, goes on.
const LOOKS: u32 = 60;

thread_local! {
    static SIGNS: Arc<AtomicU64> = Arc::default();
}

/// A sign of life of this thread: it comes to rest, as it must for virtual time to pass, or is seen to get
/// on.
pub(crate) fn alive() {
    SIGNS.with(|signs| signs.fetch_add(1, Ordering::Relaxed));
}

/// Watches the thread that made it, for as long as there is this.
pub(crate) struct Watchdog {
    _watched: mpsc::Sender<()>,
}

impl Watchdog {
    /// Calls `hung`, on a thread of its own, once there is no sign of life at so many looks.
    #[allow(clippy::disallowed_methods, reason = "it looks at a simulation from outside")]
    pub(crate) fn new(look: Duration, hung: impl FnOnce() + Send + 'static) -> Self {
        let (_watched, ends) = mpsc::channel::<()>();
        let signs = SIGNS.with(Arc::clone);
        std::thread::spawn(move || {
            let (mut seen, mut looks) = (signs.load(Ordering::Relaxed), 0);
            // It is over when the other end is dropped.
            while ends.recv_timeout(look) == Err(RecvTimeoutError::Timeout) {
                let now = signs.load(Ordering::Relaxed);
                looks = if now == seen { looks + 1 } else { 0 };
                seen = now;
                if looks == LOOKS {
                    return hung();
                }
            }
        });
        Self { _watched }
    }
}

/// Ends the process where a step of a test kit never ends: a task that never waits cannot be ended by itself.
pub(crate) fn watch(kit: &'static str) -> Watchdog {
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    Watchdog::new(LOOK, move || {
        let text = format!(
            "\n{test} hangs: a step of its `{kit}` never ends, as time stands still. Something never \
             waits, as entities that send each other commands for ever, or blocks the thread.\n"
        );
        end(&text)
    })
}

/// Ends the process where a seed of one of `sim`'s scenarios never ends, and says which. Not where it is traced: whoever
/// reads the trace may hold it up.
pub(crate) fn watch_seed(
    scenario: &str,
    seed: u64,
    planted: Option<&str>,
    trace: bool,
) -> Option<Watchdog> {
    let planted = planted.map(|bug| format!(" --planted {bug}")).unwrap_or_default();
    let text = format!(
        "\nA seed hangs: virtual time stands still, as something never waits.\n\
         replay: sim --scenario {scenario} --seed {seed} --seeds 1{planted} --trace\n"
    );
    (!trace).then(|| Watchdog::new(LOOK, move || end(&text)))
}

/// Ends the process of a test that hangs, and says why.
pub(crate) fn end(text: &str) -> ! {
    // What `eprintln!` writes is kept for the end of the test, which never comes.
    let _ = std::io::stderr().write_all(text.as_bytes());
    std::process::exit(101);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A watchdog of this thread, and who hears of it.
    fn watchdog(look: Duration) -> (Watchdog, mpsc::Receiver<()>) {
        let (told, hears) = mpsc::channel();
        let hung = move || {
            let _ = told.send(());
        };
        (Watchdog::new(look, hung), hears)
    }

    #[test]
    fn a_thread_without_a_sign_of_life_is_told() {
        let (_watchdog, hears) = watchdog(Duration::from_millis(1));
        assert_eq!(hears.recv(), Ok(()));
    }

    #[test]
    fn what_is_over_is_not_watched() {
        let (watchdog, hears) = watchdog(Duration::from_secs(3_600));
        drop(watchdog);
        // Who would tell is gone.
        assert!(hears.recv().is_err());
    }
}
