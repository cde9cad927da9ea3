//! A mock replicated journal: several nodes share one in-memory journal, and the test chooses the
//! leader.
//!
//! Each node has its own view, which can be cut off so that the node keeps believing that it leads.

use std::collections::VecDeque;

use duractor_journal::{
    Consensus, OnDisk, Ownership, Ownerships, Parts, Pending,
    follow::{Filter, Pages},
    forward_journal,
    transport::{Event, Receiver, SendError},
};
use futures_util::stream;
use tokio::sync::oneshot;

use super::*;

pub const SHARDS: u16 = 4;

/// The completion callback of a write.
type Callback<T> = Box<dyn FnOnce(Result<T, JournalError>) + Send>;

/// The journal that all nodes share.
pub struct Group {
    pub memory: Arc<MemoryJournal>,
    inner: Mutex<Inner>,
}

struct Inner {
    term: Term,
    leader: Option<Member>,
    /// A shard that has another leader than the rest.
    moved: Option<(ShardId, Member)>,
    /// The newest claim of each shard.
    epochs: Vec<Term>,
}

/// One node's view of the shared journal.
pub struct View {
    pub group: Arc<Group>,
    pub me: Member,
    pub snapshots: Arc<MemorySnapshots>,
    seen: Mutex<Seen>,
    pub claims: AtomicUsize,
    pub confirms: AtomicUsize,
    /// Whether the view reports every epoch as already confirmed.
    pub sure: AtomicBool,
    /// Whether writes reach a quorum, but not all voters.
    pub voter_is_down: AtomicBool,
}

#[derive(Default)]
struct Seen {
    followers: Vec<mpsc::UnboundedSender<(ShardId, Ownership)>>,
    /// Ownership changes missed while cut off.
    missed: VecDeque<Ownership>,
    last: Option<Ownership>,
    cut: bool,
    /// Confirmations that wait until the view is healed.
    confirming: Vec<oneshot::Sender<()>>,
    /// Number of upcoming claims that fail.
    claims_fail: usize,
    /// If set, writes fail with this error.
    writes: Option<JournalError>,
    /// Whether writes commit without being acknowledged.
    mute: bool,
    /// Whether the node has no replicas.
    outside: bool,
    /// Whether its replicas receive nothing.
    stalled: bool,
}

impl Group {
    pub fn new() -> Arc<Self> {
        let inner = Inner {
            term: Term(0),
            leader: None,
            moved: None,
            epochs: vec![Term(0); usize::from(SHARDS)],
        };
        let memory = MemoryJournal::new(SHARDS, Limits::default());
        Arc::new(Self { memory, inner: Mutex::new(inner) })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap()
    }

    /// Elects a leader for all shards, or none, and notifies the views that are not cut off.
    pub fn elect(&self, leader: Option<&Arc<View>>, views: &[&Arc<View>]) {
        let mut inner = self.lock();
        inner.term.0 += 1;
        (inner.leader, inner.moved) = (leader.map(|view| view.me), None);
        let (term, leader) = (inner.term, inner.leader);
        drop(inner);
        for view in views {
            let mine = leader == Some(view.me);
            let change = if mine { Ownership::Mine { term } } else { Ownership::Other { leader } };
            view.notify(change);
        }
    }

    /// Elects another leader for one shard, and notifies all views.
    pub fn move_shard(&self, shard: ShardId, to: &Arc<View>, views: &[&Arc<View>]) {
        let mut inner = self.lock();
        inner.term.0 += 1;
        inner.moved = Some((shard, to.me));
        let (term, leader) = (inner.term, Some(to.me));
        drop(inner);
        for view in views {
            let mine = view.me == to.me;
            let change = if mine { Ownership::Mine { term } } else { Ownership::Other { leader } };
            view.seen().followers.retain(|follower| follower.send((shard, change)).is_ok());
        }
    }
}

impl Inner {
    fn leader(&self, shard: ShardId) -> Option<Member> {
        self.moved.filter(|(moved, _)| *moved == shard).map(|(_, to)| to).or(self.leader)
    }
}

impl View {
    pub fn new(group: &Arc<Group>, node: u32) -> Arc<Self> {
        Arc::new(Self {
            group: group.clone(),
            me: Member::new(node, 1),
            snapshots: Arc::new(MemorySnapshots::new()),
            seen: Mutex::default(),
            claims: AtomicUsize::new(0),
            confirms: AtomicUsize::new(0),
            sure: AtomicBool::new(false),
            voter_is_down: AtomicBool::new(false),
        })
    }

    /// Returns the view of the only node of a new group, which has elected it.
    pub fn leading() -> Arc<Self> {
        let view = Self::new(&Group::new(), 1);
        view.group.elect(Some(&view), &[&view]);
        view
    }

    pub fn builder(self: &Arc<Self>) -> NodeBuilder {
        let journal: Arc<dyn Journal> = self.clone();
        let snapshots: Arc<dyn SnapshotStore> = self.snapshots.clone();
        Node::builder("not used").journal(journal).snapshots(snapshots)
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap()
    }

