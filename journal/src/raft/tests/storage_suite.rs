//! openraft's storage test suite, run against [`Store`] and [`Machine`].
//!
//! The suite does things that the engine never does and that the log rejects: it leaves gaps
//! between entries, purges unapplied entries, and applies entries that differ from those in the log.
//! The store and the state machine therefore get separate logs, and the wrappers here first perform
//! the steps that the engine would have performed. Every result comes from the real implementation.

use std::io;

use futures_util::{Stream, TryStreamExt, stream};
use openraft::{
    LogState, OptionalSend, RaftLogReader, StorageError,
    storage::{EntryResponder, IOFlushed, RaftStateMachine},
    testing::log::{StoreBuilder, Suite},
};

use super::*;
use crate::transport::NoPeers;

pub(super) async fn open_log() -> Arc<NodeLog> {
    let opened = NodeLog::open(log_config(), env(&CrashDisk::default(), 1)).await;
    opened.expect("opens").0
}

fn damage_reporter() -> DamageReporter {
    DamageReporter(mpsc::unbounded_channel().0)
}

pub(super) fn store(log: &GroupLog) -> Store {
    let lease = Arc::new(Lease::new(0, Timing::default()));
    Store::new(log.clone(), Proposals::new(SHARD, Arc::default()), damage_reporter(), lease)
}

async fn append(log: &GroupLog, entries: Vec<Entry>) {
    log.append(entries, Box::new(|result| result.expect("durable")));
    log.flushed().await.expect("durable");
}

/// Appends blank entries of `term` until the next index is `end`.
async fn fill(log: &GroupLog, term: u64, end: u64) {
    let next = log.state().last.map_or(0, |id| id.index + 1);
    let blank = |index| Entry { id: LogId { term, index }, body: Body::Blank };
    append(log, (next..end).map(blank).collect()).await;
}

/// Applies the entries before index `end`.
async fn apply(log: &GroupLog, end: u64) {
    let next = log.state().applied.map_or(0, |id| id.index + 1);
    let entries = log.read(next, end, usize::MAX).await.expect("readable");
    log.apply(&entries).await.expect("applied");
}

struct SuiteStore(Store, GroupLog);

impl RaftLogStorage<Group> for SuiteStore {
    type LogReader = Store;

    async fn get_log_state(&mut self) -> io::Result<LogState<Group>> {
        self.0.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Store {
        self.0.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.0.save_vote(vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Group>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let first = from_log_id(&entries[0].log_id);
        fill(&self.1, first.term, first.index).await;
        self.0.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        self.0.truncate_after(last).await
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        fill(&self.1, upto.leader_id.term, upto.index + 1).await;
        apply(&self.1, upto.index + 1).await;
        self.0.purge(upto).await
    }
}

/// The logs of all state machines that have been built.
#[derive(Clone, Default)]
struct Machines(Arc<Mutex<Vec<GroupLog>>>);

struct SuiteMachine {
    machine: Machine,
    log: GroupLog,
    all: Machines,
}

impl RaftStateMachine<Group> for SuiteMachine {
    type SnapshotData = CheckpointData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        self.machine.applied_state().await
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Group>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let id = from_log_id(&entry.log_id);
            fill(&self.log, id.term, id.index).await;
            apply(&self.log, id.index).await;
            append(&self.log, vec![from_entry(entry.clone())]).await;
            self.machine.apply(stream::iter([Ok((entry, responder))])).await?;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.machine.get_snapshot_builder().await
    }

    /// Transfers the checkpoint in chunks, as the network does, and then installs it.
    async fn install_snapshot(&mut self, meta: &SnapshotMeta, _: CheckpointData) -> io::Result<()> {
        let is_source = |log: &&GroupLog| log.state().applied.map(to_log_id) == meta.last_log_id;
        let source = self.all.0.lock().iter().rfind(is_source).cloned();
        let source = source.expect("a state machine built the checkpoint");
        let cut = checkpoint::cut(&source).expect("entries are applied");
        let mut image = source.image(cut.at, cut.epoch).await.expect("readable");
        let mut receiver = self.log.checkpoint_receiver(cut.at, cut.epoch).expect("begins");
        while let Some(chunk) = image.next_chunk(1 << 10).expect("readable") {
            receiver.take(&chunk).expect("accepted");
        }
        let staged = receiver.finish(cut.members.clone()).expect("complete");
        self.machine.install_snapshot(meta, CheckpointData::staged(cut, staged)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.machine.get_current_snapshot().await
    }
}

type Logs = [Arc<NodeLog>; 2];

impl StoreBuilder<Group, SuiteStore, SuiteMachine, Logs> for Machines {
    async fn build(&self) -> Result<(Logs, SuiteStore, SuiteMachine), StorageError<Group>> {
        let logs = [open_log().await, open_log().await];
        let (entries, log) = (logs[0].group(SHARD), logs[1].group(SHARD));
        self.0.lock().push(log.clone());
        let applier = log.take_over().await;
        let (peers, _) = Peers::new(Arc::new(NoPeers(member(1))), 0);
        let machine = Machine::new(log.clone(), applier, Arc::default(), damage_reporter(), peers);
        let machine = SuiteMachine { machine, log, all: self.clone() };
        Ok((logs, SuiteStore(store(&entries), entries), machine))
    }
}

#[tokio::test(start_paused = true)]
async fn store_passes_openraft_suite() {
    Suite::test_all(Machines::default()).await.expect("the suite passes");
}

/// A closed replication task can still read after a purge, and must get no entries instead of an
/// error.
#[tokio::test(start_paused = true)]
async fn replicating_purged_entries_is_not_a_storage_error() {
    let node = open_log().await;
    let log = node.group(SHARD);
    fill(&log, 1, 10).await;
    apply(&log, 10).await;
    let mut store = store(&log);
    store.purge(to_log_id(LogId { term: 1, index: 5 })).await.expect("purged");
    assert!(store.limited_get_log_entries(5, 8).await.expect("not an error").is_empty());
    assert_eq!(store.limited_get_log_entries(6, 8).await.expect("readable").len(), 2);
}
