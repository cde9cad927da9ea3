//! Single-shard transactions.
//!
//! The shard's owner has each entity evaluate its command, appends all proposed writes as one entry
//! of the shard's log, and reports the outcome to the entities.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use duractor_journal::{
    AppendBatch, CommitStatus, EntityId, JournalError, Member, RequestId, ShardId,
};
use futures_util::FutureExt;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout, timeout_at},
};

use super::{
    PREPARE_TIMEOUT,
    error::{TransactionError, Veto},
    failed, transaction_error,
};
use crate::{
    codec::{
        CodecError,
        command::{Command, decode_reply, encode_reply},
    },
    entity::{
        envelope::RemoteReply,
        erased_effect::Options,
        error::{AskError, is_batch_rejected},
        metadata::Metadata,
        txn::{DoTogether, Part, Prepare, Promise, RawStep, Ready, Settled, Stopped, Together},
    },
    net::framing::{Rejection, unpack},
    runtime::{
        dispatch,
        node_context::{CLAIM_TIMEOUT, NodeContext, Shard, not_claimed},
    },
    sharding::router::InboundCommand,
    support::task::spawn,
};

/// The index of the part whose error ended an attempt.
type FailedPart = Arc<OnceLock<u32>>;

tokio::task_local! {
    /// The driver that is sending its transaction. If its node owns the shard, [`inbound`] runs in
    /// the same task and reports the part here, so that the error keeps its type.
    static DRIVER: (Arc<NodeContext>, FailedPart);
}

/// Returns the replies of a transaction that committed on a single shard, before a split separated
/// its entities. Only those entities remember it, so a two-phase commit would execute it again.
pub(super) async fn committed_before_split(
    shared: &Arc<NodeContext>,
    parts: &[Part],
    id: &str,
    deadline: Instant,
) -> Result<Option<Vec<Bytes>>, TransactionError> {
    let map = shared.map.get();
    let mut found = None::<Vec<Bytes>>;
    let shards: BTreeMap<_, _> = parts.iter().map(|part| (map.of(&part.entity), part)).collect();
    for (shard, part) in shards {
        let id = Some(id.to_owned());
        match ask(shared, (part, parts), id, &Metadata::new(), (true, deadline)).await {
            Ok(replies) => {
                let all = found.get_or_insert_with(|| replies.clone());
                all.iter_mut()
                    .zip(replies)
                    .filter(|it| it.0.is_empty())
                    .for_each(|(to, it)| *to = it);
            }
            Err(TransactionError::Conflict { .. }) if !shared.map.was_split(shard, &map) => {}
            Err(error) => return Err(error.after_unknown(shard)),
        }
    }
    Ok(found)
}

/// Sends a transaction to the owner of the shard of `first`. `tries` holds whether retries are
/// idempotent, and the deadline.
pub(super) async fn ask(
    shared: &Arc<NodeContext>,
    (first, parts): (&Part, &[Part]),
    request_id: Option<String>,
    metadata: &Metadata,
    tries: (bool, Instant),
) -> Result<Vec<Bytes>, TransactionError> {
    let command = DoTogether { parts: parts.to_vec(), request_id };
    let part_at = |part: u32| parts.get(part as usize).unwrap_or(first);
    let failed_part = FailedPart::default();
    let asked = dispatch::ask_tracking_attempts(shared, &first.entity, &command, metadata, tries);
    let done = DRIVER.scope((shared.clone(), failed_part.clone()), asked).await;
    let culprit = failed_part.get().copied().map_or(first, part_at);
    let (together, unknown) = done.map_err(|error| transaction_error(culprit, error))?;
    let error = match together {
        Together::Done(replies) => return Ok(replies),
        Together::Stopped { part, reason } => {
            let entity = part_at(part).entity.clone();
            match reason {
                Stopped::Vetoed(reply) => TransactionError::Vetoed(Veto { entity, reply }),
                Stopped::Conflict | Stopped::UnderWay => TransactionError::Conflict { entity },
                Stopped::Failed(reason) => {
                    failed(part_at(part), AskError::NotTogether { entity, reason })
                }
            }
        }
        Together::Failed { part, node, rejection } => {
            let (part, node) = (part_at(part), Member::from_u64(node));
            let error = unpack::<Rejection>(&rejection)
                .map_or_else(AskError::malformed::<DoTogether>, |it| {
                    it.ask_error(node, &part.entity, &part.command, &shared.map.get())
                });
            failed(part, error)
        }
    };
    // An earlier attempt that got no reply may still commit, whatever stopped this one.
    let shard = shared.map.of(&first.entity);
    Err(if unknown { error.after_unknown(shard) } else { error })
}

/// An entity's response to its command.
enum Vote {
    Ready(Ready, oneshot::Receiver<Result<Bytes, AskError>>),
    /// The request was already executed.
    Repeat(Bytes),
    Stopped(Stopped),
    Failed(AskError),
}