    fn notify(&self, change: Ownership) {
        let mut seen = self.seen();
        if seen.cut {
            return seen.missed.push_back(change);
        }
        seen.last = Some(change);
        for shard in 0..SHARDS {
            seen.followers.retain(|follower| follower.send((ShardId(shard), change)).is_ok());
        }
    }

    /// Cuts the view off: it misses elections, and its confirmations wait.
    pub fn cut(&self) {
        self.seen().cut = true;
    }

    /// Reconnects the view and delivers the changes it missed.
    pub fn heal(&self) {
        self.seen().cut = false;
        self.confirm_now();
        let missed = std::mem::take(&mut self.seen().missed);
        missed.into_iter().for_each(|change| self.notify(change));
    }

    /// Completes the waiting confirmations. The view still misses elections.
    pub fn confirm_now(&self) {
        for waiting in std::mem::take(&mut self.seen().confirming) {
            let _ = waiting.send(());
        }
    }

    /// Makes this node the permanent owner, as in a single-node journal.
    pub fn own_permanently(&self) {
        self.group.lock().leader = Some(self.me);
        self.seen().last = Some(Ownership::Mine { term: Term(0) });
    }

    pub fn fail_claims(&self, times: usize) {
        self.seen().claims_fail = times;
    }

    pub fn fail_writes(&self, error: Option<JournalError>) {
        self.seen().writes = error;
    }

    pub fn mute_writes(&self) {
        self.seen().mute = true;
    }

    /// Makes new readers of this node's replicas wait forever.
    pub fn stall(&self) {
        self.seen().stalled = true;
    }

    /// Removes this node's replicas of all shards.
    pub fn leave(&self) {
        self.seen().outside = true;
    }

    /// Returns the callback with which to submit a write, or `None` after failing the write.
    fn admit_write<T: 'static>(&self, shard: ShardId, done: Callback<T>) -> Option<Callback<T>> {
        let seen = self.seen();
        let (error, mute) = (seen.writes.clone(), seen.mute);
        drop(seen);
        if mute && error.is_none() {
            return Some(Box::new(|_| {}));
        }
        if let Some(error) = error.or_else(|| self.not_leader(shard).err()) {
            done(Err(error));
            return None;
        }
        Some(done)
    }

    fn not_leader(&self, shard: ShardId) -> Result<(), JournalError> {
        match self.group.lock().leader(shard) {
            Some(leader) if leader == self.me => Ok(()),
            leader => Err(JournalError::NotLeader { shard, leader }),
        }
    }
}

/// Implements the methods of [`Consensus`] for a mock whose ownership does not depend on time, and
/// whose replicas lose nothing.
macro_rules! untimed_ownership {
    () => {
        fn has_lease(&self, _: ShardId) -> bool {
            true
        }

        fn overlap(&self, _: ShardId) -> Duration {
            Duration::ZERO
        }

        fn grace(&self, _: ShardId, _: Term) -> Duration {
            Duration::ZERO
        }

        fn enable_early_elections(&self) {}

        fn monotonic_read(&self, _: &EntityId) -> Pending<()> {
            Box::pin(std::future::ready(Ok(())))
        }
    };
}
pub(crate) use untimed_ownership;

impl Journal for View {
    forward_journal!(.group.memory => limits shard_map shortage delete replay head_from deletions
        entities end);

