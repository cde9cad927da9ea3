//! Golden bytes of the messages between replicas.
//!
//! Nodes of different releases exchange these frames, so the bytes must never change. Each test
//! decodes them, checks some fields, and encodes them again, without constructing openraft's types.

use bytes::Bytes;
use openraft::{EntryPayload, raft::AppendError};

use crate::{
    id::{ShardId, Term},
    log::format::entry::LogId,
    raft::{
        types::{RaftLogId, RaftVote, from_log_id},
        wire::{self, Appended, Call, GroupCut, Header, Kind, Response},
    },
};

/// The committed vote for member 7 in term 3.
const VOTE: &[u8] = b"\x03\x07\x01";
/// The encoding of [`ENTRY`].
const AT: &[u8] = b"\xad\x02\x02";
const ENTRY: LogId = LogId { term: 2, index: 300 };
/// Voters 7 and 8, and learner 9.
const MEMBERS: &[u8] = b"\x01\x02\x07\x08\x03\x07\x08\x09";
/// A cut at [`ENTRY`] in epoch 5, with the [`MEMBERS`] of entry 0.
const CUT: &[u8] = b"\xad\x02\x02\x05\x01\x00\x08\x01\x02\x07\x08\x03\x07\x08\x09";

fn is_vote(vote: &RaftVote) -> bool {
    (vote.leader_id.term, vote.leader_id.voted_for, vote.committed) == (3, 7, true)
}

fn is_entry(id: Option<&RaftLogId>) -> bool {
    id.map(from_log_id) == Some(ENTRY)
}

fn is_cut(cut: &GroupCut) -> bool {
    let members = Some((LogId { term: 0, index: 0 }, Bytes::from_static(MEMBERS)));
    (cut.at, cut.epoch, &cut.members) == (ENTRY, Term(5), &members)
}

/// Returns the frame with this body for shard 4 and id 6, and its parsed header and body.
fn parsed((number, kind): (u8, Kind), body: &[&[u8]]) -> (Bytes, Header, Bytes) {
    let frame =
        Bytes::from([&[1, number, 4, 0, 6, 0, 0, 0, 0, 0, 0, 0][..], &body.concat()].concat());
    let (header, body) = wire::parse(frame.clone()).expect("parses");
    assert_eq!(header, Header { kind, shard: ShardId(4), id: 6 });
    (frame, header, body)
}

#[track_caller]
fn appended(body: &[&[u8]], check: impl Fn(&Appended) -> bool) {
    let (frame, header, body) = parsed((2, Kind::Appended), body);
    let (seq, result) = wire::decode_appended(&body).expect("decodes");
    assert!(seq == 9 && check(&result), "{seq}: {result:?}");
    assert_eq!(wire::encode_appended(header, seq, &result), frame);
}

#[track_caller]
fn call(body: &[&[u8]], check: impl Fn(&Call) -> bool) {
    let (frame, header, body) = parsed((3, Kind::Call), body);
    let call = Call::decode(&body).expect("decodes");
    assert!(check(&call), "{call:?}");
    assert_eq!(wire::finish(header, &call.encode()), frame);
}

#[track_caller]
fn response(body: &[&[u8]], check: impl Fn(&Response) -> bool) {
    let (frame, header, body) = parsed((4, Kind::Response), body);
    let response = Response::decode(&body).expect("decodes");
    assert!(check(&response), "{response:?}");
    assert_eq!(wire::finish(header, &response.encode()), frame);
}

#[test]
fn append_matches_golden_bytes() {
    let batch: &[u8] = b"\0\0\0\0\x1c\0\0\0\0\0\0\0\x01\0\x04\0\0\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\
        \x05order\x01b\x01\x01\xe8\x07\x00\x06placed\x01\x00\x05other";
    let head = [b"\x09", VOTE, AT, b"\x00\x03"].concat();
    let (blank, members, writes) =
        (b"\xad\x02\x03\x00", b"\xae\x02\x03\x01\x08", b"\xaf\x02\x03\x02\x3c");
    let (frame, header, body) =
        parsed((1, Kind::Append), &[&head, blank, members, MEMBERS, writes, batch]);

    let (seq, request) = wire::decode_append(header.shard, &body).expect("decodes");
    assert!(seq == 9 && is_vote(&request.vote) && is_entry(request.prev_log_id.as_ref()));
    assert!(request.leader_commit.is_none());
    let [blank, members, writes] = &request.entries[..] else { panic!("{request:?}") };
    assert_eq!(from_log_id(&blank.log_id), LogId { term: 3, index: 301 });
    assert!(matches!(blank.payload, EntryPayload::Blank));
    let EntryPayload::Membership(members) = &members.payload else { panic!("{members:?}") };
    assert!(members.voter_ids().eq([7, 8]) && members.non_write_voter_ids().eq([9]));
    assert!(matches!(&writes.payload, EntryPayload::Normal(ops) if ops.bytes()[..] == *batch));
    assert_eq!(wire::encode_append(header, seq, &request), frame);
}

