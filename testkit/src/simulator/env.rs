//! The simulated environment of one node: disk, clock, entropy and blocking work, all derived from
//! one seed.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use duractor_journal::{
    Env, Timestamp,
    env::{Clock, Entropy, Memory, Offload},
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    runtime,
    sync::Notify,
    task::AbortHandle,
    time::{Instant, timeout_at},
};

use crate::simulator::{
    disk::{DiskFaults, SimDisk},
    rng::{Rng, STEP, mix},
    watchdog::alive,
};

/// The initial time of the simulated clock: 14 November 2023, 22:13:20 UTC.
pub const SIM_START: Timestamp = Timestamp(1_700_000_000_000);

/// The simulated environment of one node, which outlives the node's process. Create one per node,
/// and get a new [`Env`] from it each time the node starts.
pub struct SimEnv {
    seed: u64,
    disk: Arc<SimDisk>,
    clock: Arc<SimClock>,
    entropy: Arc<SimEntropy>,
    offload: Arc<Inline>,
}

impl SimEnv {
    /// Creates an environment whose disk has no faults other than the effects of a crash. Use it
    /// within a single runtime with a paused clock, such as the one that [`run_sim`] creates.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self::with_faults(seed, DiskFaults::default())
    }

    /// Creates an environment whose disk has the given faults.
    #[must_use]
    pub fn with_faults(seed: u64, faults: DiskFaults) -> Self {
        Self::from_parts(seed, SimClock::after(Duration::ZERO), |seed| SimDisk::new(seed, faults))
    }

    /// Creates the environment of a node that has already run for `time`, with a copy of `disk`.
    pub(crate) fn used(seed: u64, disk: &SimDisk, time: Duration) -> Self {
        Self::from_parts(seed, SimClock::after(time), |seed| disk.fork(seed))
    }

    /// Returns the same node's environment with an empty disk. The clock keeps running.
    pub(crate) fn emptied(&self, seed: u64) -> Self {
        Self::from_parts(seed, self.clock.clone(), |seed| self.disk.empty_replacement(seed))
    }

    /// Returns the same node's environment with a copy of another disk.
    pub(crate) fn with_copy_of(&self, disk: &SimDisk, seed: u64) -> Self {
        Self::from_parts(seed, self.clock.clone(), |seed| disk.fork(seed))
    }

    fn from_parts(seed: u64, clock: Arc<SimClock>, disk: impl FnOnce(u64) -> Arc<SimDisk>) -> Self {
        let mut rng = Rng::new(seed);
        let disk = disk(rng.next_u64());
        let entropy = Arc::new(SimEntropy { state: AtomicU64::new(rng.next_u64()) });
        Self { seed, disk, clock, entropy, offload: Arc::default() }
    }

    /// Returns the [`Env`] for the current process. Call this again after a crash, because an older
    /// `Env` can no longer access the disk.
    #[must_use]
    pub fn env(&self) -> Env {
        Env {
            clock: Arc::clone(&self.clock) as _,
            entropy: Arc::clone(&self.entropy) as _,
            disk: self.disk.mount(),
            offload: Arc::clone(&self.offload) as _,
        }
    }

    /// Names the program that the machine runs from now on. A node whose program has changed compares
    /// its snapshots with a replay. Without a program, it never does.
    pub fn set_program(&self, program: u64) {
        *self.offload.program.lock() = Some(program);
    }

    /// Returns the seed from which the environment is derived.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the node's disk.
    #[must_use]
    pub fn disk(&self) -> &Arc<SimDisk> {
        &self.disk
    }

    /// Sets the node's clock skew in milliseconds. A negative value puts the clock behind.
    pub fn set_skew_ms(&self, skew_ms: i64) {
        self.clock.skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    /// Makes the node's clock report that the machine has just been suspended for this long.
    #[doc(hidden)]
    pub fn report_suspend(&self, ms: u64) {
        self.clock.suspended_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Returns the node's wall-clock time without skew.
    #[must_use]
    pub fn time(&self) -> Timestamp {
        self.clock.time()
    }

    /// Advances the node's wall clock instantly. Timers are not affected.
    pub fn advance_wall_clock(&self, time: Duration) {
        self.clock.passed_ms.fetch_add(time.as_millis() as u64, Ordering::Relaxed);
    }

    /// Pauses the node's workers for `time`, simulating a disk that is slow to sync. Work submitted
    /// to them waits.
    pub fn stall(&self, time: Duration) {
        self.offload.stall.set(Some(Instant::now() + time));
    }

    /// Delays each step of the node's workers by `latency`, simulating a disk on which every sync
    /// takes that long.
    pub fn slow_down(&self, latency: Duration) {
        self.offload.stall.latency_ms.store(latency.as_millis() as u64, Ordering::Relaxed);
    }

    /// Makes the process report that it has used all of its memory, for some time.
    pub fn exhaust_memory(&self, time: Duration) {
        *self.offload.exhausted_until.lock() = Some(Instant::now() + time);
    }

    /// Ends a stall early, and ends a slowdown and a lack of memory.
    pub fn end_stall(&self) {
        *self.offload.exhausted_until.lock() = None;
        self.slow_down(Duration::ZERO);
        self.offload.stall.set(None);
        self.offload.stall.ended.notify_waiters();
    }

    /// Simulates a power failure. Workers are aborted before their next step, and the disk keeps a
    /// random part of its unsynced data.
    pub fn crash(&self) {
        self.offload.abort();
        self.disk.crash();
    }

    /// Kills only the process, like SIGKILL. Workers are aborted before their next step, and the
    /// disk keeps all data.
    pub fn kill(&self) {
        self.offload.abort();
        self.disk.kill();
    }
}

/// Runs a test in a simulated environment, on one thread and with Tokio's clock paused. The clock
/// jumps to the next timer whenever the runtime is idle. If the test panics, the seed is printed.
///
/// # Examples
///
/// ```
/// use duractor_testkit::run_sim;
/// use std::time::Duration;
///
/// let waited = run_sim(7, async |sim| {
///     let before = sim.env().clock.now();
///     tokio::time::sleep(Duration::from_secs(3_600)).await;
///     sim.env().clock.now().since(before)
/// });
/// assert_eq!(waited, Duration::from_secs(3_600));
/// ```
///
/// # Panics
///
/// Panics if the test panics or the runtime cannot be created.
pub fn run_sim<T>(seed: u64, test: impl AsyncFnOnce(SimEnv) -> T) -> T {
    run_sim_with(seed, DiskFaults::default(), test)
}

/// Like [`run_sim`], on a disk with the given faults.
///
/// # Panics
///
/// Panics in the same cases as [`run_sim`].
pub fn run_sim_with<T>(seed: u64, faults: DiskFaults, test: impl AsyncFnOnce(SimEnv) -> T) -> T {
    let _print_seed = PrintSeedOnPanic(seed);
    let runtime = paused_runtime().expect("failed to create the simulation runtime");
    runtime.block_on(async { test(SimEnv::with_faults(seed, faults)).await })
}

/// Creates a single-threaded runtime whose clock jumps to the next timer when it is idle.
#[doc(hidden)]
pub fn paused_runtime() -> io::Result<runtime::Runtime> {
    let mut builder = runtime::Builder::new_current_thread();
    builder.on_thread_park(alive).enable_time().start_paused(true).build()
}

struct PrintSeedOnPanic(u64);

impl Drop for PrintSeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("failed with seed {}: reproduce with run_sim({0}, ..)", self.0);
        }
    }
}