    // A view has no purger, because it cannot erase data from the other replicas.
    fn parts(&self) -> Parts<'_> {
        Parts::new(self)
    }

    fn claim(&self, shard: ShardId) -> Pending<Term> {
        self.claims.fetch_add(1, SeqCst);
        let mut result = self.not_leader(shard);
        let left = &mut self.seen().claims_fail;
        if *left > 0 {
            *left -= 1;
            result = Err(JournalError::Unavailable { shard, reason: "planted".into() });
        }
        let group = self.group.clone();
        Box::pin(async move {
            result?;
            let epoch = group.memory.claim(shard).await?;
            group.lock().epochs[usize::from(shard.0)] = epoch;
            Ok(epoch)
        })
    }

    fn submit_all(&self, batches: Vec<AppendBatch>, done: AtomicAppendCallback) {
        let shard = batches.first().map_or(ShardId(0), |batch| batch.entity.shard(SHARDS));
        if let Some(done) = self.admit_write(shard, done) {
            self.group.memory.submit_all(batches, done);
        }
    }

    fn submit_batch(&self, batch: AppendBatch, _: Ack, on_disk: Option<OnDisk>, done: AppendDone) {
        if let Some(done) = self.admit_write(batch.entity.shard(SHARDS), done) {
            self.group.memory.submit(batch, done);
        }
        if let Some(on_disk) = on_disk {
            on_disk();
        }
    }

    fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages {
        if self.seen().stalled {
            return stream::pending().boxed();
        }
        self.group.memory.follow(shard, filter, after)
    }

    // The other replicas keep running.
    fn shutdown(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

impl Consensus for View {
    untimed_ownership!();

    fn barrier(&self, _: ShardId) -> Pending<Position> {
        match self.seen().stalled {
            true => Box::pin(std::future::pending()),
            false => Box::pin(std::future::ready(Ok(Position::ZERO))),
        }
    }

    fn on_all_voters(&self, _: ShardId) -> Pending<()> {
        match self.voter_is_down.load(SeqCst) {
            true => Box::pin(std::future::pending()),
            false => Box::pin(std::future::ready(Ok(()))),
        }
    }

    fn confirm(&self, shard: ShardId, epoch: Term) -> Pending<()> {
        self.confirms.fetch_add(1, SeqCst);
        let (group, me) = (self.group.clone(), self.me);
        let mut seen = self.seen();
        let receiver = seen.cut.then(|| {
            let (sender, receiver) = oneshot::channel();
            seen.confirming.push(sender);
            receiver
        });
        drop(seen);
        Box::pin(async move {
            if let Some(receiver) = receiver {
                receiver.await.ok();
            }
            let inner = group.lock();
            if inner.leader(shard) != Some(me) {
                return Err(JournalError::NotLeader { shard, leader: inner.leader(shard) });
            }
            let current = inner.epochs[usize::from(shard.0)];
            if current != epoch {
                return Err(JournalError::StaleEpoch { shard, stale: epoch, current });
            }
            Ok(())
        })
    }

    fn is_confirmed(&self, _: ShardId, _: Term) -> bool {
        self.sure.load(SeqCst)
    }

    fn has_replica(&self, _: ShardId) -> bool {
        !self.seen().outside
    }

    fn ownerships(&self) -> Ownerships {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut seen = self.seen();
        let now = seen.last.unwrap_or(Ownership::Other { leader: None });
        for shard in 0..SHARDS {
            sender.send((ShardId(shard), now)).unwrap();
        }
        seen.followers.push(sender);
        stream::unfold(receiver, async |mut receiver| {
            let next = receiver.recv().await?;
            Some((next, receiver))
        })
        .boxed()
    }
}

/// A mock network that delivers frames immediately unless a link is cut.
pub struct Wires {
    inner: Mutex<Ends>,
}

#[derive(Default)]
struct Ends {
    listeners: BTreeMap<(Member, u8), Arc<dyn Receiver>>,
    cut: BTreeSet<(Member, Member)>,
    lossy: bool,
}

/// One node's endpoint on the mock network.
struct End {
    wires: Arc<Wires>,
    me: Member,
}

impl Wires {
    /// Returns whether `member` is listening on `channel`.
    pub fn is_listening(&self, member: Member, channel: Channel) -> bool {
        self.inner.lock().unwrap().listeners.contains_key(&(member, channel as u8))
    }

    pub fn new() -> Arc<Self> {
        Arc::new(Self { inner: Mutex::default() })
    }

    pub fn end(self: &Arc<Self>, me: Member) -> Arc<dyn Transport> {
        Arc::new(End { wires: self.clone(), me })
    }

    /// Cuts the link between two nodes, in both directions.
    pub fn cut(&self, a: Member, b: Member) {
        self.inner.lock().unwrap().cut.extend([(a, b), (b, a)]);
    }

    /// Silently drops all frames from now on.
    pub fn lose(&self) {
        self.inner.lock().unwrap().lossy = true;
    }

    pub fn heal(&self) {
        let mut ends = self.inner.lock().unwrap();
        ends.cut.clear();
        ends.lossy = false;
    }
}

impl Transport for End {
    fn version(&self, _: Member) -> ProtocolVersion {
        ProtocolVersion::CURRENT
    }

    fn me(&self) -> Member {
        self.me
    }

    fn max_frame_bytes(&self) -> usize {
        64 << 20
    }

    fn send(
        &self,
        to: Member,
        channel: Channel,
        _: Priority,
        frame: Bytes,
    ) -> Result<(), SendError> {
        let ends = self.wires.inner.lock().unwrap();
        if ends.cut.contains(&(self.me, to)) {
            return Err(SendError::NotConnected);
        }
        if ends.lossy {
            return Ok(());
        }
        let listener = ends.listeners.get(&(to, channel as u8)).cloned();
        drop(ends);
        if let Some(listener) = listener {
            listener.event(Event::Frame { from: self.me, session: 1, frame });
        }
        Ok(())
    }

    fn listen(&self, channel: Channel, receiver: Arc<dyn Receiver>) {
        let mut ends = self.wires.inner.lock().unwrap();
        ends.listeners.insert((self.me, channel as u8), receiver);
    }

    fn reach(&self, _: &str) {}

    fn forget(&self, _: &str) {}

    fn peers(&self) -> Vec<Member> {
        let ends = self.wires.inner.lock().unwrap();
        let others = ends.listeners.keys().map(|(member, _)| *member);
        let reached =
            |member: &Member| *member != self.me && !ends.cut.contains(&(self.me, *member));
        others.filter(reached).collect::<BTreeSet<_>>().into_iter().collect()
    }
}
