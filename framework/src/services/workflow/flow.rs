//! The handle through which a workflow's function takes its steps.

use std::{
    cell::RefCell,
    future::{pending, poll_fn},
    mem,
    panic::Location,
    pin::pin,
    rc::Rc,
    time::Duration,
};

use duractor_journal::{EntityId, Tenant, Timestamp};
use futures_util::{FutureExt, TryFutureExt, future::LocalBoxFuture};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    execution::{End, Execution},
    record::{Action, MAX_VALUE_BYTES, REFUSED, Signature, StepError},
    step::{Read, Step, plan, take},
    steps::{MAX_STEPS, StepOptions, Work},
    waits::{Source, Wait},
};
use crate::{
    codec::{
        command::{Command, decode_reply},
        digest::digest,
    },
    entity::{command_set::check_known, effect::Handle, system_state::Call},
};

type Undo = Box<dyn FnOnce(&Flow) -> LocalBoxFuture<'static, Result<(), StepError>>>;

/// A rollback in progress. If it is dropped, its rest becomes a compensation.
struct Rollback<'a> {
    flow: &'a Flow,
    rest: Option<LocalBoxFuture<'static, Result<(), StepError>>>,
}

impl Drop for Rollback<'_> {
    fn drop(&mut self) {
        // A history from before cluster level 8 has no steps for the rest.
        let is_revised = self.flow.execution.borrow().is_revised;
        if let Some(rest) = self.rest.take().filter(|_| is_revised) {
            self.flow.undo.borrow_mut().push(Box::new(|_| rest));
        }
    }
}

type Input = Result<Encoded, String>;

/// A step's command, and what identifies it in a history.
pub(super) struct Encoded {
    call: Call,
    version: u16,
    /// The digests of its encoding in that version, and of its value.
    bytes: u64,
    value: u64,
}

/// The handle of a running [`Workflow`](super::Workflow).
///
/// A step begins when its method is called, like a spawned task, and is recorded before it has any
/// effect. It happens once, however often the function is replayed. Any step can fail with
/// [`StepError::LimitReached`].
#[derive(Clone)]
pub struct Flow {
    pub(super) execution: Rc<RefCell<Execution>>,
    pub(super) undo: Rc<RefCell<Vec<Undo>>>,
    pub(super) activities: &'static [&'static str],
    pub(super) signals: &'static [&'static str],
    pub(super) options: StepOptions,
}

impl Flow {
    /// Calls an [activity](crate::activity), with the retries of its settings.
    ///
    /// The step fails with [`StepError::Activity`] or [`StepError::ReplyLost`].
    ///
    /// The call is cancelled by [`Step::cancel`], by a [`timeout`](Self::timeout), by the run's
    /// [cancellation](super::Cancel) and by the run's [end](Self::with_close_policy). Merely dropping
    /// the step does not stop it.
    #[track_caller]
    pub fn call<A: Command>(&self, input: A) -> Step<A::Reply> {
        let input = match self.activities.contains(&A::NAME) {
            true => encode(&input),
            false => Err(format!("the workflow's `Activities` do not list {}", A::NAME)),
        };
        let read: Read<A::Reply> = |_, reply| decode_reply::<A>(reply);
        self.step((Action::Call, A::NAME, 0), input, Work::Call, read)
    }

    /// Has an entity of the same tenant execute a command, once, and returns its reply. Commands to
    /// one entity arrive in order, like [deliveries](crate::Effect::deliver).
    ///
    /// The step fails with [`StepError::Undelivered`] or [`StepError::ReplyLost`]. Dropping it does
    /// not stop the command.
    #[track_caller]
    pub fn ask<E: Handle<C>, C: Command>(&self, key: &str, command: C) -> Step<C::Reply> {
        let known = check_known::<E, C>().map_err(|error| error.to_string());
        let input = known.and_then(|()| encode(&command));
        let what = (Action::Ask, &*format!("{} to {}", C::NAME, E::KIND));
        self.deliver(what, (E::KIND, key), input, Work::Ask, |_, reply| decode_reply::<C>(reply))
    }

