//! Replication of snapshots to a shard's other replicas. It lets the next owner recover as fast as
//! this one, and makes it safe to delete the events that the snapshots cover.
//!
//! A snapshot is sent once and may be lost, which only means that its events are kept. Events are
//! deleted only once a quorum of the shard's voters has each confirmed that none of its retained
//! snapshots needs them. A voter outside that quorum may lack both the snapshot and the deleted
//! events. If it becomes the owner, it fetches the snapshot from the others; one of them has it,
//! because any two quorums share a voter.
//!
//! This holds for a fixed set of voters. Before a membership change, the new voters fetch their
//! missing snapshots; see [`voter_sync`].

mod backfill;
mod voter_sync;
mod wire;

#[cfg(feature = "fuzzing")]
pub(crate) use self::wire::any_bytes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::{
    EntityId, Env, Journal, Member, Seq, ShardId, Transport,
    transport::{Channel, Event, Priority, Receiver},
};
use duractor_snapshot::{Criteria, Retention, Saved, Snapshot, SnapshotStore};
use futures_util::{StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, timeout},
};

use self::{
    backfill::Backfill,
    voter_sync::{ProposedVoters, ReplicationGuard},
    wire::Frame,
};
use crate::{
    sharding::obsolete::is_obsolete,
    support::task::{AbortOnDrop, spawn},
};

/// The time limit for a quorum to save a snapshot. If it expires, the events are kept until the
/// next snapshot.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for other nodes to respond to a fetch.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after a fetch times out its snapshot is still accepted, because a large one takes time
/// to transfer.
const LATE_FETCH_WINDOW: Duration = Duration::from_secs(300);
/// The capacity of the queue of frames from other nodes. Further frames are dropped, and the next
/// snapshot replaces them.
const QUEUE_CAPACITY: usize = 64;
/// The number of frames processed concurrently, so that they share an fsync.
const MAX_CONCURRENCY: usize = 16;

/// Returns the voters of a shard's group as known to this node, and whether a membership change is
/// in progress. During a change, the set includes both the old and the new voters.
pub(crate) type Voters = Arc<dyn Fn(ShardId) -> (BTreeSet<Member>, bool) + Send + Sync>;

/// Replicates snapshots to, and fetches them from, the other nodes.
pub(crate) struct SnapshotReplicator {
    transport: Arc<dyn Transport>,
    voters: Voters,
    journal: Arc<dyn Journal>,
    snapshots: Arc<dyn SnapshotStore>,
    inner: Mutex<Inner>,
    /// Notified when the replication of a snapshot ends.
    shared: Notify,
}

#[derive(Default)]
struct Inner {
    /// The id of the latest request.
    last: u64,
    /// The response channel of each pending request.
    waiting: BTreeMap<u64, mpsc::UnboundedSender<(Member, Response)>>,
    /// The proposed voters of each group, which must get every snapshot that its voters get.
    proposed: BTreeMap<ShardId, ProposedVoters>,
    /// The backfill of each shard on this node, for the latest request.
    backfills: BTreeMap<ShardId, Backfill>,
    /// The snapshots that are being replicated, or whose events are being deleted.
    sharing: BTreeSet<(ShardId, u64)>,
    /// The snapshots that were requested but did not arrive in time.
    late: BTreeMap<EntityId, ExpectedSnapshot>,
}

/// A requested snapshot that may still arrive.
struct ExpectedSnapshot {
    least: Seq,
    keep: usize,
    until: Instant,
}

impl Inner {
    /// Returns a fresh id.
    fn number(&mut self) -> u64 {
        self.last = self.last.wrapping_add(1);
        self.last
    }

    fn expect_late(&mut self, entity: &EntityId, least: Seq, keep: usize) {
        let now = Instant::now();
        self.late.retain(|_, late| now < late.until);
        let until = now + LATE_FETCH_WINDOW;
        self.late.insert(entity.clone(), ExpectedSnapshot { least, keep, until });
    }

