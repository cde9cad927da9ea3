//! Snapshots follow to the shard's other replicas, so that the next owner recovers as fast as this
//! one, and so that events below them may be deleted at all.
//!
//! A snapshot is sent once, and may be lost: nothing depends on it but what is kept for it. Events
//! are deleted only up to where every snapshot that a quorum of the shard's voters keeps does without
//! them, as each of that quorum has said for itself. A voter beyond that quorum may lack the snapshot
//! and, with the deletion, the events: when it becomes the owner it asks the others, of whom one has
//! it, because any two quorums share a voter.
//!
//! That holds for one set of voters. Before a group gets other ones, they get what they lack:
//! [`complete`].

mod backfill;
mod voter_sync;
mod wire;

#[cfg(feature = "fuzzing")]
pub(crate) use self::wire::any_bytes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use duractor_journal::{
    EntityId, Env, Journal, Member, Seq, ShardId, Transport,
    transport::{Channel, Class, Event, Receiver},
};
use duractor_snapshot::{Criteria, Retention, Saved, Snapshot, SnapshotStore};
use futures_util::{StreamExt, stream};
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, timeout},
};

use self::{
    backfill::Look,
    voter_sync::{Called, Sharing},
    wire::Frame,
};
use crate::support::task::AbortOnDrop;

/// How long a quorum may take to keep a snapshot. After that its events stay until the next one.
const KEEP: Duration = Duration::from_secs(10);
/// How long the others may take to say whether they have a snapshot.
const FETCH: Duration = Duration::from_secs(2);
/// How long after that a snapshot is still taken: a large one needs its time.
const LATE: Duration = Duration::from_secs(300);
/// Frames from other nodes that wait to be worked on. More are dropped: they are sent again with the
/// next snapshot.
const WAITING: usize = 64;
/// Of these, how many are worked on at once, so that they share an fsync.
const AT_ONCE: usize = 16;

/// Who votes in a shard's group, as this node knows, and whether that is being changed: then these are the
/// old voters and the new ones.
pub(crate) type Voters = Arc<dyn Fn(ShardId) -> (BTreeSet<Member>, bool) + Send + Sync>;

/// The snapshot stores of the other nodes.
pub(crate) struct Replicas {
    transport: Arc<dyn Transport>,
    voters: Voters,
    journal: Arc<dyn Journal>,
    snapshots: Arc<dyn SnapshotStore>,
    inner: Mutex<Inner>,
    /// Woken when a snapshot is not being shared any more.
    shared: Notify,
}

#[derive(Default)]
struct Inner {
    /// The newest question's number.
    last: u64,
    /// Who waits for answers to which question.
    waiting: BTreeMap<u64, mpsc::UnboundedSender<(Member, Answer)>>,
    /// Who is to vote in a group, and must have what its voters have.
    coming: BTreeMap<ShardId, Called>,
    /// Whether this node has all that it needs of a shard, for whoever asked last.
    looks: BTreeMap<ShardId, Look>,
    /// Snapshots that are being shared, or for which events are being deleted.
    sharing: BTreeSet<(ShardId, u64)>,
    /// Snapshots that were asked for and did not come in time.
    late: BTreeMap<EntityId, Late>,
}

/// A snapshot that may still come.
struct Late {
    least: Seq,
    keep: usize,
    until: Instant,
}

impl Inner {
    /// A number that none has had.
    fn number(&mut self) -> u64 {
        self.last = self.last.wrapping_add(1);
        self.last
    }

    fn expect_late(&mut self, entity: &EntityId, least: Seq, keep: usize) {
        let now = Instant::now();
        self.late.retain(|_, late| now < late.until);
        self.late.insert(entity.clone(), Late { least, keep, until: now + LATE });
    }

    /// How many snapshots to keep with this one, where it was asked for.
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

enum Answer {
    Saved(Seq),
    Fetched(Option<Snapshot>),
    Completed(Option<String>),
}

/// What the others have.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fetched {
    /// A snapshot, which is not saved here yet.
    Found(Snapshot),
    /// None of them has one.
    Nothing,
    /// Not all of them have answered.
    Unknown,
}

/// A question under way; forgotten when dropped.
struct Question<'a> {
    replicas: &'a Replicas,
    id: u64,
    answers: mpsc::UnboundedReceiver<(Member, Answer)>,
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        self.replicas.lock().waiting.remove(&self.id);
    }
}

