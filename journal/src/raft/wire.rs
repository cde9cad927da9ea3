//! The wire encoding of messages between the replicas of a group.
//!
//! ```text
//! frame  = version kind shard:u16 id:u64 body
//! append = seq vote prev commit entry_count { index term kind [len bytes] }*
//! ```
//! Numbers without a stated width are LEB128 varints, and fixed-width numbers are little-endian.
//! The requester chooses `id`, which identifies the stream of an append and its response, or
//! matches a call to its response. An unsolicited response has id 0.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::{
    EntryPayload,
    raft::{AppendEntriesRequest, AppendError, VoteRequest, VoteResponse},
};

use super::{
    digest_wire::{DIGEST, DigestRequest, DigestResponse},
    types::{
        Group, RaftEntry, RaftLogId, RaftMembership, RaftVote, decode_membership,
        encode_membership, from_log_id, put_log_id, put_vote, read_log_id, read_vote, to_log_id,
    },
};

use crate::{
    id::{MAX_SHARDS, ShardId, Term},
    log::format::splits::{put_map, read_map},
    log::format::{
        codec::{Reader, put_bytes, put_varint},
        entry::{LogId, Ops},
    },
    shard_map::ShardMap,
    transport::Priority,
};

/// The newest frame version. Every version from 1 up to this one is read.
pub(crate) const VERSION: u8 = 1;
const HEADER_BYTES: usize = 12;
/// The `id` of an unsolicited response. Calls and streams never use it.
pub(crate) const UNSOLICITED_ID: u64 = 0;

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    /// An append request in a leader's stream.
    Append = 1,
    /// The response to an append request.
    Appended = 2,
    /// Any other request.
    Call = 3,
    /// The response to a call.
    Response = 4,
}

/// The fixed-size header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub kind: Kind,
    pub shard: ShardId,
    pub id: u64,
}

/// Returns a buffer that contains a frame's header, ready for the body to be appended.
pub(crate) fn begin(header: Header, capacity: usize) -> BytesMut {
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + capacity);
    frame.put_u8(VERSION);
    frame.put_u8(header.kind as u8);
    frame.put_u16_le(header.shard.0);
    frame.put_u64_le(header.id);
    frame
}

/// The reason that a frame could not be parsed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    Version(u8),
    Frame,
}

/// Splits a frame into its header and body.
pub(crate) fn parse(frame: Bytes) -> Result<(Header, Bytes), Malformed> {
    if frame.len() < HEADER_BYTES {
        return Err(Malformed::Frame);
    }
    if !(1..=VERSION).contains(&frame[0]) {
        return Err(Malformed::Version(frame[0]));
    }
    let kind = [Kind::Append, Kind::Appended, Kind::Call, Kind::Response]
        .into_iter()
        .find(|kind| *kind as u8 == frame[1])
        .ok_or(Malformed::Frame)?;
    let shard = ShardId(u16::from_le_bytes([frame[2], frame[3]]));
    let mut id = [0; 8];
    id.copy_from_slice(&frame[4..HEADER_BYTES]);
    let header = Header { kind, shard, id: u64::from_le_bytes(id) };
    Ok((header, frame.slice(HEADER_BYTES..)))
}

/// Encodes an append request to a follower.
pub(crate) fn encode_append(
    header: Header,
    seq: u64,
    request: &AppendEntriesRequest<Group>,
) -> Bytes {
    let bytes = |entry: &RaftEntry| match &entry.payload {
        EntryPayload::Normal(ops) => ops.bytes().len() + 24,
        _ => 256,
    };
    let size = 64 + request.entries.iter().map(bytes).sum::<usize>();
    let mut frame = begin(header, size);
    let mut small = Vec::with_capacity(64);
    put_varint(&mut small, seq);
    put_vote(&mut small, &request.vote);
    put_log_id(&mut small, request.prev_log_id.as_ref().map(from_log_id));
    put_log_id(&mut small, request.leader_commit.as_ref().map(from_log_id));
    put_varint(&mut small, request.entries.len() as u64);
    for entry in &request.entries {
        put_varint(&mut small, entry.log_id.index);
        put_varint(&mut small, entry.log_id.leader_id.term);
        match &entry.payload {
            EntryPayload::Blank => small.push(0),
            EntryPayload::Membership(members) => {
                small.push(1);
                put_bytes(&mut small, &encode_membership(members));
            }
            EntryPayload::Normal(ops) => {
                small.push(2);
                put_varint(&mut small, ops.bytes().len() as u64);
                frame.extend_from_slice(&small);
                small.clear();
                frame.extend_from_slice(ops.bytes());
            }
        }
    }
    frame.extend_from_slice(&small);
    frame.freeze()
}

