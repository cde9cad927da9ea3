//! Answering a query on the owner of its shard.

use std::sync::Arc;

use duractor_journal::{
    CommitStatus, EntityId, Member, ReplayRange, Seq, ShardId, Timestamp, erasure::is_erased,
};
use futures_util::{StreamExt, future::join_all};
use tokio::time::{Instant, timeout_at};

use super::{
    delete, ending,
    model::{
        Abandoned, CallChange, CallInfo, EntityInfo, Quarantine, ScheduleInfo, SingletonInfo,
        TransactionInfo, WorkInfo,
    },
    redaction::redact,
    rollback::Rollback,
    scan::{self, Visit},
    stored,
    wire::{InspectShard, Query, Reply},
};
use crate::{
    codec::command::Command,
    entity::{
        error::AskError,
        event_sourced::EventSourced,
        pending_work::PendingWork,
        system_state::{
            Outstanding, SystemState,
            activities::{PendingCall, Stop},
            is_reserved,
            retry::Retry,
        },
        txn_coordinator::coordinator,
    },
    net::framing::short,
    runtime::{
        actor::detached,
        failing_work::WorkKey,
        mailbox::EntityRegistry,
        node_context::NodeContext,
        service::Inbound,
        system_commands::{change_call, discard_deliveries, retry_delivery},
    },
    services::{
        coordination::{Holding, Inspect, Locks, Permits, Semaphores},
        query::{
            keys::is_deleted,
            listing::{all_if_few, with_work},
        },
        schedule::{Schedules, occurrences},
        schemas::StoredSchemas,
        singleton::AllSingletons,
    },
};

/// The most pending deliveries, and the most reminders, that are listed for an entity.
const MAX_LISTED: usize = 1_000;
/// The number of an entity's deliveries that are retried concurrently.
const RETRIES_AT_ONCE: usize = 32;
pub(super) const SEMAPHORE: &str = <Permits<Semaphores> as EventSourced>::KIND;
const LOCK: &str = <Permits<Locks> as EventSourced>::KIND;

/// Handles a query for a shard that this node owns.
pub(super) async fn inbound(inbound: Inbound<InspectShard>) -> Result<Reply, AskError> {
    let Inbound { shared, entity, shard, options, command } = inbound;
    shared.confirm(shard).await?;
    let answer = answer(&shared, shard, command.query.0, options.deadline);
    match options.deadline {
        Some(until) => timeout_at(until, answer).await.unwrap_or(Err(AskError::Timeout { entity })),
        None => answer.await,
    }
}

/// Answers a query from this node's replica and memory.
pub(super) async fn answer(
    shared: &NodeContext,
    shard: ShardId,
    query: Query,
    until: Option<Instant>,
) -> Result<Reply, AskError> {
    let journal = &*shared.journal;
    if let Query::Entity { entity }
    | Query::State { entity }
    | Query::Events { entity, .. }
    | Query::Retry { entity, .. } = &query
        && is_erased(journal, entity).await.map_err(AskError::journal)?
    {
        return Err(AskError::Erased { entity: entity.clone() });
    }
    match query {
        Query::Entity { entity } => Reply::of(&describe(shared, shard, &entity).await?),
        Query::State { entity } => stored::state(shared, &entity).await,
        Query::Events { entity, range, limit, contents } => {
            stored::events(shared, &entity, (range, limit), contents).await
        }
        Query::Quarantined { after, limit } => {
            let mut all = quarantined(shared, |entity| entity.shard(journal.shards()) == shard);
            let total = all.len();
            all.retain(|it| Some(&it.entity) > after.as_ref());
            all.truncate(limit);
            Reply::of(&(all, total))
        }
        Query::Abandoned { from, limit } => {
            // The framework's own entities make no deliveries.
            let wanted = |entity: &EntityId| !is_reserved(entity.kind());
            let visit = |entity| abandoned(shared, entity);
            let after = (from.shard, from.entity.as_ref());
            let few = with_work(journal, after, Outstanding::AbandonedDeliveries).await;
            Reply::of(&scan::step(journal, (from, limit), few, wanted, visit).await?)
        }
        Query::Calls { from, limit } => {
            let wanted = |entity: &EntityId| !is_reserved(entity.kind());
            let few =
                with_work(journal, (from.shard, from.entity.as_ref()), Outstanding::Calls).await;
            Reply::of(
                &scan::step(journal, (from, limit), few, wanted, |it| calls(shared, it)).await?,
            )
        }
        Query::Rollback { from, limit, release } => {
            let rollback = Rollback::new(StoredSchemas::of(shared).await?.0, release);
            let wanted = |entity: &EntityId| !is_reserved(entity.kind());
            let visit = |entity| rollback.visit(shared, entity);
            Reply::of(&scan::step(journal, (from, limit), None, wanted, visit).await?)
        }
        Query::ChangeCall { entity, number, change } => {
            let kind = registry(shared, &entity)?;
            let stop = match change {
                CallChange::Retry => None,
                CallChange::Fail { reason } => Some(Stop::ByOperator(short(reason))),
            };
            Reply::of(&change_call(&kind, &entity, (number, stop), until).await?)
        }
        Query::Failing { limit } => {
            Reply::of(&shared.shard(shard).ok_or(AskError::ShuttingDown)?.failures.rejected(limit))
        }
        Query::EndWork { entity, work, reason } => {
            let kind = registry(shared, &entity)?;
            Reply::of(&ending::end(&kind, &entity, (work, short(reason))).await?)
        }
        Query::Discard { entity, number } => {
            let kind = registry(shared, &entity)?;
            Reply::of(&discard_deliveries(&kind, &entity, number, until).await?)
        }
        Query::Tenants { after } => Reply::of(&scan::count_tenants(journal, shard, after).await?),
        Query::Retry { entity, number, force } => {
            Reply::of(&retry(shared, shard, &entity, (number, force), until).await?)
        }
        Query::Locks { from, limit } => {
            let mut filter = duractor_journal::follow::Filter::default();
            filter.kinds = [LOCK, SEMAPHORE].map(Into::into).into();
            let few = all_if_few(journal, (from.shard, from.entity.as_ref()), &filter).await;
            let wanted = |entity: &EntityId| filter.matches_entity(entity);
            let visit = |entity| holding(shared, entity);
            Reply::of(&scan::step(journal, (from, limit), few, wanted, visit).await?)
        }
        Query::Delete { entity } => {
            Reply::of(&delete::execute(shared, shard, &entity, until).await?)
        }
        Query::Singletons => Reply::of(&singletons(shared, shard, me(shared))),
        Query::Schedules => Reply::of(&schedules(shared, shard).await?),
        Query::Prepared => Reply::of(&prepared(shared, shard).await?),
    }
}

