//! The shard writer on a node: a model of what the framework does for entities.
//!
//! An owner claims its shard when its node becomes the leader, reads an entity before writing to
//! it, and then pipelines batches without waiting for commits. If it finds a request in the
//! entity's events, it returns the original outcome. If a batch fails, it rereads the entity. If a
//! batch's outcome is unknown, it first claims the shard again, after which no older batch can
//! commit.

use std::collections::btree_map::Entry;

use duractor_journal::{Ownership, record};
use tokio::sync::oneshot;

use super::{
    history::{Attempt, Claim, History, Outcome},
    owners::{LoadedEntity, Owner},
    world::{Process, World},
};
use crate::scenarios::prelude::*;

/// Watches shard ownership for the lifetime of the process, and stops the process if its log stops,
/// as a node does.
pub(crate) fn start(world: &Arc<World>, process: &Arc<Process>) {
    let stopped = process.journal().stopped();
    let (to, of) = (Arc::downgrade(world), Arc::downgrade(process));
    tokio::spawn(async move {
        let reason = stopped.await;
        if let (Some(world), Some(process)) = (to.upgrade(), of.upgrade()) {
            world.failed(&process, &reason);
        }
    });
    let (mut reports, of) = (process.journal().ownerships(), Arc::downgrade(process));
    tokio::spawn(async move {
        while let Some(((shard, _), process)) = reports.next().await.zip(of.upgrade()) {
            process.owners.slot(shard).reported.fetch_add(1, Ordering::Relaxed);
        }
    });
    let mut ownerships = process.journal().ownerships();
    // Use weak references, so that this task does not keep a dead process alive.
    let (world, process) = (Arc::downgrade(world), Arc::downgrade(process));
    tokio::spawn(async move {
        while let Some((shard, ownership)) = ownerships.next().await {
            let (Some(world), Some(process)) = (world.upgrade(), process.upgrade()) else { return };
            if process.is_dead() {
                return;
            }
            let slot = process.owners.slot(shard);
            let change = slot.changes.fetch_add(1, Ordering::Relaxed) + 1;
            *slot.owner.lock().await = Owner::default();
            world.log_step(10, || format!("node {} {shard}: {ownership:?}", process.node));
            match ownership {
                Ownership::Mine { .. } => {
                    world.notes().leaders[usize::from(shard.0)] = process.node;
                    tokio::spawn(claim(world.clone(), process.clone(), shard, change));
                }
                Ownership::Other { leader: Some(leader) } => {
                    world.notes().leaders[usize::from(shard.0)] = leader.node;
                }
                Ownership::Other { leader: None } => {}
            }
        }
    });
}

/// Claims a shard, retrying for as long as the ownership lasts.
async fn claim(world: Arc<World>, process: Arc<Process>, shard: ShardId, change: u64) {
    let slot = process.owners.slot(shard);
    while slot.changes.load(Ordering::Relaxed) == change && !process.is_dead() {
        let number = {
            let history = &mut world.notes().history;
            let start = history.tick();
            history.claims.push(Claim { shard, start, granted: None });
            history.claims.len() - 1
        };
        let claimed = world.call(&process, process.journal().claim(shard)).await;
        match claimed {
            Some(Ok(term)) => {
                let end = world.tick();
                world.notes().history.claims[number].granted = Some((end, term));
                world.log_step(11, || format!("node {} owns {shard} under {term}", process.node));
                let mut owner = slot.owner.lock().await;
                if slot.changes.load(Ordering::Relaxed) == change {
                    *owner = Owner { epoch: Some(term), ..Owner::default() };
                }
                drop(owner);
                sleep(process.journal().overlap(shard)).await;
                return check_exclusive(&world, &process, shard, change);
            }
            Some(Err(error)) => world.failed(&process, &error),
            None => {}
        }
        sleep(Duration::from_millis(15)).await;
    }
}

