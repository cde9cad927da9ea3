//! Fuzz targets for the payloads of frames in log files.

use std::fmt::Debug;

use bytes::Bytes;

use crate::{
    id::{Position, Seq, Term},
    log::{
        format::{
            codec::{
                Decoder, Reader, batch_count, decode_batch_head, decode_delete, decode_request,
                decode_together, encode_batch, encode_delete, encode_together, put_bytes,
            },
            frame::{HEADER_BYTES, Header, Kind},
            label::Outline,
            markers::{
                Begin, decode_applied, decode_begin, decode_carried, encode_applied, encode_carried,
            },
            progress::Progress,
            splits::{put_map, read_map},
        },
        read::requests::read_row,
        segment::{
            event_index::stored::{
                decode_postings, decode_root, decode_table, encode_postings, encode_root,
                encode_table, rows,
            },
            footer::{
                Trailer, decode_entity, decode_order, decode_order_top, decode_page, decode_shards,
                encode_entity, encode_order, encode_order_top, encode_shards,
            },
            request_index,
        },
    },
    raft::types::{decode_membership, decode_vote, encode_vote},
    record::{AppendBatch, EventRecord},
};

/// Fuzzes a log frame's payload. The first byte is the frame kind, and the rest is the payload.
/// After a first byte of 0, the rest is the body of the scrub's progress file.
pub fn log_payload(data: &[u8]) {
    if let [0, body @ ..] = data {
        let mut file = crc32c::crc32c(body).to_le_bytes().to_vec();
        put_bytes(&mut file, body);
        if let Some(read) = Progress::decode(&file, 7) {
            assert_eq!(Progress::decode(&read.encode(7), 7), Some(read));
        }
    }
    if let Some((kind, payload)) = data.split_first()
        && let Some(kind) = Kind::from_u8(*kind)
    {
        read(kind, payload);
    }
}

/// Decodes the payload of a frame of the given kind.
pub(super) fn read(kind: Kind, payload: &[u8]) {
    match kind {
        Kind::Batch => batch(payload),
        Kind::Delete | Kind::Skip => {
            let decode = |payload: &[u8]| {
                let (name, to) = decode_delete(payload)?;
                Some((name.to_id()?, to))
            };
            round_trip(payload, decode, |(entity, to)| encode_delete(entity, *to));
        }
        Kind::Together => round_trip(payload, decode_together, |count| encode_together(*count)),
        Kind::Entry => {
            if let Some(Begin::Membership(members)) = decode_begin(payload) {
                let _ = decode_membership(&members);
            }
        }
        Kind::Vote => {
            round_trip(payload, decode_vote, |vote| {
                [&[0; HEADER_BYTES][..], &encode_vote(vote)[..]].concat()
            });
        }
        Kind::Applied => round_trip(payload, decode_applied, encode_applied),
        Kind::Group => round_trip(payload, decode_carried, encode_carried),
        Kind::Entity => {
            round_trip(payload, decode_entity, |(entity, index)| encode_entity(entity, index));
        }
        Kind::Order => round_trip(payload, decode_order, |places| encode_order(places)),
        Kind::OrderTop => round_trip(payload, decode_order_top, |parts| encode_order_top(parts)),
        Kind::Shards => {
            // A group's state is omitted from the encoding if it is empty, so compare the bytes.
            let encode = |payload: &[u8]| Some(encode_shards(&decode_shards(payload)?));
            if let Some(frame) = encode(payload) {
                assert_eq!(encode(&frame[HEADER_BYTES..]), Some(frame));
            }
        }
        Kind::Trailer => round_trip(payload, Trailer::decode, Trailer::encode),
        Kind::Directory => {
            round_trip(payload, decode_root, |blocks| encode_root(blocks));
            round_trip(payload, decode_table, |pages| encode_table(pages));
            round_trip(payload, request_index::decode_tables, |it| {
                request_index::encode_tables(it)
            });
            drop((decode_page(payload), rows(payload, read_row)));
            let decode = |payload: &[u8]| decode_postings(payload, &(0..=u64::MAX));
            round_trip(payload, decode, |postings| encode_postings(postings));
        }
        Kind::Split => {
            if let Some(map) = read_map(&mut Reader::new(payload)) {
                let mut bytes = Vec::new();
                put_map(&mut bytes, &map);
                assert_eq!(read_map(&mut Reader::new(&bytes)), Some(map));
            }
        }
        Kind::Claim | Kind::Mark | Kind::End | Kind::Key => {}
    }
}

/// Decodes a payload and checks that the value survives a round trip.
fn round_trip<T: Debug + PartialEq>(
    payload: &[u8],
    decode: impl Fn(&[u8]) -> Option<T>,
    encode: impl Fn(&T) -> Vec<u8>,
) {
    if let Some(read) = decode(payload) {
        assert_eq!(decode(&encode(&read)[HEADER_BYTES..]), Some(read));
    }
}

fn records(payload: &[u8]) -> Option<Vec<EventRecord>> {
    let position = Position::new(7, 0);
    let header = Header { position, term: Term(2), ..Header::new(Kind::Batch, payload.len()) };
    let payload = Bytes::copy_from_slice(payload);
    let mut records = Vec::new();
    Decoder::new(None).batch(&header, &payload, |_| true, &mut records)?;
    Some(records)
}

fn batch(payload: &[u8]) {
    let head = decode_batch_head(payload);
    let request = decode_request(payload);
    let count = batch_count(payload);
    let labels = Outline::read(payload).and_then(|outline| outline.labels(&mut Vec::new()));
    let Some(read) = records(payload) else { return };
    assert!(labels.is_some(), "a decodable batch has no labels");
    let (Some(first), Some(last)) = (read.first(), read.last()) else { return };
    // The partial decoders must agree with the full one.
    let head = head.expect("the head of a decodable batch");
    assert_eq!((&head.entity, head.first_seq), (&first.entity, first.seq));
    assert_eq!((head.count, count), (read.len() as u64, Some(read.len() as u32)));
    assert_eq!(request.as_ref(), last.request.as_ref().map(|request| &request.id));
    if first.seq == Seq::ZERO {
        return;
    }
    let batch = AppendBatch {
        entity: first.entity.clone(),
        epoch: first.epoch,
        expected_seq: Seq(first.seq.0 - 1),
        timestamp: first.timestamp,
        request: last.request.clone(),
        events: read.iter().map(|record| record.event.clone()).collect(),
    };
    assert_eq!(records(&encode_batch(&batch)[HEADER_BYTES..]), Some(read));
}
