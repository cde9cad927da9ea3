//! The nodes of a trial, their workload, and the contents that they must have.

use duractor_journal::{Replication, ScrubStatus};

use crate::scenarios::{prelude::*, storage::read};

/// The virtual time within which a write, a catch-up or a repair must complete.
const TIME_LIMIT: Duration = Duration::from_secs(30);
/// The number of entities. Those with an odd number delete events.
const ENTITIES: usize = 6;

pub(super) struct Node {
    pub(super) sim: SimEnv,
    pub(super) journal: Option<Arc<LogJournal>>,
}

/// An entity's acknowledged head.
struct Stream {
    id: EntityId,
    last: u64,
    deleted_to: u64,
}

pub(super) struct Nodes {
    pub(super) net: Arc<SimNetwork>,
    pub(super) nodes: Vec<Node>,
    pub(super) rng: Rng,
    pub(super) acked: u64,
    config: LogConfig,
    streams: Vec<Stream>,
    /// The node that last claimed each shard, and its epoch.
    owners: Vec<Option<(usize, Term)>>,
}

pub(super) fn node_id(node: usize) -> NodeId {
    NodeId(node as u32 + 1)
}

fn member(node: usize) -> Member {
    Member { node: node_id(node), incarnation: 1 }
}

/// Returns the payload of an event, which no other event has.
pub(super) fn payload(entity: usize, seq: u64) -> Vec<u8> {
    format!("<event {seq} of {entity}>").repeat(1 + (seq * 7 % 40) as usize).into_bytes()
}

fn failed(error: JournalError) -> Violation {
    Violation(format!("S: unexpected error: {error}"))
}

impl Nodes {
    /// Starts `count` nodes that replicate every shard and scrub almost continuously.
    pub(super) async fn start(count: usize, mut rng: Rng) -> Checked<Self> {
        let mut config = LogConfig::new(LOG);
        config.shards = 1 + rng.below(2) as u16;
        config.segment_bytes = 16 << 10;
        config.merged_bytes = config.segment_bytes * (1 + rng.below(4));
        config.fan_in = 2;
        config.compact_at_percent = 1 + rng.below(40) as u8;
        config.unsealed_segments = 1 + rng.index(3);
        config.scrub_interval_ms = 20 + rng.below(100);
        config.scrub_bytes_per_s = [0, 4 << 20][rng.index(2)];
        let stream = |n: usize| {
            let id = EntityId::new("order", &n.to_string()).ok()?;
            Some(Stream { id, last: 0, deleted_to: 0 })
        };
        let node = |_| Node { sim: SimEnv::new(rng.next_u64()), journal: None };
        let mut nodes = Self {
            nodes: (0..count).map(node).collect(),
            net: SimNetwork::new(rng.next_u64(), NetConfig::default()),
            rng,
            acked: 0,
            streams: (0..ENTITIES).filter_map(stream).collect(),
            owners: vec![None; config.shards.into()],
            config,
        };
        for node in 0..count {
            nodes.open(node).await.map_err(failed)?;
        }
        for shard in nodes.shards() {
            let Some((_, first)) = nodes.running().next() else { break };
            first.initialize(shard, (0..count).map(member).collect()).await.map_err(failed)?;
        }
        Ok(nodes)
    }

