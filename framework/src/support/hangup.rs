//! Receiving SIGHUP.

use std::sync::{
    Once,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use tokio::sync::Notify;

use super::task::until;

static RECEIVED: AtomicU64 = AtomicU64::new(0);
static ARRIVED: Notify = Notify::const_new();

/// A subscription to SIGHUP. Once one has been created, the signal no longer ends the process.
pub(crate) struct Hangups {
    seen: u64,
}

impl Hangups {
    pub(crate) fn subscribe() -> Self {
        static INSTALLED: Once = Once::new();
        let seen = RECEIVED.load(SeqCst);
        INSTALLED.call_once(|| {
            #[cfg(unix)]
            if let Err(error) = install() {
                tracing::warn!(%error, "cannot handle SIGHUP; files are still checked for changes");
            }
        });
        Self { seen }
    }

    /// Waits for a signal that has not been reported yet.
    pub(crate) async fn next(&mut self) {
        let seen = self.seen;
        self.seen =
            until(&ARRIVED, || Some(RECEIVED.load(SeqCst)).filter(|now| *now != seen)).await;
    }
}

/// Receives the signal on a runtime of its own, because Tokio panics if the application's runtime
/// has no signal driver, and offers no way to find that out.
#[cfg(unix)]
fn install() -> std::io::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};

    let (report, installed) = std::sync::mpsc::channel();
    let receive = move || {
        let listen = async {
            let mut signals = signal(SignalKind::hangup())?;
            let _ = report.send(Ok(()));
            while signals.recv().await.is_some() {
                RECEIVED.fetch_add(1, SeqCst);
                ARRIVED.notify_waiters();
            }
            Ok(())
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        let _ = report.send(runtime.and_then(|runtime| runtime.block_on(listen)));
    };
    std::thread::Builder::new().name("duractor-sighup".to_owned()).spawn(receive)?;
    installed.recv().map_err(std::io::Error::other)?
}

#[cfg(all(test, unix))]
mod tests {
    use std::time::Duration;

    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[test]
    fn signal_is_received_on_a_runtime_without_a_signal_driver() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let subscribers = [Hangups::subscribe(), Hangups::subscribe()];
            kill_process(getpid(), Signal::HUP).unwrap();
            for mut hangups in subscribers {
                tokio::time::timeout(Duration::from_secs(30), hangups.next()).await.unwrap();
            }
        });
    }
}