#[test]
fn append_responses_match_golden_bytes() {
    appended(&[b"\x09\x00", AT], |r| matches!(r, Some(Ok(at)) if is_entry(at.as_ref())));
    appended(&[b"\x09\x00\x00"], |r| matches!(r, Some(Ok(None))));
    appended(&[b"\x09\x01", AT], |r| matches!(r, Some(Err(AppendError::Conflict { .. }))));
    appended(
        &[b"\x09\x02", VOTE],
        |r| matches!(r, Some(Err(AppendError::HigherVote(vote))) if is_vote(vote)),
    );
    appended(&[b"\x09\x03"], Option::is_none);
}

#[test]
fn calls_match_golden_bytes() {
    call(
        &[b"\x01", VOTE, AT, b"\x01"],
        |c| matches!(c, Call::Vote(r) if is_vote(&r.vote) && r.leadership_transfer_from.is_some()),
    );
    call(
        &[b"\x02", VOTE, AT, b"\x00"],
        |c| matches!(c, Call::PreVote(r) if is_vote(&r.vote) && r.leadership_transfer_from.is_none()),
    );
    call(
        &[b"\x03", VOTE, b"\x08", AT],
        |c| matches!(c, Call::Transfer { from, to: 8, last: Some(_) } if is_vote(from)),
    );
    let beat = wire::Beat { shard: ShardId(4), term: 2, index: 300 };
    call(&[b"\x1e\x04\x02\xac\x02"], |c| matches!(c, Call::Beats(beats) if *beats == [beat]));
    response(&[b"\x1e\x01\x00"], |r| matches!(r, Response::Beats(all) if *all == [true, false]));
    call(
        &[b"\x1f", VOTE, AT, b"\x01"],
        |c| matches!(c, Call::EarlyElection(r) if is_vote(&r.vote) && r.leadership_transfer_from.is_some()),
    );
    call(&[b"\x04"], |c| matches!(c, Call::ReadIndex));
    call(
        &[b"\x05", VOTE, CUT],
        |c| matches!(c, Call::CheckpointBegin { vote, cut } if is_vote(vote) && is_cut(cut)),
    );
    call(
        &[b"\x06", AT, b"\x02xy"],
        |c| matches!(c, Call::CheckpointChunk { at: ENTRY, bytes } if bytes == "xy"),
    );
    call(
        &[b"\x07", VOTE, AT],
        |c| matches!(c, Call::CheckpointEnd { vote, at: ENTRY } if is_vote(vote)),
    );
    call(
        &[b"\x08", AT, b"\x05\x02xy"],
        |c| matches!(c, Call::RepairChunk { at: ENTRY, epoch: 5, cursor } if cursor == "xy"),
    );
    call(&[b"\x09"], |c| matches!(c, Call::Members));
    call(&[b"\x0a"], |c| matches!(c, Call::RepairBegin));
}

#[test]
fn responses_match_golden_bytes() {
    response(
        &[b"\x01", VOTE, AT, b"\x01"],
        |r| matches!(r, Response::Vote(r) if is_vote(&r.vote) && r.vote_granted),
    );
    response(&[b"\x02"], |r| matches!(r, Response::Done));
    response(&[b"\x03", AT], |r| matches!(r, Response::ReadIndex(at) if is_entry(at.as_ref())));
    response(&[b"\x04\x02xy"], |r| matches!(r, Response::Cursor(cursor) if cursor == "xy"));
    response(&[b"\x05", VOTE], |r| matches!(r, Response::Installed(vote) if is_vote(vote)));
    response(&[b"\x06\x01\x02xy"], |r| matches!(r, Response::Chunk(Some(chunk)) if chunk == "xy"));
    response(&[b"\x06\x00\x00"], |r| matches!(r, Response::Chunk(None)));
    response(&[b"\x07\x02no"], |r| matches!(r, Response::Rejected(reason) if reason == "no"));
    response(
        &[b"\x08", AT, b"\x08", MEMBERS],
        |r| matches!(r, Response::Members { committed: ENTRY, members } if members[..] == *MEMBERS),
    );
    response(&[b"\x09", CUT], |r| matches!(r, Response::Cut(cut) if is_cut(cut)));
}
