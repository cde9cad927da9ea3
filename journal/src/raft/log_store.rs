//! openraft's log store: the group's part of the node's log.

use std::{fmt::Debug, io, ops::RangeBounds, sync::Arc};

use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use parking_lot::Mutex;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    lease::Lease,
    propose::Proposals,
    types::{
        Group, RaftEntry, RaftLogId, RaftVote, callback, decode_vote, encode_vote, from_entry,
        from_log_id, to_entry, to_log_id,
    },
};
use crate::{
    error::JournalError,
    id::ShardId,
    log::{
        format::entry::{Body, Entry},
        group_log::GroupLog,
    },
    transport::Member,
};

/// Maximum bytes of entries per read, and therefore per message to a follower.
const READ_BYTES: usize = 1 << 20;

/// An adapter from a group's log to openraft's storage traits.
#[derive(Clone)]
pub(crate) struct Store {
    log: GroupLog,
    proposals: Arc<Proposals>,
    damage_reporter: DamageReporter,
    /// Invalidated by any write that could lead to another leader.
    lease: Arc<Lease>,
    /// The last vote that this engine waited for. It is on disk, as is everything queued before it.
    promised: Option<RaftVote>,
    /// The last vote that this engine saved, which may not be on disk yet. Shared with readers.
    saved: Arc<Mutex<Option<RaftVote>>>,
}

impl Store {
    pub(crate) fn new(
        log: GroupLog,
        proposals: Arc<Proposals>,
        damage_reporter: DamageReporter,
        lease: Arc<Lease>,
    ) -> Self {
        Self { log, proposals, damage_reporter, lease, promised: None, saved: Arc::default() }
    }

    /// Returns whether a vote merely marks an already durable vote as having won its election.
    ///
    /// Such an update may safely be lost in a crash: the vote itself still holds, a restarted
    /// leader does not resume leadership anyway, and no entry of the term reaches the disk before
    /// the vote.
    fn only_commits_durable_vote(&self, vote: &RaftVote) -> bool {
        let promised = self.promised.is_some_and(|promised| promised.leader_id == vote.leader_id);
        // Once a vote is saved, the engine considers everything that it appended earlier to be
        // durable.
        vote.committed && promised && self.log.durable() == self.log.state().last
    }

    fn first_unpurged(&self) -> u64 {
        self.log.state().purged.map_or(0, |id| id.index + 1)
    }

    /// Reads as many of these entries as fit in one message.
    ///
    /// Entries that a failed log never accepted are missing, and this must be an error. Given an
    /// empty result, the engine would assume that they had been applied.
    async fn read(&self, from: u64, to: u64) -> Result<Vec<RaftEntry>, io::Error> {
        let read = self.log.read(from, to, READ_BYTES).await;
        let report = |error: &JournalError| self.damage_reporter.report(self.log.shard(), error);
        let entries = read.inspect_err(report).map_err(to_io)?;
        if entries.is_empty() {
            self.log.check_open().map_err(to_io)?;
        }
        entries.into_iter().map(|entry| to_entry(entry).ok_or_else(|| malformed("entry"))).collect()
    }
}

/// Durably stores a vote for `me` in `term`, while no engine runs. The write is queued at once.
pub(super) fn save_own_vote(
    log: &GroupLog,
    me: Member,
    term: u64,
) -> impl Future<Output = Result<(), JournalError>> {
    let (done, saved) = callback();
    log.save_vote(encode_vote(&RaftVote::new(term, me.to_u64())), done);
    saved
}

pub(crate) fn to_io(error: JournalError) -> io::Error {
    io::Error::other(error)
}

/// A report that reading a shard's files failed.
pub(crate) struct Damage {
    pub(crate) shard: ShardId,
    pub(crate) found: Instant,
    /// `true` for an I/O error, which may be transient, and `false` for corrupt data.
    pub(crate) unreadable: bool,
}

/// A handle for reporting damage, so that the files are replaced.
#[derive(Clone)]
pub(crate) struct DamageReporter(pub(crate) mpsc::UnboundedSender<Damage>);