/// Decodes an append request and its sequence number in the leader's stream.
pub(crate) fn decode_append(
    shard: ShardId,
    body: &Bytes,
) -> Option<(u64, AppendEntriesRequest<Group>)> {
    let mut reader = Reader::new(body);
    let seq = reader.varint()?;
    let vote = read_vote(&mut reader)?;
    let prev_log_id = read_log_id(&mut reader)?.map(to_log_id);
    let leader_commit = read_log_id(&mut reader)?.map(to_log_id);
    let mut entries = Vec::new();
    for _ in 0..reader.varint()? {
        let index = reader.index()?;
        let log_id = to_log_id(LogId { index, term: reader.varint()? });
        let payload = match reader.byte()? {
            0 => EntryPayload::Blank,
            1 => EntryPayload::Membership(decode_membership(reader.bytes()?)?),
            2 => EntryPayload::Normal(Ops::parse(shard, body.slice_ref(reader.bytes()?))?),
            _ => return None,
        };
        entries.push(RaftEntry { log_id, payload });
    }
    let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
    (reader.remaining() == 0).then_some((seq, request))
}

/// The result of an append request. `None` means that the follower cannot accept entries now,
/// because its disk is full or its log is busy.
pub(crate) type Appended = Option<Result<Option<RaftLogId>, AppendError<Group>>>;

pub(crate) fn encode_appended(header: Header, seq: u64, result: &Appended) -> Bytes {
    let mut body = Vec::with_capacity(32);
    put_varint(&mut body, seq);
    match result {
        Some(Ok(matching)) => {
            body.push(0);
            put_log_id(&mut body, matching.as_ref().map(from_log_id));
        }
        Some(Err(AppendError::Conflict { log_id: at, hint: _ })) => {
            body.push(1);
            put_log_id(&mut body, Some(from_log_id(at)));
        }
        Some(Err(AppendError::HigherVote(vote))) => {
            body.push(2);
            put_vote(&mut body, vote);
        }
        None => body.push(3),
    }
    finish(header, &body)
}

pub(crate) fn decode_appended(body: &Bytes) -> Option<(u64, Appended)> {
    let mut reader = Reader::new(body);
    let seq = reader.varint()?;
    let result = match reader.byte()? {
        0 => Some(Ok(read_log_id(&mut reader)?.map(to_log_id))),
        1 => {
            let log_id = to_log_id(read_log_id(&mut reader)??);
            Some(Err(AppendError::Conflict { log_id, hint: None }))
        }
        2 => Some(Err(AppendError::HigherVote(read_vote(&mut reader)?))),
        3 => None,
        _ => return None,
    };
    Some((seq, result))
}

pub(crate) fn finish(header: Header, body: &[u8]) -> Bytes {
    let mut frame = begin(header, body.len());
    frame.extend_from_slice(body);
    frame.freeze()
}

/// The entry at which a shard's image is cut, with the epoch and membership at that point.
#[derive(Debug, Clone)]
pub(crate) struct GroupCut {
    pub(crate) at: LogId,
    pub(crate) epoch: Term,
    pub(crate) members: Option<(LogId, Bytes)>,
    /// The shard map, if any shard was split. All members then know this field, which ends the
    /// message.
    pub(crate) map: Option<ShardMap>,
}

