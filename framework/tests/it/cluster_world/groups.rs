//! Mock journal groups that complete their Raft operations instantly.

use duractor::cluster::{Groups, connect::OpenGroups};
use duractor_journal::{Backpressure, GroupStatus};
use futures_util::stream::{self, BoxStream};

use super::*;
use crate::common::group::untimed_ownership;
use duractor_journal::{Consensus, OnDisk, Ownerships, Parts, Pending, forward_journal};

#[derive(Debug, Clone, Default)]
pub struct Group {
    pub voters: BTreeSet<Member>,
    pub learners: BTreeSet<Member>,
    pub leader: Option<Member>,
    pub term: u64,
}

/// The state of all groups, shared by all nodes.
pub struct World {
    shards: u16,
    network: MemoryNetwork,
    journal: Arc<MemoryJournal>,
    groups: Mutex<Vec<Group>>,
    /// Members whose journal fails the next time it is opened.
    damaged: Mutex<BTreeSet<Member>>,
    /// Number of upcoming membership changes that fail.
    pub failing: Mutex<u32>,
    /// Whether catch-up of new replicas is stalled.
    pub stalled: AtomicBool,
    /// Simulated log delay per member, in milliseconds.
    pub delays: Mutex<BTreeMap<Member, u64>>,
    /// Lease limit of each node's leaders, in milliseconds.
    pub leases: Mutex<BTreeMap<Member, u64>>,
    /// Members whose disk is full.
    pub full: Mutex<BTreeSet<Member>>,
    /// Failed replicas.
    pub broken: Mutex<BTreeSet<(Member, ShardId)>>,
    /// All leadership transfers so far.
    pub transfers: Mutex<Vec<(ShardId, Member)>>,
    /// Members that were forced to be the only voter.
    pub forced: Mutex<Vec<Member>>,
}

impl World {
    pub fn new(shards: u16, network: MemoryNetwork) -> Arc<Self> {
        Arc::new(Self {
            shards,
            network,
            journal: MemoryJournal::new(shards, Limits::default()),
            groups: Mutex::new(vec![Group::default(); usize::from(shards)]),
            damaged: Mutex::default(),
            failing: Mutex::default(),
            stalled: AtomicBool::new(false),
            delays: Mutex::default(),
            leases: Mutex::default(),
            full: Mutex::default(),
            broken: Mutex::default(),
            transfers: Mutex::default(),
            forced: Mutex::default(),
        })
    }

    /// Returns the current groups. A group that lost its leader first elects another, if a majority
    /// of its voters is up.
    pub fn groups(&self) -> Vec<Group> {
        let mut groups = self.groups.lock().unwrap();
        for group in groups.iter_mut() {
            let up: Vec<_> =
                group.voters.iter().copied().filter(|v| self.network.is_up(*v)).collect();
            let quorum = up.len() * 2 > group.voters.len();
            if !quorum {
                group.leader = None;
            } else if !group.leader.is_some_and(|leader| up.contains(&leader)) {
                group.leader = up.first().copied();
                group.term += 1;
            }
        }
        groups.clone()
    }

    pub fn group_of(&self, shard: u16) -> Group {
        self.groups()[usize::from(shard)].clone()
    }

    pub fn damage(&self, member: Member) {
        self.damaged.lock().unwrap().insert(member);
    }
}

/// Opens a node's replicas.
pub struct Opener(pub Arc<World>);

