//! The runtime on which replication and the links run, apart from the application's.
//!
//! Heartbeats then do not wait behind the application's tasks. A node whose application stays
//! blocked must still lose its shards, so this runtime then blocks as well.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::Env;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Handle, Runtime, RuntimeFlavor},
    time::{Instant, sleep},
};

use crate::support::task::spawn;

/// How often the application's runtime shows that it runs.
const BEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The age of the last beat at which the application counts as blocked.
const PATIENCE: Duration = Duration::from_millis(2_500);

/// A runtime that can be dropped in a task.
struct Owned(Option<Runtime>);

impl Drop for Owned {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Starts a runtime that ends with the current one, or once it has no tasks. Returns `None` if the
/// current one has a single thread, as in a simulation.
pub(super) fn start(env: &Env) -> Option<Handle> {
    let application = Handle::current();
    if application.runtime_flavor() == RuntimeFlavor::CurrentThread {
        return None;
    }
    // A worker that has work wakes an idle one, which costs a context switch.
    let workers = application.metrics().num_workers().div_ceil(2);
    let mut builder = Builder::new_multi_thread();
    let built =
        builder.worker_threads(workers).thread_name("duractor-cluster").enable_all().build();
    let runtime =
        built.inspect_err(|error| tracing::warn!(%error, "failed to start threads")).ok()?;
    let (handle, beat) = (runtime.handle().clone(), Arc::new(Mutex::new(Instant::now())));
    handle.spawn(block_with_application(Arc::downgrade(&beat), env.clone(), workers));
    let (metrics, owned) = (handle.metrics(), Owned(Some(runtime)));
    spawn(Box::pin(async move {
        let _owned = owned;
        loop {
            sleep(BEAT_INTERVAL).await;
            *beat.lock() = Instant::now();
            if metrics.num_alive_tasks() <= 1 {
                return;
            }
        }
    }));
    Some(handle)
}

async fn block_with_application(beat: Weak<Mutex<Instant>>, env: Env, workers: usize) {
    let is_blocked = move || beat.upgrade().is_some_and(|beat| beat.lock().elapsed() > PATIENCE);
    loop {
        let began = Instant::now();
        sleep(BEAT_INTERVAL).await;
        // After a pause of the whole process, the next beat is about to arrive.
        if began.elapsed() < PATIENCE - BEAT_INTERVAL && is_blocked() {
            tracing::warn!("the application's runtime is blocked; giving up this node's shards");
            let block = |(is_blocked, env): (_, Env)| spawn(Box::pin(block_while(is_blocked, env)));
            join_all(vec![(is_blocked.clone(), env.clone()); workers].into_iter().map(block)).await;
        }
    }
}

async fn block_while(is_blocked: impl Fn() -> bool, env: Env) {
    while is_blocked() {
        env.offload.pause(Duration::from_millis(10));
    }
}
