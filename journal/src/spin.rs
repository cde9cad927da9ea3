//! Waiting briefly for a worker's next task without sleeping.
//!
//! A caller that sends its next write as soon as it has a reply leaves the log's thread idle for
//! less time than it takes to wake that thread.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::time::Instant;

const SPIN_TIME: Duration = Duration::from_micros(100);
/// The number of waits without spinning that follow two useless spins in a row.
const BACKOFF: u32 = 64;

/// A waker that also sets a flag.
struct Flagging {
    is_woken: AtomicBool,
    inner: Waker,
}

impl Wake for Flagging {
    fn wake(self: Arc<Self>) {
        self.inner.wake_by_ref();
        self.is_woken.store(true, Relaxed);
    }
}

/// Runs a future that has a thread of its own, and spins when it waits, for as long as that pays.
pub(crate) async fn spinning(mut work: BoxFuture<'static, ()>) {
    let inner = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let flag = Arc::new(Flagging { is_woken: AtomicBool::new(false), inner });
    let waker = Waker::from(flag.clone());
    let (mut has_missed, mut skipped) = (false, 0);
    poll_fn(|_| {
        flag.is_woken.store(false, Relaxed);
        if work.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            return Poll::Ready(());
        }
        if skipped > 0 {
            skipped -= 1;
            return Poll::Pending;
        }
        let end = Instant::now() + SPIN_TIME;
        while !flag.is_woken.load(Relaxed) && Instant::now() < end {
            std::hint::spin_loop();
        }
        let is_miss = !flag.is_woken.load(Relaxed);
        skipped = if is_miss && has_missed { BACKOFF } else { 0 };
        has_missed = is_miss;
        Poll::Pending
    })
    .await;
}
