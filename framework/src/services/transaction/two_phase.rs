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

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{CommitStatus, EntityId};
use futures_util::future::join_all;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::{
    PREPARE_TIMEOUT,
    error::{TransactionError, Veto},
    failed,
};
use crate::{
    entity::{
        command_set::{RawCommand, door},
        envelope::RemoteReply,
        erased_effect::Options,
        error::AskError,
        metadata::Metadata,
        request::differs,
        state_machine::requests::reused_id,
        txn::{Decide, Part, Prepare, Promise, Stopped, TxId},
        txn_coordinator::{
            Commit, Inspect, Prepared, Verdict, coordinator,
            shared::{Close, Open, OpenCommit, Refusal, is_shared, shared_id},
        },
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

/// What a node has learned from shared coordinators.
#[derive(Default)]
pub(super) struct SharedCoordinators {
    /// The highest floor. It is ahead of this node's clock only if clocks differ.
    floor: AtomicU64,
    /// How often a coordinator was quarantined.
    generation: AtomicU64,
}

/// Returns the identifier of a new attempt, which selects its coordinator.
fn new_attempt(shared: &NodeContext, first: &EntityId, id: Option<String>) -> TxId {
    let random = shared.env.entropy.next_u64();
    if let Some(id) = id {
        return TxId { id, attempt: random };
    }
    let (map, known) = (shared.map.get(), shared.state::<SharedCoordinators>());
    // On a participant's shard, the coordinator adds no shard that must be available.
    let id = shared_id(&map, map.of(first), known.generation.load(Relaxed), random);
    let above_floor = known.floor.load(Relaxed).saturating_add(1);
    TxId { id, attempt: shared.env.clock.now().0.max(above_floor) }
}

pub(super) async fn run(
    shared: &Arc<NodeContext>,
    parts: &[Part],
    id: Option<String>,
    metadata: &Metadata,
    deadline: Instant,
) -> Result<Vec<Bytes>, TransactionError> {
    let may_repeat = id.is_some();
    let tx = new_attempt(shared, &parts[0].entity, id);
    let digests = if may_repeat { digests(shared, parts) } else { Vec::new() };
    if may_repeat && let Some(replies) = committed_replies(shared, parts, &tx, deadline).await? {
        return without_digests(replies, parts, &digests);
    }
    let until = deadline.min(Instant::now() + PREPARE_TIMEOUT);
    let done = match prepare(shared, parts, &tx, may_repeat, metadata, until).await {
        Ok((numbers, mut replies)) => {
            replies.extend(digests.iter().cloned());
            commit(shared, parts, tx.clone(), (numbers, replies), deadline).await
        }
        Err(error) => {
            abort(shared, parts, tx.clone());
            Err(error)
        }
    };
    let replies = match done {
        // Another attempt with the same ID may have committed meanwhile. If that cannot be
        // determined, the failure of this attempt does not prove that the transaction failed.
        Err(error) if may_repeat => {
            committed_replies(shared, parts, &tx, deadline).await?.ok_or(error)
        }
        done => done,
    };
    without_digests(replies?, parts, &digests)
}

/// Returns the digest of each command. It is empty if this node cannot decode the command.
fn digests(shared: &NodeContext, parts: &[Part]) -> Vec<Bytes> {
    let digest = |part: &Part| {
        let decode = door(&*shared.registry(part.entity.kind())?.rules.entity, &part.command)?;
        let reply = RemoteReply::new(part.entity.clone(), drop);
        let (version, payload) = (part.version, part.payload.clone());
        let mut command =
            decode(RawCommand { version, payload, options: Options::default(), reply })?;
        Some(command.fields()?.text().into())
    };
    parts.iter().map(|part| digest(part).unwrap_or_default()).collect()
}

/// Returns the replies of the committed attempt, unless the digests that follow them show that it had
/// other commands.
fn without_digests(
    mut replies: Vec<Bytes>,
    parts: &[Part],
    digests: &[Bytes],
) -> Result<Vec<Bytes>, TransactionError> {
    fn text(digest: &[u8]) -> Option<&str> {
        str::from_utf8(digest).ok().filter(|it| !it.is_empty())
    }
    let earlier = replies.split_off(parts.len().min(replies.len()));
    match earlier.iter().zip(digests).position(|(earlier, new)| differs(text(earlier), text(new))) {
        Some(at) => Err(failed(&parts[at], reused_id(&parts[at].command))),
        None => Ok(replies),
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
    parts: &[Part],
    tx: TxId,
    (numbers, replies): (Vec<u64>, Vec<Bytes>),
    deadline: Instant,
) -> Result<Vec<Bytes>, TransactionError> {
    let to = coordinator(&tx.id).map_err(|error| failed(&parts[0], error))?;
    let prepared: Vec<_> = parts.iter().map(|part| part.entity.clone()).zip(numbers).collect();
    let verdict = if is_shared(&to) {
        open(shared, &to, &Open { tx: tx.clone(), parts: prepared.clone() }, deadline).await
    } else {
        let (attempt, parts, replies) = (tx.attempt, prepared.clone(), replies.clone());
        dispatch::ask(shared, &to, &Commit { attempt, parts, replies }, (true, deadline)).await
    };
    match verdict {
        Ok(Verdict::Committed) => {
            let (notified, notifying) = oneshot::channel();
            let shared = shared.clone();
            spawn(Box::pin(async move {
                let have_it = notify_commit(&shared, &tx, &prepared).await;
                let _ = notified.send(());
                if have_it && is_shared(&to) {
                    close(&shared, &to, tx).await;
                }
            }));
            // Entities not reached in time are notified later or query the coordinator.
            let _ = timeout(LINGER, notifying).await;
            Ok(replies)
        }
        Ok(Verdict::Another(replies)) => {
            abort(shared, parts, tx);
            Ok(replies)
        }
        Ok(Verdict::Aborted) => {
            abort(shared, parts, tx);
            Err(TransactionError::Aborted)
        }
        // The coordinator has not decided, and nothing else will ask it to commit this attempt.
        Err(error) if error.commit_status() == CommitStatus::None => {
            abort(shared, parts, tx);
            Err(failed(&parts[0], error))
        }
        // The entities will query the coordinator themselves.
        Err(error) => Err(TransactionError::OutcomeUnknown { error }),
    }
}

/// Asks a shared coordinator to commit.
async fn open(
    shared: &Arc<NodeContext>,
    to: &EntityId,
    open: &Open,
    deadline: Instant,
) -> Result<Verdict, AskError> {
    let known = shared.state::<SharedCoordinators>();
    let tries = (true, deadline);
    match dispatch::ask_tracking_attempts(shared, to, open, &Metadata::new(), tries).await {
        Ok((Ok(()), _)) => Ok(Verdict::Committed),
        Ok((Err(Refusal { may_be_swept: true, .. }), true)) => {
            let reason = "the coordinator's reply was lost, and it has forgotten the decision";
            Err(AskError::outcome_unknown(shared.map.of(to), reason))
        }
        Ok((Err(Refusal { floor, .. }), _)) => {
            known.floor.fetch_max(floor, Relaxed);
            Ok(Verdict::Aborted)
        }
        // Its snapshots are lost. That must not stop the shard's transactions permanently.
        Err(AskError::Quarantined { .. }) => {
            known.generation.fetch_add(1, Relaxed);
            Ok(Verdict::Aborted)
        }
        Err(error) => Err(error),
    }
}

/// Lets a shared coordinator forget a commit, and completes those that other drivers have left. A
/// later sweep makes up for any failure.
async fn close(shared: &Arc<NodeContext>, to: &EntityId, tx: TxId) {
    let close = |tx| async move {
        let tries = (true, Instant::now() + NOTIFY_TIMEOUT);
        dispatch::ask(shared, to, &Close { tx }, tries).await.unwrap_or_default()
    };
    let complete = |(tx, prepared): OpenCommit| async move {
        if notify_commit(shared, &tx, &prepared).await {
            close(tx).await;
        }
    };
    join_all(close(tx).await.into_iter().map(complete)).await;
}

/// Commits these preparations. Returns whether all entities have written that.
async fn notify_commit(shared: &Arc<NodeContext>, tx: &TxId, prepared: &[Prepared]) -> bool {
    let count = prepared.len().saturating_sub(usize::from(planted!(CoordinatorForgets)));
    let notified =
        prepared[..count].iter().map(|(to, number)| notify(shared, to, tx, Some(*number)));
    !join_all(notified).await.contains(&false)
}

/// Spawns a task that aborts everything prepared for this attempt.
fn abort(shared: &Arc<NodeContext>, parts: &[Part], tx: TxId) {
    let entities: Vec<_> = parts.iter().map(|part| part.entity.clone()).collect();
    let shared = shared.clone();
    spawn(Box::pin(async move {
        join_all(entities.iter().map(|to| notify(&shared, to, &tx, None))).await;
    }));
}

/// Tells an entity to commit the preparation with this number, or else to abort. Returns whether it
/// has done so.
async fn notify(shared: &Arc<NodeContext>, to: &EntityId, tx: &TxId, number: Option<u64>) -> bool {
    let until = Instant::now() + NOTIFY_TIMEOUT;
    let decide = Decide { tx: tx.clone(), number, commit: number.is_some() };
    loop {
        let error = match dispatch::ask(shared, to, &decide, (true, until)).await {
            Ok(()) | Err(AskError::Erased { .. }) => return true,
            Err(error) => error,
        };
        tracing::debug!(entity = %to, %error, "failed to deliver the transaction decision");
        // Checked after the first try, so that a node that is shutting down still unlocks the
        // entities it can reach.
        if shared.status.closed_error().is_some() || Instant::now() >= until {
            return false;
        }
        sleep(NOTIFY_RETRY_DELAY).await;
    }
}
