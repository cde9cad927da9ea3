//! The implementation of [`SnapshotStore`]. One task applies the changes in call order, and
//! consecutive saves share a statement.

mod table;

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use duractor_journal::EntityId;
use duractor_snapshot::{
    Criteria, Keep, MAX_STATE_BYTES, Retention, Saved, Snapshot, SnapshotError, SnapshotStore,
};
use futures_util::{
    FutureExt,
    future::{self, BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use self::table::Table;
use crate::{database::Failure, session::Session};

/// The size of the waiting snapshots from which saves are rejected.
const MAX_QUEUED_BYTES: usize = 256 << 20;
/// The size from which no more saves join a statement.
const GROUP_BYTES: usize = 1 << 20;

type Pending<T> = BoxFuture<'static, Result<T, SnapshotError>>;
type Reply<T> = oneshot::Sender<Result<T, Failure>>;

enum Job {
    Save(Vec<Snapshot>, Retention, Reply<Vec<Saved>>),
    Delete(EntityId, Criteria, Reply<u64>),
    Purge(Keep, Reply<()>),
}

pub(crate) struct PostgresSnapshots {
    table: Arc<Table>,
    /// `None` after the shutdown.
    jobs: Mutex<Option<mpsc::UnboundedSender<Job>>>,
    queued_bytes: Arc<AtomicUsize>,
    finished: Shared<BoxFuture<'static, ()>>,
}

impl PostgresSnapshots {
    pub(crate) fn start(session: Arc<Session>) -> Self {
        let table = Arc::new(Table { session, damaged: 0.into() });
        let (jobs, queue) = mpsc::unbounded_channel();
        let queued_bytes = Arc::<AtomicUsize>::default();
        let task = tokio::spawn(run(table.clone(), queue, queued_bytes.clone()));
        let finished = task.map(drop).boxed().shared();
        Self { table, jobs: Mutex::new(Some(jobs)), queued_bytes, finished }
    }

    fn submit<T: Send + 'static>(&self, job: impl FnOnce(Reply<T>) -> Job) -> Pending<T> {
        let (reply, result) = oneshot::channel();
        if let Some(jobs) = &*self.jobs.lock() {
            // A failure drops `reply`.
            let _ = jobs.send(job(reply));
        }
        Box::pin(async move {
            result.await.map_err(|_| SnapshotError::Closed)?.map_err(|failure| match failure {
                unknown if unknown.is_unknown() => {
                    SnapshotError::FailedUnderWay { cause: unknown.to_string() }
                }
                other => error("writing snapshots to", &other),
            })
        })
    }
}

fn error(doing: &'static str, failure: &Failure) -> SnapshotError {
    SnapshotError::Io { doing, path: "journal.url".into(), message: failure.to_string() }
}

/// Returns the size of snapshots, with an allowance for each one's key and row.
fn size(snapshots: &[Snapshot]) -> usize {
    snapshots.iter().map(|snapshot| 512 + snapshot.state.len()).sum()
}

async fn run(table: Arc<Table>, mut queue: mpsc::UnboundedReceiver<Job>, queued: Arc<AtomicUsize>) {
    let mut next = queue.recv().await;
    // A change stands even if its caller has stopped waiting for the reply.
    while let Some(job) = next.take() {
        match job {
            Job::Delete(entity, criteria, reply) => {
                drop(reply.send(table.session.database.delete(entity, criteria).await))
            }
            Job::Purge(keep, reply) => drop(reply.send(table.purge(keep).await)),
            Job::Save(..) => {
                let mut all = Vec::new();
                let mut replies = Vec::new();
                let mut bytes = 0;
                next = Some(job);
                while let Some(Job::Save(snapshots, retention, reply)) =
                    next.take_if(|job| matches!(job, Job::Save(..)) && bytes < GROUP_BYTES)
                {
                    bytes += size(&snapshots);
                    replies.push((all.len()..all.len() + snapshots.len(), reply));
                    all.extend(snapshots.into_iter().map(|snapshot| (snapshot, retention)));
                    next = queue.try_recv().ok();
                }
                let saved = table.save(all).await;
                queued.fetch_sub(bytes, Relaxed);
                for (range, reply) in replies {
                    let _ = reply
                        .send(saved.as_ref().map(|it| it[range].to_vec()).map_err(Clone::clone));
                }
            }
        }
        if next.is_none() {
            next = queue.recv().await;
        }
    }
    table.session.database.close_idle();
}

impl SnapshotStore for PostgresSnapshots {
    fn save(&self, snapshots: Vec<Snapshot>, retention: Retention) -> Pending<Vec<Saved>> {
        let limit = MAX_STATE_BYTES;
        if let Some(large) = snapshots.iter().find(|it| it.state.len() > limit) {
            let entity = large.entity.clone();
            let bytes = large.state.len();
            return future::err(SnapshotError::TooLarge { entity, bytes, limit }).boxed();
        }
        if let queued_bytes @ MAX_QUEUED_BYTES.. = self.queued_bytes.load(Relaxed) {
            return future::err(SnapshotError::Busy { queued_bytes }).boxed();
        }
        self.submit(|reply| {
            self.queued_bytes.fetch_add(size(&snapshots), Relaxed);
            Job::Save(snapshots, retention, reply)
        })
    }

    fn load(&self, entity: &EntityId, criteria: Criteria) -> Pending<Option<Snapshot>> {
        if self.jobs.lock().is_none() {
            return future::err(SnapshotError::Closed).boxed();
        }
        let (table, entity) = (self.table.clone(), entity.clone());
        Box::pin(async move {
            table.load(&entity, criteria).await.map_err(|it| error("reading a snapshot from", &it))
        })
    }

    fn delete(&self, entity: &EntityId, criteria: Criteria) -> Pending<u64> {
        self.submit(|reply| Job::Delete(entity.clone(), criteria, reply))
    }

    fn purge(&self, keep: Keep) -> Pending<()> {
        self.submit(|reply| Job::Purge(keep, reply))
    }

    fn damaged(&self) -> u64 {
        self.table.damaged.load(Relaxed)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.jobs.lock().take();
        self.finished.clone().boxed()
    }
}