/// A wall clock that starts at [`SIM_START`] and follows Tokio's clock.
#[derive(Default)]
struct SimClock {
    /// Tokio's time when this clock started.
    base: OnceLock<Instant>,
    /// The initial offset from `SIM_START` plus all later jumps, in milliseconds.
    passed_ms: AtomicU64,
    skew_ms: AtomicI64,
    suspended_ms: AtomicU64,
}

impl SimClock {
    /// Creates a clock that has already run for `time`.
    fn after(time: Duration) -> Arc<Self> {
        let clock = Self { passed_ms: AtomicU64::new(time.as_millis() as u64), ..Self::default() };
        // Start the clock now if a runtime already exists.
        clock.time();
        Arc::new(clock)
    }

    /// Returns the time without skew.
    fn time(&self) -> Timestamp {
        // Outside a runtime, Tokio would return the real time.
        let passed = runtime::Handle::try_current().map_or(0, |_| {
            let now = Instant::now();
            now.saturating_duration_since(*self.base.get_or_init(|| now)).as_millis() as u64
        });
        Timestamp(SIM_START.0 + self.passed_ms.load(Ordering::Relaxed) + passed)
    }
}

impl Clock for SimClock {
    fn now(&self) -> Timestamp {
        let skew_ms = self.skew_ms.load(Ordering::Relaxed);
        Timestamp(self.time().0.saturating_add_signed(skew_ms))
    }

