//! Simulated threads, on which jobs and workers can block while virtual time passes.
//!
//! Each job, and each step of a worker, runs on a stack of its own. [`block_on`] leaves that stack,
//! and a task returns to it later. All stacks share the simulation's only real thread, so runs stay
//! deterministic. A job that holds a mutex while it blocks can therefore hang the simulation.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
    task::{Context, Poll, ready},
};

use duractor_journal::env::Offload;
use futures_util::future::BoxFuture;
use generator::{Gn, StaticGenerator};
use parking_lot::Mutex;

/// 2 MiB, as for a real thread.
const STACK_WORDS: usize = 1 << 18;

type Job = Box<dyn FnOnce() + Send>;
/// What a job waits for, or `None` once it has ended.
type Awaited = Option<BoxFuture<'static, ()>>;
type Stack = StaticGenerator<Killed, Awaited>;

/// Tells a blocked job that its process has ended. The job then unwinds.
struct Killed;

/// Blocks the calling job or worker until a future completes.
///
/// # Panics
///
/// Panics in a task, which would block a thread of the runtime in production.
pub(crate) fn block_on(future: BoxFuture<'static, ()>) {
    assert!(generator::is_generator(), "a task blocks the runtime's thread");
    generator::co_yield_with::<Awaited>(Some(future));
    if let Some(killed) = generator::co_get_yield::<Killed>() {
        resume_unwind(Box::new(killed));
    }
}

/// An executor whose jobs and workers may call [`block_on`].
#[derive(Clone)]
pub(crate) struct Threads {
    /// Runs the tasks that continue blocked jobs, and aborts them in a crash.
    tasks: Arc<dyn Offload>,
    idle: Arc<Mutex<Vec<Stack>>>,
}

impl Threads {
    pub(crate) fn new(tasks: Arc<dyn Offload>) -> Self {
        Self { tasks, idle: Arc::default() }
    }

    /// Runs a job until it ends or blocks. In the latter case, returns the rest of it.
    fn start(&self, job: Job) -> Option<BoxFuture<'static, ()>> {
        let run = move || match catch_unwind(AssertUnwindSafe(job)) {
            Err(panic) if !panic.is::<Killed>() => resume_unwind(panic),
            _ => None,
        };
        let idle = self.idle.lock().pop();
        let mut stack = match idle {
            Some(mut stack) => {
                stack.init_code(run);
                stack
            }
            None => Gn::new_coroutine(STACK_WORDS, run),
        };
        let Some(mut awaited) = resume(&mut stack, None) else {
            self.idle.lock().push(stack);
            return None;
        };
        let mut blocked = Blocked(stack);
        Some(Box::pin(async move {
            loop {
                awaited.await;
                let Some(next) = resume(&mut blocked.0, None) else { return };
                awaited = next;
            }
        }))
    }
}

/// Continues a job until it ends or blocks, and passes its panic on.
fn resume(stack: &mut Stack, killed: Option<Killed>) -> Awaited {
    let awaited = stack.raw_send(killed).flatten();
    if let Some(panic) = stack.get_panic_data() {
        resume_unwind(panic);
    }
    awaited
}

/// The stack of a job that has blocked. Dropping it kills the job.
struct Blocked(Stack);

impl Drop for Blocked {
    fn drop(&mut self) {
        while !self.0.is_done() {
            drop(resume(&mut self.0, Some(Killed)));
        }
    }
}

impl Offload for Threads {
    fn run(&self, job: Job) {
        if let Some(rest) = self.start(job) {
            self.tasks.worker("a blocked job", rest);
        }
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        let threads = self.clone();
        // Empty during a step, and once the work is complete.
        let slot = Arc::new(Mutex::new(Some(work)));
        let mut blocked: Awaited = None;
        let poll = move |context: &mut Context<'_>| {
            loop {
                if let Some(rest) = &mut blocked {
                    ready!(rest.as_mut().poll(context));
                }
                // A step that has blocked may have missed a wakeup, so another one follows at once.
                let Some(mut work) = slot.lock().take() else { return Poll::Ready(()) };
                let (after, waker) = (slot.clone(), context.waker().clone());
                blocked = threads.start(Box::new(move || {
                    if work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
                        *after.lock() = Some(work);
                    }
                }));
                if blocked.is_none() && slot.lock().is_some() {
                    return Poll::Pending;
                }
            }
        };
        self.tasks.worker(name, Box::pin(poll_fn(poll)));
    }

    fn program(&self) -> Option<u64> {
        self.tasks.program()
    }

    fn memory(&self) -> Option<duractor_journal::env::Memory> {
        self.tasks.memory()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use duractor_journal::Env;
    use tokio::time::{Instant, sleep};

    use super::*;
    use duractor_testkit::env::{SimEnv, run_sim};

    fn env(sim: &SimEnv) -> Env {
        let env = sim.env();
        Env { offload: Arc::new(Threads::new(env.offload.clone())), ..env }
    }

    fn block_for(ms: u64) {
        block_on(Box::pin(sleep(Duration::from_millis(ms))));
    }

    #[test]
    fn jobs_block_beside_each_other() {
        run_sim(1, async |sim| {
            let (env, began) = (env(&sim), Instant::now());
            let job = |ms| {
                env.offload(move || {
                    block_for(ms);
                    block_for(ms);
                    began.elapsed().as_millis()
                })
            };
            assert_eq!(tokio::join!(job(30), job(10)), (Some(60), Some(20)));
        });
    }

    #[test]
    #[should_panic(expected = "a bug")]
    fn panic_of_a_job_reaches_its_caller() {
        run_sim(1, async |sim| env(&sim).offload.run(Box::new(|| panic!("a bug"))));
    }

    #[test]
    fn crash_unwinds_a_blocked_worker() {
        run_sim(1, async |sim| {
            let steps = Arc::new(Mutex::new(0));
            let counted = steps.clone();
            let work = async move {
                loop {
                    block_for(10);
                    *counted.lock() += 1;
                    sleep(Duration::from_millis(10)).await;
                }
            };
            env(&sim).offload.worker("counter", Box::pin(work));
            sleep(Duration::from_millis(45)).await;
            sim.crash();
            sleep(Duration::from_millis(100)).await;
            assert_eq!((*steps.lock(), Arc::strong_count(&steps)), (2, 1));
        });
    }
}