/// Checks invariant W: after the overlap, no other process considers itself the shard's owner.
fn check_exclusive(world: &World, process: &Process, shard: ShardId, change: u64) {
    let slot = process.owners.slot(shard);
    // Before a planned change, the framework ends the ownership itself.
    let has_planned_changes = world.plan.faults.iter().any(|it| it.is_membership_fault());
    if has_planned_changes || process.is_dead() || slot.reported.load(Ordering::Relaxed) != change {
        return;
    }
    slot.exclusive.store(change, Ordering::Relaxed);
    for other in world.processes().iter().filter(|other| other.node != process.node) {
        let slot = other.owners.slot(shard);
        let since = slot.exclusive.load(Ordering::Relaxed);
        if since > 0 && since == slot.reported.load(Ordering::Relaxed) && !other.is_dead() {
            let (one, other) = (process.node, other.node);
            world.violated(format!("W: nodes {one} and {other} both own {shard}"));
        }
    }
}

/// The outcome of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    Done(Seq, Position),
    /// The attempt had no effect and can be retried elsewhere or later.
    Rejected,
    Unknown,
}

/// Asks a process to execute a request.
pub(crate) async fn append(
    world: &Arc<World>,
    process: &Arc<Process>,
    number: usize,
    ack: Ack,
) -> AttemptOutcome {
    let reply = world.call(process, try_append(world, process, number, ack)).await;
    reply.unwrap_or(AttemptOutcome::Unknown)
}

async fn try_append(
    world: &Arc<World>,
    process: &Arc<Process>,
    number: usize,
    ack: Ack,
) -> AttemptOutcome {
    let (entity, shard, events) = {
        let notes = world.notes();
        let request = &notes.history.requests[number];
        (request.entity, notes.history.shard(request.entity), u64::from(request.events))
    };
    let slot = process.owners.slot(shard);
    let mut owner = slot.owner.lock().await;
    let Some(epoch) = owner.epoch else { return AttemptOutcome::Rejected };
    let loaded = match owner.entities.entry(entity) {
        Entry::Occupied(loaded) => loaded.into_mut(),
        Entry::Vacant(slot) => match load(world, process, entity).await {
            Ok(loaded) => slot.insert(loaded),
            Err(error) => {
                world.failed(process, &error);
                return AttemptOutcome::Rejected;
            }
        },
    };
    if let Some((seq, position)) = loaded.done.get(&number) {
        return AttemptOutcome::Done(*seq, *position);
    }
    if !loaded.in_flight.insert(number) {
        return AttemptOutcome::Unknown;
    }
    let expected = loaded.head;
    loaded.head = expected.plus(events);
    let generation = loaded.generation;
    let submitted = submit(world, process, number, (epoch, expected), ack);
    drop(owner);
    // Use a separate task, because the caller may time out before the result arrives.
    let (world, process) = (world.clone(), process.clone());
    let place = (shard, entity, epoch, generation);
    let finished = tokio::spawn(async move {
        let result = submitted.await;
        finish(&world, &process, number, place, result).await
    });
    finished.await.unwrap_or(AttemptOutcome::Unknown)
}

/// Records the outcome of a batch.
async fn finish(
    world: &Arc<World>,
    process: &Arc<Process>,
    number: usize,
    (shard, entity, epoch, generation): (ShardId, usize, Term, u64),
    result: Result<Appended, JournalError>,
) -> AttemptOutcome {
    let slot = process.owners.slot(shard);
    let mut owner = slot.owner.lock().await;
    if let Some(loaded) =
        owner.entities.get_mut(&entity).filter(|loaded| loaded.generation == generation)
    {
        loaded.in_flight.remove(&number);
        match &result {
            Ok(appended) => {
                loaded.done.insert(number, (appended.last_seq, appended.position));
            }
            Err(_) => drop(owner.entities.remove(&entity)),
        }
    }
    match result {
        Ok(appended) => AttemptOutcome::Done(appended.last_seq, appended.position),
        Err(error) if error.commit_status() == CommitStatus::None => AttemptOutcome::Rejected,
        Err(_) => {
            if owner.epoch == Some(epoch) {
                *owner = Owner::default();
                let change = slot.changes.load(Ordering::Relaxed);
                tokio::spawn(claim(world.clone(), process.clone(), shard, change));
            }
            AttemptOutcome::Unknown
        }
    }
}

