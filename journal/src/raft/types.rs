//! openraft's type configuration, and conversions between its types and ours.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use bytes::Bytes;
use openraft::{
    EmptyNode, EntryPayload, Membership,
    impls::leader_id_std::{self, LeaderId},
    raft::responder::Responder,
    vote::leader_id_std::CommittedLeaderId,
};
use tokio::sync::oneshot;

use super::{edit::Edit, runtime::Runtime};
use crate::{
    error::JournalError,
    id::Position,
    log::{
        format::{
            codec::{Reader, put_varint},
            entry::{Body, Entry, LogId, Ops},
        },
        group_log::Outcome,
    },
    transport::Member,
};

/// The openraft type configuration of a journal group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group;

impl openraft::RaftTypeConfig for Group {
    type D = Ops;
    type R = Vec<Outcome>;
    type NodeId = u64;
    type Node = EmptyNode;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = Edit;
    type Payload = EntryPayload<Ops, RaftMembership>;
    type Entry = openraft::Entry<CommittedLeaderId<u64>, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Reply<T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type RaftLogId = openraft::alias::LogIdOf<Group>;
pub(crate) type RaftVote = openraft::alias::VoteOf<Group>;
pub(crate) type RaftEntry = openraft::alias::EntryOf<Group>;
pub(crate) type RaftMembership = Membership<u64, EmptyNode>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<Group>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<Group>;

/// A callback that receives the result of a write.
pub(crate) type Callback<T> = Box<dyn FnOnce(Result<T, JournalError>) + Send>;

/// A callback that receives the result of a proposal.
pub(crate) struct Reply<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Reply<T> {
    pub(crate) fn new(done: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(done))
    }
}

impl<T: openraft::OptionalSend + 'static> Responder<Group, T> for Reply<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// Returns a callback for the result of a write, and a future for that result.
pub(crate) fn callback<T: Send + 'static>()
-> (Callback<T>, impl Future<Output = Result<T, JournalError>>) {
    let (done, result) = oneshot::channel();
    let result = async move { result.await.unwrap_or(Err(JournalError::Closed)) };
    (Box::new(move |result| drop(done.send(result))), result)
}

impl fmt::Display for Ops {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} writes", self.count())
    }
}

pub(crate) fn to_log_id(id: LogId) -> RaftLogId {
    RaftLogId { leader_id: CommittedLeaderId::new(id.term), index: id.index }
}

pub(crate) fn from_log_id(id: &RaftLogId) -> LogId {
    LogId { term: id.leader_id.term, index: id.index }
}

pub(crate) fn to_entry(entry: Entry) -> Option<RaftEntry> {
    let payload = match entry.body {
        Body::Blank => EntryPayload::Blank,
        Body::Membership(bytes) => EntryPayload::Membership(decode_membership(&bytes)?),
        Body::Ops(ops) => EntryPayload::Normal(ops),
    };
    Some(RaftEntry { log_id: to_log_id(entry.id), payload })
}

pub(crate) fn from_entry(entry: RaftEntry) -> Entry {
    let body = match entry.payload {
        EntryPayload::Blank => Body::Blank,
        EntryPayload::Membership(members) => Body::Membership(encode_membership(&members)),
        EntryPayload::Normal(ops) => Body::Ops(ops),
    };
    Entry { id: from_log_id(&entry.log_id), body }
}

pub(crate) fn encode_vote(vote: &RaftVote) -> Bytes {
    let mut out = Vec::new();
    put_vote(&mut out, vote);
    out.into()
}

pub(crate) fn put_vote(out: &mut Vec<u8>, vote: &RaftVote) {
    put_varint(out, vote.leader_id.term);
    put_varint(out, vote.leader_id.voted_for);
    out.push(u8::from(vote.committed));
}

pub(crate) fn read_vote(reader: &mut Reader<'_>) -> Option<RaftVote> {
    let leader_id = LeaderId { term: reader.varint()?, voted_for: reader.varint()? };
    Some(RaftVote { leader_id, committed: reader.byte()? == 1 })
}