impl DamageReporter {
    /// Reports `error` if it indicates damage. Call this for every error from reading a shard.
    pub(crate) fn report(&self, shard: ShardId, error: &JournalError) {
        let unreadable = match error {
            JournalError::Corrupt(_) => false,
            JournalError::Read { .. } => true,
            _ => return,
        };
        // Sending fails only if the journal has shut down, and then no repair is needed.
        let _ = self.0.send(Damage { shard, found: Instant::now(), unreadable });
    }
}

pub(super) fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the log contains a malformed {what}"))
}

impl RaftLogReader<Group> for Store {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        let (from, to) = bounds(&range);
        let mut from = from.max(self.first_unpurged());
        let mut all = Vec::new();
        while from < to {
            let entries = self.read(from, to).await?;
            let Some(last) = entries.last() else { break };
            from = last.log_id.index + 1;
            all.extend(entries);
        }
        Ok(all)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        match self.read(start, end).await {
            // Only replication tasks call this, and the engine may purge entries that a closing
            // task is about to read. An error would stop the engine, whereas the task treats an
            // empty result as a heartbeat.
            Err(_) if start < self.first_unpurged() => Ok(Vec::new()),
            read => read,
        }
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        if let Some(saved) = *self.saved.lock() {
            return Ok(Some(saved));
        }
        let vote = self.log.state().vote;
        vote.map(|bytes| decode_vote(&bytes).ok_or_else(|| malformed("vote"))).transpose()
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    use std::ops::Bound::{Excluded, Included, Unbounded};
    let from = match range.start_bound() {
        Included(index) => *index,
        Excluded(index) => index + 1,
        Unbounded => 0,
    };
    let to = match range.end_bound() {
        Included(index) => index + 1,
        Excluded(index) => *index,
        Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogStorage<Group> for Store {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Group>, io::Error> {
        // From here on, the engine treats everything that a previous engine appended as durable.
        self.log.flushed().await.map_err(to_io)?;
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(to_log_id),
            last_log_id: state.last.or(state.purged).map(to_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        self.lease.invalidate();
        let (tx, rx) = oneshot::channel();
        self.log.save_vote(encode_vote(vote), Box::new(move |result| drop(tx.send(result))));
        *self.saved.lock() = Some(*vote);
        if planted!(VoteNotSynced) {
            return Ok(());
        }
        // The engine stalls while it waits, so waiting here would add two fsyncs to a leadership
        // transfer.
        if self.only_commits_durable_vote(vote) {
            return self.log.check_open().map_err(to_io);
        }
        rx.await.map_err(|_| io::Error::other("the log has shut down"))?.map_err(to_io)?;
        self.promised = Some(*vote);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        Ok(self.log.state().applied.map(to_log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Group>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().map(from_entry).collect();
        if entries.iter().any(|entry| matches!(entry.body, Body::Membership(_))) {
            self.lease.invalidate();
        }
        let tags: Vec<(u64, u64)> = entries.iter().filter_map(tag).collect();
        // The entry that creates a group is written in term 0. If its flush is reported after the
        // first election, openraft logs a warning, so wait for that one flush. A current-thread
        // runtime already reports the two in order.
        let may_be_overtaken = entries.last().is_some_and(|entry| entry.id.term == 0)
            && Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread;
        let (flushed, wait) = may_be_overtaken.then(oneshot::channel::<()>).unzip();
        let proposals = self.proposals.clone();
        self.log.append(
            entries,
            Box::new(move |result| {
                if result.is_ok() {
                    tags.into_iter().for_each(|(tag, index)| proposals.durable(tag, index));
                }
                callback.io_completed(result.map_err(to_io));
                drop(flushed);
            }),
        );
        if let Some(wait) = wait {
            let _ = wait.await;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> Result<(), io::Error> {
        self.log.truncate_after(last.as_ref().map(from_log_id));
        Ok(())
    }

    async fn purge(&mut self, upto: RaftLogId) -> Result<(), io::Error> {
        self.log.purge(from_log_id(&upto));
        Ok(())
    }
}

/// Returns the tag and index of an entry whose proposer wants to know when it is locally durable.
fn tag(entry: &Entry) -> Option<(u64, u64)> {
    match &entry.body {
        Body::Ops(ops) if ops.tag() != 0 => Some((ops.tag(), entry.id.index)),
        _ => None,
    }
}