impl Replicas {
    /// Listens to the others, as long as the task is kept.
    pub(crate) fn start(
        transport: Arc<dyn Transport>,
        voters: Voters,
        journal: Arc<dyn Journal>,
        snapshots: Arc<dyn SnapshotStore>,
        env: &Env,
    ) -> (Arc<Self>, AbortOnDrop) {
        // Not from 1: an answer to an earlier life of this node must not be taken for one to this.
        let inner = Mutex::new(Inner { last: env.entropy.next_u64(), ..Inner::default() });
        let shared = Notify::new();
        let replicas = Arc::new(Self { transport, voters, journal, snapshots, inner, shared });
        let (frames, waiting) = mpsc::channel(WAITING);
        let inbox = Inbox { frames, replicas: Arc::downgrade(&replicas) };
        replicas.transport.listen(Channel::Snapshots, Arc::new(inbox));
        let working = replicas.clone();
        let task = tokio::spawn(async move {
            let frames = stream::unfold(waiting, async |mut waiting: mpsc::Receiver<_>| {
                let frame = waiting.recv().await?;
                Some((frame, waiting))
            });
            frames.for_each_concurrent(AT_ONCE, |(from, frame)| working.take(from, frame)).await;
        });
        let task = AbortOnDrop::new(&task);
        (replicas, task)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ask(&self) -> Question<'_> {
        let id = self.lock().number();
        self.wait_for(id)
    }

