//! The future of one step.

use std::{
    cell::RefCell,
    panic::Location,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    execution::{Execution, Reach},
    record::{Action, Signature, StepError, Value},
    steps::{Planned, StepOptions, Work},
};
use crate::codec::CodecError;

/// A function that decodes a step's value from its version and bytes.
pub(super) type Read<T> = fn(u16, &[u8]) -> Result<T, CodecError>;

/// A future for the result of one step of a workflow.
#[must_use = "await the step to learn its result"]
pub struct Step<T> {
    pub(super) execution: Rc<RefCell<Execution>>,
    pub(super) wait: u32,
    /// Set for a call, a command or a child.
    pub(super) step: Option<(u32, Signature)>,
    pub(super) read: Read<T>,
}

/// Plans a step without an input, whose caller is the application.
#[track_caller]
pub(super) fn plan(action: Action, name: &str, digest: u64, work: Work) -> Planned {
    let site = Location::caller();
    let position = u64::from(site.line()) << 32 | u64::from(site.column());
    let site = xxh3_64_with_seed(site.file().as_bytes(), position) as u32;
    let what = Signature { action, name: name.to_owned(), version: 0, digest };
    Planned { what, input: digest, site, work, options: StepOptions::default() }
}

/// Decodes the value of a step or a signal. If that fails, the run cannot continue.
pub(super) fn decode<T>(
    execution: &RefCell<Execution>,
    step: Option<&(u32, Signature)>,
    read: Read<T>,
    value: &Value,
) -> Option<T> {
    let failed = |error: CodecError| {
        let of =
            step.map_or("a signal".into(), |(step, what)| format!("workflow step {step}, {what}"));
        let reason = format!("cannot decode the payload of {of}: {error}");
        execution.borrow_mut().fail(reason, step.map(|(step, _)| *step));
    };
    read(value.version, &value.payload).map_err(failed).ok()
}

impl<T> Step<T> {
    /// Prevents further attempts of a [call](super::Flow::call), or sends [`Cancel`](super::Cancel)
    /// to a [child](super::Flow::child). It has no effect on other steps.
    ///
    /// Await the step afterwards: a running attempt can still succeed, and a child still has an
    /// output.
    #[track_caller]
    pub fn cancel(mut self) -> Self {
        self.follow_exchange();
        match &self.step {
            Some((step, what)) if what.action == Action::Call => {
                let work = Work::CancelCall(*step);
                let planned = plan(Action::CancelCall, &what.name, (*step).into(), work);
                self.execution.borrow_mut().begin(planned);
            }
            Some((step, _)) => self.execution.borrow_mut().cancel_step(*step, Reach::Always),
            None => {}
        }
        self
    }

    /// Takes the number of the step that the future waits for, which a tie may have changed.
    fn follow_exchange(&mut self) {
        let current = self.execution.borrow().waits.step(self.wait);
        if let Some(((step, _), current)) = self.step.as_mut().zip(current) {
            *step = current;
        }
    }

    pub(super) fn poll_value(&mut self, context: &Context<'_>) -> Poll<Result<Value, StepError>> {
        self.follow_exchange();
        let place = (context.waker(), std::ptr::from_ref(self).addr());
        let execution = &mut *self.execution.borrow_mut();
        let Execution { waits, is_shielded, fault, .. } = execution;
        let polled = fault.is_none().then(|| waits.poll(self.wait, place, *is_shielded));
        let Some(result) = polled.flatten() else { return Poll::Pending };
        // A child reports its cancellation in its output.
        let is_child = self.step.as_ref().is_some_and(|(_, what)| what.action == Action::Child);
        if result.is_err() || is_child {
            execution.see_cancellation();
        }
        Poll::Ready(result)
    }
}

/// Decodes a value like [`decode`]. If it is an update, its sender gets no reply.
pub(super) fn take<T>(
    execution: &RefCell<Execution>,
    step: Option<&(u32, Signature)>,
    read: Read<T>,
    value: &Value,
) -> Option<T> {
    value.promise.into_iter().for_each(|number| execution.borrow_mut().answer(number, None));
    decode(execution, step, read, value)
}

impl<T> Future for Step<T> {
    type Output = Result<T, StepError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let value = std::task::ready!(self.poll_value(context))?;
        let decoded = take(&self.execution, self.step.as_ref(), self.read, &value);
        decoded.map_or(Poll::Pending, |decoded| Poll::Ready(Ok(decoded)))
    }
}

impl<T> Drop for Step<T> {
    fn drop(&mut self) {
        self.execution.borrow_mut().drop_wait(self.wait);
    }
}