fn put_cut(out: &mut Vec<u8>, GroupCut { at, epoch, members, map }: &GroupCut) {
    put_log_id(out, Some(*at));
    put_varint(out, epoch.0);
    put_log_id(out, members.as_ref().map(|(id, _)| *id));
    put_bytes(out, members.as_ref().map_or(&[][..], |(_, bytes)| bytes));
    if let Some(map) = map {
        put_map(out, map);
    }
}

fn read_cut(reader: &mut Reader<'_>, body: &Bytes) -> Option<GroupCut> {
    let at = read_log_id(reader)??;
    let epoch = Term(reader.varint()?);
    let id = read_log_id(reader)?;
    let bytes = body.slice_ref(reader.bytes()?);
    let map = if reader.remaining() > 0 { Some(read_map(reader)?) } else { None };
    Some(GroupCut { at, epoch, members: id.map(|id| (id, bytes)), map })
}

/// A replica's vote, last entry and membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogEnd {
    pub(crate) vote: RaftVote,
    pub(crate) last: Option<RaftLogId>,
    /// The newest membership in the log, committed or not. Empty if it is unknown.
    pub(crate) members: RaftMembership,
}

/// The heartbeat of a sleeping group: its leader's term, and the index of its last entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Beat {
    pub(crate) shard: ShardId,
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// The first byte of [`Call::Beats`] and of its response.
const BEATS: u8 = 30;

/// A request between replicas, other than an append.
#[derive(Debug, Clone)]
pub(crate) enum Call {
    Vote(VoteRequest<Group>),
    PreVote(VoteRequest<Group>),
    /// A leadership transfer: the leader's vote, the target, and the entry that the target must
    /// have first.
    Transfer {
        from: RaftVote,
        to: u64,
        last: Option<RaftLogId>,
    },
    /// Asks how far the receiver's log reaches. Requires protocol version 2.
    LogEnd,
    /// Asks how far the receiver's log reaches before a term. Requires protocol version 7.
    LogEndBefore(u64),
    /// Asks for the index that a follower must apply before a read is linearizable.
    ReadIndex,
    /// Asks a leader to commit a blank entry, and to return its id as a read index. Requires protocol
    /// version 7.
    CommitBlank,
    /// Starts or resumes a checkpoint transfer.
    CheckpointBegin {
        vote: RaftVote,
        cut: GroupCut,
    },
    /// A chunk of the checkpoint that is cut at `at`.
    CheckpointChunk {
        at: LogId,
        bytes: Bytes,
    },
    /// Ends a checkpoint transfer.
    CheckpointEnd {
        vote: RaftVote,
        at: LogId,
    },
    /// Asks for the digest of a range of the shard.
    Digest(DigestRequest),
    /// Asks for the current cut of the shard, to repair the requester's damaged files.
    RepairBegin,
    /// Asks for the chunk after `cursor` of the image that is cut at `at`.
    RepairChunk {
        at: LogId,
        epoch: u64,
        cursor: Bytes,
    },
    /// Asks for the group's membership as far as the receiver knows it.
    Members,
    /// The beats of all sleeping groups that the sender leads and the receiver belongs to. The
    /// header's shard is unused. Requires protocol version 4.
    Beats(Vec<Beat>),
    /// The poll before an early election or, if marked as a transfer, its request for a vote.
    /// Requires protocol version 4.
    EarlyElection(VoteRequest<Group>),
}

impl Call {
    /// Returns whether a body encodes [`Call::Members`], which a node without a replica must
    /// reject.
    pub(crate) fn is_members(body: &[u8]) -> bool {
        body == [9]
    }

    /// Returns whether a body encodes [`Call::Beats`], which is for the node and not for a replica.
    pub(crate) fn is_beats(body: &[u8]) -> bool {
        body.first() == Some(&BEATS)
    }