impl OpenGroups for Opener {
    fn open(
        &self,
        config: LogConfig,
        _: Env,
        replication: Replication,
    ) -> BoxFuture<'static, Result<Arc<dyn Groups>, JournalError>> {
        let world = self.0.clone();
        Box::pin(async move {
            let me = replication.transport.me();
            assert_eq!(
                config.shards, world.shards,
                "{me} must open its log with the cluster's shard count"
            );
            let meta = config.dir.join("META");
            if config.log_id.is_some() && !meta.exists() {
                return Err(JournalError::corrupt(meta, 0, "the log is missing"));
            }
            std::fs::create_dir_all(&config.dir).unwrap();
            std::fs::write(meta, me.to_string()).unwrap();
            if world.damaged.lock().unwrap().remove(&me) {
                return Err(JournalError::corrupt(config.dir.join("META"), 7, "a flipped bit"));
            }
            Ok(Arc::new(MockGroups { world, me, transport: replication.transport }) as _)
        })
    }

    fn force_single_voter(
        &self,
        _: LogConfig,
        _: Env,
        me: Member,
    ) -> BoxFuture<'static, Result<Vec<ShardId>, JournalError>> {
        let world = self.0.clone();
        Box::pin(async move {
            world.forced.lock().unwrap().push(me);
            let mut kept = Vec::new();
            for (n, group) in world.groups.lock().unwrap().iter_mut().enumerate() {
                let here = group.voters.contains(&me) || group.learners.contains(&me);
                let term = group.term + 1;
                *group = Group { term, ..Group::default() };
                if here {
                    group.voters = [me].into();
                    kept.push(ShardId(n as u16));
                }
            }
            Ok(kept)
        })
    }
}

/// A node's replicas of all groups.
struct MockGroups {
    world: Arc<World>,
    me: Member,
    transport: Arc<dyn Transport>,
}

impl MockGroups {
    fn check_leader(&self, shard: ShardId) -> Result<(), JournalError> {
        let group = self.world.group_of(shard.0);
        if group.leader == Some(self.me) {
            return Ok(());
        }
        Err(JournalError::NotLeader { shard, leader: group.leader })
    }

    fn reject<T>(&self, shard: ShardId, reason: &str) -> Result<T, JournalError> {
        Err(JournalError::Membership { shard, reason: reason.into() })
    }

    fn change(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> Result<(), JournalError> {
        self.check_leader(shard)?;
        assert!(!voters.is_empty() && voters.is_disjoint(&learners), "{voters:?} {learners:?}");
        {
            let mut failing = self.world.failing.lock().unwrap();
            if *failing > 0 {
                *failing -= 1;
                return self.reject(shard, "injected failure");
            }
        }
        // A replica can reach its leader only over accepted links.
        let reached = self.transport.peers();
        let up = |member: &&Member| **member == self.me || reached.contains(member);
        let old = self.world.group_of(shard.0);
        for who in [&old.voters, &voters] {
            if who.iter().filter(up).count() * 2 <= who.len() {
                return self.reject(shard, "no quorum");
            }
        }
        if !voters
            .difference(&old.voters)
            .chain(&learners)
            .all(|m| up(&m) || old.learners.contains(m))
        {
            return self.reject(shard, "a new replica cannot be reached");
        }
        let mut groups = self.world.groups.lock().unwrap();
        let group = &mut groups[usize::from(shard.0)];
        (group.voters, group.learners) = (voters, learners);
        if !group.voters.contains(&self.me) {
            group.leader = None;
        }
        Ok(())
    }
}

impl Groups for MockGroups {
    fn initialize(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
    ) -> BoxFuture<'_, Result<(), JournalError>> {
        let mut groups = self.world.groups.lock().unwrap();
        let group = &mut groups[usize::from(shard.0)];
        let result = if group.voters.is_empty() {
            group.voters = voters;
            Ok(())
        } else {
            self.reject(shard, "the group is already initialized")
        };
        Box::pin(async { result })
    }

    fn group(&self, shard: ShardId) -> GroupStatus {
        let group = self.world.group_of(shard.0);
        let mut status = GroupStatus::outside(shard);
        if self.world.broken.lock().unwrap().contains(&(self.me, shard)) {
            status.problem = Some("the engine has stopped".into());
            return status;
        }
        status.role = if group.leader == Some(self.me) {
            Role::Leader
        } else if group.voters.contains(&self.me) {
            Role::Follower
        } else if group.learners.contains(&self.me) {
            Role::Learner
        } else {
            return status;
        };
        status.term = Term(group.term);
        status.leader = group.leader;
        if status.role == Role::Leader {
            let others = group.voters.iter().chain(&group.learners).copied();
            let reached = self.transport.peers();
            status.replicated = others
                .filter(|other| *other != self.me)
                .map(|other| (other, reached.contains(&other).then_some(1)))
                .collect::<BTreeMap<_, _>>();
        }
        (status.voters, status.learners) = (group.voters, group.learners);
        (status.last_index, status.applied_index) = (Some(1), Some(1));
        status
    }