/// Loads an entity as a new owner does.
async fn load(
    world: &World,
    process: &Process,
    entity: usize,
) -> Result<LoadedEntity, JournalError> {
    let id = world.notes().history.entities[entity].clone();
    let journal = process.journal();
    let head = journal.head(&id).await?;
    let mut done = BTreeMap::new();
    let records = journal.replay(&id, ReplayRange::ALL).try_concat().await?;
    let mut notes = world.notes();
    for record in &records {
        if let Ok((_, seen)) = notes.history.recognize(record) {
            done.insert(seen.request, (record.seq, record.position));
        }
    }
    let observed = notes.history.observe(&records);
    let generation = notes.history.tick();
    drop(notes);
    world.check(observed.map_err(|what| format!("A: node {}: {what}", process.node)));
    let last = records.last().map_or(Seq::ZERO, |record| record.seq);
    Ok(LoadedEntity { head: head.last_seq.max(last), done, in_flight: BTreeSet::new(), generation })
}

/// Submits a batch immediately, and records the attempt and its outcome.
pub(crate) fn submit(
    world: &Arc<World>,
    process: &Arc<Process>,
    number: usize,
    (epoch, expected): (Term, Seq),
    ack: Ack,
) -> impl Future<Output = Result<Appended, JournalError>> + use<> {
    let (batch, attempt) = {
        let history = &mut world.notes().history;
        let start = history.tick();
        let attempts = &mut history.requests[number].attempts;
        attempts.push(Attempt { epoch, expected, start, answer: None });
        let attempt = attempts.len() - 1;
        (batch(history, number, epoch, expected), attempt)
    };
    world.log_step(20 ^ (number as u64) << 8, || {
        format!(
            "node {}: request {number} to {} after {expected}, {epoch}",
            process.node, batch.entity
        )
    });
    let (tx, rx) = oneshot::channel();
    let (noted, at) = (world.clone(), process.clone());
    let done = move |result: Result<Appended, JournalError>| {
        record_response(&noted, &at, (number, attempt), &result);
        drop(tx.send(result));
    };
    process.journal().submit_with(batch, ack, Box::new(done));
    let dropped =
        || JournalError::FailedUnderWay { cause: "the journal dropped a batch's callback".into() };
    async move { rx.await.unwrap_or_else(|_| Err(dropped())) }
}

/// Records a response, from within the journal's callback. Ignores dead processes, and may cut
/// power to all nodes.
fn record_response(
    world: &Arc<World>,
    process: &Arc<Process>,
    (number, attempt): (usize, usize),
    result: &Result<Appended, JournalError>,
) {
    if process.is_dead() {
        return;
    }
    let outcome = match result {
        Ok(appended) => Outcome::Acked(appended.last_seq, appended.position),
        Err(error) if error.commit_status() == CommitStatus::None => Outcome::Refused,
        Err(_) => Outcome::Unknown,
    };
    world.log_step(21 ^ (number as u64) << 8, || match result {
        Ok(appended) => {
            let (seq, position) = (appended.last_seq, appended.position);
            format!("node {}: request {number} is {seq} at {position}", process.node)
        }
        Err(error) => format!("node {}: request {number}: {error}", process.node),
    });
    let mut notes = world.notes();
    let end = notes.history.tick();
    notes.history.requests[number].attempts[attempt].answer = Some((end, outcome));
    let acked = matches!(outcome, Outcome::Acked(..));
    let crash = acked && std::mem::take(&mut notes.crash_at_ack);
    drop(notes);
    if let Err(error) = result {
        world.failed(process, error);
    }
    if crash {
        crate::scenarios::faults::crash_at_ack(world, world.fork_rng());
    }
}

fn batch(history: &History, number: usize, epoch: Term, expected_seq: Seq) -> AppendBatch {
    let request = &history.requests[number];
    let event = |part| NewEvent::new("put", 1, history.payload(number, part));
    let id = RequestId::new(&format!("r{number}")).ok();
    AppendBatch {
        entity: history.entities[request.entity].clone(),
        epoch,
        expected_seq,
        timestamp: Timestamp(number as u64),
        request: id.map(|id| record::Request { id, reply: number.to_string().into() }),
        events: (0..request.events).map(event).collect(),
    }
}