/// Answers a transaction that arrived at the shard's owner.
pub(super) fn inbound(shared: Arc<NodeContext>, inbound: InboundCommand) {
    let InboundCommand { entity, version, payload, options, reply, .. } = inbound;
    // An in-memory transport may run another node's code in the driver's task.
    let local = DRIVER.try_with(|(node, part)| Arc::ptr_eq(node, &shared).then(|| part.clone()));
    let local = local.ok().flatten();
    let answer = async move {
        let command = DoTogether::decode(version, &payload).map_err(AskError::Codec)?;
        let failed_part = local.clone().unwrap_or_default();
        let done = execute(&shared, shared.map.of(&entity), command, options, &failed_part).await;
        let remote = shared.router.as_ref().filter(|_| local.is_none());
        let together = match (done, failed_part.get(), remote) {
            (Err(error), Some(&part), Some(router)) => {
                let rejection = postcard::to_stdvec(&Rejection::from(&error)).map_err(|_| error)?;
                Together::Failed { part, node: router.me().to_u64(), rejection: rejection.into() }
            }
            (done, ..) => done?,
        };
        encode_reply::<DoTogether>(&together).map_err(AskError::Codec)
    };
    spawn(async move { reply.send(answer.await) }.boxed());
}

async fn execute(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    DoTogether { parts, request_id }: DoTogether,
    options: Options,
    failed_part: &FailedPart,
) -> Result<Together, AskError> {
    let request_id = request_id.as_deref().map(RequestId::new).transpose();
    let request_id = request_id.map_err(AskError::malformed::<DoTogether>)?;
    let deadline = options.deadline.unwrap_or_else(Instant::now);
    // Wait for ownership before locking any entity: locked entities block a shard handoff, while
    // the others would wait for it to end.
    let Some(Shard { hold, .. }) = shared.shard(shard) else { return Err(AskError::ShuttingDown) };
    timeout(CLAIM_TIMEOUT, hold.settled_epoch()).await.map_err(|_| not_claimed(shard))??;
    let until = deadline.min(Instant::now() + PREPARE_TIMEOUT);
    let metadata = options.metadata.clone();
    let options = Options { request_id, deadline: Some(until), metadata, ..Options::default() };
    let is_here = |part: &Part| shared.map.of(&part.entity) == shard;
    if !parts.iter().all(is_here) {
        return recall(shared, (shard, &parts), (&options, until)).await;
    }
    let asked: Vec<_> = parts.iter().map(|part| consider(shared, part, &options)).collect();
    let mut voted = Vec::with_capacity(asked.len());
    for (asked, part) in asked.into_iter().zip(&parts) {
        let response = tokio::select! {
            biased;
            response = await_vote(asked, part, until) => response,
            handoff_error = hold.handoff_started() => Vote::Failed(handoff_error),
        };
        voted.push(response);
    }
    write(shared, &parts, voted, (options.request_id.is_some(), deadline), failed_part).await
}

/// Answers for a transaction whose entities a split has separated. It is done if an entity of this
/// shard remembers it. Otherwise it conflicts, and the caller chooses its method again.
async fn recall(
    shared: &Arc<NodeContext>,
    (shard, parts): (ShardId, &[Part]),
    (options, until): (&Options, Instant),
) -> Result<Together, AskError> {
    let mut replies = vec![Bytes::new(); parts.len()];
    let mut has_committed = false;
    for (part, reply) in parts.iter().zip(&mut replies).filter(|_| options.request_id.is_some()) {
        if shared.map.of(&part.entity) != shard {
            continue;
        }
        match await_vote(consider(shared, part, options), part, until).await {
            Vote::Repeat(remembered) => (*reply, has_committed) = (remembered, true),
            Vote::Ready(ready, _) => ready.settle.settle(Settled::Aborted),
            Vote::Failed(error @ AskError::RequestIdReused(_)) => return Err(error),
            Vote::Failed(error) if !checked_duplicate(&error) => return Err(without_effect(error)),
            Vote::Stopped(_) | Vote::Failed(_) => {}
        }
    }
    Ok(match has_committed {
        true => Together::Done(replies),
        false => Together::Stopped { part: 0, reason: Stopped::Conflict },
    })
}

type PendingVote = (oneshot::Receiver<Ready>, oneshot::Receiver<Result<Bytes, AskError>>);

