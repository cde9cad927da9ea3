//! Running one step of a scan on the owner of its shard.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, ShardId, Timestamp};
use futures_util::{FutureExt, StreamExt, stream};
use tokio::time::{Instant, sleep};

use super::wire::{Image, Item, Request, Scan, Step, Subject, Work, WorkType, decode, encode};
use crate::{
    entity::{
        error::AskError,
        system_state::{Outstanding, SystemState},
    },
    runtime::{
        actor::detached::{self, Recovered},
        failing_work::WorkKey,
        node_context::NodeContext,
        service::Inbound,
    },
    services::{
        inspect::{Cursor, system_state},
        query::listing::{next_entities, with_work},
        workflow::{find_run, progress_in},
    },
    support::task::deadline,
};

/// The time and the bytes after which a step ends.
const STEP_TIME: Duration = Duration::from_millis(200);
const STEP_BYTES: usize = 1 << 20;
/// The size of the largest state that is returned.
const MAX_STATE_BYTES: usize = 8 << 20;
/// The number of entities that are read concurrently.
const CONCURRENCY: usize = 32;

pub(super) async fn inbound(inbound: Inbound<Scan>) -> Result<Bytes, AskError> {
    let Inbound { shared, shard, command, .. } = inbound;
    shared.confirm(shard).await?;
    let began = Instant::now();
    let reply = encode(&step(&shared, shard, decode(&command.request)?).await?)?;
    let rest = shared.journal.rest_after(began.elapsed());
    if !rest.is_zero() {
        sleep(rest).await;
    }
    Ok(reply)
}

async fn step(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    Request { subject, filter, mut after, limit }: Request,
) -> Result<Step, AskError> {
    if let Some(entity) = filter.entity {
        let found = visit(shared, subject, entity).await?;
        return Ok(Step { items: Vec::from_iter(found), next: None });
    }
    let mut few = match subject {
        Subject::Work => {
            with_work(&*shared.journal, (shard, after.as_ref()), Outstanding::Work).await
        }
        Subject::State | Subject::Run => None,
    };
    let end = deadline(STEP_TIME);
    let at = |entity| Some(Cursor { shard, entity, item: None });
    let (mut items, mut bytes) = (Vec::new(), 0);
    loop {
        let (journal, from) = (&*shared.journal, (shard, after.as_ref()));
        let (listed, last) = match few.take() {
            Some(few) => (few.into_iter().filter(|it| filter.matches_entity(it)).collect(), None),
            None => next_entities(journal, from, &filter).await?,
        };
        let mut visits = Vec::new();
        for entity in listed {
            let visited = visit(shared, subject, entity.clone());
            visits.push(visited.map(|found| (entity, found)).boxed());
        }
        let mut visits = stream::iter(visits).buffered(CONCURRENCY).boxed();
        while let Some((entity, found)) = visits.next().await {
            if let Some(found) = found? {
                bytes += size(&found.1);
                items.push(found);
            }
            if items.len() >= limit || bytes >= STEP_BYTES || Instant::now() >= end {
                return Ok(Step { items, next: at(Some(entity)) });
            }
        }
        match last {
            None => return Ok(Step { items, next: Cursor::after_shard(shard, &shared.map.get()) }),
            last if Instant::now() >= end => return Ok(Step { items, next: at(last) }),
            last => after = last,
        }
    }
}

/// Returns roughly the encoded size of an item.
fn size(item: &Item) -> usize {
    match item {
        Item::State(image) => image.bytes.len(),
        Item::Work(all) => all.len() * 256,
        Item::Run(_, progress) => progress.as_ref().map_or(0, String::len),
        Item::Unreadable(reason) => reason.len(),
    }
}

/// Reads an entity. Returns `None` if it has nothing to show, or is erased.
async fn visit(
    shared: &Arc<NodeContext>,
    subject: Subject,
    entity: EntityId,
) -> Result<Option<(EntityId, Item)>, AskError> {
    let item = match subject {
        Subject::State => state(shared, &entity).await,
        Subject::Run => run(shared, &entity).await,
        Subject::Work => Ok(match system_state(shared, &entity).await {
            Ok(state) => {
                Some(work(shared, &entity, &state)).filter(|all| !all.is_empty()).map(Item::Work)
            }
            Err(reason) => Some(Item::Unreadable(reason)),
        }),
    };
    match item {
        Err(AskError::Erased { .. }) => Ok(None),
        item => Ok(item?.map(|item| (entity, item))),
    }
}