pub(crate) fn decode_vote(bytes: &[u8]) -> Option<RaftVote> {
    let mut reader = Reader::new(bytes);
    let vote = read_vote(&mut reader)?;
    (reader.remaining() == 0).then_some(vote)
}

pub(crate) fn put_log_id(out: &mut Vec<u8>, id: Option<LogId>) {
    match id {
        Some(id) => {
            put_varint(out, id.index + 1);
            put_varint(out, id.term);
        }
        None => out.push(0),
    }
}

pub(crate) fn read_log_id(reader: &mut Reader<'_>) -> Option<Option<LogId>> {
    Some(match reader.varint()? {
        0 => None,
        // The index is too large to form a position.
        next if next - 1 > Position::MAX_INDEX => return None,
        next => Some(LogId { index: next - 1, term: reader.varint()? }),
    })
}

/// Encodes a group's membership as `configs { voters }* nodes`.
pub(crate) fn encode_membership(members: &RaftMembership) -> Bytes {
    let mut out = Vec::new();
    put_varint(&mut out, members.get_joint_config().len() as u64);
    let nodes = members.nodes().map(|(id, _)| *id).collect();
    for ids in members.get_joint_config().iter().chain([&nodes]) {
        put_varint(&mut out, ids.len() as u64);
        ids.iter().for_each(|id| put_varint(&mut out, *id));
    }
    out.into()
}

pub(crate) fn decode_membership(bytes: &[u8]) -> Option<RaftMembership> {
    let mut reader = Reader::new(bytes);
    let count = reader.varint()?;
    let mut ids =
        || (0..reader.varint()?).map(|_| reader.varint()).collect::<Option<BTreeSet<_>>>();
    let configs = (0..count).map(|_| ids()).collect::<Option<Vec<_>>>()?;
    let nodes: BTreeMap<_, _> = ids()?.into_iter().map(|id| (id, EmptyNode {})).collect();
    if configs.is_empty() {
        return (reader.remaining() == 0).then(Membership::default);
    }
    Membership::new(configs, nodes).ok().filter(|_| reader.remaining() == 0)
}

pub(crate) fn stored_membership(found: &Option<(LogId, Bytes)>) -> Option<StoredMembership> {
    let Some((id, bytes)) = found else { return Some(StoredMembership::default()) };
    Some(StoredMembership::new(Some(to_log_id(*id)), decode_membership(bytes)?))
}

/// Returns the membership in which `me` is the only member.
pub(crate) fn sole_voter(me: Member) -> RaftMembership {
    Membership::new_with_defaults(vec![BTreeSet::from([me.to_u64()])], [])
}

pub(crate) fn members(ids: impl IntoIterator<Item = u64>) -> BTreeSet<Member> {
    ids.into_iter().map(Member::from_u64).collect()
}

/// Returns the openraft configuration. If `elect` is set, the replica may start elections
/// immediately.
pub(crate) fn raft_config(
    timing: super::Timing,
    elect: bool,
) -> Result<Arc<openraft::Config>, String> {
    let config = openraft::Config {
        cluster_name: "duractor".into(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        // Entries hold up to 256 KiB, so more of them per message would delay later messages.
        max_payload_entries: 8,
        // Checkpoints are created when the log requests a purge, not by entry count.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        // Entries are not purged by count either. The engine would target the last applied entry,
        // which under load some follower always lacks, and would never purge anything.
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        install_snapshot_timeout: 3_600_000,
        // Per-entry timing data. This build of the engine records none, but would otherwise reserve
        // 144 KiB for it.
        log_stage_capacity: Some(1),
        enable_pre_vote: Some(true),
        enable_elect: elect,
        // A restarted leader would otherwise start an election regardless of `enable_elect`, before
        // it has recovered.
        enable_leader_restore: Some(false),
        // A follower that has lost acknowledged entries (see `behind.rs`) is caught up from its
        // current position. Otherwise the later entries would be resent indefinitely, or the engine
        // would panic.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| error.to_string())
}
