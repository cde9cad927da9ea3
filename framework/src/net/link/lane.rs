//! Lanes: dedicated connections for the frames of one priority class, read and written without
//! actors.

use std::{collections::VecDeque, io, sync::Arc};

use bytes::Bytes;
use duractor_journal::transport::Priority;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf};

use super::{
    connection::Wire,
    lane_codec::{BUFFER_BYTES, Decoder, Encoder, MAX_COPY_BYTES},
    peer::{LaneQueue, Link},
    wire::{Head, Kind, RECORD_HEAD},
};
use crate::support::task::spawn;

/// Starts a lane's reader and writer tasks. They end with the link, and the link ends with them.
pub(crate) fn start(link: &Arc<Link>, class: Priority, wire: Wire, compress: bool) {
    let (read, wire) = tokio::io::split(wire);
    let write = Encoder { wire, compress, traffic: link.traffic.clone() };
    let (reader, writer) = (link.clone(), link.clone());
    let (read_ends, write_ends) = (CloseOnDrop(link.clone()), CloseOnDrop(link.clone()));
    let reading = spawn(Box::pin(async move {
        let _ends = read_ends;
        let reason = match receive(&reader, class, read).await {
            Ok(()) => "a lane's connection was closed",
            Err(_) => "a lane's connection failed",
        };
        reader.close(reason);
    }));
    let writing = spawn(Box::pin(async move {
        let _ends = write_ends;
        if transmit(queue(&writer, class), class, write).await.is_err() {
            writer.close("a lane's connection failed");
        }
    }));
    link.own_task(reading.abort_handle());
    link.own_task(writing.abort_handle());
}

/// A guard that closes the link when a lane's task ends for any reason, including a panic in a
/// receiver.
struct CloseOnDrop(Arc<Link>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close("a lane's task failed");
    }
}

fn queue(link: &Link, class: Priority) -> &LaneQueue {
    if class == Priority::Bulk { &link.bulk } else { &link.data }
}

async fn transmit(queue: &LaneQueue, class: Priority, mut out: Encoder) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    let mut batch: VecDeque<(u8, Bytes)> = VecDeque::new();
    loop {
        std::mem::swap(&mut batch, &mut *queue.frames.lock());
        if batch.is_empty() {
            queue.more.notified().await;
            continue;
        }
        for (channel, frame) in batch.drain(..) {
            let head = Head { kind: Kind::Frame(class), channel, length: frame.len() };
            buffer.extend_from_slice(&head.encode());
            if frame.len() > MAX_COPY_BYTES {
                out.write_parts([&buffer, &frame]).await?;
                buffer.clear();
                continue;
            }
            buffer.extend_from_slice(&frame);
            if buffer.len() > BUFFER_BYTES - MAX_COPY_BYTES - RECORD_HEAD {
                out.write_records(&buffer).await?;
                buffer.clear();
            }
        }
        out.write_records(&buffer).await?;
        buffer.clear();
        out.wire.flush().await?;
    }
}

async fn receive(link: &Link, class: Priority, mut wire: ReadHalf<Wire>) -> io::Result<()> {
    let mut decoder = Decoder::default();
    loop {
        while let Some((head, frame)) = decoder.next(link.max_frame_bytes)? {
            if matches!(head.kind, Kind::Unknown(_)) {
                continue;
            }
            if head.kind != Kind::Frame(class) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            if !link.lane_frame(class, head.channel, frame) {
                return Ok(());
            }
        }
        match wire.read_buf(&mut decoder.received).await? {
            0 => return Ok(()),
            bytes => link.traffic.received(bytes),
        }
        link.heartbeat.saw_activity();
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::net::link::lane_codec::next_record;

    #[test]
    fn records_are_reassembled_from_fragments() {
        let mut bytes = Vec::new();
        for length in [0_usize, 1, 70_000] {
            let head = Head { kind: Kind::Frame(Priority::Bulk), channel: 3, length };
            bytes.extend_from_slice(&head.encode());
            bytes.extend(std::iter::repeat_n(7, length));
        }
        let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
        for chunk in bytes.chunks(5) {
            buffer.extend_from_slice(chunk);
            while let Some((head, frame)) = next_record(&mut buffer, 70_000).unwrap() {
                assert_eq!((head.channel, head.length), (3, frame.len()));
                found.push(frame.len());
            }
        }
        assert_eq!(found, [0, 1, 70_000]);
        buffer.extend_from_slice(&bytes);
        assert!((0..3).any(|_| next_record(&mut buffer, 69_999).is_err()), "too long");
    }

    /// The buffer grows with the bytes received, not with the length in a record's header.
    #[test]
    fn claimed_length_does_not_allocate() {
        let head = Head { kind: Kind::Frame(Priority::Bulk), channel: 3, length: 64 << 20 };
        let mut buffer = BytesMut::from(&head.encode()[..]);
        assert!(next_record(&mut buffer, 64 << 20).is_ok_and(|found| found.is_none()));
        assert!(buffer.capacity() <= 2 * BUFFER_BYTES, "{} bytes", buffer.capacity());
    }

    /// Small frames are copied, so a cached entry does not keep a 64 KiB read buffer alive.
    #[test]
    fn small_frame_does_not_retain_buffer() {
        let head = Head { kind: Kind::Frame(Priority::Data), channel: 1, length: 5 };
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        buffer.extend_from_slice(&head.encode());
        buffer.extend_from_slice(b"event");
        let (_, kept) = next_record(&mut buffer, 5).unwrap().unwrap();
        assert!(buffer.try_reclaim(BUFFER_BYTES), "the buffer is still referenced");
        assert_eq!(kept, &b"event"[..]);
    }
}
