//! What a run does to its parent, its children, its calls and its updates when it ends.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    batch::Batch,
    execution::Stoppable,
    history::{History, Parent},
    policy::{Cause, ClosePolicy, Owned},
    record::{Record, StepError, StepResult},
    replay::{Code, Replay},
    requests, suspended,
};
use crate::entity::system_state::{
    Call, SystemRequest,
    activities::{CallFilter, PROMISE},
};

/// The reasons for which a run is terminated just before it is removed.
pub(super) const DELETED: &str = "it was deleted";
pub(super) const ERASED: &str = "it was erased";

pub(super) fn is_removal(reason: &str) -> bool {
    [DELETED, ERASED].contains(&reason)
}

/// The source of a termination.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Operator,
    /// The parent has ended. It gets no result, so it remembers the child as a part of its tree.
    Parent,
    /// The run is about to be deleted or erased, which cancels no call by itself.
    Removal,
}

impl By {
    /// Returns how the run stops its own work. A removal lets the children clean up.
    fn cause(self) -> Cause {
        if self == Self::Removal { Cause::End } else { Cause::Tree }
    }
}

/// Records which steps are in a shield, and the children that were begun below cluster level 9,
/// before the function's history ends.
pub(super) fn own_steps(replay: &Replay, batch: &mut Batch<'_>, cause: Cause) {
    let steps = replay.execution().stoppable();
    for (step, Stoppable { child, policy: chosen, is_shielded }) in steps {
        let Some(id) = replay.ledger.work(step) else { continue };
        let policy = match batch.owned(id).map(|it| it.policy) {
            None if child.is_none() => continue,
            // Releases up to 0.1.1 have recorded this policy although the code did not choose it.
            None | Some(ClosePolicy::Abandon) if cause == Cause::Tree => chosen.unwrap_or_default(),
            recorded => recorded.unwrap_or(ClosePolicy::Abandon),
        };
        batch.own(id, Owned { child, policy, is_shielded });
    }
}

/// Adds the requests of a run whose function has returned.
pub(super) fn finish(code: Code, batch: &mut Batch<'_>, parent: Option<Parent>, output: Bytes) {
    end(code, batch, parent, Ok(output));
    break_promises(batch);
    sweep(batch, Some(Cause::End));
}

fn end(code: Code, batch: &mut Batch<'_>, parent: Option<Parent>, result: StepResult) {
    let answer = parent.map(|parent| requests::answer(&parent.id, parent.number, result));
    for request in answer.into_iter().chain(code.retention.map(requests::expire)) {
        batch.request(request);
    }
}

/// Ends the updates that have no reply.
pub(super) fn break_promises(batch: &mut Batch<'_>) {
    cancel_calls(batch, |call| call.command == PROMISE);
}

fn cancel_calls(batch: &mut Batch<'_>, selects: fn(&Call) -> bool) {
    batch.changes_of_calls.push(SystemRequest::CancelCalls(CallFilter(Arc::new(selects))));
}

/// Ends a run without its function. One that has ended may still have children to terminate.
pub(super) fn terminate(
    (code, history): (Code, &History),
    batch: &mut Batch<'_>,
    (by, reason): (By, &str),
) {
    if history.is_running() {
        own_steps(&suspended::resume(code, batch.context.id(), history), batch, by.cause());
        batch.records.push(Record::Terminated { reason: reason.to_owned() });
        after_termination((code, history), batch, (by, reason));
    }
    if history.has_started() {
        sweep(batch, Some(by.cause()));
    }
}

/// Continues the sweep of a run that has ended. If there is none, the run was terminated while it was
/// quarantined, and has yet to act on that.
pub(super) fn resume(code: Code, history: &History, batch: &mut Batch<'_>) {
    let Some(Err(reason)) = history.end.as_ref().filter(|_| !batch.is_sweeping()) else {
        return sweep(batch, None);
    };
    let by = if is_removal(reason) { By::Removal } else { By::Operator };
    after_termination((code, history), batch, (by, reason));
    sweep(batch, Some(by.cause()));
}

/// Adds the requests that follow the record of a termination, except for its sweep.
fn after_termination(
    (code, history): (Code, &History),
    batch: &mut Batch<'_>,
    (by, reason): (By, &str),
) {
    let parent = history.parent().filter(|_| by != By::Parent);
    end(code, batch, parent, Err(StepError::ChildTerminated(reason.to_owned())));
    if by == By::Removal { break_promises(batch) } else { cancel_calls(batch, |_| true) }
}

/// Continues to stop the work of a run that has ended, or begins that for a new cause.
pub(super) fn sweep(batch: &mut Batch<'_>, cause: Option<Cause>) {
    cause.into_iter().for_each(|cause| batch.begin_sweep(cause));
    batch.sweep(|_| false);
    batch.request(match batch.is_sweeping() {
        true => requests::resume_after(Duration::ZERO),
        false => requests::resume(None),
    });
}