    /// Returns the priority of the call and its response. The shard is unavailable during a
    /// leadership transfer, so those messages use the data lane, which has the lowest latency.
    pub(crate) fn class(&self) -> Priority {
        match self {
            Call::CheckpointChunk { .. } | Call::RepairChunk { .. } => Priority::Bulk,
            Call::Transfer { .. } | Call::EarlyElection(_) | Call::Beats(_) => Priority::Data,
            Call::Vote(request) if request.leadership_transfer_from.is_some() => Priority::Data,
            _ => Priority::Control,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(32);
        match self {
            Call::Vote(request) => put_vote_request(&mut out, 1, request),
            Call::PreVote(request) => put_vote_request(&mut out, 2, request),
            Call::Transfer { from, to, last } => {
                out.push(3);
                put_vote(&mut out, from);
                put_varint(&mut out, *to);
                put_log_id(&mut out, last.as_ref().map(from_log_id));
            }
            Call::LogEnd => out.push(20),
            Call::LogEndBefore(term) => {
                out.push(21);
                put_varint(&mut out, *term);
            }
            Call::ReadIndex => out.push(4),
            Call::CommitBlank => out.push(22),
            Call::Digest(request) => request.put(&mut out),
            Call::CheckpointBegin { vote, cut } => {
                out.push(5);
                put_vote(&mut out, vote);
                put_cut(&mut out, cut);
            }
            Call::CheckpointChunk { at, bytes } => {
                out.push(6);
                put_log_id(&mut out, Some(*at));
                put_bytes(&mut out, bytes);
            }
            Call::CheckpointEnd { vote, at } => {
                out.push(7);
                put_vote(&mut out, vote);
                put_log_id(&mut out, Some(*at));
            }
            Call::RepairChunk { at, epoch, cursor } => {
                out.push(8);
                put_log_id(&mut out, Some(*at));
                put_varint(&mut out, *epoch);
                put_bytes(&mut out, cursor);
            }
            Call::Members => out.push(9),
            Call::RepairBegin => out.push(10),
            Call::Beats(beats) => {
                out.push(BEATS);
                for Beat { shard, term, index } in beats {
                    [shard.0.into(), *term, *index]
                        .into_iter()
                        .for_each(|n| put_varint(&mut out, n));
                }
            }
            Call::EarlyElection(request) => put_vote_request(&mut out, 31, request),
        }
        out
    }

    pub(crate) fn decode(body: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(body);
        let call = match reader.byte()? {
            1 => Call::Vote(read_vote_request(&mut reader)?),
            2 => Call::PreVote(read_vote_request(&mut reader)?),
            3 => Call::Transfer {
                from: read_vote(&mut reader)?,
                to: reader.varint()?,
                last: read_log_id(&mut reader)?.map(to_log_id),
            },
            20 => Call::LogEnd,
            21 => Call::LogEndBefore(reader.varint()?),
            4 => Call::ReadIndex,
            22 => Call::CommitBlank,
            DIGEST => Call::Digest(DigestRequest::read(&mut reader)?),
            5 => Call::CheckpointBegin {
                vote: read_vote(&mut reader)?,
                cut: read_cut(&mut reader, body)?,
            },
            6 => Call::CheckpointChunk {
                at: read_log_id(&mut reader)??,
                bytes: body.slice_ref(reader.bytes()?),
            },
            7 => Call::CheckpointEnd {
                vote: read_vote(&mut reader)?,
                at: read_log_id(&mut reader)??,
            },
            8 => Call::RepairChunk {
                at: read_log_id(&mut reader)??,
                epoch: reader.varint()?,
                cursor: body.slice_ref(reader.bytes()?),
            },
            9 => Call::Members,
            10 => Call::RepairBegin,
            BEATS => {
                let mut beats = Vec::new();
                while reader.remaining() > 0 && beats.len() < MAX_SHARDS.into() {
                    let shard = ShardId(reader.varint()?.try_into().ok()?);
                    beats.push(Beat { shard, term: reader.varint()?, index: reader.varint()? });
                }
                Call::Beats(beats)
            }
            31 => Call::EarlyElection(read_vote_request(&mut reader)?),
            _ => return None,
        };
        (reader.remaining() == 0).then_some(call)
    }
}

fn put_vote_request(out: &mut Vec<u8>, kind: u8, request: &VoteRequest<Group>) {
    out.push(kind);
    put_vote(out, &request.vote);
    put_log_id(out, request.last_log_id.as_ref().map(from_log_id));
    out.push(u8::from(request.leadership_transfer_from.is_some()));
}

fn read_vote_request(reader: &mut Reader<'_>) -> Option<VoteRequest<Group>> {
    let vote = read_vote(reader)?;
    let mut request = VoteRequest::new(vote, read_log_id(reader)?.map(to_log_id));
    // The message only marks a transfer. `vote_despite_lease` fills in the vote that it replaces.
    request.leadership_transfer_from = (reader.byte()? == 1).then_some(vote);
    Some(request)
}

/// The response to a call.
#[derive(Debug, Clone)]
pub(crate) enum Response {
    Vote(VoteResponse<Group>),
    /// The request was handled or noted.
    Done,
    /// The end of the responder's log.
    LogEnd(LogEnd),
    /// The entry up to which a read must wait.
    ReadIndex(Option<RaftLogId>),
    /// The cursor from which the checkpoint continues.
    Cursor(Bytes),
    /// The checkpoint was accepted, or was rejected because of this vote.
    Installed(RaftVote),
    /// The cut of the shard's image for a repair.
    Cut(GroupCut),
    /// The digest of a range of the shard.
    Digest(DigestResponse),
    /// A chunk for a repair, or `None` at the end.
    Chunk(Option<Bytes>),
    /// The request was rejected, possibly temporarily, for the given reason.
    Rejected(String),
    /// The responder's commit point and the membership as of that entry.
    Members {
        committed: LogId,
        members: Bytes,
    },
    /// Whether each beat was accepted.
    Beats(Vec<bool>),
}

/// The response to a call, or the reason for [rejecting](Response::Rejected) it.
pub(crate) type Handled = Result<Response, Box<dyn std::error::Error + Send + Sync>>;

impl Response {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(32);
        match self {
            Response::Vote(response) => {
                out.push(1);
                put_vote(&mut out, &response.vote);
                put_log_id(&mut out, response.last_log_id.as_ref().map(from_log_id));
                out.push(u8::from(response.vote_granted));
            }
            Response::Done => out.push(2),
            Response::Beats(accepted) => {
                out.push(BEATS);
                out.extend(accepted.iter().copied().map(u8::from));
            }
            Response::LogEnd(LogEnd { vote, last, members }) => {
                out.push(20);
                put_vote(&mut out, vote);
                put_log_id(&mut out, last.as_ref().map(from_log_id));
                put_bytes(&mut out, &encode_membership(members));
            }
            Response::Digest(response) => response.put(&mut out),
            Response::ReadIndex(at) => {
                out.push(3);
                put_log_id(&mut out, at.as_ref().map(from_log_id));
            }
            Response::Cursor(cursor) => {
                out.push(4);
                put_bytes(&mut out, cursor);
            }
            Response::Installed(vote) => {
                out.push(5);
                put_vote(&mut out, vote);
            }
            Response::Chunk(bytes) => {
                out.push(6);
                out.push(u8::from(bytes.is_some()));
                put_bytes(&mut out, bytes.as_deref().unwrap_or_default());
            }
            Response::Rejected(reason) => {
                out.push(7);
                put_bytes(&mut out, reason.as_bytes());
            }
            Response::Members { committed, members } => {
                out.push(8);
                put_log_id(&mut out, Some(*committed));
                put_bytes(&mut out, members);
            }
            Response::Cut(cut) => {
                out.push(9);
                put_cut(&mut out, cut);
            }
        }
        out
    }

