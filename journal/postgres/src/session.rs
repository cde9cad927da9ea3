//! The state that a node's tasks share: what the node knows of the shards, and which it owns.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use duractor::config::backend::{BackendSettings, Candidacy, LiveNode};
use duractor_journal::{
    Env, JournalError, Member, Position, Seq, ShardId, ShardMap, Term,
    shard_map::{PerShard, SharedShardMap},
    wait::until,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};

use crate::{
    cipher::Cipher,
    database::{Caller, Database, Progress, StoredKeys, Timeline},
    row::end_of,
};

/// One run of one node.
pub(crate) struct Session {
    pub(crate) id: i64,
    pub(crate) database: Arc<dyn Database>,
    pub(crate) settings: BackendSettings,
    pub(crate) env: Env,
    pub(crate) map: SharedShardMap,
    /// The data keys as this node last read them.
    pub(crate) keys: Mutex<(Arc<Cipher>, Arc<StoredKeys>)>,
    view: Mutex<View>,
    stopped: OnceLock<JournalError>,
    /// Notified when the view's revision rises, and when the session stops.
    pub(crate) changed: Notify,
    /// Notified, for each shard, when it has new commits, and when the session stops.
    advanced: PerShard<Notify>,
    /// Makes this node poll the database now.
    pub(crate) poll: Notify,
    /// Makes this node notify the others of changed leases, and of its commits.
    pub(crate) announce: Notify,
    pub(crate) committed: Notify,
    /// Held by the reader that is waiting for the standby.
    pub(crate) catching_up: tokio::sync::Mutex<()>,
    /// Cloned by each reader that waits for another node's commit.
    waiting_readers: Arc<()>,
    /// Whether another node has committed while no reader was waiting.
    has_missed_commit: AtomicBool,
}

pub(crate) struct View {
    pub(crate) shards: Vec<ShardView>,
    pub(crate) nodes: Vec<LiveNode>,
    /// When this node's leases end, and the machine's suspended time when they were renewed.
    pub(crate) valid: Option<(Instant, Duration)>,
    /// The latest failure to reach the database.
    pub(crate) failure: Option<String>,
    pub(crate) candidacy: Candidacy,
    /// Rises when the nodes or the owners change.
    pub(crate) revision: u64,
    /// The timeline and the lineage to which the shards' indexes belong.
    pub(crate) timeline: Timeline,
    pub(crate) lineage: u64,
    /// Since when the database has been on a timeline that this node cannot accept.
    pub(crate) unaccepted_since: Option<Instant>,
    /// Whether the session has stopped because the database has lost writes.
    pub(crate) has_loss: bool,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ShardView {
    /// The owner. It is this node only if `is_held` is set.
    pub(crate) owner: Option<Member>,
    pub(crate) term: Term,
    pub(crate) is_held: bool,
    /// The last commit that is known to be replicated.
    pub(crate) index: u64,
    pub(crate) registered: Seq,
}

impl Session {
    pub(crate) fn new(
        database: Arc<dyn Database>,
        settings: BackendSettings,
        env: Env,
    ) -> Arc<Self> {
        let view = View {
            shards: vec![ShardView::default(); settings.shards.into()],
            nodes: Vec::new(),
            valid: None,
            failure: None,
            candidacy: Candidacy::LastResort,
            revision: 0,
            timeline: Timeline::default(),
            lineage: 0,
            unaccepted_since: None,
            has_loss: false,
        };
        Arc::new(Self {
            id: env.entropy.next_u64() as i64,
            advanced: view.shards.iter().map(|_| Notify::new()).collect(),
            map: SharedShardMap::new(settings.shards),
            database,
            settings,
            env,
            keys: Mutex::default(),
            view: Mutex::new(view),
            stopped: OnceLock::new(),
            changed: Notify::new(),
            poll: Notify::new(),
            announce: Notify::new(),
            committed: Notify::new(),
            catching_up: tokio::sync::Mutex::default(),
            waiting_readers: Arc::default(),
            has_missed_commit: AtomicBool::new(false),
        })
    }

    /// Returns the view, after dropping the leases if they have expired.
    pub(crate) fn view(&self) -> MutexGuard<'_, View> {
        let mut view = self.view.lock();
        let has_expired = |(until, suspended): &mut (Instant, Duration)| {
            Instant::now() >= *until
                || self.env.clock.suspended() > *suspended
                || self.stopped.get().is_some()
        };
        if view.valid.take_if(has_expired).is_some() {
            view.shards.iter_mut().for_each(|it| (it.owner, it.is_held) = (None, false));
            self.publish(&mut view);
        }
        view
    }

    pub(crate) fn publish(&self, view: &mut View) {
        view.revision += 1;
        self.changed.notify_waiters();
    }

    /// Returns what is known of a shard. Fails if it does not exist or the session has stopped.
    pub(crate) fn shard(&self, shard: ShardId) -> Result<ShardView, JournalError> {
        if let Some(reason) = self.stopped.get() {
            return Err(reason.clone());
        }
        let known = self.view().shards.get(usize::from(shard.0)).copied();
        known.ok_or(JournalError::UnknownShard { shard, shards: self.map.count() })
    }