    /// Begins a step that sends a command to an entity of the same tenant.
    #[track_caller]
    pub(super) fn deliver<T>(
        &self,
        (action, name): (Action, &str),
        (kind, key): (&str, &str),
        input: Input,
        work: fn(EntityId, Call) -> Work,
        read: Read<T>,
    ) -> Step<T> {
        // The entity adds its tenant to the receivers of its deliveries.
        let valid = self.tenant().entity_id(kind, key);
        match valid.and_then(|_| Tenant::DEFAULT.entity_id(kind, key)) {
            Ok(to) => {
                let what = (action, name, xxh3_64(key.as_bytes()));
                self.step(what, input, |call| work(to, call), read)
            }
            Err(error) => {
                let failure = Some(StepError::Undelivered(error.to_string()));
                self.wait((Source::Nothing, None, failure), (None, 0), read)
            }
        }
    }

    /// Waits until this long after [`now`](Self::now). The run leaves memory meanwhile.
    ///
    /// The step fails with [`StepError::Cancelled`]. A sleep that has begun keeps its end if a later
    /// release has another duration.
    #[track_caller]
    pub fn sleep(&self, duration: Duration) -> Step<()> {
        self.sleep_step(self.now().plus(duration), duration.as_millis() as u64)
    }

    /// Waits like [`sleep`](Self::sleep), until a time that may have passed. A schedule that is
    /// computed this way does not drift.
    #[track_caller]
    pub fn sleep_until(&self, time: Timestamp) -> Step<()> {
        self.sleep_step(time, time.0)
    }

    #[track_caller]
    fn sleep_step(&self, due: Timestamp, digest: u64) -> Step<()> {
        let due = due.max(Timestamp(REFUSED + 1));
        let planned = plan(Action::Sleep, "", digest, Work::Sleep(due));
        let (step, recorded) = self.execution.borrow_mut().begin(planned);
        let due = Some(recorded.map_or(due, Timestamp));
        self.wait((Source::Step(step), due, None), (None, digest), |_, _| Ok(()))
    }

    /// Waits for the next [`Signal`](super::Signal) of this type, which may have arrived already.
    ///
    /// The step fails with [`StepError::Cancelled`]. Dropping it loses no signal.
    #[track_caller]
    pub fn signal<S: Command>(&self) -> Step<S> {
        self.check_signal(S::NAME);
        self.wait((Source::Signal(S::NAME), None, None), (None, 0), S::decode)
    }

    /// Takes the next signal of this type if it has arrived, even after a cancellation.
    ///
    /// A run drops its remaining signals when it returns. No signal can arrive between a `None` and
    /// the function's next `await`.
    #[must_use]
    pub fn try_signal<S: Command>(&self) -> Option<S> {
        self.check_signal(S::NAME);
        let value = match &mut *self.execution.borrow_mut() {
            Execution { waits, end: None, .. } => waits.take_signal(S::NAME)?,
            _ => return None,
        };
        take(&self.execution, None, S::decode, &value)
    }

    fn check_signal(&self, name: &str) {
        if !self.signals.contains(&name) {
            let reason = format!("the workflow's `Signals` do not list {name}");
            self.execution.borrow_mut().fail(reason, None);
        }
    }

    /// Waits like [`signal`](Self::signal), but fails with [`StepError::TimedOut`] after `timeout`.
    #[track_caller]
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

    /// Awaits a future, but drops it and fails with [`StepError::TimedOut`] after `timeout`. A
    /// cancellation does not end the timeout.
    ///
    /// The calls and children whose steps it drops are cancelled, even in a [`shield`](Self::shield),
    /// unless they are [abandoned](super::ClosePolicy::Abandon). Commands to entities continue.
    ///
    /// An attempt that is already running can still succeed. To learn whether it has, pass
    /// `&mut step`, which is not dropped, and then await [`step.cancel()`](Step::cancel).
    #[track_caller]
    pub fn timeout<F: Future>(
        &self,
        timeout: Duration,
        future: F,
    ) -> impl Future<Output = Result<F::Output, StepError>> + use<F> {
        let (sleep, execution) = (self.shield(self.sleep(timeout)), self.execution.clone());
        async move {
            let slept = {
                let future = pin!(future);
                let slept = tokio::select! {
                    biased;
                    output = future => return Ok(output),
                    slept = sleep => slept,
                };
                execution.borrow_mut().is_timing_out = true;
                slept
            };
            execution.borrow_mut().is_timing_out = false;
            slept.and(Err(StepError::TimedOut))
        }
    }