    fn suspended(&self) -> Duration {
        Duration::from_millis(self.suspended_ms.load(Ordering::Relaxed))
    }

    fn skipped(&self) -> Duration {
        Duration::from_millis(self.passed_ms.load(Ordering::Relaxed))
    }
}

struct SimEntropy {
    state: AtomicU64,
}

impl Entropy for SimEntropy {
    fn next_u64(&self) -> u64 {
        mix(self.state.fetch_add(STEP, Ordering::Relaxed))
    }

    fn fill_secret(&self, bytes: &mut [u8]) -> std::io::Result<()> {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.next_u64().to_le_bytes()[..chunk.len()]);
        }
        Ok(())
    }
}

/// Runs jobs inline, and workers as tasks on the runtime.
#[derive(Default)]
struct Inline {
    workers: Mutex<Vec<AbortHandle>>,
    stall: Arc<Stall>,
    exhausted_until: Mutex<Option<Instant>>,
    program: Mutex<Option<u64>>,
}

/// A pause of the workers.
#[derive(Default)]
struct Stall {
    until: Mutex<Option<Instant>>,
    /// The delay before each step of a worker.
    latency_ms: AtomicU64,
    /// Notified when the stall is ended early.
    ended: Notify,
}

impl Stall {
    fn set(&self, until: Option<Instant>) {
        *self.until.lock() = until;
    }

    /// Returns the end of the stall, if one is active.
    fn until(&self) -> Option<Instant> {
        let until = *self.until.lock();
        until.filter(|until| *until > Instant::now())
    }

    /// Waits until `until`, or until the stall is ended early.
    async fn over(self: Arc<Self>, until: Instant) {
        let _ = timeout_at(until, self.ended.notified()).await;
    }
}

impl Inline {
    fn abort(&self) {
        self.workers.lock().drain(..).for_each(|worker| worker.abort());
    }
}

impl Offload for Inline {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }

    fn worker(&self, _name: &str, work: BoxFuture<'static, ()>) {
        let work = Worker { work, stall: self.stall.clone(), waits: None };
        let worker = tokio::spawn(work).abort_handle();
        let mut workers = self.workers.lock();
        workers.retain(|worker| !worker.is_finished());
        workers.push(worker);
    }

    fn program(&self) -> Option<u64> {
        *self.program.lock()
    }

    fn memory(&self) -> Option<Memory> {
        const LIMIT: u64 = 1 << 50;
        let is_exhausted = self.exhausted_until.lock().is_some_and(|until| until > Instant::now());
        Some(Memory { used: if is_exhausted { LIMIT } else { 0 }, limit: LIMIT })
    }
}

/// A worker that is only polled while no stall is active.
struct Worker {
    work: BoxFuture<'static, ()>,
    stall: Arc<Stall>,
    waits: Option<BoxFuture<'static, ()>>,
}