    /// Like [`shard`](Self::shard), but also fails unless this node holds the lease.
    pub(crate) fn held(&self, shard: ShardId) -> Result<ShardView, JournalError> {
        let known = self.shard(shard)?;
        if known.is_held {
            Ok(known)
        } else {
            Err(JournalError::NotLeader { shard, leader: known.owner })
        }
    }

    /// Stops using a lease. If the shard is still this node's, the next renewal starts a new term.
    pub(crate) fn abandon(&self, shard: ShardId, term: Term) {
        let mut view = self.view();
        let known = &mut view.shards[usize::from(shard.0)];
        if known.is_held && known.term == term {
            (known.owner, known.is_held) = (None, false);
            self.publish(&mut view);
        }
        self.poll.notify_one();
    }

    pub(crate) fn caller(&self) -> Caller {
        Caller { session: self.id, timeline: self.view().timeline }
    }

    /// Starts afresh on a timeline. The node must not have joined.
    pub(crate) fn enter(&self, timeline: Timeline, lineage: u64) {
        let mut view = self.view();
        view.shards.fill(ShardView::default());
        view.timeline = timeline;
        view.lineage = lineage;
    }

    pub(crate) fn index(&self, shard: ShardId) -> u64 {
        self.view().shards.get(usize::from(shard.0)).map_or(0, |known| known.index)
    }

    /// Stops the session if the database has less than `before`, which is the index that this node
    /// knew when it sent the statement.
    pub(crate) fn check_index(
        &self,
        shard: ShardId,
        before: u64,
        index: u64,
    ) -> Result<(), JournalError> {
        if index < before {
            return Err(self.lose(&format!("{shard} had {before} commits and now has {index}")));
        }
        Ok(())
    }

    /// Records the end of a shard, which must be replicated.
    pub(crate) fn advance(&self, shard: ShardId, Progress { index, registered }: Progress) {
        let known = &mut self.view().shards[usize::from(shard.0)];
        if index >= known.index {
            known.registered = registered;
        }
        self.raise(shard, known, index);
    }

    fn raise(&self, shard: ShardId, known: &mut ShardView, index: u64) {
        if index > known.index {
            known.index = index;
            self.advanced[shard].notify_waiters();
        }
    }

    /// Adopts the splits of a map that this node lacks.
    pub(crate) fn grow(&self, map: &ShardMap) {
        let mut view = self.view();
        self.advanced.grow(map.count(), |_| Notify::new());
        self.map.update(map);
        while let Some(split) = map.origin(ShardId(view.shards.len() as u16)) {
            view.shards.push(ShardView { index: split.index, ..ShardView::default() });
            self.raise(split.parent, &mut view.shards[usize::from(split.parent.0)], split.index);
        }
        self.publish(&mut view);
    }

    /// Stops the session because the database has lost writes.
    pub(crate) fn lose(&self, evidence: &str) -> JournalError {
        self.view().has_loss = true;
        self.fail(format!(
            "the database has lost acknowledged writes: {evidence}; it was restored, or failed \
             over to an asynchronous standby; start the node again, which begins a new lineage"
        ))
    }

    /// Polls for another node's commit, now or as soon as a reader waits for one.
    pub(crate) fn on_remote_commit(&self) {
        self.has_missed_commit.store(true, SeqCst);
        self.poll_for_readers();
    }

    fn poll_for_readers(&self) {
        if Arc::strong_count(&self.waiting_readers) > 1
            && self.has_missed_commit.swap(false, SeqCst)
        {
            self.poll.notify_one();
        }
    }

    /// Waits until a shard ends after a position, and returns that end.
    pub(crate) async fn end_after(
        &self,
        shard: ShardId,
        after: Position,
    ) -> Result<Position, JournalError> {
        let _waiting = (!self.shard(shard)?.is_held).then(|| self.waiting_readers.clone());
        self.poll_for_readers();
        let later_end = || match self.shard(shard).map(|known| end_of(known.index)) {
            Ok(end) if end <= after => None,
            end => Some(end),
        };
        until(&self.advanced[shard], later_end).await
    }

    /// Stops the session permanently, and with it the node.
    pub(crate) fn fail(&self, cause: String) -> JournalError {
        let error = JournalError::Failed { cause };
        self.stop(error.clone());
        error
    }

    pub(crate) fn stop(&self, reason: JournalError) {
        self.stopped.get_or_init(|| reason);
        self.advanced.iter().chain([&self.changed]).for_each(Notify::notify_waiters);
    }

    pub(crate) async fn stopped(&self) -> JournalError {
        until(&self.changed, || self.stopped.get().cloned()).await
    }

    /// Spawns a task that ends when the session stops.
    pub(crate) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let session = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = session.stopped() => {}
                () = task => {}
            }
        });
    }
}
