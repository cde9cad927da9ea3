//! Transferring large values. No step takes long, on the caller's runtime or on a link.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use duractor_journal::{Env, Seq};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};

use super::{
    backend::Target,
    commands::PutChunk,
    error::StoreError,
    event::ChunkEvent,
    state::LargeValue,
    value::{self, CHUNK_BYTES, MAX_VALUE_BYTES, Storable},
};
use crate::{
    codec::{CodecError, event::Event, is_longer_than},
    entity::error::AskError,
    services::query::entity,
    support::task::deadline,
};

/// The number of chunks of one value that are in flight.
const WINDOW: usize = 4;
/// The delay before a rejected chunk is sent again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Encodes a value, on a blocking thread if it is large.
pub(super) async fn encode<T: Storable>(env: Env, value: T) -> Result<Bytes, StoreError> {
    if !is_longer_than(&value, CHUNK_BYTES) {
        return Ok(value::encode(&value)?);
    }
    let encode = move || match is_longer_than(&value, MAX_VALUE_BYTES) {
        true => Err(StoreError::TooLarge),
        false => Ok(value::encode(&value)?),
    };
    env.offload(encode).await.ok_or_else(interrupted::<T>)?
}

/// Decodes a value from its chunks on a blocking thread.
pub(super) async fn decode<T: Storable>(
    env: &Env,
    schema: u16,
    chunks: Vec<Bytes>,
) -> Result<T, StoreError> {
    let decode = move || value::decode(schema, &chunks.concat());
    Ok(env.offload(decode).await.ok_or_else(interrupted::<T>)??)
}

fn interrupted<T: Storable>() -> StoreError {
    let reason = "its serde implementation panicked, or the runtime is shutting down".to_owned();
    CodecError::Encode { name: T::KIND.to_owned(), reason }.into()
}

/// Splits an encoded value.
pub(super) fn split(value: &Bytes) -> Vec<Bytes> {
    value.chunks(CHUNK_BYTES).map(|chunk| value.slice_ref(chunk)).collect()
}

/// Writes the chunks of an upload. They change nothing until a later command commits them.
pub(super) async fn upload(
    target: &Target<'_>,
    upload: u64,
    chunks: Vec<Bytes>,
) -> Result<(), AskError> {
    let put = |(index, data)| put(target, PutChunk { upload, index, data }).boxed();
    let puts: Vec<_> = (0..).zip(chunks).map(put).collect();
    stream::iter(puts).buffer_unordered(WINDOW).try_collect().boxed().await
}

async fn put(target: &Target<'_>, chunk: PutChunk) -> Result<(), AskError> {
    // The semaphore is never closed.
    let _turn = target.backend.shared().chunks.acquire().await;
    let until = deadline(target.timeout);
    loop {
        match target.ask(&chunk).await {
            // The transfer itself may have filled the journal's queue.
            Err(error) if error.is_transient() && Instant::now() < until => {
                sleep(RETRY_DELAY).await
            }
            done => return done,
        }
    }
}

/// Reads the chunks of a value. Returns `None` if some are gone, because the value was replaced.
pub(super) async fn download(
    target: &Target<'_>,
    LargeValue { manifest, span }: LargeValue,
) -> Result<Option<Vec<Bytes>>, AskError> {
    let source = target.backend.source();
    let entity = target.entity.clone();
    let mut records = entity::records(source, entity, (Seq(span.first), false), target.timeout);
    let mut chunks = BTreeMap::new();
    let mut next = span.first;
    while next <= span.last {
        let Some(records) = records.try_next().await? else { return Ok(None) };
        for record in records {
            if next > span.last {
                break;
            }
            if record.seq.0 != next {
                return Ok(None);
            }
            next += 1;
            let event = &record.event;
            if let Ok(mut events) =
                ChunkEvent::decode(&event.name, event.schema_version, &event.payload)
                && let Some(ChunkEvent::Chunk { upload, index, data, .. }) = events.pop()
                && upload == manifest.upload
            {
                chunks.insert(index, data);
            }
        }
    }
    let bytes: u64 = chunks.values().map(|chunk| chunk.len() as u64).sum();
    let is_whole = chunks.keys().copied().eq(0..manifest.chunks) && bytes == manifest.bytes;
    Ok(is_whole.then(|| chunks.into_values().collect()))
}
