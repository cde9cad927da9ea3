//! Injectable dependencies through which Duractor accesses the outside world.
//!
//! This module covers time, entropy, the disk and offloading of blocking work. Clustered nodes also
//! use a transport. Production uses [`Env::production`]. A deterministic simulation supplies its
//! own implementations, so that one seed determines a whole run. Duractor never bypasses these
//! traits, which `clippy.toml` enforces. Monotonic time comes from Tokio's clock, which a
//! simulation pauses.

#[doc(hidden)]
pub mod memory;
#[cfg(target_os = "linux")]
mod suspend;

use std::{
    future::Future,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

pub use self::memory::Memory;
use crate::{
    disk::{Disk, StdDisk},
    id::Timestamp,
};

/// A source of wall-clock time. Delays and deadlines use Tokio's monotonic clock instead.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current time in milliseconds since the Unix epoch.
    fn now(&self) -> Timestamp;

    /// Returns how long the machine has been suspended in total, since an arbitrary fixed moment.
    /// The result never decreases, and changes only if the machine was suspended.
    ///
    /// The monotonic clock stops during a suspend, so leases check this as well. The production
    /// clock reports how far `CLOCK_BOOTTIME` has moved ahead of `CLOCK_MONOTONIC`. The default
    /// is zero, so a clock that wraps another must forward this method.
    fn suspended(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns how much time a simulation has let pass on this clock, but not on the monotonic one.
    /// Unlike a step of the clock, that time makes request ids expire.
    #[doc(hidden)]
    fn skipped(&self) -> Duration {
        Duration::ZERO
    }
}

/// A source of randomness.
pub trait Entropy: Send + Sync + 'static {
    /// Returns a uniformly distributed random number.
    fn next_u64(&self) -> u64;

    /// Fills `bytes` with unpredictable bytes for keys and nonces. The default uses the system's
    /// cryptographic generator, and only a simulation should replace it.
    ///
    /// # Errors
    ///
    /// Fails if the system has no source of randomness.
    fn fill_secret(&self, bytes: &mut [u8]) -> std::io::Result<()> {
        aws_lc_rs::rand::fill(bytes).map_err(std::io::Error::other)
    }
}

/// An executor for blocking work, which keeps it off the async worker threads.
pub trait Offload: Send + Sync + 'static {
    /// Runs a short blocking job, such as a file read.
    fn run(&self, job: Box<dyn FnOnce() + Send>);

    /// Runs a long-lived worker whose future may block, until that future completes. It gets a
    /// dedicated thread in production and runs as a task in a simulation.
    fn worker(&self, name: &str, work: BoxFuture<'static, ()>);

    /// Blocks the calling [worker](Self::worker), so that others can use the disk. The default
    /// returns at once, as in a simulation.
    fn pause(&self, time: Duration) {
        let _ = time;
    }

    /// Returns a hash of the running program, which tells its releases apart. May block. The default
    /// is `None`, with which a node does not compare its snapshots with a replay.
    fn program(&self) -> Option<u64> {
        None
    }

    /// Returns the memory of the process in which the work runs. Must not block. The default is
    /// `None`, with which a node has no memory limit.
    fn memory(&self) -> Option<Memory> {
        None
    }

    /// Returns the part of [`Memory::used`] that belongs to the process itself, to which a
    /// configured limit applies. Must not block. The default is all of it.
    fn own_memory(&self) -> Option<u64> {
        self.memory().map(|memory| memory.used)
    }
}

/// A node's injectable dependencies, shared by all of its components. Cheap to clone.
#[derive(Clone)]
pub struct Env {
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The executor for blocking work.
    pub offload: Arc<dyn Offload>,
}

impl Env {
    /// Returns an environment that uses the operating system's clock, randomness and file system,
    /// and Tokio's blocking threads.
    #[must_use]
    pub fn production() -> Self {
        Self {
            clock: Arc::new(SystemClock::default()),
            entropy: Arc::new(SystemEntropy),
            disk: Arc::new(StdDisk),
            offload: Arc::new(Threads),
        }
    }

    /// Runs `job` on the executor for blocking work and returns its result, or `None` if the job
    /// panicked or the runtime is shutting down.
    ///
    /// Dropping the future does not cancel the job.
    pub fn offload<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send + 'static {
        let (tx, rx) = oneshot::channel();
        self.offload.run(Box::new(move || {
            // The job runs even if the receiver has been dropped.
            let _ = tx.send(job());
        }));
        async move { rx.await.ok() }
    }
}

#[derive(Default)]
struct SystemClock {
    #[cfg(target_os = "linux")]
    suspends: suspend::SuspendMeter,
}

impl Clock for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "this is the production `Clock`")]
    fn now(&self) -> Timestamp {
        SystemTime::now().into()
    }

    #[cfg(target_os = "linux")]
    fn suspended(&self) -> Duration {
        self.suspends.total()
    }
}

struct SystemEntropy;

impl Entropy for SystemEntropy {
    #[allow(clippy::disallowed_types, reason = "this is the production `Entropy`")]
    fn next_u64(&self) -> u64 {
        use std::hash::{BuildHasher, RandomState};
        // std seeds each thread's RandomState from the operating system and increments it on every
        // use. Hashing spreads that increment over all 64 bits.
        RandomState::new().hash_one(std::thread::current().id())
    }
}

struct Threads;

impl Offload for Threads {
    #[allow(clippy::disallowed_methods, reason = "this is the production `Offload`")]
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(job);
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        let spawned =
            std::thread::Builder::new().name(name.to_owned()).spawn(move || block_on(work));
        if let Err(error) = spawned {
            tracing::error!(%error, name, "failed to spawn a worker thread");
        }
    }

    #[allow(clippy::disallowed_methods, reason = "this is the production `Offload`")]
    fn pause(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn program(&self) -> Option<u64> {
        static HASH: std::sync::LazyLock<Option<u64>> = std::sync::LazyLock::new(|| {
            let mut hasher = xxhash_rust::xxh3::Xxh3::new();
            let mut file = std::fs::File::open(std::env::current_exe().ok()?).ok()?;
            std::io::copy(&mut file, &mut hasher).ok().map(|_| hasher.digest())
        });
        *HASH
    }

    fn memory(&self) -> Option<Memory> {
        Memory::read()
    }

    fn own_memory(&self) -> Option<u64> {
        memory::own_bytes()
    }
}

/// Drives one future on this thread, parking between polls.
fn block_on(work: BoxFuture<'static, ()>) {
    match tokio::runtime::Builder::new_current_thread().enable_time().build() {
        Ok(runtime) => runtime.block_on(work),
        Err(error) => tracing::error!(%error, "failed to build the runtime for a worker thread"),
    }
}
