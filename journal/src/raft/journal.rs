//! The `Journal` implementation that runs Raft groups on the node's log.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use ractor::{Actor, ActorRef};
use tokio::{
    sync::{mpsc, oneshot},
    task::AbortHandle,
    time::Instant,
};

use super::{
    log_store::DamageReporter,
    members::{self, Change},
    peers::Peers,
    propose::{Gate, LinkedBatch, Proposals, Write},
    registry::ReplicaRegistry,
    repair_worker::RepairWorker,
    replica::Replica,
    runtime,
    status::{GroupStatus, Replication, Role},
    supervisor::{Common, Supervisor, SupervisorMessage},
};
use crate::{
    check::{check_batch, check_together},
    env::Env,
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
    journal::{
        Ack, AppendDone, AtomicAppendCallback, Backpressure, Deletions, Head, Journal, Ownership,
        Ownerships, RecordChunks, ReplayRange,
    },
    log::{
        LogConfig, LogUsage,
        format::{
            codec::{encode_batch, encode_delete, encode_together},
            frame::{HEADER_BYTES, Kind},
        },
        group_log::Outcome,
        node_log::{LogRequest, NodeLog},
    },
    record::{AppendBatch, Limits},
    transport::{Member, NoPeers},
    wait,
};

type Opened = Result<Arc<LogJournal>, JournalError>;

/// How long a single node may take to become the leader of all its groups.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long shutdown waits for a quorum to commit the accepted writes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long shutdown waits for the replicas to stop before it stops the log.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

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
/// let epoch = journal.claim(entity.shard(journal.shards())).await?;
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
    proposals: Vec<Arc<Proposals>>,
    /// Total bytes waiting in `proposals`.
    all_waiting: Arc<AtomicUsize>,
    supervisor: ActorRef<SupervisorMessage>,
    tasks: Vec<AbortHandle>,
    me: Member,
    /// Whether the journal was opened as a single node, which leads every group for as long as it
    /// runs.
    single_node: AtomicBool,
    repair_worker: RepairWorker,
    damage_reporter: DamageReporter,
}

impl LogJournal {
    /// Opens or creates the log in the configured directory, as a single node that is the only
    /// voter of every group.
    ///
    /// Reads the indexes of sealed files and scans the unsealed segments, of which there is usually
    /// one. Returns once this node leads every group.
    ///
    /// # Errors
    ///
    /// - [`JournalError::Locked`] if another process has the log open.
    /// - [`JournalError::Corrupt`] if durable data fails verification.
    /// - [`JournalError::Incompatible`] if the log was created by another version or with a
    ///   different number of shards, or belongs to a multi-node cluster.
    pub async fn open(config: LogConfig, env: Env) -> Result<Arc<Self>, JournalError> {
        Self::begin_single_node(config, env).await
    }