    pub(super) async fn open(&mut self, node: usize) -> Result<(), JournalError> {
        let transport = self.net.start(member(node));
        (0..self.nodes.len()).for_each(|n| transport.reach(&SimNetwork::address(node_id(n))));
        let (config, env) = (self.config.clone(), self.nodes[node].sim.env());
        let journal = LogJournal::open_replicated(config, env, Replication::new(transport)).await?;
        self.nodes[node].journal = Some(journal);
        Ok(())
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.config.shards).map(ShardId)
    }

    pub(super) fn running(&self) -> impl Iterator<Item = (usize, &Arc<LogJournal>)> {
        self.nodes.iter().enumerate().filter_map(|(n, node)| Some((n, node.journal.as_ref()?)))
    }

    pub(super) fn scrub(&self, node: usize) -> ScrubStatus {
        let journal = self.nodes[node].journal.as_ref();
        journal.and_then(|journal| journal.scrub_status()).unwrap_or_default()
    }

    /// Returns the payload of a random event that is never deleted.
    pub(super) fn lasting_payload(&mut self) -> Vec<u8> {
        let entity = 2 * self.rng.index(ENTITIES / 2);
        payload(entity, 1 + self.rng.below(self.streams[entity].last.max(1)))
    }

    /// Appends and deletes events, while the nodes compact their files at different times.
    pub(super) async fn load(&mut self, writes: u64) -> Checked {
        for _ in 0..writes {
            let entity = self.rng.index(ENTITIES);
            let Stream { last, deleted_to, .. } = self.streams[entity];
            let deletes = entity % 2 == 1 && deleted_to < last && self.rng.chance(0.5);
            let to = deletes.then(|| deleted_to + 1 + self.rng.below(last - deleted_to));
            let count = 1 + self.rng.below(3);
            self.write(entity, to, count).await?;
            self.no_panic_is_reported()?;
            let node = self.rng.index(self.nodes.len());
            if let (true, Some(journal)) = (self.rng.chance(0.05), &self.nodes[node].journal) {
                let journal = Arc::downgrade(journal);
                // Maintenance fails if it meets damage. The scrub must deal with that.
                tokio::spawn(async move { Some(journal.upgrade()?.maintain().await) });
            }
        }
        Ok(())
    }

    /// Checks that no replica describes its failure as a panic. Actual panics fail the seed anyway.
    fn no_panic_is_reported(&self) -> Checked {
        let groups = self.running().flat_map(|(_, node)| self.shards().map(|it| node.group(it)));
        let problem = groups.filter_map(|group| group.problem).find(|it| it.contains("panic"));
        problem.map_or(Ok(()), |problem| violated(format!("S: {problem}")))
    }

    /// Deletes an entity's events up to `to`, or else appends `count`. Retries until it succeeds.
    async fn write(&mut self, entity: usize, to: Option<u64>, count: u64) -> Checked {
        let shard = self.streams[entity].id.shard(self.config.shards);
        let (until, last) = (Instant::now() + TIME_LIMIT, self.streams[entity].last);
        loop {
            match timeout(Duration::from_secs(2), self.try_write(entity, to, count)).await {
                Ok(Ok(())) => break,
                // An earlier attempt took effect.
                Ok(Err(JournalError::WrongExpectedSeq { actual, .. }))
                    if actual.0 == last + count =>
                {
                    break;
                }
                Ok(Err(error @ JournalError::WrongExpectedSeq { .. })) => {
                    return violated(format!("A: {error}"));
                }
                result if Instant::now() > until => {
                    return violated(format!("V: {shard} accepts no writes: {result:?}"));
                }
                _ => self.owners[usize::from(shard.0)] = None,
            }
            sleep(Duration::from_millis(20)).await;
        }
        let stream = &mut self.streams[entity];
        match to {
            Some(to) => stream.deleted_to = to,
            None => stream.last += count,
        }
        self.acked += 1;
        Ok(())
    }

    async fn try_write(
        &mut self,
        entity: usize,
        to: Option<u64>,
        count: u64,
    ) -> Result<(), JournalError> {
        let (id, last) = (self.streams[entity].id.clone(), self.streams[entity].last);
        let shard = id.shard(self.config.shards);
        let leader = self.running().find(|(_, node)| node.group(shard).role == Role::Leader);
        let (node, journal) = leader.ok_or(JournalError::Closed)?;
        let (journal, owner) = (journal.clone(), &mut self.owners[usize::from(shard.0)]);
        let epoch = match *owner {
            Some((known, epoch)) if known == node => epoch,
            _ => owner.insert((node, journal.claim(shard).await?)).1,
        };
        if let Some(to) = to {
            return journal.delete_to(&id, Seq(to), epoch).await;
        }
        let event = |seq| NewEvent::new("placed", 1, payload(entity, seq));
        let events = (last + 1..=last + count).map(event).collect();
        let (expected_seq, timestamp, request) = (Seq(last), Timestamp(last), None);
        let batch = AppendBatch { entity: id, epoch, expected_seq, timestamp, request, events };
        journal.append(batch).await.map(drop)
    }

    /// Waits until every running node has applied all acknowledged writes.
    pub(super) async fn catch_up(&self) -> Checked {
        let until = Instant::now() + TIME_LIMIT;
        for (node, journal) in self.running() {
            for shard in self.shards() {
                while let Err(error) = journal.barrier(shard).await {
                    if Instant::now() > until {
                        return violated(format!("V: node {} lags: {error}", node_id(node)));
                    }
                    sleep(Duration::from_millis(20)).await;
                }
            }
        }
        Ok(())
    }

    /// Waits until every running node has made a whole pass from now on, and `is_settled` holds.
    pub(super) async fn scrubbed(&self, is_settled: impl Fn(&ScrubStatus) -> bool) -> Checked {
        let until = Instant::now() + TIME_LIMIT;
        let passes: Vec<_> = self.running().map(|(n, _)| (n, self.scrub(n).passes)).collect();
        for (node, before) in passes {
            while self.scrub(node).passes < before + 2 || !is_settled(&self.scrub(node)) {
                if Instant::now() > until {
                    let (id, status) = (node_id(node), self.scrub(node));
                    return violated(format!("V: the scrub of node {id} is stuck: {status:?}"));
                }
                sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }

    /// Checks that every running node has exactly the acknowledged events, and returns how many
    /// were compared.
    pub(super) async fn check_contents(&self) -> Checked<u64> {
        let mut checked = 0;
        for (node, journal) in self.running() {
            for (entity, Stream { id, last, deleted_to }) in self.streams.iter().enumerate() {
                let seen = read::entity(&**journal, id, ReplayRange::ALL).await.map_err(failed)?;
                let found = seen.records.iter().map(|it| (it.seq.0, it.event.payload.to_vec()));
                if !found.eq((deleted_to + 1..=*last).map(|seq| (seq, payload(entity, seq)))) {
                    return violated(format!("C: node {} has wrong events of {id}", node_id(node)));
                }
                checked += seen.records.len() as u64;
            }
        }
        Ok(checked)
    }
}