    /// Returns the retention count for a late snapshot, or `None` if it was not requested.
    fn take_late(&mut self, snapshot: &Snapshot) -> Option<usize> {
        let late = self.late.get(&snapshot.entity)?;
        let keep = late.keep;
        if snapshot.seq < late.least || late.until <= Instant::now() {
            return None;
        }
        self.late.remove(&snapshot.entity);
        Some(keep)
    }
}

enum Response {
    Saved(Seq),
    Fetched(Option<Snapshot>),
    Completed(Option<String>),
}

/// The result of fetching a snapshot from the other voters.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fetched {
    /// A snapshot, which has not been saved locally yet.
    Found(Snapshot),
    /// No other voter has one.
    Nothing,
    /// Not all voters responded.
    Unknown,
}

/// A pending request, which is deregistered when dropped.
struct PendingRequest<'a> {
    replicas: &'a SnapshotReplicator,
    id: u64,
    responses: mpsc::UnboundedReceiver<(Member, Response)>,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.replicas.lock().waiting.remove(&self.id);
    }
}

impl SnapshotReplicator {
    /// Starts serving other nodes, until the returned task handle is dropped.
    pub(crate) fn start(
        transport: Arc<dyn Transport>,
        voters: Voters,
        journal: Arc<dyn Journal>,
        snapshots: Arc<dyn SnapshotStore>,
        env: &Env,
    ) -> (Arc<Self>, AbortOnDrop) {
        // Start at a random id, so that a response to this node's previous run is not mistaken for
        // a current one.
        let inner = Mutex::new(Inner { last: env.entropy.next_u64(), ..Inner::default() });
        let shared = Notify::new();
        let replicas = Arc::new(Self { transport, voters, journal, snapshots, inner, shared });
        let (frames, waiting) = mpsc::channel(QUEUE_CAPACITY);
        let inbox = Inbox { frames, replicas: Arc::downgrade(&replicas) };
        replicas.transport.listen(Channel::Snapshots, Arc::new(inbox));
        let working = replicas.clone();
        let task = spawn(Box::pin(async move {
            let frames = stream::unfold(waiting, async |mut waiting: mpsc::Receiver<_>| {
                let frame = waiting.recv().await?;
                Some((frame, waiting))
            });
            frames
                .for_each_concurrent(MAX_CONCURRENCY, |(from, frame)| working.take(from, frame))
                .await;
        }));
        let task = AbortOnDrop::new(&task);
        (replicas, task)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    fn ask(&self) -> PendingRequest<'_> {
        let id = self.lock().number();
        self.wait_for(id)
    }

