//! The `Journal` implementation that runs Raft groups on the node's log.

mod alone;
mod lineage;
mod moved;
mod operations;
mod parts;
mod split;
mod startup;

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream::BoxStream};
use ractor::ActorRef;
use tokio::{task::AbortHandle, time::Instant};

use super::{
    log_store::DamageReporter,
    members::{self, Change},
    propose::{AllProposals, Gate, Proposals, Write},
    registry::ReplicaRegistry,
    repair_worker::RepairWorker,
    replica::Replica,
    scrub::Scrub,
    status::GroupStatus,
    supervisor::SupervisorMessage,
    types::callback,
};
use crate::{
    env::Env,
    error::JournalError,
    id::{ShardId, Term},
    log::{
        LogConfig, LogUsage, format::frame::Kind, group_log::Outcome, node_log::NodeLog,
        purge::LogPurger,
    },
    transport::Member,
    wait,
};

/// The result of an operation that is compiled only in this crate.
type Pending<'a, T> = wait::Boxed<'a, Result<T, JournalError>>;

/// How long a single node may take to become the leader of all its groups.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The file-backed journal: one segmented log for all shards of a node, in which each shard's
/// entries are replicated by its Raft group.
///
/// A write is acknowledged only after a quorum of the shard's voters has fsynced it. A single node
/// is its own quorum. A failed write or fsync stops the log permanently. If the disk is full,
/// appends are rejected until space is available.
///
/// # Examples
///
/// ```
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use duractor_journal::{AppendBatch, EntityId, Env, Journal, LogConfig, LogJournal, NewEvent};
/// use duractor_journal::{Seq, Timestamp};
/// # let dir = tempfile::tempdir()?; let dir = dir.path();
/// let journal = LogJournal::open(LogConfig::new(dir), Env::production()).await?;
/// let entity = EntityId::new("order", "17")?;
/// let epoch = journal.claim(journal.shard_map().of(&entity)).await?;
/// let appended = journal
///     .append(AppendBatch {
///         entity: entity.clone(),
///         epoch,
///         expected_seq: Seq::ZERO,
///         timestamp: Timestamp(0),
///         request: None,
///         events: vec![NewEvent::new("placed", 1, &b"..."[..])],
///     })
///     .await?;
/// assert_eq!(appended.last_seq, Seq(1));
/// journal.shutdown().await;
/// # Ok(()) }
/// ```
pub struct LogJournal {
    log: Arc<NodeLog>,
    registry: Arc<ReplicaRegistry>,
    proposals: Arc<AllProposals>,
    supervisor: ActorRef<SupervisorMessage>,
    tasks: Vec<AbortHandle>,
    me: Member,
    /// Whether the journal was opened as a single node, which leads every group for as long as it
    /// runs.
    single_node: AtomicBool,
    repair_worker: RepairWorker,
    damage_reporter: DamageReporter,
    scrub: Arc<Scrub>,
    purger: LogPurger,
}

impl LogJournal {
    fn start(&self, shard: ShardId) {
        // Sending fails only if the journal has shut down.
        let _ = self.supervisor.cast(SupervisorMessage::Start(shard));
    }

    /// Waits until a shard's replica is running and returns it.
    async fn running(&self, shard: ShardId, until: Instant) -> Result<Arc<Replica>, JournalError> {
        self.wait(shard, until, || self.registry.replica(shard)).await
    }

    async fn wait<T>(
        &self,
        shard: ShardId,
        until: Instant,
        check: impl Fn() -> Option<T>,
    ) -> Result<T, JournalError> {
        tokio::select! {
            biased;
            found = wait::until(&self.registry.moved, check) => Ok(found),
            error = self.log.stopped() => Err(error),
            () = tokio::time::sleep_until(until) => {
                let reason = "timed out waiting for its replica".into();
                Err(JournalError::Unavailable { shard, reason })
            }
        }
    }

    pub(super) fn replica(&self, shard: ShardId) -> Result<Arc<Replica>, JournalError> {
        self.log.check_open()?;
        self.known(shard)?;
        let reason = || "this node has no replica of it".into();
        self.registry
            .replica(shard)
            .ok_or_else(|| JournalError::Unavailable { shard, reason: reason() })
    }

    fn known(&self, shard: ShardId) -> Result<&Arc<Proposals>, JournalError> {
        self.proposals
            .get(shard)
            .ok_or_else(|| JournalError::UnknownShard { shard, shards: self.shards() })
    }