fn registry(shared: &NodeContext, entity: &EntityId) -> Result<Arc<EntityRegistry>, AskError> {
    let unknown = || AskError::unknown_command(entity.kind(), InspectShard::NAME);
    shared.registry(entity.kind()).ok_or_else(unknown)
}

fn me(shared: &NodeContext) -> Option<Member> {
    shared.router.as_ref().map(|router| router.me())
}

/// Lists the `wanted` entities that this node has quarantined, in order.
pub(crate) fn quarantined(
    shared: &NodeContext,
    mut wanted: impl FnMut(&EntityId) -> bool,
) -> Vec<Quarantine> {
    let owner = me(shared);
    shared.observed.quarantined.select(|entity, (reason, since)| {
        let info = || Quarantine {
            entity: entity.clone(),
            owner,
            since: *since,
            reason: reason.to_string(),
        };
        wanted(entity).then(info)
    })
}

async fn describe(
    shared: &NodeContext,
    shard: ShardId,
    entity: &EntityId,
) -> Result<Option<EntityInfo>, AskError> {
    let head = shared.journal.head(entity).await.map_err(AskError::journal)?;
    if head.last_seq == Seq::ZERO {
        return Ok(None);
    }
    let work = stored::system_state(shared, entity).await.map(|state| {
        let PendingWork { mut deliveries, mut reminders, dead, .. } = PendingWork::of(&state);
        let pending_total = deliveries.len();
        deliveries.truncate(MAX_LISTED);
        reminders.truncate(MAX_LISTED);
        let error_of = |number: u64| {
            let keys = [WorkKey::Delivery(number), WorkKey::Outcome(number)];
            Some((number, shared.shard(shard)?.failures.find(entity, &keys)?.error))
        };
        WorkInfo {
            delivery_errors: deliveries.iter().filter_map(|it| error_of(it.number)).collect(),
            deliveries,
            pending_total,
            abandoned: stored::abandoned(entity, &state),
            abandoned_total: dead,
            reminders,
            transaction: state.held().map(|held| held.id.clone()),
            calls: calls_of(entity, &state).take(MAX_LISTED).collect(),
        }
    });
    let kind = shared.registry(entity.kind());
    Ok(Some(EntityInfo {
        shard,
        owner: me(shared),
        registered: kind.is_some(),
        active: kind.and_then(|kind| kind.find(entity)).is_some_and(|it| it.is_active()),
        revision: head.last_seq,
        deleted_to: head.deleted_to,
        quarantine: quarantined(shared, |other| other == entity).pop(),
        work,
        is_deleted: is_deleted(shared, entity, head.last_seq).await,
    }))
}

fn abandoned(shared: &NodeContext, entity: EntityId) -> Visit<'_, Abandoned> {
    Box::pin(async move {
        let state = stored::system_state(shared, &entity).await?;
        let all = stored::abandoned(&entity, &state).into_iter();
        Ok(all.map(|it| (it.delivery.number, it)).collect())
    })
}

fn calls(shared: &NodeContext, entity: EntityId) -> Visit<'_, CallInfo> {
    Box::pin(async move {
        let state = stored::system_state(shared, &entity).await?;
        Ok(calls_of(&entity, &state).map(|call| (call.number, call)).collect())
    })
}

fn calls_of(entity: &EntityId, state: &SystemState) -> impl Iterator<Item = CallInfo> {
    state.calls().iter().map(|(&number, call)| {
        let PendingCall { input, since, failures, last_error, due, .. } = (**call).clone();
        let (from, activity) = (entity.clone(), input.command);
        CallInfo { from, number, activity, since, failures, last_error, due }
    })
}