    pub(crate) fn decode(body: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(body);
        Some(match reader.byte()? {
            BEATS => Response::Beats(std::iter::from_fn(|| Some(reader.byte()? == 1)).collect()),
            1 => {
                let vote = read_vote(&mut reader)?;
                let last = read_log_id(&mut reader)?.map(to_log_id);
                Response::Vote(VoteResponse::new(vote, last, reader.byte()? == 1))
            }
            2 => Response::Done,
            20 => Response::LogEnd(LogEnd {
                vote: read_vote(&mut reader)?,
                last: read_log_id(&mut reader)?.map(to_log_id),
                members: decode_membership(reader.bytes()?)?,
            }),
            DIGEST => Response::Digest(DigestResponse::read(&mut reader)?),
            3 => Response::ReadIndex(read_log_id(&mut reader)?.map(to_log_id)),
            4 => Response::Cursor(body.slice_ref(reader.bytes()?)),
            5 => Response::Installed(read_vote(&mut reader)?),
            6 => {
                let some = reader.byte()? == 1;
                let bytes = body.slice_ref(reader.bytes()?);
                Response::Chunk(some.then_some(bytes))
            }
            7 => Response::Rejected(reader.text()?.to_owned()),
            8 => Response::Members {
                committed: read_log_id(&mut reader)??,
                members: body.slice_ref(reader.bytes()?),
            },
            9 => Response::Cut(read_cut(&mut reader, body)?),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Position;

    /// An index above 2^48 would alias another entry's positions, so its message is malformed.
    #[test]
    fn index_beyond_position_range_is_rejected() {
        let read = |index| {
            let mut body = vec![8, 3, 7, 1, 0, 0, 1];
            put_varint(&mut body, index);
            body.extend_from_slice(&[3, 0]);
            decode_append(ShardId(0), &body.into())
        };
        assert!(read(Position::MAX_INDEX).is_some() && read(Position::MAX_INDEX + 1).is_none());
    }

    #[test]
    fn log_end_messages_match_golden_bytes() {
        assert_eq!(Call::LogEnd.encode(), [20]);
        assert!(matches!(Call::decode(&Bytes::from_static(&[20])), Some(Call::LogEnd)));

        let end = LogEnd {
            vote: RaftVote::new_committed(3, 7),
            last: Some(to_log_id(LogId { term: 2, index: 300 })),
            members: RaftMembership::new_with_defaults(vec![[7].into()], []),
        };
        let bytes = [20, 3, 7, 1, 0xad, 2, 2, 5, 1, 1, 7, 1, 7];
        assert_eq!(Response::LogEnd(end.clone()).encode(), bytes);
        let decoded = Response::decode(&Bytes::copy_from_slice(&bytes));
        assert!(matches!(decoded, Some(Response::LogEnd(decoded)) if decoded == end));

        let bytes = Bytes::from_static(&[21, 0xad, 2]);
        assert_eq!(Call::LogEndBefore(301).encode(), bytes);
        assert!(matches!(Call::decode(&bytes), Some(Call::LogEndBefore(301))));

        assert_eq!(Call::CommitBlank.encode(), [22]);
        assert!(matches!(Call::decode(&Bytes::from_static(&[22])), Some(Call::CommitBlank)));
    }

    #[test]
    fn membership_messages_match_golden_bytes() {
        assert_eq!(Call::Members.encode(), [9]);
        assert!(matches!(Call::decode(&Bytes::from_static(&[9])), Some(Call::Members)));
        assert!(Call::is_members(&[9]) && !Call::is_members(&Call::ReadIndex.encode()));

        let committed = LogId { term: 3, index: 300 };
        let response =
            Response::Members { committed, members: Bytes::from_static(&[1, 1, 7, 1, 7]) };
        let bytes = [8, 0xad, 2, 3, 5, 1, 1, 7, 1, 7];
        assert_eq!(response.encode(), bytes);
        let decoded = Response::decode(&Bytes::copy_from_slice(&bytes));
        let Some(Response::Members { committed: at, members }) = decoded else {
            panic!("the response did not round-trip");
        };
        assert_eq!((at, &members[..]), (committed, &[1, 1, 7, 1, 7][..]));
    }
}
