//! The signals that ask a process to stop.

use std::io;

use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that completes on SIGTERM or SIGINT. From this call on, neither signal ends the
/// process, even if the future is dropped. A signal that arrives before the first poll is not lost.
///
/// # Errors
///
/// Returns an error if the signal handlers cannot be installed.
///
/// # Panics
///
/// Panics outside a Tokio runtime that has I/O enabled.
///
/// # Examples
///
/// ```no_run
/// # async fn run(node: duractor::Node) -> Result<(), Box<dyn std::error::Error>> {
/// duractor_admin::shutdown_signal()?.await;
/// node.try_shutdown().await?;
/// # Ok(())
/// # }
/// ```
pub fn shutdown_signal() -> io::Result<impl Future<Output = ()> + Send + 'static> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            biased;
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
