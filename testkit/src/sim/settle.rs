//! The end of a run: all faults are healed, every node must serve again, and the results that
//! callers received are compared with the stored data.

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::{AskError, Node, inspect::StateInfo};
use duractor_journal::{EntityId, EventRecord, Head, NodeId, Seq, ShardId, Term};
use tokio::time::{Instant, sleep, timeout};

use super::{
    excerpt::untraced,
    subject::Subject,
    workflows,
    world::{Check, Inner, Invariant, World},
};
use crate::simulator::{
    machines::{Site, is_fully_replicated, shard_map},
    network::Stop,
};

/// Time limit for the cluster to become fully replicated.
const REPLICATED_WITHIN: Duration = Duration::from_secs(60);
/// Time limit for an entity to reply.
const SERVES_WITHIN: Duration = Duration::from_secs(20);
/// How long to wait for an entity's in-flight commands to finish.
const SETTLES_WITHIN: Duration = Duration::from_secs(5);
/// Time limit for the test's tasks to finish.
const ENDS_WITHIN: Duration = Duration::from_secs(60);
/// Time limit for an invariant to hold, because deliveries may still be in flight.
const HOLDS_WITHIN: Duration = Duration::from_secs(30);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Polling interval for invariants, which may send many commands.
const INVARIANT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until all nodes are up and every shard has its replicas and a leader.
pub(super) async fn await_replicated(inner: &Arc<Inner>) {
    let end = Instant::now() + REPLICATED_WITHIN;
    let shards = inner.setup.shards;
    let is_stopping = || inner.processes().iter().any(|process| process.is_stopping());
    while (is_stopping() || !is_fully_replicated(&**inner, shards)) && !inner.recorder.is_violated()
    {
        if Instant::now() > end {
            let problems: Vec<_> =
                inner.clusters().map(|cluster| cluster.status().problems).collect();
            return inner
                .violated(format!("V: the cluster never became fully replicated: {problems:?}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Spawns tasks that check the `always` invariants until the run ends.
pub(super) fn always(inner: &Arc<Inner>) {
    for (name, invariant) in inner.setup.always.clone() {
        let world = World::new(inner);
        let looked_at = world.clone();
        world.spawn(async move {
            let inner = &looked_at.inner;
            loop {
                // Read this before checking, so that one check follows the end of the script.
                let last = inner.is_ending();
                if let Err(what) = untraced(invariant(looked_at.clone())).await {
                    return inner.violated(format!("{name}: {what}"));
                }
                if last {
                    return;
                }
                tokio::select! {
                    biased;
                    () = inner.until_end() => {}
                    () = sleep(INVARIANT_POLL_INTERVAL) => {}
                }
            }
        });
    }
}

/// Heals all faults and waits for the test's tasks to finish.
pub(super) async fn ended(inner: &Arc<Inner>) {
    inner.end();
    inner.heal();
    let mut tasks = inner.take_tasks();
    let all = async { while tasks.join_next().await.is_some() {} };
    if timeout(ENDS_WITHIN, all).await.is_err() {
        inner.violated("V: a task spawned by the test never finished");
    }
}

/// Runs all final checks and returns the number of commands checked.
pub(super) async fn check(inner: &Arc<Inner>) -> Result<u64, String> {
    if inner.is_upgrading() {
        return Err("the script returned during an upgrade; await `World::upgrade`".to_owned());
    }
    await_replicated(inner).await;
    // A restart would lift the quarantine of a function that is not deterministic.
    workflows::check(inner).await?;
    // Acknowledged data must survive a power loss of all nodes.
    if inner.notes.fork_rng().chance(0.5) {
        inner.machines().nodes.keys().for_each(|id| inner.stop(*id, Stop::Crashed));
        inner.machines().nodes.keys().for_each(|id| inner.start(*id, false));
        await_replicated(inner).await;
    }
    let mut checked = 0;
    for subject in inner.subjects.all() {
        if inner.recorder.is_violated() {
            return Ok(checked);
        }
        if !workflows::is_exempt(inner, subject.id()) {
            checked += one(inner, subject.as_ref()).await?;
        }
    }
    for (name, invariant) in &inner.setup.invariants {
        holds(inner, name, invariant).await?;
    }
    for id in inner.machines().nodes.keys() {
        if inner.setup.checks(Check::Ledger)
            && timeout(REPLICATED_WITHIN, inner.shut_down(*id)).await.is_err()
        {
            return Err(format!("V: node {id} never finished shutting down"));
        }
    }
    Ok(checked)
}

/// Polls an invariant until it holds.
async fn holds(inner: &Arc<Inner>, name: &str, invariant: &Invariant) -> Result<(), String> {
    let (end, within) = (Instant::now() + HOLDS_WITHIN, inner.setup.ends_within);
    loop {
        let looked = timeout(within, untraced(invariant(World::new(inner)))).await;
        let looked = looked
            .map_err(|_| format!("V: {name}: the invariant did not return within {within:?}"))?;
        let Err(what) = looked else { return Ok(()) };
        if Instant::now() > end || inner.recorder.is_violated() {
            return Err(format!("{name}: {what}"));
        }
        sleep(INVARIANT_POLL_INTERVAL).await;
    }
}

/// Checks one entity: all replicas have the same journal, the state matches it, there was one
/// writer at a time, and the replies are consistent with it.
async fn one(inner: &Arc<Inner>, subject: &dyn Subject) -> Result<u64, String> {
    let upgraded_at = inner.upgrades.lock().ended_at;
    let is_replaced = |(_, node): (_, Arc<Node>)| !subject.is_registered(&node);
    if upgraded_at.is_some() && inner.process(NodeId(1)).is_some_and(is_replaced) {
        return recovers(inner, subject.id()).await.map(|()| 0);
    }
    if is_erased(inner, subject.id()).await {
        inner.notes.not_checked.lock().insert(subject.id().to_string());
        return Ok(0);
    }
    let ((last, state), journals) = settled(inner, subject).await?;
    let mut all = journals.iter();
    let Some((first, journal)) = all.next() else {
        return Err(format!("V: no node has a replica of {}", subject.id()));
    };
    if inner.setup.checks(Check::Replicas)
        && let Some((other, _)) = all.find(|(_, other)| *other != journal)
    {
        return Err(format!(
            "C: nodes {first} and {other} have different journals for {}",
            subject.id()
        ));
    }
    if inner.setup.checks(Check::SingleWriter) {
        single_writer(subject.id(), journal)?;
    }
    if !inner.setup.checks(Check::Linearizable) {
        return Ok(0);
    }
    if !subject.is_known(journal, last) {
        inner.notes.not_checked.lock().insert(subject.id().to_string());
        return Ok(0);
    }
    let Some((_, node)) = inner.process(*first) else {
        return Err(format!("V: node {first} is not up"));
    };
    subject.check(&node, journal, &state, upgraded_at.unwrap_or_default())
}

/// Returns whether a replica knows that the entity is erased, and so has nothing left to check.
async fn is_erased(inner: &Arc<Inner>, id: &EntityId) -> bool {
    for node in inner.machines().nodes.keys().filter_map(|node| inner.process(*node)) {
        if matches!(node.1.journal().head(id).await, Ok(Head::ERASED)) {
            return true;
        }
    }
    false
}

/// Checks that an entity can be recovered after an upgrade has replaced its Rust type.
async fn recovers(inner: &Arc<Inner>, id: &EntityId) -> Result<(), String> {
    let read = |node: Arc<Node>| async move {
        let inspector = node.inspect();
        Ok((inspector.entity(id).await?, inspector.state(id).await?))
    };
    match until(inner, NodeId(1), id, read).await? {
        (Some(entity), Some(StateInfo { revision, error: Some(error), .. }))
            if entity.registered && revision < entity.revision =>
        {
            Err(format!("S: {id} cannot be recovered after the upgrade: {error}"))
        }
        _ => Ok(()),
    }
}

type Journals = BTreeMap<NodeId, Vec<EventRecord>>;
/// An entity's revision and encoded state.
type Held = (Seq, Bytes);

/// Returns the state and every replica's journal once they stop changing, since commands may still
/// be in flight. If they never stop, returns them as of the timeout.
async fn settled(inner: &Arc<Inner>, subject: &dyn Subject) -> Result<(Held, Journals), String> {
    let end = Instant::now() + SETTLES_WITHIN;
    loop {
        let before = state(inner, subject).await?;
        let mut journals = journals(inner, subject).await?;
        let stands = state(inner, subject).await? == before;
        let mut all = journals.values();
        let first = all.next();
        if stands && all.all(|other| Some(other) == first) {
            return Ok((before, journals));
        }
        if Instant::now() > end {
            // The entity is written continuously, for example by a singleton. Every replica has the
            // events behind the state, but those read later have newer events too, so drop them.
            let last = before.0;
            journals.values_mut().for_each(|journal| journal.retain(|record| record.seq <= last));
            return Ok((before, journals));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn journals(inner: &Arc<Inner>, subject: &dyn Subject) -> Result<Journals, String> {
    let shard = shard_map(&**inner, inner.setup.shards).of(subject.id());
    let mut journals = Journals::new();
    for id in inner.machines().nodes.keys() {
        if has_replica(inner, *id, shard) {
            let read =
                until(inner, *id, subject.id(), |node| async move { subject.journal(&node).await });
            journals.insert(*id, read.await?);
        }
    }
    Ok(journals)
}

/// Checks invariant W: writer epochs never decrease.
fn single_writer(id: &EntityId, journal: &[EventRecord]) -> Result<(), String> {
    let mut newest = Term::default();
    for record in journal {
        if record.epoch < newest {
            let (seq, epoch) = (record.seq, record.epoch);
            return Err(format!(
                "W: event {seq} of {id} has epoch {epoch}, but follows an event with epoch \
                 {newest}"
            ));
        }
        newest = record.epoch;
    }
    Ok(())
}

fn has_replica(inner: &Inner, id: NodeId, shard: ShardId) -> bool {
    inner.cluster(id).is_some_and(|it| it.groups().group(shard).voters.contains(&it.me()))
}

/// Returns the state from the node that runs the entity.
async fn state(inner: &Arc<Inner>, subject: &dyn Subject) -> Result<Held, String> {
    let end = Instant::now() + SERVES_WITHIN;
    let mut last = "no node is up".to_owned();
    while Instant::now() < end {
        for id in inner.machines().nodes.keys() {
            let Some((_, node)) = inner.process(*id) else { continue };
            match subject.state(&node).await {
                Ok(state) => return Ok(state),
                Err(AskError::NotOwner { .. }) => {}
                Err(error) => last = error.to_string(),
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!("V: {} does not reply on any node: {last}", subject.id()))
}

/// Retries a request on a node until it succeeds or times out.
async fn until<T, F: Future<Output = Result<T, AskError>>>(
    inner: &Arc<Inner>,
    id: NodeId,
    entity: &EntityId,
    ask: impl Fn(Arc<Node>) -> F,
) -> Result<T, String> {
    let end = Instant::now() + SERVES_WITHIN;
    loop {
        let reason = match inner.process(id) {
            None => "the node is not up".to_owned(),
            Some((_, node)) => match ask(node).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error.to_string(),
            },
        };
        if Instant::now() > end {
            return Err(format!("V: {entity} cannot be read at node {id}: {reason}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}