/// Asks a local entity to evaluate its command.
fn consider(shared: &NodeContext, part: &Part, options: &Options) -> PendingVote {
    let (ready, readies) = oneshot::channel();
    let (reply, reply_result) = RemoteReply::channel(part.entity.clone());
    let Some(kinds) = shared.all_kinds() else {
        reply.send(Err(AskError::ShuttingDown));
        return (readies, reply_result);
    };
    match kinds.iter().find(|kind| kind.name() == part.entity.kind()) {
        Some(kind) => {
            let step = RawStep::Consider { part: part.clone(), ready };
            kind.clone().step(part.entity.clone(), step, options.clone(), reply);
        }
        None => reply.send(Err(AskError::unknown_command(part.entity.kind(), &part.command))),
    }
    (readies, reply_result)
}

/// Waits for an entity's response.
async fn await_vote(
    (ready, mut reply_result): PendingVote,
    part: &Part,
    deadline: Instant,
) -> Vote {
    let response = timeout_at(deadline, async {
        tokio::select! {
            biased;
            Ok(ready) = ready => Ok(ready),
            reply_result = &mut reply_result => Err(reply_result),
        }
    });
    match response.await {
        Ok(Ok(ready)) => Vote::Ready(ready, reply_result),
        Ok(Err(Ok(Ok(bytes)))) => match decode_reply::<Prepare>(&bytes) {
            Ok(Promise::Prepared { reply, .. }) => Vote::Repeat(reply),
            Ok(Promise::Stopped(reason)) => Vote::Stopped(reason),
            Err(error) => Vote::Failed(AskError::Codec(error)),
        },
        Ok(Err(Ok(Err(error)))) => Vote::Failed(error),
        Ok(Err(Err(_))) => Vote::Failed(AskError::Lost { entity: part.entity.clone() }),
        Err(_) => Vote::Failed(AskError::Expired { entity: part.entity.clone() }),
    }
}

/// Returns whether an attempt that failed with `error` had every entity check for a duplicate
/// request.
pub(super) fn all_checked_duplicate(error: &TransactionError) -> bool {
    match error {
        TransactionError::Failed { error, .. } => checked_duplicate(error),
        _ => true,
    }
}

/// Returns whether the entity that returned `error` had checked for a duplicate request, which it
/// does before evaluating the command.
///
/// An error that another node reported only as text does not show this.
fn checked_duplicate(error: &AskError) -> bool {
    match error {
        AskError::Crashed { .. }
        | AskError::RequestIdReused(_)
        | AskError::NotInTransaction { .. }
        | AskError::NotTogether { .. } => true,
        AskError::Codec(error) => matches!(error, CodecError::Encode { .. }),
        AskError::Journal(error) => is_batch_rejected(error),
        _ => false,
    }
}

