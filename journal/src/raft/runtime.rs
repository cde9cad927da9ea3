//! openraft's runtime: Tokio's, with two changes for deterministic simulation.
//!
//! Random numbers come from a seeded generator. The watch channel is our own, because Tokio's uses
//! the runtime's random numbers to choose which waiter to wake first.

use std::{
    cell::RefCell,
    future::Future,
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Poll, Waker},
    time::Duration,
};

use openraft_rt::{
    AsyncRuntime, OptionalSend, OptionalSync,
    watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender},
};
use openraft_rt_tokio::{TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use parking_lot::{Mutex, MutexGuard};
use rand::{SeedableRng, rand_core::TryRng, rngs::SmallRng};

use crate::wait::spawn;

thread_local! {
    static RNG: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Seeds this thread's random number generator.
pub(crate) fn seed(seed: u64) {
    RNG.set(Some(SmallRng::seed_from_u64(seed)));
}

/// A handle to the calling thread's random number generator.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ThreadRng;

fn draw<T>(draw: impl FnOnce(&mut SmallRng) -> T) -> T {
    RNG.with_borrow_mut(|rng| {
        draw(rng.get_or_insert_with(|| SmallRng::seed_from_u64(random_seed())))
    })
}

/// Returns a seed for an unseeded thread. This happens only in production, where runs are not
/// replayed.
#[allow(clippy::disallowed_types, reason = "never called in a simulation, which seeds its threads")]
fn random_seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(std::thread::current().id())
}

impl TryRng for ThreadRng {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        draw(TryRng::try_next_u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        draw(TryRng::try_next_u64)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
        draw(|rng| rng.try_fill_bytes(bytes))
    }
}

/// The deterministic runtime; see the module documentation.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = ThreadRng;
    type Mpsc = TokioMpsc;
    type Watch = FairWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(Box::pin(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        ThreadRng
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

/// A watch channel that wakes its waiters in FIFO order.
#[derive(Debug)]
pub(crate) struct FairWatch;

struct State<T> {
    value: T,
    version: u64,
    /// Sorted by wait number, and therefore by arrival.
    waiting: Vec<(u64, Waker)>,
    next_wait: u64,
}

struct WatchShared<T> {
    state: Mutex<State<T>>,
    senders: AtomicUsize,
}

impl<T> WatchShared<T> {
    fn wake(mut state: MutexGuard<'_, State<T>>) {
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
    }
}

impl<T> State<T> {
    /// Returns the index of a waiter, or the index at which to insert it.
    fn find_waiter(&self, number: u64) -> Result<usize, usize> {
        self.waiting.binary_search_by_key(&number, |(number, _)| *number)
    }
}

/// A borrow of a watch channel's value, which holds the channel's lock.
pub(crate) struct Ref<'a, T>(MutexGuard<'a, State<T>>);

impl<T> Deref for Ref<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

pub(crate) struct Sender<T>(Arc<WatchShared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<WatchShared<T>>,
    seen: u64,
}

impl Watch for FairWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let state = State { value: init, version: 0, waiting: Vec::new(), next_wait: 0 };
        let shared =
            Arc::new(WatchShared { state: Mutex::new(state), senders: AtomicUsize::new(1) });
        (Sender(shared.clone()), Receiver { shared, seen: 0 })
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::AcqRel);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            WatchShared::wake(self.0.state.lock());
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<FairWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        // Every reference to the channel that is not a sender is a receiver.
        if Arc::strong_count(&self.0) <= self.0.senders.load(Ordering::Acquire) {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        let mut state = self.0.state.lock();
        if !modify(&mut state.value) {
            return false;
        }
        state.version += 1;
        WatchShared::wake(state);
        true
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        Ref(self.0.state.lock())
    }

    fn subscribe(&self) -> Receiver<T> {
        let seen = self.0.state.lock().version;
        Receiver { shared: self.0.clone(), seen }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), seen: self.seen }
    }
}

/// A guard that unregisters a waiter when its wait is cancelled.
struct WaitGuard<'a, T> {
    shared: &'a WatchShared<T>,
    number: Option<u64>,
}

impl<T> Drop for WaitGuard<'_, T> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let mut state = self.shared.state.lock();
            if let Ok(at) = state.find_waiter(number) {
                state.waiting.remove(at);
            }
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<FairWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let mut wait = WaitGuard { shared: &self.shared, number: None };
        // Capture by reference. A `move` closure would copy the fields, so the guard would not know
        // its number when it is dropped.
        let wait = &mut wait;
        let seen = &mut self.seen;
        std::future::poll_fn(move |cx| {
            let mut state = wait.shared.state.lock();
            if state.version != *seen {
                *seen = state.version;
                return Poll::Ready(Ok(()));
            }
            if wait.shared.senders.load(Ordering::Acquire) == 0 {
                return Poll::Ready(Err(RecvError(())));
            }
            let number = *wait.number.get_or_insert_with(|| {
                state.next_wait += 1;
                state.next_wait
            });
            match state.find_waiter(number) {
                Ok(at) => state.waiting[at].1.clone_from(cx.waker()),
                Err(at) => state.waiting.insert(at, (number, cx.waker().clone())),
            }
            Poll::Pending
        })
        .await
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        Ref(self.shared.state.lock())
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let state = self.shared.state.lock();
        self.seen = state.version;
        Ref(state)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Wake};

    use super::*;

    /// A waker that records that it was woken.
    struct RecordingWaker(usize, Arc<Mutex<Vec<usize>>>);

    impl Wake for RecordingWaker {
        fn wake(self: Arc<Self>) {
            self.1.lock().push(self.0);
        }
    }

    /// Waiters are woken in the order of their first poll, and a cancelled wait is unregistered.
    #[test]
    fn waiters_are_woken_in_fifo_order() {
        let (sender, receiver) = FairWatch::channel(0);
        let mut receivers = vec![receiver; 4];
        let mut waits: Vec<_> = receivers.iter_mut().map(|one| Box::pin(one.changed())).collect();
        let woken = Arc::<Mutex<Vec<usize>>>::default();
        // A waiter that is polled again keeps its place.
        for n in [2, 0, 3, 1, 2] {
            let waker = Waker::from(Arc::new(RecordingWaker(n, woken.clone())));
            assert!(waits[n].as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        }
        // Cancel the last wait.
        waits.pop();
        sender.send(1).expect("a receiver exists");
        assert_eq!(*woken.lock(), [2, 0, 1]);
    }
}
