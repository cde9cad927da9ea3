//! The handle through which a workflow's function takes its steps.

use std::{
    cell::RefCell,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use duractor_journal::{Tenant, Timestamp};
use futures_util::{FutureExt, TryFutureExt, future::LocalBoxFuture};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    history::{Action, Signature, StepError},
    progress::{Awaited, Progress, Work},
};
use crate::{
    codec::{
        CodecError,
        command::{Command, decode_reply},
    },
    entity::{command_set::check_known, effect::Handle, system_state::Call},
};

type Undo = Box<dyn FnOnce(&Flow) -> LocalBoxFuture<'static, Result<(), StepError>>>;

/// The handle of a running [`Workflow`](super::Workflow).
///
/// A step begins when its method is called, like a spawned task, and is recorded before it has any
/// effect. It happens once, however often the function is replayed.
#[derive(Clone)]
pub struct Flow {
    pub(super) progress: Rc<RefCell<Progress>>,
    pub(super) undo: Rc<RefCell<Vec<Undo>>>,
    pub(super) activities: &'static [&'static str],
    pub(super) signals: &'static [&'static str],
}

impl Flow {
    /// Calls an [activity](crate::activity), with the retries of its settings.
    ///
    /// The step fails with [`StepError::Activity`]. Dropping it does not stop the call; see
    /// [`Step::cancel`].
    pub fn call<A: Command>(&self, input: A) -> Step<A::Reply> {
        let call = match self.activities.contains(&A::NAME) {
            true => Call::for_storage(&input).map_err(|error| error.to_string()),
            false => Err(format!("the workflow's `Activities` do not list {}", A::NAME)),
        };
        let begun = call.map(|call| (signature(Action::Call, A::NAME, &call), Work::Call(call)));
        self.step(begun, |_, reply| decode_reply::<A>(reply))
    }

    /// Has an entity of the same tenant execute a command, once, and returns its reply. Commands to
    /// one entity arrive in order, like [deliveries](crate::Effect::deliver).
    ///
    /// The step fails with [`StepError::Undelivered`] or [`StepError::ReplyLost`]. Dropping it does
    /// not stop the command.
    pub fn ask<E: Handle<C>, C: Command>(&self, key: &str, command: C) -> Step<C::Reply> {
        let read: Read<C::Reply> = |_, reply| decode_reply::<C>(reply);
        // The entity adds its tenant to the receivers of its deliveries.
        let valid = self.tenant().entity_id(E::KIND, key);
        let to = match valid.and_then(|_| Tenant::DEFAULT.entity_id(E::KIND, key)) {
            Ok(to) => to,
            Err(error) => {
                let failure = Awaited::Failure(StepError::Undelivered(error.to_string()));
                return self.wait(failure, None, read);
            }
        };
        let begun = || {
            check_known::<E, C>().map_err(|error| error.to_string())?;
            let call = Call::for_storage(&command).map_err(|error| error.to_string())?;
            let mut what = signature(Action::Ask, &format!("{} to {}", C::NAME, E::KIND), &call);
            what.digest ^= xxh3_64(key.as_bytes());
            Ok((what, Work::Ask(to, call)))
        };
        self.step(begun(), read)
    }

    /// Waits until this long after [`now`](Self::now). The run leaves memory meanwhile.
    ///
    /// The step fails with [`StepError::Cancelled`]. A sleep that has begun keeps its end if a later
    /// release has another duration.
    pub fn sleep(&self, duration: Duration) -> Step<()> {
        let due = self.now().plus(duration);
        let what = plain(Action::Sleep, "", duration.as_millis() as u64);
        let (step, recorded) = self.progress.borrow_mut().begin(what, Work::Sleep(due));
        self.wait(Awaited::Sleep(step, recorded.map_or(due, Timestamp)), None, |_, _| Ok(()))
    }

    /// Waits for the next [`Signal`](super::Signal) of this type, which may have arrived already.
    ///
    /// The step fails with [`StepError::Cancelled`]. Dropping it loses no signal.
    pub fn signal<S: Command>(&self) -> Step<S> {
        if !self.signals.contains(&S::NAME) {
            let reason = format!("the workflow's `Signals` do not list {}", S::NAME);
            self.progress.borrow_mut().fail(reason, None);
        }
        self.wait(Awaited::Signal(S::NAME), None, S::decode)
    }

    /// Waits like [`signal`](Self::signal), but fails with [`StepError::TimedOut`] after `timeout`.
    pub fn signal_within<S: Command>(
        &self,
        timeout: Duration,
    ) -> impl Future<Output = Result<S, StepError>> + use<S> {
        let signal = self.signal();
        let sleep = self.sleep(timeout);
        async {
            tokio::select! {
                biased;
                signal = signal => signal,
                slept = sleep => slept.and(Err(StepError::TimedOut)),
            }
        }
    }

    /// Waits until the workflow is [cancelled](super::Cancel).
    pub fn cancelled(&self) -> impl Future<Output = ()> + use<> {
        self.wait(Awaited::Cancellation, None, |_, _| Ok(())).map(drop)
    }