    /// Registers for the responses to the request with this id.
    fn wait_for(&self, id: u64) -> PendingRequest<'_> {
        let (sender, responses) = mpsc::unbounded_channel();
        self.lock().waiting.insert(id, sender);
        PendingRequest { replicas: self, id, responses }
    }

    /// Sends a frame, and returns whether the transport accepted it.
    fn send(&self, to: Member, class: Priority, frame: &Frame) -> bool {
        let sent = frame.encode().and_then(|frame| {
            self.transport.send(to, Channel::Snapshots, class, frame).map_err(|e| e.to_string())
        });
        if let Err(error) = &sent {
            tracing::debug!(%to, error, "cannot send a snapshot frame");
        }
        sent.is_ok()
    }

    /// Returns the other voters, and the quorum size including this node.
    fn others(&self, shard: ShardId) -> (BTreeSet<Member>, usize) {
        let (mut voters, changing) = (self.voters)(shard);
        // A majority of the old and new voters combined may be a minority of the new ones.
        let quorum = if changing { voters.len() } else { voters.len() / 2 + 1 };
        voters.remove(&self.transport.me());
        (voters, quorum)
    }

    /// Sends a locally saved snapshot to the other voters and the proposed voters. Returns the
    /// sequence number up to which events may be deleted while the [`ReplicationGuard`] guard
    /// lives, or `None` if no quorum confirmed the snapshot in time.
    pub(crate) async fn share(
        &self,
        shard: ShardId,
        snapshot: Snapshot,
        keep: usize,
        Saved { oldest }: Saved,
    ) -> Option<(Seq, ReplicationGuard<'_>)> {
        let sharing = self.sharing(shard);
        let proposed = self.proposed(shard);
        let (mut others, quorum) = self.others(shard);
        let voters = others.clone();
        others.extend(&proposed);
        let mut request = self.ask();
        let keep = u32::try_from(keep).unwrap_or(u32::MAX);
        let frame = Frame::Save { id: request.id, keep, snapshot };
        let mut all_proposed_reachable = true;
        for &voter in &others {
            all_proposed_reachable &=
                self.send(voter, Priority::Bulk, &frame) || !proposed.contains(&voter);
        }
        drop(frame);
        // A proposed voter is unreachable, so waiting is pointless.
        if !all_proposed_reachable {
            return None;
        }
        let mut kept = BTreeMap::new();
        let enough = async {
            // This node counts towards the quorum.
            while kept.keys().filter(|member| voters.contains(member)).count() + 1 < quorum
                || !proposed.iter().all(|member| kept.contains_key(member))
            {
                if let (from, Response::Saved(oldest)) = request.responses.recv().await?
                    && others.contains(&from)
                {
                    kept.insert(from, oldest);
                }
            }
            Some(())
        };
        timeout(REPLICATION_TIMEOUT, enough).await.ok()??;
        Some((kept.into_values().fold(oldest, Seq::min), sharing))
    }

    /// Fetches an entity's newest snapshot at `least` or later from any voter that has one. A
    /// snapshot that arrives after the timeout is saved locally, retaining `keep` in total.
    pub(crate) async fn fetch(
        &self,
        shard: ShardId,
        entity: &EntityId,
        least: Seq,
        keep: usize,
    ) -> Fetched {
        if (self.voters)(shard).0.is_empty() {
            // This node is not in the group, or its replica is down, so it knows no voters to ask.
            return Fetched::Unknown;
        }
        let (others, _) = self.others(shard);
        let mut request = self.ask();
        let frame = Frame::Fetch { id: request.id, entity: entity.clone(), least };
        for &voter in &others {
            self.send(voter, Priority::Control, &frame);
        }
        let mut without = BTreeSet::new();
        let asking = async {
            while without.len() < others.len() {
                match request.responses.recv().await? {
                    (_, Response::Fetched(Some(snapshot)))
                        if snapshot.entity == *entity && snapshot.seq >= least =>
                    {
                        return Some(snapshot);
                    }
                    (from, Response::Fetched(_)) if others.contains(&from) => {
                        without.insert(from);
                    }
                    _ => {}
                }
            }
            None
        };
        let found = timeout(FETCH_TIMEOUT, asking).await;
        match found {
            Ok(Some(snapshot)) => Fetched::Found(snapshot),
            Ok(None) => Fetched::Nothing,
            Err(_) => {
                self.lock().expect_late(entity, least, keep);
                Fetched::Unknown
            }
        }
    }

    async fn save(&self, snapshot: Snapshot, keep: usize) -> Result<(), String> {
        let (entity, seq) = (snapshot.entity.clone(), snapshot.seq);
        if is_obsolete(&*self.journal, &entity, seq).await {
            return Ok(());
        }
        match self.snapshots.save(vec![snapshot], Retention::newest(keep)).await {
            Ok(_) => {
                tracing::info!(%entity, %seq, "saved a snapshot fetched from another node");
                Ok(())
            }
            Err(error) => {
                tracing::warn!(%entity, %seq, %error, "failed to save a snapshot");
                Err(error.to_string())
            }
        }
    }

    /// Saves a snapshot that arrived after its fetch timed out, so that the next attempt finds it
    /// locally. It is saved only if it was requested and no local one is as new.
    async fn save_late(&self, snapshot: Snapshot) {
        let Some(keep) = self.lock().take_late(&snapshot) else { return };
        let as_new = Criteria { min_seq: snapshot.seq, ..Criteria::ALL };
        if let Ok(None) = self.snapshots.load(&snapshot.entity, as_new).await {
            // `save` logs any error.
            let _ = self.save(snapshot, keep).await;
        }
    }

    /// Handles a frame from another node.
    async fn take(self: &Arc<Self>, from: Member, frame: Frame) {
        match frame {
            Frame::Save { id, keep, snapshot } => {
                let head = self.journal.head_from(&snapshot.entity, Seq::MAX).await;
                // Nothing may wait between this check and the save, or a purge could miss it.
                if is_obsolete(&*self.journal, &snapshot.entity, snapshot.seq).await {
                    return;
                }
                let keep = Retention::newest(usize::try_from(keep).unwrap_or(usize::MAX));
                // A snapshot that is ahead of the log belongs to an import, which waits for it.
                let saving = match head.is_ok_and(|head| head.last_seq < snapshot.seq) {
                    true => self.snapshots.save(vec![snapshot], keep),
                    false => self.snapshots.save_batched(vec![snapshot], keep),
                };
                match saving.await {
                    Ok(saved) => {
                        if let Some(Saved { oldest }) = saved.first().copied() {
                            self.send(from, Priority::Control, &Frame::Saved { id, oldest });
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%from, %error, "failed to save a snapshot replicated from \
                                                       another node")
                    }
                }
            }
            Frame::Fetch { id, entity, least } => {
                let newest = Criteria { min_seq: least, ..Criteria::ALL };
                match self.snapshots.load(&entity, newest).await {
                    Ok(snapshot) => {
                        self.send(from, Priority::Bulk, &Frame::Fetched { id, snapshot });
                    }
                    // Do not respond, because reporting that there is no snapshot could be wrong.
                    Err(error) => {
                        tracing::warn!(%from, %entity, %error, "failed to read a snapshot requested by another node")
                    }
                }
            }
            Frame::Complete { id, shard } => self.backfill((from, id), shard),
            Frame::Saved { id, oldest } => drop(self.response(from, id, Response::Saved(oldest))),
            Frame::Completed { id, problem } => {
                self.response(from, id, Response::Completed(problem));
            }
            // The fetch has already timed out.
            Frame::Fetched { snapshot: Some(snapshot), .. } => self.save_late(snapshot).await,
            Frame::Fetched { snapshot: None, .. } => {}
        }
    }

    /// Passes a response to its pending request, or returns it if the request is no longer pending.
    fn response(&self, from: Member, id: u64, response: Response) -> Option<Response> {
        match self.lock().waiting.get(&id) {
            Some(waiting) => {
                waiting.send((from, response)).err().map(|undelivered| undelivered.0.1)
            }
            None => Some(response),
        }
    }
}