    /// Returns whether the log has never stored an entry or a vote.
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.log.is_fresh()
    }

    /// Returns the log's id, which was chosen randomly at creation. A caller that stores it can
    /// detect a lost log; see [`LogConfig::log_id`].
    #[must_use]
    pub fn log_id(&self) -> u64 {
        self.log.log_id()
    }

    /// Creates a shard's group with the given voters.
    ///
    /// Call this once per shard in the lifetime of a cluster, either on one of the voters or on all
    /// of them with the same set.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Membership`] if the group already exists.
    pub async fn initialize(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
    ) -> Result<(), JournalError> {
        self.initialize_boxed(shard, voters).await
    }

    #[inline(never)]
    fn initialize_boxed(&self, shard: ShardId, voters: BTreeSet<Member>) -> Pending<'_, ()> {
        wait::Boxed::new(async move {
            self.known(shard)?;
            if self.log.map().get().origin(shard).is_some() {
                let reason = "the group was created by a split".into();
                return Err(JournalError::Membership { shard, reason });
            }
            self.start(shard);
            let replica = self.running(shard, Instant::now() + STARTUP_TIMEOUT).await?;
            members::initialize(&replica, voters).await
        })
    }

    /// Returns the status of a shard's group as seen from this node.
    #[must_use]
    pub fn group(&self, shard: ShardId) -> GroupStatus {
        if let Some(replica) = self.registry.replica(shard) {
            return replica.status();
        }
        GroupStatus { problem: self.registry.problem(shard), ..GroupStatus::outside(shard) }
    }

    /// Returns a stream of the shards whose [status](Self::group) has changed in role, leader, term
    /// or membership. The stream starts by yielding every shard.
    pub fn group_changes(&self) -> BoxStream<'static, ShardId> {
        self.registry.changes()
    }

    /// Lets this node's [recovering](GroupStatus::recovering) replicas continue without the voters
    /// that they are [waiting for](GroupStatus::waiting_for). Returns the shards affected.
    ///
    /// Each replica continues as soon as a quorum responds, and keeps every write that one of those
    /// voters has. **A write that only an absent voter has is lost, even if it was acknowledged.**
    /// If that voter had applied the write, replace its disk instead of starting it again.
    pub fn skip_absent_voters(&self) -> Vec<ShardId> {
        let skip = |shard: &ShardId| {
            self.registry.replica(*shard).is_some_and(|replica| replica.recovery.skip_absent())
        };
        (0..self.shards()).map(ShardId).filter(skip).collect()
    }

    /// Changes a group's membership. Must be called on the leader.
    ///
    /// New voters catch up before they vote, and the change is complete when this returns. It uses
    /// joint consensus, so any change is safe at any time.
    ///
    /// # Errors
    ///
    /// - [`JournalError::NotLeader`] if this node is not the leader.
    /// - [`JournalError::Membership`] if another change is in progress or this one cannot be
    ///   completed now.
    /// - [`JournalError::OutcomeUnknown`] if the change may have taken effect. Check the group's
    ///   status.
    pub async fn change_members(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> Result<(), JournalError> {
        self.change_members_boxed(shard, voters, learners).await
    }

    #[inline(never)]
    fn change_members_boxed(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> Pending<'_, ()> {
        wait::Boxed::new(async move {
            members::change(&*self.replica(shard)?, Change { voters, learners }).await
        })
    }

    /// Waits until the given replicas have nearly all of a group's log. Must be called on the
    /// leader.
    ///
    /// # Errors
    ///
    /// - [`JournalError::NotLeader`] if this node is not the leader.
    /// - [`JournalError::Membership`] if the replicas make no progress for 30 seconds.
    pub async fn catch_up(
        &self,
        shard: ShardId,
        replicas: BTreeSet<Member>,
    ) -> Result<(), JournalError> {
        self.catch_up_boxed(shard, replicas).await
    }

    #[inline(never)]
    fn catch_up_boxed(&self, shard: ShardId, replicas: BTreeSet<Member>) -> Pending<'_, ()> {
        wait::Boxed::new(async move { members::caught_up(&*self.replica(shard)?, &replicas).await })
    }

    /// Transfers a group's leadership to another voter, and returns once that voter leads. Must be
    /// called on the leader.
    ///
    /// # Errors
    ///
    /// - [`JournalError::NotLeader`] if this node is not the leader.
    /// - [`JournalError::Membership`] if the target did not take over in time or another node did.
    ///   Leadership may have moved anyway.
    pub async fn transfer_leadership(
        &self,
        shard: ShardId,
        to: Member,
    ) -> Result<(), JournalError> {
        self.transfer_leadership_boxed(shard, to).await
    }

    #[inline(never)]
    fn transfer_leadership_boxed(&self, shard: ShardId, to: Member) -> Pending<'_, ()> {
        wait::Boxed::new(async move { members::transfer(&*self.replica(shard)?, to).await })
    }

    /// Makes `me` the only voter of every group on this disk and returns those groups. The log must
    /// not be open.
    ///
    /// Use this to recover a cluster that has permanently lost its quorum. All local data is kept,
    /// but data that only the lost nodes had is lost. A lost node must never rejoin the cluster.
    ///
    /// # Errors
    ///
    /// The same as [`open`](Self::open).
    pub async fn force_single_voter(
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> Result<Vec<ShardId>, JournalError> {
        Self::force_single_voter_boxed(config, env, me).await
    }

    #[inline(never)]
    fn force_single_voter_boxed(
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> Pending<'static, Vec<ShardId>> {
        wait::Boxed::new(async move {
            let (log, _) = NodeLog::open(config, env).await?;
            let forced = async {
                split::complete_all(&log).await?;
                let forced = members::force_single_voter(&log, me).await?;
                split::start_missing(&log, me).await.map(|()| forced)
            };
            let forced = forced.await;
            log.shutdown().await;
            forced
        })
    }

    /// Returns the groups in which, according to this disk, `me` is not a voter, so that their
    /// local data is stale or incomplete. Shard 0, which every node follows, is never included. The
    /// log must not be open.
    ///
    /// # Errors
    ///
    /// The same as [`open`](Self::open).
    pub async fn left(
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> Result<Vec<ShardId>, JournalError> {
        Self::left_boxed(config, env, me).await
    }

    #[inline(never)]
    fn left_boxed(config: LogConfig, env: Env, me: Member) -> Pending<'static, Vec<ShardId>> {
        wait::Boxed::new(async move {
            let (log, _) = NodeLog::open(config, env).await?;
            let left = members::left(&log, me);
            log.shutdown().await;
            Ok(left)
        })
    }

    /// Replaces a shard's data on this node with a copy from another replica, for example because
    /// its files are damaged.
    ///
    /// The local replica is stopped during the repair, and another node leads. Reads that find
    /// damage start a repair automatically.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Unavailable`] if no other replica can supply a copy, or if the
    /// others do not form a quorum without this one.
    pub async fn repair(&self, shard: ShardId) -> Result<(), JournalError> {
        self.repair_boxed(shard).await
    }

    #[inline(never)]
    fn repair_boxed(&self, shard: ShardId) -> Pending<'_, ()> {
        wait::Boxed::new(async move {
            self.log.check_open()?;
            self.known(shard)?;
            let repaired = self.repair_worker.repair(shard).await;
            repaired.map_err(|reason| JournalError::Unavailable { shard, reason })
        })
    }

    /// Runs compaction immediately: seals the current segment, merges sealed files up to the size
    /// limit, and drops deleted events.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as an append, or if a file fails verification.
    pub async fn maintain(&self) -> Result<(), JournalError> {
        self.log.maintain().await
    }

    /// Verifies every byte that the log relies on and returns the number of frames. Appends and
    /// reads continue meanwhile. Unlike the [background scrub](LogConfig::scrub_interval_ms), this
    /// runs at full speed and repairs nothing.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Corrupt`] with the first damaged location.
    pub async fn verify(&self) -> Result<u64, JournalError> {
        self.log.verify().await
    }

    /// Returns the time in milliseconds that a write takes to become durable on this node's disk.
    ///
    /// This is the greater of the current wait and the smoothed latency over the last 10 seconds,
    /// or 0 if nothing was written.
    #[must_use]
    pub fn delay_ms(&self) -> u64 {
        self.log.delay_ms()
    }

    /// Sets the shortest [`election_max_ms`](crate::Timing::election_max_ms) of the other members,
    /// which caps the lease of any leader on this node. Until this is called, the node assumes that
    /// they use its own value.
    pub fn limit_lease(&self, election_max_ms: u64) {
        self.registry.lease_limit.set(election_max_ms);
    }

    /// Returns the number and size of the log's sealed files and segments.
    #[must_use]
    pub fn usage(&self) -> LogUsage {
        self.log.usage()
    }

    /// Queues a write in the shard's proposals.
    fn propose(&self, shard: ShardId, write: Write) {
        let admitted = self.known(shard).and_then(|proposals| {
            let log = self.log.group(shard);
            log.admit(write.bytes() + proposals.waiting_bytes())?;
            Ok((proposals, log))
        });
        match admitted {
            Ok((proposals, log)) => proposals.submit(write, &log),
            Err(error) => (write.done)(Err(error)),
        }
    }

    /// Proposes a write and returns a future for its outcome.
    fn propose_and_wait(
        &self,
        shard: ShardId,
        (kind, epoch, frame): (Kind, Term, Vec<u8>),
    ) -> BoxFuture<'static, Result<Outcome, JournalError>> {
        let (done, outcome) = callback();
        self.propose(shard, Write::new(kind, epoch, frame, done));
        Box::pin(outcome)
    }

    /// Wraps a read stream so that any damage it finds is repaired from other replicas.
    fn with_repair<T: 'static>(
        &self,
        chunks: BoxStream<'static, Result<T, JournalError>>,
        shard: ShardId,
    ) -> BoxStream<'static, Result<T, JournalError>> {
        let damage_reporter = self.damage_reporter.clone();
        chunks.inspect_err(move |error| damage_reporter.report(shard, error)).boxed()
    }
}

impl Drop for LogJournal {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
        self.proposals.iter().for_each(|proposals| proposals.set_gate(Gate::Ended));
        self.registry.close();
        self.supervisor.kill();
        self.log.close();
    }
}
