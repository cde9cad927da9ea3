//! Two-phase commit for transactions whose entities are on several shards.
//!
//! ```text
//!  driver           entities                     coordinator
//!    │  prepare        │                              │
//!    ├────────────────►│ evaluate, persist, lock      │
//!    │◄── prepared ────┤                              │
//!    ├── commit ────────────────────────────────────► │ persist the decision
//!    │◄── committed ──────────────────────────────────┤
//!    ├── decision ────►│ persist events, unlock       │
//!    │                 │                              │
//!    │       (timeout) ├── query the decision ───────►│ if undecided: persist an abort
//!    │                 │◄── commit or abort ──────────┤
//! ```
//!
//! The driver is a task on the caller's node and has no durable state. If it dies, each prepared
//! entity queries the coordinator, whose first persisted decision is final.
//!
//! A late prepare message (a duplicate that arrives after the decision) creates a new preparation
//! with a new number. The coordinator records the committed numbers and aborts any other, so no
//! command is executed twice, however long a message is delayed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::CommitStatus;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{
    PREPARE_TIMEOUT,
    error::{TransactionError, Veto},
    failed,
};
use crate::{
    entity::{
        error::AskError,
        metadata::Metadata,
        txn::{Decide, Part, Prepare, Promise, Stopped, TxId},
        txn_coordinator::{Commit, Inspect, Verdict, coordinator},
    },
    runtime::{dispatch, node_context::NodeContext},
    support::task::spawn,
};

/// How long after [`PREPARE_TIMEOUT`] a prepared entity waits before querying the decision.
const GRACE: Duration = Duration::from_millis(500);
/// How long the driver keeps sending the decision. Entities that have not received it by then query
/// the coordinator.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the reply to the caller waits for the entities to receive the decision.
///
/// The decision is already final and no other result is observable, but the caller's next
/// transaction would otherwise conflict with this one.
const LINGER: Duration = Duration::from_millis(100);
/// Delay before resending the decision to an entity that was not reached.
const NOTIFY_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) async fn run(
    shared: &Arc<NodeContext>,
    parts: &Arc<[Part]>,
    id: Option<String>,
    metadata: &Metadata,
    deadline: Instant,
) -> Result<Vec<Bytes>, TransactionError> {
    let attempt = shared.env.entropy.next_u64();
    let fresh = || format!("{:016x}{attempt:016x}", shared.env.entropy.next_u64());
    let may_repeat = id.is_some();
    let tx = TxId { id: id.unwrap_or_else(fresh), attempt };
    if may_repeat && let Some(replies) = committed_replies(shared, parts, &tx, deadline).await? {
        return Ok(replies);
    }
    let until = deadline.min(Instant::now() + PREPARE_TIMEOUT);
    let done = match prepare(shared, parts, &tx, may_repeat, metadata, until).await {
        Ok(promised) => commit(shared, parts, tx.clone(), promised, deadline).await,
        Err(error) => {
            notify(shared, parts, tx.clone(), None);
            Err(error)
        }
    };
    match done {
        // Another attempt with the same ID may have committed meanwhile. If that cannot be
        // determined, the failure of this attempt does not prove that the transaction failed.
        Err(error) if may_repeat => {
            committed_replies(shared, parts, &tx, deadline).await?.ok_or(error)
        }
        done => done,
    }
}

/// Returns the replies of an earlier committed attempt, if there is one.
async fn committed_replies(
    shared: &Arc<NodeContext>,
    parts: &[Part],
    tx: &TxId,
    deadline: Instant,
) -> Result<Option<Vec<Bytes>>, TransactionError> {
    let to = coordinator(&tx.id).map_err(|error| failed(&parts[0], error))?;
    let found = dispatch::ask(shared, &to, &Inspect {}, (true, deadline)).await;
    // The query changes nothing itself, but if it fails, the outcome of earlier attempts is
    // unknown.
    found.map_err(|error| TransactionError::OutcomeUnknown { error })
}