/// Appends all proposed writes if every entity is ready.
///
/// If any entity remembers the request, the transaction has already committed, whatever the others
/// respond. `may_repeat` is true if there may have been an earlier run.
async fn write(
    shared: &Arc<NodeContext>,
    parts: &[Part],
    voted: Vec<Vote>,
    (may_repeat, deadline): (bool, Instant),
    failed_part: &FailedPart,
) -> Result<Together, AskError> {
    let is_reused = |voted: &Vote| matches!(voted, Vote::Failed(AskError::RequestIdReused(_)));
    // What has committed under a reused id is another transaction.
    let reused = voted.iter().position(is_reused);
    let before = reused.is_none() && voted.iter().any(|voted| matches!(voted, Vote::Repeat(_)));
    // An error that leaves the outcome unknown takes precedence over a rejection.
    let (mut stopped, mut open) = (None, None);
    let mut readies = Vec::new();
    let mut replies = Vec::new();
    for (place, voted) in voted.into_iter().enumerate() {
        let part = place as u32;
        match voted {
            Vote::Repeat(reply) => replies.push(reply),
            // The entity did not veto the committed run, and this reply would be mistaken for a
            // rejection of it.
            Vote::Stopped(Stopped::Vetoed(_)) if before => replies.push(Bytes::new()),
            Vote::Stopped(Stopped::UnderWay) => {
                let reason = "an earlier attempt of the transaction is still in progress";
                open.get_or_insert((part, Err(outcome_unknown(shared, parts, reason))));
            }
            // The transaction is one log entry, so all of it committed. This entity has forgotten
            // the request and its reply.
            Vote::Ready(ready, _) if before && ready.batch.is_some() => {
                replies.push(Bytes::new());
                ready.settle.settle(Settled::Aborted);
            }
            Vote::Ready(Ready { batch, reply, settle }, reply_result) => {
                replies.push(reply);
                readies.push((batch, settle, reply_result));
            }
            Vote::Stopped(reason) => {
                stopped.get_or_insert((part, Ok(Together::Stopped { part, reason })));
            }
            Vote::Failed(error) if reused == Some(place) => open = Some((part, Err(error))),
            Vote::Failed(error) if may_repeat && !checked_duplicate(&error) => {
                open.get_or_insert((part, Err(without_effect(error))));
            }
            Vote::Failed(error) => {
                stopped.get_or_insert((part, Err(without_effect(error))));
            }
        }
    }
    if let Some((part, stopped)) = open.or(stopped) {
        readies.into_iter().for_each(|(_, settle, _)| settle.settle(Settled::Aborted));
        return match before {
            true => {
                let reason = format!(
                    "the transaction already committed, but this retry failed with: {stopped:?}"
                );
                Err(outcome_unknown(shared, parts, &reason))
            }
            false => stopped.inspect_err(|error| {
                if is_of_participant(error) {
                    failed_part.get_or_init(|| part);
                }
            }),
        };
    }
    let mut batches: Vec<AppendBatch> = Vec::new();
    let mut waiting = Vec::new();
    for (batch, settle, reply_result) in readies {
        waiting.push((batch.is_some(), settle, reply_result));
        batches.extend(batch);
    }
    let first = batches.first().map(|batch| batch.entity.clone());
    let append = |shard| async move {
        let _admitted = shared.write_gate.admit(shard)?;
        shared.feeds.append_all(&*shared.journal, batches).await
    };
    let mut written = match first {
        None => Vec::new(),
        Some(first) => match append(shared.map.of(&first)).await {
            Ok(written) => written,
            Err(error) => {
                let culprit = named_entity(&error).unwrap_or(&first);
                let part = parts.iter().position(|part| part.entity == *culprit);
                let error = rejected(shared, waiting, error);
                if let Some(part) = part.filter(|_| is_of_participant(&error)) {
                    failed_part.get_or_init(|| part as u32);
                }
                return Err(error);
            }
        },
    }
    .into_iter();
    let wrote = before || written.len() > 0;
    let mut reads = Vec::new();
    for (writes, settle, reply_result) in waiting {
        let last = if writes { written.next().map(|appended| appended.last_seq) } else { None };
        settle.settle(Settled::Committed { last });
        if !writes {
            reads.push(reply_result);
        }
    }
    // Read-only replies are valid once this node has confirmed that no other node wrote meanwhile.
    for read in reads {
        let read_error = match timeout_at(deadline, read).await {
            Ok(Ok(Ok(_))) => continue,
            Ok(Ok(Err(error))) => error,
            Ok(Err(_)) | Err(_) => AskError::Lost { entity: parts[0].entity.clone() },
        };
        return Err(match wrote {
            true => outcome_unknown(
                shared,
                parts,
                &format!("the transaction committed, but confirming a read failed: {read_error}"),
            ),
            false => without_effect(read_error),
        });
    }
    Ok(Together::Done(replies))
}

/// Returns whether an error concerns one entity. The router must see the others, to retry them.
fn is_of_participant(error: &AskError) -> bool {
    let is_of_owner = matches!(
        error,
        AskError::NotOwner { .. }
            | AskError::Unavailable { .. }
            | AskError::ShuttingDown
            | AskError::NodeFailed { .. }
    );
    !is_of_owner && error.commit_status() == CommitStatus::None
}

/// Returns the entity whose batch the journal rejected, unless the error concerns all of them.
fn named_entity(error: &JournalError) -> Option<&EntityId> {
    match error {
        JournalError::InvalidBatch { entity, .. }
        | JournalError::TooLarge { entity, .. }
        | JournalError::WrongExpectedSeq { entity, .. } => Some(entity),
        _ => None,
    }
}

type Waiting = (bool, crate::entity::txn::Settle, oneshot::Receiver<Result<Bytes, AskError>>);

/// Reports a failed journal append to the entities and returns the error for the caller.
fn rejected(shared: &Arc<NodeContext>, waiting: Vec<Waiting>, error: JournalError) -> AskError {
    let settled = match error.commit_status() {
        CommitStatus::None => Settled::Aborted,
        CommitStatus::Unknown => Settled::Unknown(error.clone()),
    };
    waiting.into_iter().for_each(|(_, settle, _)| settle.settle(settled.clone()));
    shared.on_journal_error(&error);
    match error {
        JournalError::StaleEpoch { shard, .. } => AskError::NotOwner { shard, leader: None },
        // An earlier batch of one of the entities was rejected. Its next incarnation will have the
        // correct sequence number.
        JournalError::WrongExpectedSeq { .. } => {
            AskError::Aborted { cause: error.to_string(), effect: CommitStatus::None }
        }
        error => AskError::journal(error),
    }
}

fn outcome_unknown(shared: &Arc<NodeContext>, parts: &[Part], reason: &str) -> AskError {
    AskError::outcome_unknown(shared.map.of(&parts[0].entity), reason)
}

/// Marks an error as having had no effect: the entity only evaluated its command, so nothing was
/// written.
fn without_effect(error: AskError) -> AskError {
    match error.commit_status() {
        CommitStatus::None => error,
        CommitStatus::Unknown => {
            AskError::Aborted { cause: error.to_string(), effect: CommitStatus::None }
        }
    }
}