async fn state(shared: &NodeContext, entity: &EntityId) -> Result<Option<Item>, AskError> {
    let Some(kind) = shared.registry(entity.kind()) else {
        return Ok(Some(Item::Unreadable("its owner has not registered the kind".to_owned())));
    };
    let core = match detached::recover(&kind, entity).await? {
        Recovered::Complete(core) if core.is_deleted() || core.seq() == Seq::ZERO => {
            return Ok(None);
        }
        Recovered::Complete(core) => core,
        Recovered::Failed { reason, .. } => return Ok(Some(Item::Unreadable(reason))),
    };
    let (revision, updated, version) =
        (core.seq(), core.latest_time, kind.settings().state_version);
    Ok(Some(match core.bare_image(&kind.rules) {
        Ok(bytes) if bytes.len() > MAX_STATE_BYTES => {
            Item::Unreadable(format!("its state is larger than {} MiB", MAX_STATE_BYTES >> 20))
        }
        Ok(bytes) => Item::State(Image { revision, updated, version, bytes }),
        Err(reason) => Item::Unreadable(format!("cannot encode its state: {reason}")),
    }))
}

async fn run(shared: &NodeContext, entity: &EntityId) -> Result<Option<Item>, AskError> {
    let run = match find_run(shared, entity).await {
        Ok(Some(run)) => run,
        Ok(None) => return Ok(None),
        Err(reason) => return Ok(Some(Item::Unreadable(reason))),
    };
    Ok(match state(shared, entity).await? {
        Some(Item::State(image)) => Some(match progress_in(&image.bytes) {
            Ok(progress) => Item::Run(run, progress),
            Err(reason) => Item::Unreadable(reason),
        }),
        // The row says what is wrong with the run.
        Some(_) if run.quarantine.is_some() => Some(Item::Run(run, None)),
        other => other,
    })
}

fn work(shared: &NodeContext, entity: &EntityId, state: &SystemState) -> Vec<Work> {
    let item = |what, name: &str| Work {
        what,
        number: None,
        name: name.to_owned(),
        to: None,
        since: None,
        due: None,
        failures: None,
        error: None,
    };
    let failing = |keys: &[WorkKey], item: Work| {
        let shard = shared.shard(shared.map.of(entity));
        match shard.and_then(|shard| shard.failures.find(entity, keys)) {
            Some(it) => Work { failures: Some(it.rejections), error: Some(it.error), ..item },
            None => item,
        }
    };
    let mut all = Vec::new();
    if let Some(outbox) = state.outbox() {
        let pending = outbox.pending().iter().map(|(number, it)| (*number, &**it, None));
        let letters = outbox.letters().map(|it| (it.number, &it.pending, Some(it.reason.clone())));
        for (number, it, error) in pending.chain(letters) {
            let what = if error.is_some() { WorkType::Abandoned } else { WorkType::Delivery };
            let keys = [WorkKey::Delivery(number), WorkKey::Outcome(number)];
            let (number, to, since) = (Some(number), Some(it.to.clone()), Some(it.since));
            all.push(failing(
                &keys,
                Work { number, to, since, error, ..item(what, &it.call.command) },
            ));
        }
    }
    for (name, reminder) in state.reminders().into_iter().flat_map(|it| it.by_name()) {
        let item = Work { due: Some(reminder.due), ..item(WorkType::Reminder, name) };
        all.push(failing(&[WorkKey::Reminder(reminder.id)], item));
    }
    for (number, call) in state.calls() {
        all.push(Work {
            number: Some(*number),
            since: Some(call.since),
            due: Some(call.due).filter(|due| *due != Timestamp(0)),
            failures: Some(call.failures),
            error: call.last_error.clone(),
            ..item(WorkType::Call, &call.input.command)
        });
    }
    all
}
