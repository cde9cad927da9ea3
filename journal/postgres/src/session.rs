//! The state that a node's tasks share: what the node knows of the shards, and which it owns.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use duractor::config::backend::{BackendSettings, Candidacy, LiveNode};
use duractor_journal::{Env, JournalError, Member, Position, Seq, ShardId, Term, wait::until};
use tokio::{sync::Notify, time::Instant};

use crate::{database::Database, row::end_of};

/// One run of one node.
pub(crate) struct Session {
    pub(crate) id: i64,
    pub(crate) database: Arc<Database>,
    pub(crate) settings: BackendSettings,
    pub(crate) env: Env,
    view: Mutex<View>,
    stopped: OnceLock<JournalError>,
    /// Notified when the view's revision rises, and when the session stops.
    pub(crate) changed: Notify,
    /// Notified, for each shard, when it has new commits, and when the session stops.
    advanced: Vec<Notify>,
    /// Makes this node poll the database now.
    pub(crate) poll: Notify,
    /// Makes this node notify the others of changed leases, and of its commits.
    pub(crate) announce: Notify,
    pub(crate) committed: Notify,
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
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ShardView {
    /// The owner. It is this node only if `is_held` is set.
    pub(crate) owner: Option<Member>,
    pub(crate) term: Term,
    pub(crate) is_held: bool,
    pub(crate) index: u64,
    pub(crate) registered: Seq,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Session {
    pub(crate) fn new(database: Arc<Database>, settings: BackendSettings, env: Env) -> Arc<Self> {
        let view = View {
            shards: vec![ShardView::default(); settings.shards.into()],
            nodes: Vec::new(),
            valid: None,
            failure: None,
            candidacy: Candidacy::LastResort,
            revision: 0,
        };
        Arc::new(Self {
            id: env.entropy.next_u64() as i64,
            advanced: view.shards.iter().map(|_| Notify::new()).collect(),
            database,
            settings,
            env,
            view: Mutex::new(view),
            stopped: OnceLock::new(),
            changed: Notify::new(),
            poll: Notify::new(),
            announce: Notify::new(),
            committed: Notify::new(),
            waiting_readers: Arc::default(),
            has_missed_commit: AtomicBool::new(false),
        })
    }

    /// Returns the view, after dropping the leases if they have expired.
    pub(crate) fn view(&self) -> MutexGuard<'_, View> {
        let mut view = lock(&self.view);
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
        known.ok_or(JournalError::UnknownShard { shard, shards: self.settings.shards })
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

    /// Records a shard's position in the database. `before` is the index that this node knew when
    /// it sent the statement; the session stops if the database has less.
    pub(crate) fn observe(
        &self,
        shard: ShardId,
        before: u64,
        (index, registered): (u64, Seq),
    ) -> Result<(), JournalError> {
        if index < before {
            return Err(self.fail(format!(
                "the database has lost acknowledged writes: {shard} had {before} commits and now \
                 has {index}; it was restored, or failed over to an asynchronous standby"
            )));
        }
        let known = &mut self.view().shards[usize::from(shard.0)];
        if index > known.index {
            (known.index, known.registered) = (index, registered);
            self.advanced[usize::from(shard.0)].notify_waiters();
        }
        Ok(())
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
        until(&self.advanced[usize::from(shard.0)], later_end).await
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