    /// Boxed for the same reason as [`begin`](Self::begin).
    #[inline(never)]
    fn begin_single_node(config: LogConfig, env: Env) -> BoxFuture<'static, Opened> {
        let single_node = Replication::new(Arc::new(NoPeers(Member::new(1, 1))));
        let open = async move {
            let journal = Self::begin(config, env, single_node).await?;
            let Err(error) = journal.lead_single_node().await else { return Ok(journal) };
            // A replica that needs damaged data fails. Report the damage as the root cause.
            let damage = match error {
                JournalError::Unavailable { .. } => journal.verify().await.err(),
                _ => None,
            };
            journal.shutdown().await;
            Err(damage.unwrap_or(error))
        };
        open.boxed()
    }

    /// Opens the log as one of several replicas, using the transport's identity for this node.
    ///
    /// A group stays inactive until it is [initialized](Self::initialize) here or a remote leader
    /// adds this node as a member.
    ///
    /// # Errors
    ///
    /// The same as [`open`](Self::open).
    pub async fn open_replicated(
        config: LogConfig,
        env: Env,
        replication: Replication,
    ) -> Result<Arc<Self>, JournalError> {
        Self::begin(config, env, replication).await
    }

    /// Returns a boxed future so that the log and its groups are compiled once, in this crate. The
    /// body of an `async fn` is compiled again by every crate that awaits it.
    #[inline(never)]
    fn begin(config: LogConfig, env: Env, replication: Replication) -> BoxFuture<'static, Opened> {
        Self::assemble(config, env, replication).boxed()
    }

    async fn assemble(config: LogConfig, env: Env, replication: Replication) -> Opened {
        runtime::seed(env.entropy.next_u64());
        let me = replication.transport.me();
        let (log, requests) = NodeLog::open(config, env).await?;
        let shards = log.shards();
        let (peers, wanted) = Peers::new(replication.transport, shards);
        let registry = ReplicaRegistry::new(shards);
        let all_waiting = Arc::<AtomicUsize>::default();
        let proposals: Vec<_> =
            (0..shards).map(|n| Proposals::new(ShardId(n), all_waiting.clone())).collect();
        let (damaged, reports) = mpsc::unbounded_channel();
        let damage_reporter = DamageReporter(damaged);
        let common = Common {
            log: log.clone(),
            peers: peers.clone(),
            proposals: proposals.clone(),
            registry: registry.clone(),
            timing: replication.timing,
            damage_reporter: damage_reporter.clone(),
        };
        let started = Actor::spawn(None, Supervisor, Arc::new(common)).await;
        let (supervisor, _) = match started {
            Ok(started) => started,
            Err(error) => {
                log.shutdown().await;
                return Err(JournalError::Failed { cause: error.to_string() });
            }
        };
        let repair_worker = RepairWorker {
            log: log.clone(),
            peers,
            registry: registry.clone(),
            supervisor: supervisor.clone(),
        };
        let tasks = vec![
            tokio::spawn(start_requested_replicas(wanted, supervisor.clone())).abort_handle(),
            tokio::spawn(serve_log_requests(
                requests,
                registry.clone(),
                damage_reporter.clone(),
                supervisor.clone(),
            ))
            .abort_handle(),
            tokio::spawn(repair_worker.clone().run(reports)).abort_handle(),
            tokio::spawn(end_with_log(log.clone(), proposals.clone())).abort_handle(),
        ];
        let single_node = AtomicBool::new(false);
        let journal = Arc::new(Self {
            log,
            registry,
            proposals,
            all_waiting,
            supervisor,
            tasks,
            me,
            single_node,
            repair_worker,
            damage_reporter,
        });
        for n in 0..shards {
            let state = journal.log.group(ShardId(n)).state();
            if state.last.is_some() || state.purged.is_some() || state.vote.is_some() {
                journal.start(ShardId(n));
            }
        }
        Ok(journal)
    }

    fn start(&self, shard: ShardId) {
        // Sending fails only if the journal has shut down.
        let _ = self.supervisor.cast(SupervisorMessage::Start(shard));
    }

    /// Makes this node the leader and only voter of every group.
    async fn lead_single_node(&self) -> Result<(), JournalError> {
        let until = Instant::now() + STARTUP_TIMEOUT;
        for n in 0..self.shards() {
            self.start(ShardId(n));
        }
        for n in 0..self.shards() {
            let shard = ShardId(n);
            let replica = self.running(shard, until).await?;
            let voters = members::voters(&replica).await?;
            if voters.is_empty() {
                members::initialize(&replica, BTreeSet::from([self.me])).await?;
            } else if voters != BTreeSet::from([self.me]) {
                let voters: Vec<_> = voters.iter().map(ToString::to_string).collect();
                return Err(JournalError::Incompatible {
                    path: self.log.config().dir.clone(),
                    reason: format!(
                        "it belongs to a cluster ({shard} is replicated on {}); open it as part \
                         of that cluster",
                        voters.join(", ")
                    ),
                });
            } else {
                // An error means that the engine has stopped, which the wait below reports.
                let _ = replica.raft.trigger().elect(false).await;
            }
        }
        for n in 0..self.shards() {
            self.wait_until_leader(ShardId(n), until).await?;
        }
        self.single_node.store(true, Ordering::Release);
        Ok(())
    }

    /// Waits until a shard's replica is running and returns it.
    async fn running(&self, shard: ShardId, until: Instant) -> Result<Arc<Replica>, JournalError> {
        self.wait(shard, until, |registry| registry.replica(shard)).await
    }

    /// Waits until this node leads a shard.
    async fn wait_until_leader(&self, shard: ShardId, until: Instant) -> Result<(), JournalError> {
        self.wait(shard, until, |registry| {
            matches!(registry.ownership(shard), Ownership::Mine { .. }).then_some(())
        })
        .await
    }

    async fn wait<T>(
        &self,
        shard: ShardId,
        until: Instant,
        check: impl Fn(&ReplicaRegistry) -> Option<T>,
    ) -> Result<T, JournalError> {
        tokio::select! {
            biased;
            found = wait::until(&self.registry.moved, || check(&self.registry)) => Ok(found),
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
        let unknown = JournalError::UnknownShard { shard, shards: self.shards() };
        self.proposals.get(usize::from(shard.0)).ok_or(unknown)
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
    fn initialize_boxed(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
    ) -> wait::Boxed<'_, Result<(), JournalError>> {
        wait::Boxed::new(self.initialize_inner(shard, voters))
    }

    async fn initialize_inner(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
    ) -> Result<(), JournalError> {
        self.known(shard)?;
        self.start(shard);
        let replica = self.running(shard, Instant::now() + STARTUP_TIMEOUT).await?;
        members::initialize(&replica, voters).await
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
    ) -> wait::Boxed<'_, Result<(), JournalError>> {
        wait::Boxed::new(self.change_members_inner(shard, voters, learners))
    }

    async fn change_members_inner(
        &self,
        shard: ShardId,
        voters: BTreeSet<Member>,
        learners: BTreeSet<Member>,
    ) -> Result<(), JournalError> {
        let replica = self.replica(shard)?;
        members::change(&replica, Change { voters, learners }).await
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
    fn catch_up_boxed(
        &self,
        shard: ShardId,
        replicas: BTreeSet<Member>,
    ) -> wait::Boxed<'_, Result<(), JournalError>> {
        wait::Boxed::new(self.catch_up_inner(shard, replicas))
    }

    async fn catch_up_inner(
        &self,
        shard: ShardId,
        replicas: BTreeSet<Member>,
    ) -> Result<(), JournalError> {
        let replica = self.replica(shard)?;
        members::caught_up(&replica, &replicas).await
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
    fn transfer_leadership_boxed(
        &self,
        shard: ShardId,
        to: Member,
    ) -> wait::Boxed<'_, Result<(), JournalError>> {
        wait::Boxed::new(self.transfer_leadership_inner(shard, to))
    }

    async fn transfer_leadership_inner(
        &self,
        shard: ShardId,
        to: Member,
    ) -> Result<(), JournalError> {
        let replica = self.replica(shard)?;
        members::transfer(&replica, to).await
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
    ) -> wait::Boxed<'static, Result<Vec<ShardId>, JournalError>> {
        wait::Boxed::new(Self::force_single_voter_inner(config, env, me))
    }

    async fn force_single_voter_inner(
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> Result<Vec<ShardId>, JournalError> {
        let (log, _) = NodeLog::open(config, env).await?;
        let forced = members::force_single_voter(&log, me).await;
        log.shutdown().await;
        forced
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
    fn left_boxed(
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> wait::Boxed<'static, Result<Vec<ShardId>, JournalError>> {
        wait::Boxed::new(Self::left_inner(config, env, me))
    }

    async fn left_inner(
        config: LogConfig,
        env: Env,
        me: Member,
    ) -> Result<Vec<ShardId>, JournalError> {
        let (log, _) = NodeLog::open(config, env).await?;
        let left = members::left(&log, me);
        log.shutdown().await;
        Ok(left)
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
    fn repair_boxed(&self, shard: ShardId) -> wait::Boxed<'_, Result<(), JournalError>> {
        wait::Boxed::new(self.repair_inner(shard))
    }

    async fn repair_inner(&self, shard: ShardId) -> Result<(), JournalError> {
        self.log.check_open()?;
        self.known(shard)?;
        let repaired = self.repair_worker.repair(shard).await;
        repaired.map_err(|reason| JournalError::Unavailable { shard, reason })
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

    /// Scrubs the log: reads and verifies every byte that it relies on, to find damage before the
    /// data is needed. Returns the number of frames. Appends and reads continue meanwhile.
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
        let (tx, rx) = oneshot::channel();
        let done = Box::new(move |result| drop(tx.send(result)));
        let write = Write {
            kind,
            epoch,
            records: 1,
            frame,
            ack: Ack::Quorum,
            batch: None,
            linked: Vec::new(),
            done,
        };
        self.propose(shard, write);
        Box::pin(async move { rx.await.unwrap_or(Err(JournalError::Closed)) })
    }

    /// Wraps a read stream so that any damage it finds is repaired from other replicas.
    fn with_repair(&self, chunks: RecordChunks, shard: ShardId) -> RecordChunks {
        let damage_reporter = self.damage_reporter.clone();
        let reported = chunks.inspect_err(move |error| damage_reporter.report(shard, error));
        reported.boxed()
    }
}

impl Journal for LogJournal {
    fn limits(&self) -> Limits {
        self.log.config().limits
    }

    fn shards(&self) -> u16 {
        self.log.shards()
    }

    fn claim(&self, shard: ShardId) -> BoxFuture<'static, Result<Term, JournalError>> {
        let claimed = self.propose_and_wait(shard, (Kind::Claim, Term(0), vec![0; HEADER_BYTES]));
        Box::pin(async move {
            match claimed.await? {
                Outcome::Claimed(term) => Ok(term),
                _ => Err(JournalError::OutcomeUnknown {
                    shard,
                    reason: "the outcome is not that of a claim".into(),
                }),
            }
        })
    }

    fn shortage(&self, shard: ShardId) -> Option<Backpressure> {
        let Some((available, error)) = self.log.shortage() else {
            // The log receives only a few entries per shard at a time, so writes that are not yet
            // proposed count as queued too.
            let queued_bytes = self.log.queued_bytes() + self.all_waiting.load(Ordering::Relaxed);
            let is_busy = queued_bytes > self.log.config().queue_bytes;
            return is_busy
                .then_some(Backpressure { bytes: 0, error: JournalError::Busy { queued_bytes } });
        };
        // Writes that are waiting to be proposed get the space first.
        let waiting = self.known(shard).map_or(0, |proposals| proposals.waiting_bytes());
        let bytes = available.saturating_sub(waiting as u64) as usize;
        Some(Backpressure { bytes, error })
    }

    fn submit_with(&self, batch: AppendBatch, ack: Ack, done: AppendDone) {
        if let Err(error) = check_batch(&batch, &self.log.config().limits) {
            return done(Err(error));
        }
        let shard = batch.entity.shard(self.shards());
        let write = Write {
            kind: Kind::Batch,
            epoch: batch.epoch,
            records: batch.events.len() as u32,
            frame: encode_batch(&batch),
            ack,
            batch: Some((batch.entity, batch.expected_seq)),
            linked: Vec::new(),
            done: Box::new(move |result| {
                done(match result {
                    Ok(Outcome::Appended(appended)) => Ok(appended),
                    Ok(_) => Err(JournalError::OutcomeUnknown {
                        shard,
                        reason: "the outcome is not that of an append".into(),
                    }),
                    Err(error) => Err(error),
                });
            }),
        };
        self.propose(shard, write);
    }

    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback) {
        let checked = check_together(&batches, &self.log.config().limits, self.shards());
        if let Err(error) = checked {
            return done(Err(error));
        }
        let Some(shard) = batches.first().map(|batch| batch.entity.shard(self.shards())) else {
            return done(Ok(Vec::new()));
        };
        let linked = batches.into_iter().map(|batch| LinkedBatch {
            epoch: batch.epoch,
            records: batch.events.len() as u32,
            frame: encode_batch(&batch),
            entity: batch.entity,
            expected: batch.expected_seq,
        });
        let linked: Vec<_> = linked.collect();
        let write = Write {
            kind: Kind::Together,
            // Each batch has its own epoch.
            epoch: Term(0),
            records: 1,
            frame: encode_together(linked.len()),
            ack: Ack::Quorum,
            batch: None,
            linked,
            done: Box::new(move |result| {
                done(match result {
                    Ok(Outcome::Together(appended)) => Ok(appended),
                    Ok(_) => Err(JournalError::OutcomeUnknown {
                        shard,
                        reason: "the outcome is not that of an append".into(),
                    }),
                    Err(error) => Err(error),
                });
            }),
        };
        self.propose(shard, write);
    }

    fn barrier(&self, shard: ShardId) -> BoxFuture<'static, Result<Position, JournalError>> {
        let replica = self.replica(shard);
        Box::pin(async move { replica?.barrier().await })
    }

    fn confirm(&self, shard: ShardId, epoch: Term) -> BoxFuture<'static, Result<(), JournalError>> {
        let replica = self.replica(shard);
        Box::pin(async move {
            let replica = replica?;
            replica.barrier().await?;
            // Read the epoch after the barrier, so that it reflects every earlier claim.
            let current = replica.log.state().epoch;
            if current == epoch {
                return Ok(());
            }
            Err(JournalError::StaleEpoch { shard, stale: epoch, current })
        })
    }

    fn is_confirmed(&self, shard: ShardId, epoch: Term) -> bool {
        self.replica(shard).is_ok_and(|replica| replica.is_confirmed(epoch))
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        self.group(shard).role != Role::Outside
    }

    fn ownerships(&self) -> Ownerships {
        if self.single_node.load(Ordering::Acquire) {
            // No other node can ever lead, so reads need no confirmation.
            let mine = Ownership::Mine { term: Term(0) };
            let all: Vec<_> = (0..self.shards()).map(|n| (ShardId(n), mine)).collect();
            return stream::iter(all).chain(stream::pending()).boxed();
        }
        self.registry.ownerships()
    }

    fn stopped(&self) -> BoxFuture<'static, JournalError> {
        let log = self.log.clone();
        Box::pin(async move { log.stopped().await })
    }

    fn replay(&self, entity: &EntityId, range: ReplayRange) -> RecordChunks {
        self.with_repair(self.log.replay(entity, range), entity.shard(self.shards()))
    }

    fn head(&self, entity: &EntityId) -> BoxFuture<'static, Result<Head, JournalError>> {
        let (log, entity, damage_reporter) =
            (self.log.clone(), entity.clone(), self.damage_reporter.clone());
        Box::pin(async move {
            let head = log.head(&entity).await;
            head.inspect_err(|error| damage_reporter.report(entity.shard(log.shards()), error))
        })
    }

    fn delete_to(
        &self,
        entity: &EntityId,
        to: Seq,
        epoch: Term,
    ) -> BoxFuture<'static, Result<(), JournalError>> {
        let shard = entity.shard(self.shards());
        let deleted =
            self.propose_and_wait(shard, (Kind::Delete, epoch, encode_delete(entity, to)));
        Box::pin(async move { deleted.await.map(drop) })
    }

    fn deletions(&self, shard: ShardId) -> Deletions {
        let shards = self.shards();
        let log = match self.log.check_open() {
            Ok(()) if shard.0 < shards => self.log.group(shard),
            Ok(()) => {
                let error = JournalError::UnknownShard { shard, shards };
                return stream::iter([Err(error)]).boxed();
            }
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        stream::once(async move { log.deletions().await }).flatten().boxed()
    }

    fn entities(
        &self,
        shard: ShardId,
        after: Option<&EntityId>,
        max: usize,
    ) -> BoxFuture<'static, Result<Vec<EntityId>, JournalError>> {
        let (found, damage_reporter) =
            (self.log.entities(shard, after, max), self.damage_reporter.clone());
        Box::pin(
            async move { found.await.inspect_err(|error| damage_reporter.report(shard, error)) },
        )
    }

    fn tail(&self, shard: ShardId, after: Position) -> RecordChunks {
        self.with_repair(self.log.tail(shard, after), shard)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.registry.close();
        let (supervisor, log) = (self.supervisor.clone(), self.log.clone());
        // Stop accepting writes as of this call, and complete the accepted ones.
        let mut drains: Vec<BoxFuture<'static, ()>> = Vec::new();
        for proposals in &self.proposals {
            let proposals = proposals.clone();
            let mut drain: BoxFuture<'static, ()> =
                Box::pin(async move { proposals.drain().await });
            // The first poll closes the gate.
            if (&mut drain).now_or_never().is_none() {
                drains.push(drain);
            }
        }
        let proposals = self.proposals.clone();
        Box::pin(async move {
            let drained = futures_util::future::join_all(drains);
            if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
                tracing::warn!("shutdown is abandoning writes that did not reach a quorum");
            }
            proposals.iter().for_each(|proposals| proposals.set_gate(Gate::Ended));
            supervisor.stop_children_and_wait(None, Some(STOP_TIMEOUT)).await;
            // On a full disk, an engine may be waiting for space and cannot stop until the log has.
            log.shutdown().await;
            // The supervisor may have stopped already.
            let _ = supervisor.stop_and_wait(None, None).await;
        })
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