/// Asks all entities to prepare. `may_repeat` is true if there may have been an earlier attempt
/// with the same ID.
async fn prepare(
    shared: &Arc<NodeContext>,
    parts: &[Part],
    tx: &TxId,
    may_repeat: bool,
    metadata: &Metadata,
    deadline: Instant,
) -> Result<(Vec<u64>, Vec<Bytes>), TransactionError> {
    let left = deadline.saturating_duration_since(Instant::now()) + GRACE;
    let ask = |part: &Part| {
        let prepare = Prepare {
            tx: tx.clone(),
            command: part.command.clone(),
            version: part.version,
            payload: part.payload.clone(),
            patience_ms: left.as_millis() as u64,
        };
        let entity = part.entity.clone();
        async move {
            let tries = (true, deadline);
            let asked = dispatch::ask_tracking_attempts(shared, &entity, &prepare, metadata, tries);
            asked.await.map(|(promise, _)| promise)
        }
    };
    let promises = join_all(parts.iter().map(ask)).await;
    let (mut numbers, mut replies) = (Vec::new(), Vec::new());
    let (mut stopped, mut in_progress) = (None, None);
    for (promise, part) in promises.into_iter().zip(parts) {
        let entity = part.entity.clone();
        let failure = match promise {
            Ok(Promise::Prepared { number, reply }) => {
                numbers.push(number);
                replies.push(reply);
                continue;
            }
            // A veto takes precedence over a conflict.
            Ok(Promise::Stopped(Stopped::Vetoed(reply))) => {
                stopped = Some(TransactionError::Vetoed(Veto { entity, reply }));
                continue;
            }
            // The earlier attempt may still commit, whatever the other entities reply to this one.
            Ok(Promise::Stopped(Stopped::UnderWay)) => {
                let shard = shared.map.of(&entity);
                let reason =
                    "an earlier attempt of the transaction is still in progress".to_owned();
                in_progress = Some(AskError::OutcomeUnknown { shard, reason });
                continue;
            }
            Ok(Promise::Stopped(Stopped::Conflict)) => TransactionError::Conflict { entity },
            Ok(Promise::Stopped(Stopped::Failed(reason))) => {
                failed(part, AskError::NotTogether { entity, reason })
            }
            // This entity may also be locked by an earlier attempt.
            Err(error) if may_repeat && error.commit_status() == CommitStatus::Unknown => {
                in_progress = Some(error);
                continue;
            }
            Err(error) => failed(part, error),
        };
        stopped.get_or_insert(failure);
    }
    let in_progress = in_progress.map(|error| TransactionError::OutcomeUnknown { error });
    in_progress.or(stopped).map_or(Ok((numbers, replies)), Err)
}

/// Asks the coordinator to commit, then sends its decision to all entities.
async fn commit(
    shared: &Arc<NodeContext>,
    parts: &Arc<[Part]>,
    tx: TxId,
    (numbers, replies): (Vec<u64>, Vec<Bytes>),
    deadline: Instant,
) -> Result<Vec<Bytes>, TransactionError> {
    let to = coordinator(&tx.id).map_err(|error| failed(&parts[0], error))?;
    let entities = parts.iter().map(|part| part.entity.clone());
    let command = Commit {
        attempt: tx.attempt,
        parts: entities.zip(numbers.iter().copied()).collect(),
        replies: replies.clone(),
    };
    match dispatch::ask(shared, &to, &command, (true, deadline)).await {
        Ok(Verdict::Committed) => {
            let notified = notify(shared, parts, tx, Some(numbers));
            // Entities not reached in time are notified later or query the coordinator.
            let _ = timeout(LINGER, notified).await;
            Ok(replies)
        }
        Ok(Verdict::Another(replies)) => {
            notify(shared, parts, tx, None);
            Ok(replies)
        }
        Ok(Verdict::Aborted) => {
            notify(shared, parts, tx, None);
            Err(TransactionError::Aborted)
        }
        // The coordinator has not decided, and nothing else will ask it to commit this attempt.
        Err(error) if error.commit_status() == CommitStatus::None => {
            notify(shared, parts, tx, None);
            Err(failed(&parts[0], error))
        }
        // The entities will query the coordinator themselves.
        Err(error) => Err(TransactionError::OutcomeUnknown { error }),
    }
}

/// Spawns a task that sends the decision to all entities.
///
/// If `committed` is `Some`, the preparations with those numbers are committed. Otherwise,
/// everything prepared for this attempt is aborted.
fn notify(
    shared: &Arc<NodeContext>,
    parts: &Arc<[Part]>,
    tx: TxId,
    committed: Option<Vec<u64>>,
) -> tokio::task::JoinHandle<()> {
    let (shared, parts) = (shared.clone(), parts.clone());
    spawn(Box::pin(async move {
        let until = Instant::now() + NOTIFY_TIMEOUT;
        let commit = committed.is_some();
        let numbers = committed.unwrap_or_default();
        let notify = parts.iter().enumerate().map(|(place, part)| {
            let number = numbers.get(place).copied();
            notify_one(&shared, part, Decide { tx: tx.clone(), number, commit }, until)
        });
        join_all(notify.take(parts.len() - usize::from(planted!(CoordinatorForgets)))).await;
    }))
}

async fn notify_one(shared: &Arc<NodeContext>, part: &Part, decide: Decide, until: Instant) {
    loop {
        let notified = dispatch::ask(shared, &part.entity, &decide, (true, until)).await;
        let Err(error) = notified else { return };
        tracing::debug!(entity = %part.entity, %error, "failed to deliver the transaction \
                                                        decision to the entity");
        // Checked after the first try, so that a node that is shutting down still unlocks the
        // entities it can reach.
        if shared.closed_error().is_some() || Instant::now() >= until {
            return;
        }
        sleep(NOTIFY_RETRY_DELAY).await;
    }
}