/// Retries one abandoned delivery of an entity, or all. Returns `None` if nothing is stored.
async fn retry(
    shared: &NodeContext,
    shard: ShardId,
    entity: &EntityId,
    (number, force): (Option<u64>, bool),
    until: Option<Instant>,
) -> Result<Option<Vec<(u64, Retry)>>, AskError> {
    if shared.journal.head_from(entity, Seq::MAX).await.map_err(AskError::journal)?.last_seq
        == Seq::ZERO
    {
        return Ok(None);
    }
    let unavailable = |reason| AskError::Unavailable { shard, reason };
    let kind = registry(shared, entity)?;
    let numbers = match number {
        Some(number) => vec![number],
        None => {
            let all = abandoned(shared, entity.clone()).await.map_err(unavailable)?;
            all.into_iter().map(|(number, _)| number).collect()
        }
    };
    let mut results = Vec::new();
    let mut failure = None;
    for numbers in numbers.chunks(RETRIES_AT_ONCE) {
        // The commands are queued here, in order.
        let retries = numbers.iter().map(|it| retry_delivery(&kind, entity, (*it, force), until));
        let retries: Vec<_> = retries.collect();
        for (number, result) in numbers.iter().zip(join_all(retries).await) {
            match result {
                Ok(retry) => results.push((*number, retry)),
                Err(error) if error.commit_status() == CommitStatus::Unknown => {
                    failure = Some(error)
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        if failure.is_some() {
            break;
        }
    }
    match failure {
        None => Ok(Some(results)),
        Some(error) if results.iter().any(|(_, it)| matches!(it, Retry::Queued(_))) => {
            let reason =
                format!("only some of the deliveries were queued again: {}", cause(&error));
            Err(AskError::OutcomeUnknown { shard, reason })
        }
        Some(error) => Err(error),
    }
}

/// Describes an error without quoting a payload.
fn cause(error: &AskError) -> String {
    match error {
        AskError::Quarantined { reason, .. } => redact(reason),
        error => error.to_string(),
    }
}

fn holding(shared: &NodeContext, entity: EntityId) -> Visit<'_, (EntityId, Holding)> {
    Box::pin(async move {
        let Some(kind) = shared.registry(entity.kind()) else { return Ok(Vec::new()) };
        let holding = detached::read(&kind, &entity, Inspect {}).await.map_err(|it| cause(&it))?;
        let is_used = !holding.holders.is_empty() || holding.waiting > 0;
        Ok(if is_used { vec![(0, (entity, holding))] } else { Vec::new() })
    })
}

/// Lists a shard's singletons as this node knows them.
pub(super) fn singletons(
    shared: &NodeContext,
    shard: ShardId,
    owner: Option<Member>,
) -> Vec<SingletonInfo> {
    shared.state::<AllSingletons>().select(|name, runs| {
        let (since, failures) = (runs.since, runs.failures);
        let info = || SingletonInfo { name: name.to_string(), shard, owner, since, failures };
        (runs.shard == shard).then(info)
    })
}

async fn schedules(shared: &NodeContext, shard: ShardId) -> Result<Vec<ScheduleInfo>, AskError> {
    let kind = shared.registry(Schedules::KIND).ok_or(AskError::ShuttingDown)?;
    let registered = shared.state::<AllSingletons>().select(|name, runs| {
        Some((name.to_string(), runs.schedule.clone().filter(|_| runs.shard == shard)?))
    });
    let mut all = Vec::new();
    for (name, pattern) in registered {
        let occurrences = occurrences(&kind, &name, &pattern).await?;
        all.push(ScheduleInfo { name, pattern, shard, owner: me(shared), occurrences });
    }
    Ok(all)
}

async fn prepared(shared: &NodeContext, shard: ShardId) -> Result<Vec<TransactionInfo>, AskError> {
    let map = shared.map.get();
    let waiting = shared.observed.prepared.select(|entity, prepared| {
        (map.of(entity) == shard).then(|| (entity.clone(), prepared.clone()))
    });
    let mut all = Vec::new();
    for (entity, (tx, seen)) in waiting {
        // An earlier owner, or an earlier process, may have prepared the entity.
        let since = prepared_at(shared, &entity).await.map_or(seen, |at| at.min(seen));
        let coordinator = map.of(&coordinator(&tx.id)?);
        let id = tx.id;
        let attempt = tx.attempt;
        let participants = vec![entity];
        all.push(TransactionInfo { id, attempt, coordinator, participants, since });
    }
    Ok(all)
}

/// Returns the time of an entity's last event, if that is a preparation.
async fn prepared_at(shared: &NodeContext, entity: &EntityId) -> Option<Timestamp> {
    let last = shared.journal.head_from(entity, Seq::MAX).await.ok()?.last_seq.max(Seq(1));
    let record =
        shared.journal.replay(entity, ReplayRange::from(last)).next().await?.ok()?.pop()?;
    (&*record.event.name == "duractor.prepared").then_some(record.timestamp)
}