    fn catch_up(&self, _: ShardId, _: BTreeSet<Member>) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(async move {
            while self.world.stalled.load(Relaxed) {
                sleep(millis(10)).await;
            }
            Ok(())
        })
    }

    fn log_id(&self) -> Option<u64> {
        Some(self.me.to_u64())
    }

    fn delay_ms(&self) -> u64 {
        self.world.delays.lock().unwrap().get(&self.me).copied().unwrap_or(0)
    }

    fn limit_lease(&self, election_max_ms: u64) {
        self.world.leases.lock().unwrap().insert(self.me, election_max_ms);
    }

    fn group_changes(&self) -> BoxStream<'static, ShardId> {
        Box::pin(stream::pending())
    }

    fn change_members(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(async move { self.change(shard, voters, learners) })
    }

    fn transfer_leadership(
        &self,
        shard: ShardId,
        to: Member,
    ) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(async move {
            // A transfer never completes immediately.
            tokio::task::yield_now().await;
            self.check_leader(shard)?;
            if !self.transport.peers().contains(&to) {
                return self.reject(shard, "the transfer target cannot be reached");
            }
            self.world.transfers.lock().unwrap().push((shard, to));
            let mut groups = self.world.groups.lock().unwrap();
            let group = &mut groups[usize::from(shard.0)];
            assert!(group.voters.contains(&to), "only a voter can lead");
            (group.leader, group.term) = (Some(to), group.term + 1);
            Ok(())
        })
    }
}

impl Journal for MockGroups {
    forward_journal!(.world.journal => limits shard_map delete deletions entities follow end);

    fn parts(&self) -> Parts<'_> {
        Parts::new(self)
    }

    fn claim(&self, shard: ShardId) -> Pending<Term> {
        match self.check_leader(shard) {
            Ok(()) => self.world.journal.claim(shard),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    fn shortage(&self, _: ShardId) -> Option<Backpressure> {
        let error = JournalError::DiskFull { message: "injected".into() };
        let full = self.world.full.lock().unwrap().contains(&self.me);
        full.then_some(Backpressure { bytes: 0, error })
    }

    fn submit_batch(&self, batch: AppendBatch, ack: Ack, _: Option<OnDisk>, done: AppendDone) {
        match self.check_leader(batch.entity.shard(self.world.shards)) {
            Ok(()) => self.world.journal.submit_with(batch, ack, done),
            Err(error) => done(Err(error)),
        }
    }

    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback) {
        let Some(first) = batches.first() else { return done(Ok(Vec::new())) };
        match self.check_leader(first.entity.shard(self.world.shards)) {
            Ok(()) => self.world.journal.submit_all(batches, done),
            Err(error) => done(Err(error)),
        }
    }

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        // A node without a replica sees no events.
        if self.group(entity.shard(self.world.shards)).role == Role::Outside {
            return Box::pin(stream::empty());
        }
        self.world.journal.replay(entity, range)
    }

    fn head_from(&self, entity: &EntityId, _: Seq) -> Pending<Head> {
        if self.group(entity.shard(self.world.shards)).role == Role::Outside {
            return Box::pin(async { Ok(Head::default()) });
        }
        self.world.journal.head(entity)
    }

    // The other replicas keep running.
    fn shutdown(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

impl Consensus for MockGroups {
    untimed_ownership!();

    fn ownerships(&self) -> Ownerships {
        self.world.journal.ownerships()
    }

    fn confirm(&self, shard: ShardId, _: Term) -> Pending<()> {
        Box::pin(std::future::ready(self.check_leader(shard)))
    }

    fn is_confirmed(&self, _: ShardId, _: Term) -> bool {
        false
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        self.world.journal.has_replica(shard)
    }

    fn on_all_voters(&self, shard: ShardId) -> Pending<()> {
        self.world.journal.on_all_voters(shard)
    }

    fn barrier(&self, shard: ShardId) -> Pending<Position> {
        let result = self.check_leader(shard).map(|()| Position::ZERO);
        Box::pin(async { result })
    }
}