impl Future for Worker {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let latency = Duration::from_millis(self.stall.latency_ms.load(Ordering::Relaxed));
        if self.waits.is_none() && !latency.is_zero() {
            self.waits = Some(Box::pin(self.stall.clone().over(Instant::now() + latency)));
        }
        loop {
            if let Some(waits) = &mut self.waits {
                if waits.as_mut().poll(context).is_pending() {
                    return Poll::Pending;
                }
                self.waits = None;
            }
            let Some(until) = self.stall.until() else { return self.work.as_mut().poll(context) };
            self.waits = Some(Box::pin(self.stall.clone().over(until)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn clock(sim: &SimEnv) -> u64 {
        sim.env().clock.now().0 - SIM_START.0
    }

    #[test]
    fn clock_follows_tokio_time_and_skew() {
        run_sim(1, async |sim| {
            assert_eq!(clock(&sim), 0);
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            assert_eq!(clock(&sim), 1_500);
            sim.set_skew_ms(250);
            assert_eq!(clock(&sim), 1_750);
            sim.set_skew_ms(-1_000);
            assert_eq!(clock(&sim), 500);
            sim.advance_wall_clock(Duration::from_secs(60));
            assert_eq!((clock(&sim), sim.time().0 - SIM_START.0), (60_500, 61_500));
        });
        assert_eq!(clock(&SimEnv::new(1)), 0, "time should not advance without a runtime");
    }

    #[test]
    fn seed_determines_entropy() {
        let draw = |seed| {
            let env = SimEnv::new(seed).env();
            [env.entropy.next_u64(), env.entropy.next_u64()]
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
        assert_ne!(draw(1)[0], draw(1)[1]);
    }

    #[test]
    fn jobs_run_inline() {
        run_sim(1, async |sim| {
            let job = sim.env().offload(|| 7);
            assert_eq!(job.await, Some(7));
        });
    }

    /// Starts a worker that appends to a file forever.
    fn start_worker(sim: &SimEnv) -> std::io::Result<()> {
        let env = sim.env();
        let file = env.disk.create(Path::new("/log"))?;
        env.disk.sync_dir(Path::new("/"))?;
        let work = async move {
            for at in 0.. {
                if file.write_at(at, b"x").and_then(|()| file.sync_data()).is_err() {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        env.offload.worker("appender", Box::pin(work));
        Ok(())
    }

    #[test]
    fn workers_end_with_their_process() -> std::io::Result<()> {
        run_sim(1, async |sim| {
            start_worker(&sim)?;
            tokio::time::sleep(Duration::from_millis(95)).await;
            let written = sim.disk().peek(Path::new("/log"));
            assert_eq!(written.as_ref().map(Vec::len), Some(10));
            let old = sim.env();
            sim.crash();
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(sim.disk().peek(Path::new("/log")), written);
            assert!(old.disk.open(Path::new("/log")).is_err());
            assert!(sim.env().disk.open(Path::new("/log")).is_ok());
            Ok(())
        })
    }

    #[test]
    fn a_stalled_worker_waits() -> std::io::Result<()> {
        run_sim(1, async |sim| {
            start_worker(&sim)?;
            tokio::time::sleep(Duration::from_millis(95)).await;
            let written = |sim: &SimEnv| sim.disk().peek(Path::new("/log")).map(|log| log.len());
            assert_eq!(written(&sim), Some(10));
            sim.stall(Duration::from_millis(100));
            tokio::time::sleep(Duration::from_millis(90)).await;
            assert_eq!(written(&sim), Some(10));
            tokio::time::sleep(Duration::from_millis(20)).await;
            let before = written(&sim);
            assert!(before > Some(10));
            sim.stall(Duration::from_secs(3_600));
            tokio::time::sleep(Duration::from_millis(90)).await;
            assert_eq!(written(&sim), before);
            sim.end_stall();
            tokio::time::sleep(Duration::from_millis(20)).await;
            assert!(written(&sim) > before);
            Ok(())
        })
    }

    #[test]
    fn runs_with_same_seed_are_identical() {
        let run = |seed| {
            run_sim(seed, async |sim| {
                start_worker(&sim).map_err(|error| error.kind())?;
                let env = sim.env();
                tokio::time::sleep(Duration::from_millis(env.entropy.next_u64() % 1_000)).await;
                sim.crash();
                Ok::<_, std::io::ErrorKind>((sim.disk().trace_hash(), clock(&sim)))
            })
        };
        assert_eq!(run(3), run(3));
        assert_ne!(run(3), run(4));
    }
}
