//! Requesting a stream's messages from its leader, without a consumer.
//!
//! The server passes on any bytes in a subject or a header, and the client closes its connection at
//! those that it cannot parse. These requests get JSON instead, so they can read every message.

use async_nats::jetstream::{ErrorCode, response::Response, stream::RawMessage};
use bytes::Bytes;
use data_encoding::BASE64;
use duractor::{
    Timestamp,
    broker::{BrokerError, Record},
};
use serde::{Deserialize, Serialize};

use super::connection::{Connection, unavailable};
use crate::subject;

#[derive(Serialize)]
struct Request {
    seq: u64,
    next_by_subj: &'static str,
}

#[derive(Deserialize)]
struct Reply {
    message: RawMessage,
}

pub(super) struct Found {
    pub(super) record: Record,
    /// Whether a consumer could not have received the message.
    pub(super) is_unparsable: bool,
}

/// Returns the first message at or after an offset.
pub(super) async fn get(
    connection: &Connection,
    stream: &str,
    seq: u64,
) -> Result<Option<Found>, BrokerError> {
    let request = Request { seq, next_by_subj: ">" };
    let reply = connection.jetstream.request(format!("STREAM.MSG.GET.{stream}"), &request);
    let message = match connection.call(("STREAM.MSG.GET", stream), reply).await? {
        Ok(Response::Ok(Reply { message })) => message,
        Ok(Response::Err { error }) if error.error_code() == ErrorCode::NO_MESSAGE_FOUND => {
            return Ok(None);
        }
        Ok(Response::Err { error }) => return Err(unavailable(error)),
        Err(error) => return Err(unavailable(error)),
    };
    let decode = |text: &str| BASE64.decode(text.as_bytes()).map_err(unavailable);
    let (payload, time) = (decode(&message.payload)?.into(), message.time.unix_timestamp_nanos());
    let mut record = record(message.sequence, &message.subject, payload, time);
    let is_odd = |it: char| it.is_whitespace() || it == char::REPLACEMENT_CHARACTER;
    let mut is_unparsable = message.subject.contains(is_odd);
    let headers = decode(message.headers.as_deref().unwrap_or_default())?;
    for header in subject::headers(&headers) {
        is_unparsable |= header.is_none_or(|(name, value)| {
            name.parse::<async_nats::HeaderName>().is_err() || str::from_utf8(value).is_err()
        });
        record.headers.extend(header.map(|it| (it.0.to_owned(), Bytes::copy_from_slice(it.1))));
    }
    Ok(Some(Found { record, is_unparsable }))
}

/// Returns a record without headers. `time` is in nanoseconds.
pub(super) fn record(offset: u64, subject: &str, payload: Bytes, time: i128) -> Record {
    let mut record = Record::default();
    (record.offset, record.key) = (offset, subject::key(subject));
    record.value = Some(payload).filter(|it| !it.is_empty());
    record.timestamp = Timestamp((time / 1_000_000) as u64);
    record
}