    /// Waits until the workflow is [cancelled](super::Cancel). In a `select!`, this wins over the
    /// sleeps and signals that the cancellation fails.
    #[track_caller]
    pub fn cancelled(&self) -> impl Future<Output = ()> + use<> {
        self.wait((Source::Cancellation, None, None), (None, 0), |_, _| Ok(())).map(drop)
    }

    /// Returns whether the workflow has been [cancelled](super::Cancel).
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.execution.borrow_mut().see_cancellation()
    }

    /// Awaits a future whose sleeps, signals, calls and children a [cancellation](super::Cancel) does
    /// not affect. A [`timeout`](Self::timeout) and the run's end still do.
    pub fn shield<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        self.shield_if(|_| true, future)
    }

    fn shield_if<F: Future>(
        &self,
        applies: fn(&Execution) -> bool,
        future: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let execution = self.execution.clone();
        async move {
            let mut future = pin!(future);
            poll_fn(|context| {
                let is_shielded = execution.borrow().is_shielded || applies(&execution.borrow());
                let outer = mem::replace(&mut execution.borrow_mut().is_shielded, is_shielded);
                let polled = future.as_mut().poll(context);
                execution.borrow_mut().is_shielded = outer;
                polled
            })
            .await
        }
    }

    /// Adds a compensation, which [`rollback`](Self::rollback) runs.
    pub fn on_rollback<T: 'static, F>(&self, undo: impl FnOnce(&Flow) -> F + 'static)
    where
        F: Future<Output = Result<T, StepError>> + 'static,
    {
        self.undo.borrow_mut().push(Box::new(|flow| undo(flow).map_ok(drop).boxed_local()));
    }

    /// Runs the compensations one after another, the newest first, in a [`shield`](Self::shield).
    ///
    /// They get a flow without options. Dropping the future pauses the compensations, and the next
    /// call continues them. If the run ends instead, their steps follow their close policies.
    ///
    /// # Errors
    ///
    /// Returns the first failure. The other compensations still run.
    pub async fn rollback(&self) -> Result<(), StepError> {
        let flow = Self { options: StepOptions::default(), ..self.clone() };
        let all = self.undo.take();
        let undo_all = async move {
            let mut result = Ok(());
            for undo in all.into_iter().rev() {
                result = result.and(undo(&flow).await);
            }
            result
        };
        let mut rollback = Rollback { flow: self, rest: None };
        let rest = rollback.rest.insert(undo_all.boxed_local());
        let result = self.shield_if(|execution| execution.is_revised, rest).await;
        rollback.rest = None;
        result
    }

    /// Returns `false` in a run that had already gone past this point before the code had this
    /// call, and `true` in all others. Use it to change the steps while older runs exist.
    ///
    /// A run that has got `false` for a name keeps getting that until it
    /// [continues as new](Self::continue_as_new), so one name can guard several places.
    ///
    /// The call is a step itself, so keep it while runs that have recorded it exist.
    #[track_caller]
    pub fn patched(&self, name: &'static str) -> bool {
        let execution = &mut *self.execution.borrow_mut();
        let planned = plan(Action::Patch, name, 0, Work::Patch(execution.waits.events as u64));
        let is_new = execution.is_live || execution.steps.is_in_queue();
        let is_patched = if is_new && execution.patches.get(name) != Some(&false) {
            execution.begin(planned);
            true
        } else {
            execution.steps.take_expected(&planned).is_some()
        };
        execution.patches.insert(name, is_patched);
        is_patched
    }

    /// Returns whether the run has taken 1,000 steps and signals, and so should
    /// [continue as new](Self::continue_as_new) if it has no end in sight.
    #[must_use]
    pub fn is_history_long(&self) -> bool {
        let Execution { steps, waits, .. } = &*self.execution.borrow();
        steps.begun + waits.consumed.values().sum::<u32>() as usize >= MAX_STEPS / 5
    }

    /// Ends the function, so that it begins again with this input.
    pub(super) async fn continue_with<T>(&self, kind: &str, input: Input) -> T {
        {
            let execution = &mut *self.execution.borrow_mut();
            let next = input.and_then(|Encoded { call, .. }| match call.payload.len() {
                _ if kind != execution.id.kind() => {
                    Err(format!("the workflow's code continues as the other workflow {kind}"))
                }
                ..=MAX_VALUE_BYTES => Ok(call),
                _ => Err(format!("the workflow's next input exceeds {MAX_VALUE_BYTES} bytes")),
            });
            match next {
                Ok(call) => drop(execution.end.get_or_insert(End::Continued(call))),
                Err(reason) => execution.fail(reason, None),
            }
        }
        pending().await
    }

    /// Returns the time of the event that the function is continuing from. Use it instead of the
    /// system clock, because it is the same in every replay.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.execution.borrow().now
    }

    /// Returns the run's key within its tenant.
    #[must_use]
    pub fn key(&self) -> String {
        self.execution.borrow().id.local_key().to_owned()
    }

    /// Returns the run's tenant.
    #[must_use]
    pub fn tenant(&self) -> Tenant {
        Tenant::of(&self.execution.borrow().id)
    }

    /// Begins a step that has an input, or fails with the reason why that is impossible. `to` is a
    /// digest of its receiver.
    #[track_caller]
    fn step<T>(
        &self,
        (action, name, to): (Action, &str, u64),
        input: Input,
        work: impl FnOnce(Call) -> Work,
        read: Read<T>,
    ) -> Step<T> {
        let mut planned = plan(action, name, 0, Work::Refused);
        planned.options = self.options.clone();
        match input {
            Ok(Encoded { call, version, bytes, value }) => {
                planned.what.digest = bytes ^ to;
                (planned.what.version, planned.input) = (version, value ^ to);
                planned.work = work(call);
            }
            Err(reason) => self.execution.borrow_mut().fail(reason, None),
        }
        let what = planned.what.clone();
        let likeness = xxh3_64_with_seed(name.as_bytes(), planned.input);
        let (step, _) = self.execution.borrow_mut().begin(planned);
        self.wait((Source::Step(step), None, None), (Some((step, what)), likeness), read)
    }

    #[track_caller]
    fn wait<T>(
        &self,
        goal: (Source, Option<Timestamp>, Option<StepError>),
        (step, likeness): (Option<(u32, Signature)>, u64),
        read: Read<T>,
    ) -> Step<T> {
        let (execution, site) = (&mut *self.execution.borrow_mut(), Location::caller());
        let mut wait = Wait::new(goal, (site, likeness), execution.is_shielded);
        wait.is_stoppable =
            step.as_ref().is_some_and(|(step, _)| execution.is_always_cancelled(*step));
        let wait = execution.waits.add(wait);
        Step { execution: self.execution.clone(), wait, step, read }
    }
}

pub(super) fn encode<C: Command>(command: &C) -> Input {
    let call = Call::for_storage(command).map_err(|error| error.to_string())?;
    // A step is compared in the newest version, whichever one it is sent in.
    let newest = match call.version == C::VERSION {
        true => call.payload.clone(),
        false => command.encode().map_err(|error| error.to_string())?,
    };
    let value = digest(&newest, &|out| command.canonical(out));
    let value = value.map_err(|error| format!("cannot compare {}: {error}", C::NAME))?;
    let bytes = newest.iter().map(|byte| xxh3_64(&[*byte])).fold(0, u64::wrapping_add);
    Ok(Encoded { call, version: C::VERSION, bytes, value })
}