    /// Returns whether the workflow has been [cancelled](super::Cancel).
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.progress.borrow().cancelled.is_some()
    }

    /// Adds a compensation, which [`rollback`](Self::rollback) runs.
    pub fn on_rollback<T: 'static, F>(&self, undo: impl FnOnce(&Flow) -> F + 'static)
    where
        F: Future<Output = Result<T, StepError>> + 'static,
    {
        self.undo.borrow_mut().push(Box::new(|flow| undo(flow).map_ok(drop).boxed_local()));
    }

    /// Runs the compensations one after another, the newest first.
    ///
    /// # Errors
    ///
    /// Returns the first failure. The other compensations still run.
    pub async fn rollback(&self) -> Result<(), StepError> {
        let mut result = Ok(());
        for undo in self.undo.take().into_iter().rev() {
            result = result.and(undo(self).await);
        }
        result
    }

    /// Returns `false` in a run that had already gone past this point before the code had this
    /// call, and `true` in all others. Use it to change the steps while older runs exist.
    ///
    /// The call is a step itself, so keep it while runs that have recorded it exist.
    pub fn patched(&self, name: &'static str) -> bool {
        let what = plain(Action::Patch, name, 0);
        let progress = &mut *self.progress.borrow_mut();
        if !progress.expected.is_empty() {
            return progress.take_expected(&what).is_some();
        }
        progress.begin(what, Work::Nothing);
        true
    }

    /// Returns the time of the event that the function is continuing from. Use it instead of the
    /// system clock, because it is the same in every replay.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.progress.borrow().now
    }

    /// Returns the run's key within its tenant.
    #[must_use]
    pub fn key(&self) -> String {
        self.progress.borrow().id.local_key().to_owned()
    }

    /// Returns the run's tenant.
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        Tenant::of(&self.progress.borrow().id)
    }

    /// Begins a call or a command, or fails with the reason why that is impossible.
    fn step<T>(&self, begun: Result<(Signature, Work), String>, read: Read<T>) -> Step<T> {
        let (what, work) = begun.unwrap_or_else(|reason| {
            self.progress.borrow_mut().fail(reason, None);
            (plain(Action::Call, "", 0), Work::Nothing)
        });
        let (step, _) = self.progress.borrow_mut().begin(what.clone(), work);
        self.wait(Awaited::Step(step), Some((step, what)), read)
    }

    fn wait<T>(&self, awaited: Awaited, step: Option<(u32, Signature)>, read: Read<T>) -> Step<T> {
        let wait = self.progress.borrow_mut().wait(awaited);
        Step { progress: self.progress.clone(), wait, step, read }
    }
}

fn plain(action: Action, name: &str, digest: u64) -> Signature {
    Signature { action, name: name.to_owned(), version: 0, digest }
}

/// Describes a step that has a command. The digest ignores the order of the bytes, because that of
/// a `HashMap`'s entries differs between replays.
fn signature(action: Action, name: &str, call: &Call) -> Signature {
    let digest = call.payload.iter().map(|byte| xxh3_64(&[*byte])).fold(0, u64::wrapping_add);
    Signature { version: call.version, ..plain(action, name, digest) }
}

/// A function that decodes a step's value from its version and bytes.
type Read<T> = fn(u16, &[u8]) -> Result<T, CodecError>;

/// A future for the result of one step of a workflow.
#[must_use = "await the step to learn its result"]
pub struct Step<T> {
    progress: Rc<RefCell<Progress>>,
    wait: u32,
    /// Set for a call or a command.
    step: Option<(u32, Signature)>,
    read: Read<T>,
}

impl<T> Step<T> {
    /// Prevents further attempts of a [call](Flow::call), and has no effect on other steps.
    ///
    /// Await the step afterwards: an attempt that is running can still succeed.
    pub fn cancel(self) -> Self {
        if let Some((step, what)) = self.step.as_ref().filter(|it| it.1.action == Action::Call) {
            let what = plain(Action::CancelCall, &what.name, (*step).into());
            self.progress.borrow_mut().begin(what, Work::CancelCall(*step));
        }
        self
    }
}

impl<T> Future for Step<T> {
    type Output = Result<T, StepError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let polled = self.progress.borrow_mut().poll(self.wait, context.waker());
        let Some(result) = polled else { return Poll::Pending };
        let error = match result.map(|(version, bytes)| (self.read)(version, &bytes)) {
            Ok(Ok(value)) => return Poll::Ready(Ok(value)),
            Err(error) => return Poll::Ready(Err(error)),
            Ok(Err(error)) => error,
        };
        let reason = match &self.step {
            Some((step, what)) => {
                format!("cannot decode the payload of workflow step {step}, {what}: {error}")
            }
            None => format!("cannot decode the payload of a signal: {error}"),
        };
        self.progress.borrow_mut().fail(reason, self.step.as_ref().map(|(step, _)| *step));
        Poll::Pending
    }
}

impl<T> Drop for Step<T> {
    fn drop(&mut self) {
        self.progress.borrow_mut().forget(self.wait);
    }
}
