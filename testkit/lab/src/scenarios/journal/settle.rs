//! The final phase of a run: heals all faults, restarts every node, checks that every shard is
//! available again, and compares all replicas.

use super::{
    checks,
    clients::Client,
    history::Replica,
    members::{self, Members},
    owner::{self, AttemptOutcome},
    world::{Process, World},
};
use crate::scenarios::prelude::*;

/// Invariant V: the time within which a shard must be available again.
const AVAILABILITY_TIMEOUT: Duration = Duration::from_secs(10);

/// Heals all faults.
pub(crate) fn heal(world: &World) {
    world.log_step(70, || "healing all faults".into());
    world.net.heal();
    world.notes().crash_at_ack = false;
    for node in world.nodes.values() {
        node.sim().disk().heal();
        node.sim().set_skew_ms(0);
        world.thaw(node.id);
    }
}

/// Restarts every node and waits until every shard is available. Half of the runs also wait for
/// availability before the restart.
pub(crate) async fn serve_again(world: &Arc<World>) {
    if world.fork_rng().chance(0.5) {
        for id in world.nodes.keys().copied() {
            world.start(id).await;
        }
        all_serve(world).await;
    }
    for id in world.nodes.keys().copied() {
        if !world.node(id).is_corrupted() {
            let crash = world.notes().rng.chance(0.5);
            world.stop(id, if crash { Stop::Crashed } else { Stop::Killed });
        }
    }
    for id in world.nodes.keys().copied() {
        world.start(id).await;
    }
    all_serve(world).await;
}

pub(crate) async fn all_serve(world: &Arc<World>) {
    for shard in world.shards() {
        if timeout(AVAILABILITY_TIMEOUT, serves(world, shard)).await.is_err() {
            let states: Vec<_> =
                world.processes().iter().map(|p| format!("{:?}", p.log.group(shard))).collect();
            world.violated(format!("V: {shard} is unavailable: {}", states.join("; ")));
        }
    }
}

/// Replaces corrupted disks. The load phase has ended, so no other membership change is in
/// progress.
pub(crate) async fn repair(world: &Arc<World>, members: &mut Members) {
    for id in world.nodes.keys().copied() {
        if world.node(id).is_corrupted() {
            members::replace(world, members, id).await;
        }
    }
}

async fn serves(world: &Arc<World>, shard: ShardId) {
    // The last entities are the probes, one per shard, which no other client writes to.
    let entities = world.notes().history.entities.len();
    let entity = entities - usize::from(world.plan.log.shards) + usize::from(shard.0);
    let mut client = Client::new(world);
    let number = client.request(entity, false);
    loop {
        for process in world.processes() {
            // Only the leader accepts the write; the other nodes reject it immediately.
            if let AttemptOutcome::Done(seq, position) =
                owner::append(world, &process, number, Ack::Quorum).await
            {
                return client.acked(number, seq, position);
            }
        }
        sleep(Duration::from_millis(25)).await;
    }
}

/// Reads every replica of every shard and checks the whole run.
pub(crate) async fn compare(world: &Arc<World>, members: &Members) -> u64 {
    let mut checked = 0;
    for shard in world.shards() {
        let of: BTreeSet<Member> =
            members.voters[&shard].union(&members.learners[&shard]).copied().collect();
        let Some(upto) = barrier(world, shard).await else { return checked };
        let mut replicas = Vec::new();
        for member in of {
            match replica(world, member, shard, upto).await {
                Ok(replica) => replicas.push(replica),
                Err(what) => {
                    world.violated(what);
                    return checked;
                }
            }
        }
        checked += replicas.iter().map(|replica| replica.records.len() as u64).sum::<u64>();
        let found = checks::shard(&world.notes().history, shard, &replicas);
        world.check(found.map_err(|what| format!("{what} ({shard})")));
    }
    checked
}

/// Returns the position that every replica must reach: the leader's, obtained with a barrier.
async fn barrier(world: &Arc<World>, shard: ShardId) -> Option<Position> {
    let until = Instant::now() + AVAILABILITY_TIMEOUT;
    while Instant::now() < until {
        let leader = world.notes().leaders[usize::from(shard.0)];
        let leader = world.process(leader).into_iter();
        for process in leader.chain(world.processes()) {
            let barrier = process.journal().barrier(shard);
            if let Some(Ok(position)) = world.call(&process, barrier).await {
                return Some(position);
            }
        }
        sleep(Duration::from_millis(25)).await;
    }
    world.violated(format!("V: no barrier on {shard} succeeded"));
    None
}

async fn replica(
    world: &Arc<World>,
    member: Member,
    shard: ShardId,
    upto: Position,
) -> Result<Replica, String> {
    let until = Instant::now() + AVAILABILITY_TIMEOUT;
    let process = loop {
        let process = world.process(member.node).filter(|p| p.member == member);
        match process {
            Some(process) if process.log.group(shard).applied >= upto => break process,
            process if Instant::now() >= until => {
                let status = process.map(|process| process.log.group(shard));
                return Err(format!("V: {member} did not reach {upto} of {shard}: {status:?}"));
            }
            _ => sleep(Duration::from_millis(20)).await,
        }
    };
    let read = timeout(Duration::from_secs(5), read(world, &process, shard)).await;
    read.map_err(|_| format!("S: reading {member} ({shard}) timed out"))?
}

async fn read(world: &World, process: &Process, shard: ShardId) -> Result<Replica, String> {
    let journal = process.journal();
    let node = process.node;
    let failed = |error: JournalError| format!("S: reading at node {node}:{error}");
    let recognized = |record: &EventRecord| {
        let found = world.notes().history.recognize(record);
        found.map_err(|what| format!("A: node {node}: {what}"))
    };
    let entities: Vec<(usize, EntityId)> = {
        let history = &world.notes().history;
        let of = history.entities.iter().cloned().enumerate();
        of.filter(|(entity, _)| history.shard(*entity) == shard).collect()
    };
    let mut heads = Vec::new();
    let mut replayed = Vec::new();
    for (entity, id) in &entities {
        let head = journal.head(id).await.map_err(failed)?;
        heads.push((*entity, head.last_seq, head.deleted_to));
        let mut chunks = journal.replay(id, ReplayRange::ALL);
        while let Some(chunk) = chunks.next().await {
            for record in chunk.map_err(failed)? {
                let (entity, seen) = recognized(&record)?;
                replayed.push((entity, record.seq, seen));
            }
        }
    }
    replayed.sort_by_key(|(_, _, seen)| seen.position);
    let deleted = |entity: usize| heads.iter().find(|(e, ..)| *e == entity).map(|(.., to)| *to);
    let mut tailed = Vec::new();
    let mut tail = journal.tail(shard, Position::ZERO);
    // A tail never ends, but it returns existing records immediately.
    while let Ok(Some(chunk)) = timeout(Duration::from_millis(2), tail.next()).await {
        for record in chunk.map_err(failed)? {
            let (entity, seen) = recognized(&record)?;
            if deleted(entity).is_none_or(|to| record.seq > to) {
                tailed.push((entity, record.seq, seen));
            }
        }
    }
    if replayed != tailed {
        return Err(format!(
            "A: on node {node}, replay returns {} records of {shard} and the tail returns {}: \
             {:?}",
            replayed.len(),
            tailed.len(),
            replayed.iter().zip(&tailed).find(|(a, b)| a != b)
        ));
    }
    Ok(Replica { name: format!("{} ({shard})", process.member), records: replayed, heads })
}
