//! Fuzz targets for messages between the replicas of a group.

use std::fmt::Debug;

use bytes::Bytes;

use crate::{
    id::{Position, ShardId},
    log::{
        format::{
            chunk::{Chunk, Cut, ImageCursor},
            entry::{Body, LogId, Ops},
        },
        probe::ProbeCut,
    },
    raft::{
        types::{decode_membership, encode_membership, from_entry},
        wire::{
            Call, Header, Kind, Response, decode_append, decode_appended, encode_append,
            encode_appended, finish, parse,
        },
    },
};

/// Fuzzes a frame exchanged between the replicas of a group.
pub fn group_message(data: &[u8]) {
    let Ok((header, body)) = parse(Bytes::copy_from_slice(data)) else { return };
    match header.kind {
        Kind::Append => append(header, &body),
        Kind::Appended => {
            round_trip(&body, decode_appended, |(seq, result)| {
                encode_appended(header, *seq, result)
            });
        }
        Kind::Call => {
            let call = round_trip(&body, Call::decode, |call| finish(header, &call.encode()));
            if let Some(Call::CheckpointBegin { cut, .. }) = call
                && let Some((_, members)) = cut.members
            {
                membership(&members);
            }
            assert!(!Call::is_members(&body) || matches!(Call::decode(&body), Some(Call::Members)));
        }
        Kind::Response => {
            let response =
                round_trip(&body, Response::decode, |response| finish(header, &response.encode()));
            if let Some(Response::Members { members, .. }) = response {
                membership(&members);
            }
        }
    }
}

/// Decodes a frame's body and checks that the value survives a round trip.
fn round_trip<T: Debug>(
    body: &Bytes,
    decode: impl Fn(&Bytes) -> Option<T>,
    encode: impl Fn(&T) -> Bytes,
) -> Option<T> {
    let read = decode(body)?;
    let frame = encode(&read);
    let (_, body) = parse(frame.clone()).expect("a frame that was just encoded");
    let back = decode(&body).expect("a body that was just encoded");
    assert_eq!(encode(&back), frame, "{read:?} became {back:?}");
    Some(read)
}

fn append(header: Header, body: &Bytes) {
    let decode = |body: &Bytes| decode_append(header.shard, body);
    let read = round_trip(body, decode, |(seq, request)| encode_append(header, *seq, request));
    let Some((_, request)) = read else { return };
    for entry in request.entries {
        let entry = from_entry(entry);
        // The entry is stored at a position derived from its index.
        assert!(entry.id.index <= Position::MAX_INDEX, "{:?} cannot be stored", entry.id);
        match &entry.body {
            Body::Blank => {}
            Body::Membership(members) => membership(members),
            Body::Ops(ops) => writes(ops),
        }
    }
}

fn writes(ops: &Ops) {
    let found = ops.iter().inspect(|op| super::payloads::read(op.header.kind, &op.payload)).count();
    assert_eq!(found as u32, ops.count());
}

fn membership(bytes: &[u8]) {
    if let Some(members) = decode_membership(bytes) {
        assert_eq!(decode_membership(&encode_membership(&members)), Some(members));
    }
}

/// Fuzzes a checkpoint chunk received from another node. `data` is the part after the checksum.
/// Returns the chunk with its checksum, and the checkpoint that it belongs to.
#[must_use]
pub fn checkpoint_chunk(data: &[u8]) -> Option<(Vec<u8>, ShardId, ProbeCut)> {
    let bytes = [&crc32c::crc32c(data).to_le_bytes()[..], data].concat();
    let mut chunk = Chunk::read(&bytes).ok()?;
    assert_eq!(ImageCursor::decode(&chunk.from.encode()).as_ref(), Some(&chunk.from));
    while let Ok(Some(_)) = chunk.next() {}
    let Cut { shard, at: LogId { term, index }, epoch } = chunk.cut;
    Some((bytes, shard, ProbeCut { term, index, epoch }))
}
