//! Maintenance: one worker that makes segments ahead of need, seals full ones, merges sealed files
//! and leaves deleted events behind. It works beside reads and appends and never changes what they
//! see.

mod rewrite;

use std::{
    sync::{Arc, Mutex, PoisonError, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    preallocate::Spares,
    stalled_groups::{Stuck, renew},
};
use crate::{
    error::JournalError,
    id::ShardId,
    log::{
        read::damage::Damages,
        segment::{active::Live, file_set::FileSet},
        state::{
            group_state::Obstacle,
            shared::{Shared, SharedLock, Task},
        },
    },
};

/// After a failure it is tried again after this time, or when there is new work. What has no room is put off
/// for longer.
const RETRY: Duration = Duration::from_secs(1);
/// How long a request waits for groups that have yet to release their entries.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often they are asked meanwhile.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// So many times as many segments as are wanted may wait for replicas elsewhere that are behind.
const FOR_OTHERS: usize = 4;

/// Somebody wants everything sealed, merged and compacted now.
pub(crate) type Request = oneshot::Sender<Result<(), JournalError>>;

/// The worker's own state.
pub(crate) struct Maintenance {
    /// Dropped before the requests: who sees them closed finds the directory free.
    #[expect(dead_code, reason = "held, not used")]
    lock: SharedLock,
    shared: Arc<Shared>,
    spares: Arc<Mutex<Spares>>,
    requests: mpsc::UnboundedReceiver<Request>,
    wishes: mpsc::UnboundedSender<Wish>,
    queue: mpsc::WeakUnboundedSender<Task>,
    damages: Damages,
    stuck: Mutex<Stuck>,
    /// When groups were last asked for their entries from within a rewrite.
    asked: Mutex<Option<Instant>>,
}

/// What the log needs of others.
#[derive(Debug)]
pub(crate) enum Wish {
    /// Entries of a group stand in the way of sealing: those up to index `upto` are to be released once
    /// nobody needs them, and those up to `must` now.
    Release { shard: ShardId, upto: u64, must: u64 },
    /// A shard's files are damaged.
    Mend(ShardId, JournalError),
}

impl Maintenance {
    pub(crate) fn new(
        shared: Arc<Shared>,
        spares: Arc<Mutex<Spares>>,
        (requests, lock): (mpsc::UnboundedReceiver<Request>, SharedLock),
        (wishes, queue): (mpsc::UnboundedSender<Wish>, mpsc::WeakUnboundedSender<Task>),
    ) -> Self {
        let (damages, stuck, asked) = (Damages::default(), Mutex::default(), Mutex::default());
        Self { lock, shared, spares, requests, wishes, queue, damages, stuck, asked }
    }

    /// Works until the log stops.
    pub(crate) async fn run(mut self) {
        self.count_all_dead();
        while !self.shared.is_stopped() {
            let done = self.work(false);
            // What is left must wait: for another try, or for groups to release their entries.
            self.shared.sealing_stuck.store(true, Ordering::Release);
            self.shared.sealed_one.notify_one();
            let delay = match &done {
                Ok(()) => Duration::from_secs(3600),
                Err(_) if self.shared.is_stopped() => return,
                Err(error) => {
                    tracing::warn!(%error, "log maintenance failed and will be tried again");
                    RETRY
                }
            };
            // What was found a while ago may have been mended since.
            self.damages.review(&self.shared.files.now());
            for (shard, error) in self.damages.report() {
                self.wish(Wish::Mend(shard, error));
            }
            let waits = self.ask_groups(self.shared.config.unsealed_segments);
            let delay = if waits.is_some() { RETRY } else { delay };
            let delay = self.shared.full.left().map_or(delay, |left| left.min(delay));
            self.renew_entries();
            tokio::select! {
                biased;
                request = self.requests.recv() => match request {
                    Some(request) => {
                        let done = self.work_through().await;
                        drop(request.send(done));
                    }
                    None => return,
                },
                () = self.shared.work.notified() => {}
                () = tokio::time::sleep(delay) => {}
            }
            self.shared.sealing_stuck.store(false, Ordering::Release);
        }
    }

    /// Does what is due; with `all`, also what could wait. What fails does not hold up the rest: where it
    /// was for want of room, that may give some back. The first error is returned.
    fn work(&self, all: bool) -> Result<(), JournalError> {
        self.damages.review(&self.shared.files.now());
        loop {
            let spare = self.prepare();
            let mut sealed = self.seal_all();
            while self.count_dead() {
                sealed = sealed.and_then(|()| self.seal_all());
            }
            if self.shared.is_stopped() {
                return sealed.and(spare);
            }
            let more = self.shared.full.rewriting.attempt(|| self.rewrite(all));
            if !matches!(more, Ok(true)) {
                return sealed.and(more).and(spare);
            }
            // Files were removed.
            self.shared.full.sealing.ends();
        }
    }

    fn seal_all(&self) -> Result<(), JournalError> {
        while !self.shared.is_stopped() && self.shared.full.sealing.attempt(|| self.seal())? {
            self.shared.sealed_one.notify_one();
            self.prepare()?;
        }
        Ok(())
    }

    /// Seals everything that is full, and then does all that could wait.
    async fn work_through(&self) -> Result<(), JournalError> {
        let deadline = Instant::now() + PATIENCE;
        // Who asks may have made room.
        self.shared.full.ends();
        loop {
            let worked = self.work(false);
            self.shared.sealed_one.notify_one();
            worked?;
            let waits = self.ask_groups(0);
            let Some(shard) = waits.filter(|_| !self.shared.is_stopped()) else { break };
            if Instant::now() >= deadline {
                let reason = "its entries are not released for sealing".into();
                return Err(JournalError::Unavailable { shard, reason });
            }
            let _ = tokio::time::timeout(ASK_AGAIN, self.shared.work.notified()).await;
        }
        self.shared.check_open()?;
        self.work(true)?;
        self.damages.check()
    }

    fn wish(&self, wish: Wish) {
        // Nobody listens any more: the node is going down.
        let _ = self.wishes.send(wish);
    }

    /// Where more than `allowed` full segments wait, asks for what stands in the way of the others:
    /// the groups for their entries, the writer for marks. Says for which group it waits.
    fn ask_groups(&self, allowed: usize) -> Option<ShardId> {
        let set = self.shared.files.now();
        let newest = newest_of_too_many(&set, allowed)?;
        let last = newest_of_too_many(&set, FOR_OTHERS * self.shared.config.unsealed_segments);
        let must = |shard| match self.shared.group(shard).replica().stands_in_the_way(last?.id)? {
            Obstacle::Entries(id) => Some(id.index),
            Obstacle::Mark => None,
        };
        let mut waits = None;
        for (shard, obstacle) in self.shared.obstacles(newest) {
            waits = waits.or(Some(shard));
            match obstacle {
                Obstacle::Entries(id) => {
                    let (upto, must) = (id.index, must(shard).unwrap_or(0));
                    self.wish(Wish::Release { shard, upto, must });
                }
                Obstacle::Mark => {
                    let (shared, segment) = (self.shared.clone(), newest.id);
                    let done = Box::new(move |written: Result<(), JournalError>| {
                        // One that helped nothing is tried again with the next round.
                        let obstacle = shared.group(shard).replica().stands_in_the_way(segment);
                        if written.is_ok() && obstacle != Some(Obstacle::Mark) {
                            shared.work.notify_one();
                        }
                    });
                    if let Some(queue) = self.queue.upgrade() {
                        let _ = queue.send(Task::Mark(done));
                    }
                    break;
                }
            }
        }
        waits
    }

    /// The same from within a rewrite, which may take hours: once a second.
    fn ask_meanwhile(&self) {
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        if asked.is_none_or(|at| at.elapsed() >= RETRY) {
            self.ask_groups(self.shared.config.unsealed_segments);
            // Also where nothing is in the way: that is how it is forgotten.
            self.renew_entries();
            *asked = Some(Instant::now());
        }
    }

    /// Has entries written again that stand in the way for long and are not applied. Nobody waits for it here: this may
    /// be in the middle of a rewrite.
    fn renew_entries(&self) {
        let set = self.shared.files.now();
        let newest = newest_of_too_many(&set, self.shared.config.unsealed_segments);
        let obstacles = newest.map(|live| self.shared.obstacles(live)).unwrap_or_default();
        let mut stuck = self.stuck.lock().unwrap_or_else(PoisonError::into_inner);
        for shard in stuck.look(&self.shared, &obstacles) {
            let Some(queue) = self.queue.upgrade() else { return };
            let shared = self.shared.clone();
            let renewal = async move {
                if renew(&shared, shard, queue).await {
                    shared.work.notify_one();
                }
            };
            self.shared.env.offload.worker("duractor-log-renewal", Box::pin(renewal));
        }
    }

    fn prepare(&self) -> Result<(), JournalError> {
        let mut spares = self.spares.lock().unwrap_or_else(PoisonError::into_inner);
        spares.prepare(&self.shared)
    }

    /// Whether to give up a file that is being made. That takes a while, in which the next segment may be
    /// needed: the writer would have to make it, and all commits would wait.
    fn is_stopped(&self) -> bool {
        let stopped = self.shared.is_stopped();
        if !stopped && self.shared.room.spare.load(Ordering::Acquire) == 0 {
            let mut spares = self.spares.lock().unwrap_or_else(PoisonError::into_inner);
            // An error is kept there, for whoever needs the segment.
            let _ = spares.prepare_for(&self.shared, 0);
        }
        stopped
    }
}

/// The newest full segment that is to be sealed, where more than `allowed` wait.
fn newest_of_too_many(set: &FileSet, allowed: usize) -> Option<&Arc<Live>> {
    let full = set.live.len().saturating_sub(1);
    set.live[..full].get(full.checked_sub(allowed + 1)?)
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.shared.panicked("its maintenance");
        }
        // However it ended: nobody is to wait for it.
        self.shared.sealing_stuck.store(true, Ordering::Release);
        self.shared.sealed_one.notify_one();
    }
}