    /// Hears the answers to the question of this number from now on.
    fn wait_for(&self, id: u64) -> Question<'_> {
        let (told, answers) = mpsc::unbounded_channel();
        self.lock().waiting.insert(id, told);
        Question { replicas: self, id, answers }
    }

    /// Sends a frame; true where it is on its way.
    fn send(&self, to: Member, class: Class, frame: &Frame) -> bool {
        let sent = frame.encode().map(|frame| {
            self.transport.send(to, Channel::Snapshots, class, frame).map_err(|e| e.to_string())
        });
        let sent = sent.and_then(|sent| sent);
        if let Err(error) = &sent {
            tracing::debug!(%to, error, "not sent");
        }
        sent.is_ok()
    }

    /// Who else votes, and how many of all are a quorum.
    fn others(&self, shard: ShardId) -> (BTreeSet<Member>, usize) {
        let (mut voters, changing) = (self.voters)(shard);
        // Most of the old and the new ones together may be few of the new ones.
        let quorum = if changing { voters.len() } else { voters.len() / 2 + 1 };
        voters.remove(&self.transport.me());
        (voters, quorum)
    }

    /// Sends a snapshot that was saved here to the other voters, and to those who are about to be.
    /// Returns up to where events may be deleted, while [`Sharing`] lives: `None` where no quorum has
    /// said in time that it has the snapshot.
    pub(crate) async fn share(
        &self,
        shard: ShardId,
        snapshot: Snapshot,
        keep: usize,
        Saved { oldest }: Saved,
    ) -> Option<(Seq, Sharing<'_>)> {
        let sharing = self.sharing(shard);
        let coming = self.coming(shard);
        let (mut others, quorum) = self.others(shard);
        let voters = others.clone();
        others.extend(&coming);
        let mut question = self.ask();
        let keep = u32::try_from(keep).unwrap_or(u32::MAX);
        let frame = Frame::Save { id: question.id, keep, snapshot };
        let mut hopeful = true;
        for &voter in &others {
            hopeful &= self.send(voter, Class::Bulk, &frame) || !coming.contains(&voter);
        }
        drop(frame);
        // One that is to vote cannot have it now, which is nothing to wait for.
        if !hopeful {
            return None;
        }
        let mut kept = BTreeMap::new();
        let enough = async {
            // This node is one of them.
            while kept.keys().filter(|member| voters.contains(member)).count() + 1 < quorum
                || !coming.iter().all(|member| kept.contains_key(member))
            {
                if let (from, Answer::Saved(oldest)) = question.answers.recv().await?
                    && others.contains(&from)
                {
                    kept.insert(from, oldest);
                }
            }
            Some(())
        };
        timeout(KEEP, enough).await.ok()??;
        Some((kept.into_values().fold(oldest, Seq::min), sharing))
    }

    /// Gets the newest snapshot of an entity, at `least` or later, from whichever voter has one. One that comes
    /// too late for this is saved here, with `keep` of them in all.
    pub(crate) async fn fetch(
        &self,
        shard: ShardId,
        entity: &EntityId,
        least: Seq,
        keep: usize,
    ) -> Fetched {
        if (self.voters)(shard).0.is_empty() {
            // This node is out of the group, or its replica is down: there is nobody to ask.
            return Fetched::Unknown;
        }
        let (others, _) = self.others(shard);
        let mut question = self.ask();
        let frame = Frame::Fetch { id: question.id, entity: entity.clone(), least };
        for &voter in &others {
            self.send(voter, Class::Control, &frame);
        }
        let mut without = BTreeSet::new();
        let asking = async {
            while without.len() < others.len() {
                match question.answers.recv().await? {
                    (_, Answer::Fetched(Some(snapshot)))
                        if snapshot.entity == *entity && snapshot.seq >= least =>
                    {
                        return Some(snapshot);
                    }
                    (from, Answer::Fetched(_)) if others.contains(&from) => {
                        without.insert(from);
                    }
                    _ => {}
                }
            }
            None
        };
        let found = timeout(FETCH, asking).await;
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
        match self.snapshots.save(vec![snapshot], Retention::newest(keep)).await {
            Ok(_) => {
                tracing::info!(%entity, %seq, "a snapshot came from another node");
                Ok(())
            }
            Err(error) => {
                tracing::warn!(%entity, %seq, %error, "no snapshot saved");
                Err(error.to_string())
            }
        }
    }

    /// Saves a snapshot that came when nobody waited for it any more, for the next try to find it here. Only
    /// one that was asked for, and where there is none as new.
    async fn save_late(&self, snapshot: Snapshot) {
        let Some(keep) = self.lock().take_late(&snapshot) else { return };
        let as_new = Criteria { min_seq: snapshot.seq, ..Criteria::ALL };
        if let Ok(None) = self.snapshots.load(&snapshot.entity, as_new).await {
            // What went wrong is logged.
            let _ = self.save(snapshot, keep).await;
        }
    }

    /// Works on a frame from another node.
    async fn take(self: &Arc<Self>, from: Member, frame: Frame) {
        match frame {
            Frame::Save { id, keep, snapshot } => {
                let keep = Retention::newest(usize::try_from(keep).unwrap_or(usize::MAX));
                match self.snapshots.save(vec![snapshot], keep).await {
                    Ok(saved) => {
                        if let Some(Saved { oldest }) = saved.first().copied() {
                            self.send(from, Class::Control, &Frame::Saved { id, oldest });
                        }
                    }
                    Err(error) => tracing::warn!(%from, %error, "a snapshot was not saved"),
                }
            }
            Frame::Fetch { id, entity, least } => {
                let newest = Criteria { min_seq: least, ..Criteria::ALL };
                match self.snapshots.load(&entity, newest).await {
                    Ok(snapshot) => {
                        self.send(from, Class::Bulk, &Frame::Fetched { id, snapshot });
                    }
                    // No answer: that there is none would be wrong to say.
                    Err(error) => tracing::warn!(%from, %entity, %error, "no snapshot read"),
                }
            }
            Frame::Complete { id, shard } => self.look((from, id), shard),
            Frame::Saved { id, oldest } => {
                self.answer(from, id, Answer::Saved(oldest));
            }
            Frame::Completed { id, problem } => {
                self.answer(from, id, Answer::Completed(problem));
            }
            // Nobody waits for it any more.
            Frame::Fetched { snapshot: Some(snapshot), .. } => self.save_late(snapshot).await,
            Frame::Fetched { snapshot: None, .. } => {}
        }
    }

    /// Tells who asked. Gives the answer back where nobody waits for it any more.
    fn answer(&self, from: Member, id: u64, answer: Answer) -> Option<Answer> {
        match self.lock().waiting.get(&id) {
            Some(waiting) => waiting.send((from, answer)).err().map(|unheard| unheard.0.1),
            None => Some(answer),
        }
    }
}

/// Takes frames from the transport.
struct Inbox {
    frames: mpsc::Sender<(Member, Frame)>,
    replicas: Weak<Replicas>,
}

impl Inbox {
    /// Whoever waits for a snapshot gets it at once: behind those that are to be saved it could be minutes.
    /// Gives back what is still to be worked on.
    fn unheard(&self, from: Member, frame: Frame) -> Option<Frame> {
        let Frame::Fetched { id, snapshot } = frame else { return Some(frame) };
        match self.replicas.upgrade()?.answer(from, id, Answer::Fetched(snapshot))? {
            Answer::Fetched(snapshot) => Some(Frame::Fetched { id, snapshot }),
            Answer::Saved(_) | Answer::Completed(_) => None,
        }
    }
}

impl Receiver for Inbox {
    fn event(&self, event: Event) {
        let Event::Frame { from, frame, .. } = event else { return };
        match Frame::decode(&frame) {
            Ok(frame) => {
                let Some(frame) = self.unheard(from, frame) else { return };
                if self.frames.try_send((from, frame)).is_err() {
                    tracing::debug!(%from, "too many snapshots at once: one is dropped");
                }
            }
            Err(reason) => tracing::warn!(%from, reason, "a frame about snapshots is refused"),
        }
    }
}
