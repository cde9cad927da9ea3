//! Faults of an activity's attempts.

use std::{
    collections::{BTreeMap, VecDeque},
    iter,
    sync::Arc,
};

use duractor::{
    Command,
    activity::{ActivityError, Attempt},
};
use parking_lot::Mutex;

/// A fault to inject into an attempt of an [activity](duractor::activity). See
/// [`EntityTestKit::fail_next_attempts`](super::EntityTestKit::fail_next_attempts).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AttemptFault {
    /// The attempt fails without running the function, and is retried.
    Refused,
    /// The function runs, but its result is lost. The attempt fails and is retried.
    LostReply,
    /// The function runs twice with the same [`Attempt`], as it does if its node crashes before the
    /// result is stored. The second result counts.
    Repeated,
}

/// The faults of the next attempts, by activity. Clones share them.
#[derive(Clone, Default)]
pub(super) struct AttemptFaults(Arc<Mutex<BTreeMap<&'static str, VecDeque<AttemptFault>>>>);

impl AttemptFaults {
    pub(super) fn register<A: Command>(&self) {
        self.0.lock().entry(A::NAME).or_default();
    }

    /// Queues a fault `n` times. Returns `false` if the activity is not registered.
    pub(super) fn add<A: Command>(&self, n: usize, fault: AttemptFault) -> bool {
        self.0.lock().get_mut(A::NAME).map(|queue| queue.extend(iter::repeat_n(fault, n))).is_some()
    }

    pub(super) fn take<A: Command>(&self) -> Option<AttemptFault> {
        self.0.lock().get_mut(A::NAME)?.pop_front()
    }
}

/// Makes one attempt, which has this fault.
pub(crate) async fn attempt_with<A: Command, F>(
    fault: Option<AttemptFault>,
    run: &(impl Fn(A, Attempt) -> F + Sync),
    input: A,
    attempt: Attempt,
) -> Result<A::Reply, ActivityError>
where
    F: Future<Output = Result<A::Reply, ActivityError>> + Send,
{
    match fault {
        None => run(input, attempt).await,
        Some(AttemptFault::Refused) => Err(ActivityError::retry("the test refused the attempt")),
        Some(AttemptFault::LostReply) => {
            let _ = run(input, attempt).await;
            Err(ActivityError::retry("the test lost the reply"))
        }
        Some(AttemptFault::Repeated) => {
            let copy = A::decode(A::VERSION, &input.encode()?)?;
            let _ = run(copy, attempt.clone()).await;
            duractor::testing::restart_output(&attempt);
            run(input, attempt).await
        }
    }
}