/// Starts the replicas that other nodes send requests to.
async fn start_requested_replicas(
    mut wanted: mpsc::UnboundedReceiver<ShardId>,
    supervisor: ActorRef<SupervisorMessage>,
) {
    while let Some(shard) = wanted.recv().await {
        if supervisor.cast(SupervisorMessage::Start(shard)).is_err() {
            return;
        }
    }
}

/// Serves the log's requests: has Raft release entries that block sealing, and reports damage found
/// by background work.
async fn serve_log_requests(
    mut requests: mpsc::UnboundedReceiver<LogRequest>,
    registry: Arc<ReplicaRegistry>,
    damage_reporter: DamageReporter,
    supervisor: ActorRef<SupervisorMessage>,
) {
    while let Some(request) = requests.recv().await {
        match request {
            LogRequest::Release { shard, upto, must } => match registry.replica(shard) {
                Some(replica) => {
                    tokio::spawn(async move { replica.purge(upto, must).await });
                }
                // An error means that the journal is shutting down.
                None => drop(supervisor.cast(SupervisorMessage::Release(shard))),
            },
            LogRequest::Repair(shard, error) => damage_reporter.report(shard, &error),
        }
    }
}

/// Fails all pending writes once the log has stopped.
async fn end_with_log(log: Arc<NodeLog>, proposals: Vec<Arc<Proposals>>) {
    let reason = log.stopped().await;
    proposals.iter().for_each(|proposals| proposals.end(reason.clone()));
}
