//! Writing the streams of a tiered file. The methods block while too many objects are in flight.
//!
//! A reader in commit order jumps around in its shard's stream, so all of that stream must fit in
//! the cache. Batches beyond that size get a second copy, in a *stripe* that is sorted by position.
//! The commit order refers to the copy, and a reader then needs one object of each stripe.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;

use super::{
    claims::Lease,
    link::{Key, unavailable},
    objects::{COPIES, INDEX, Streams, address, copy_out, locate, stream_of},
};
use crate::{
    id::ShardId,
    log::format::frame::{Header, stamp},
    tier::Pending,
};

const MAX_IN_FLIGHT: usize = 8;
const MAX_STRIPE_BYTES: u64 = 32 << 20;

#[derive(Default)]
struct Stream {
    /// The bytes that do not fill an object yet.
    tail: Vec<u8>,
    sent: u64,
}

pub(crate) struct Upload {
    lease: Arc<Lease>,
    /// Whether the file is claimed, and the store has not confirmed all of its objects yet.
    is_open: bool,
    object_bytes: u64,
    /// The length of a shard's stream from which its batches are copied.
    copy_from: u64,
    streams: BTreeMap<u64, Stream>,
    in_flight: VecDeque<(Key, Bytes, Pending<()>)>,
    /// The frames of the stripe, and each one's header, range and number within its shard.
    stripe: Vec<u8>,
    copies: Vec<(Header, Range<usize>, usize)>,
}

impl Upload {
    /// Starts a file of about `file_bytes`, in a log with this many shards.
    pub(crate) fn new(lease: Arc<Lease>, shards: u16, file_bytes: u64) -> Self {
        let link = &lease.claims.link;
        Self {
            is_open: false,
            object_bytes: link.object_bytes(file_bytes),
            copy_from: link.cache_bytes / 3 / u64::from(shards.max(1)),
            streams: BTreeMap::new(),
            in_flight: VecDeque::new(),
            stripe: Vec::new(),
            copies: Vec::new(),
            lease,
        }
    }

    fn length(&self, stream: u64) -> u64 {
        self.streams.get(&stream).map_or(0, |it| it.sent + it.tail.len() as u64)
    }

    /// Returns the offset of the next index frame.
    pub(crate) fn index_end(&self) -> u64 {
        address(INDEX, self.length(INDEX))
    }

    /// Appends an index frame, and returns its offset.
    pub(crate) fn index(&mut self, header: Header, frame: &[u8]) -> io::Result<u64> {
        self.push(INDEX, header, frame)
    }

    /// Appends a batch, and returns its offset. `number` identifies it in
    /// [`end_stripe`](Self::end_stripe).
    pub(crate) fn batch(&mut self, header: Header, frame: &[u8], number: usize) -> io::Result<u64> {
        let stream = stream_of(header.shard);
        if self.length(stream) >= self.copy_from {
            let start = self.stripe.len();
            self.stripe.extend_from_slice(frame);
            self.copies.push((header, start..self.stripe.len(), number));
        }
        self.push(stream, header, frame)
    }

    pub(crate) fn is_stripe_full(&self) -> bool {
        self.stripe.len() as u64 >= MAX_STRIPE_BYTES.min(self.lease.claims.link.cache_bytes / 8)
    }

    /// Writes the stripe, and reports the shard, the number and the offset of each copy.
    pub(crate) fn end_stripe(
        &mut self,
        mut copied: impl FnMut(ShardId, usize, u64),
    ) -> io::Result<()> {
        let stripe = std::mem::take(&mut self.stripe);
        self.copies.sort_unstable_by_key(|(header, ..)| (header.shard, header.position));
        for (header, range, number) in std::mem::take(&mut self.copies) {
            copied(header.shard, number, self.push(COPIES, header, &stripe[range])?);
        }
        Ok(())
    }

    fn push(&mut self, stream: u64, header: Header, frame: &[u8]) -> io::Result<u64> {
        let at = address(stream, self.length(stream));
        if locate(at + frame.len() as u64).is_none_or(|(end, _)| end != stream) {
            return Err(io::Error::other(unavailable("a shard has over 1 TiB in one file")));
        }
        let tail = &mut self.streams.entry(stream).or_default().tail;
        let start = tail.len();
        tail.extend_from_slice(frame);
        stamp(&mut tail[start..], self.lease.salt, at, header);
        let whole = tail.len() - tail.len() % self.object_bytes as usize;
        if whole > 0 {
            self.send(stream, whole)?;
        }
        Ok(at)
    }

    /// Sends the first `bytes` of a stream's tail.
    fn send(&mut self, stream: u64, bytes: usize) -> io::Result<()> {
        let claims = self.lease.claims.clone();
        let store = claims.link.usable().map_err(io::Error::other)?;
        if !std::mem::replace(&mut self.is_open, true) {
            claims.publish(store).map_err(io::Error::other)?;
        }
        let Stream { tail, sent } = self.streams.entry(stream).or_default();
        let rest = tail.split_off(bytes);
        let all = Bytes::from(std::mem::replace(tail, rest));
        let first = std::mem::replace(sent, *sent + bytes as u64) / self.object_bytes;
        for (object, number) in all.chunks(self.object_bytes as usize).zip(first..) {
            self.wait_until(MAX_IN_FLIGHT - 1)?;
            let key = (self.lease.salt, stream, number);
            let object = all.slice_ref(object);
            let pending = store.put(claims.link.name(key), object.clone(), true);
            self.in_flight.push_back((key, object, pending));
        }
        Ok(())
    }

    fn wait_until(&mut self, in_flight: usize) -> io::Result<()> {
        let link = &self.lease.claims.link;
        while self.in_flight.len() > in_flight
            && let Some((_, object, pending)) = self.in_flight.pop_front()
        {
            pending().map_err(|error| io::Error::other(link.fail_writes(error)))?;
            link.uploaded.fetch_add(object.len() as u64, Relaxed);
        }
        Ok(())
    }

    /// Reads back a part of the index.
    pub(crate) fn read_index(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let link = &self.lease.claims.link;
        let Stream { tail, sent } = self.streams.get(&INDEX).ok_or(io::ErrorKind::UnexpectedEof)?;
        let (early, late) = buf.split_at_mut(buf.len().min(sent.saturating_sub(offset) as usize));
        let recent = tail.get(offset.saturating_sub(*sent) as usize..).unwrap_or_default();
        late.copy_from_slice(recent.get(..late.len()).ok_or(io::ErrorKind::UnexpectedEof)?);
        let object = |number| {
            let key = (self.lease.salt, INDEX, number);
            let in_flight = self.in_flight.iter().find(|it| it.0 == key);
            if let Some(object) = in_flight.map(|it| it.1.clone()).or_else(|| link.cached(key)) {
                return Ok(Some(object));
            }
            let object = link.download(key)?.map_err(unavailable)?;
            link.remember(key, object.clone());
            Ok(Some(object))
        };
        copy_out((offset, self.object_bytes), early, object).map(drop)
    }

    /// Sends the rest, and waits until every object has been verified.
    pub(crate) fn finish(mut self) -> io::Result<Streams> {
        for (stream, bytes) in
            Vec::from_iter(self.streams.iter().map(|(n, it)| (*n, it.tail.len())))
        {
            self.send(stream, bytes)?;
        }
        self.wait_until(0)?;
        self.is_open = false;
        let lengths = self.streams.iter().map(|(stream, it)| (*stream, it.sent)).collect();
        Ok(Streams { object_bytes: self.object_bytes, lengths })
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if self.is_open {
            self.lease.claims.abandon_upload();
        }
    }
}