/// Receiver of frames from the transport.
struct Inbox {
    frames: mpsc::Sender<(Member, Frame)>,
    replicas: Weak<SnapshotReplicator>,
}

impl Inbox {
    /// Passes a fetched snapshot directly to its pending request, because it could wait for minutes
    /// behind snapshots to be saved. Returns the frame if it still needs processing.
    fn undelivered(&self, from: Member, frame: Frame) -> Option<Frame> {
        let Frame::Fetched { id, snapshot } = frame else { return Some(frame) };
        match self.replicas.upgrade()?.response(from, id, Response::Fetched(snapshot))? {
            Response::Fetched(snapshot) => Some(Frame::Fetched { id, snapshot }),
            Response::Saved(_) | Response::Completed(_) => None,
        }
    }
}

impl Receiver for Inbox {
    fn event(&self, event: Event) {
        let Event::Frame { from, frame, .. } = event else { return };
        match Frame::decode(&frame) {
            Ok(frame) => {
                let Some(frame) = self.undelivered(from, frame) else { return };
                if self.frames.try_send((from, frame)).is_err() {
                    tracing::debug!(%from, "the snapshot queue is full; dropping a frame");
                }
            }
            Err(reason) => {
                tracing::warn!(%from, reason, "received a malformed frame on the snapshot channel")
            }
        }
    }
}
