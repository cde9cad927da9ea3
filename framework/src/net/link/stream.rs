//! The session's connection, adapted for ractor_cluster. It reports activity, is cut off when the
//! link closes, and is rate-limited if the peer is a client.

use std::{
    io,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};

use ractor_cluster::{BoxRead, BoxWrite, ClusterBidiStream};
use tokio::{
    io::{AsyncRead, AsyncWrite, BufReader, ReadBuf, ReadHalf, WriteHalf},
    time::{Instant, Sleep, sleep_until},
};

use super::{
    connection::{Gate, Wire},
    peer::Link,
    peer_identity::is_client,
};

/// The size of the read buffer, which one system call can fill.
const READ_BUFFER: usize = 64 << 10;

/// The limit on a client's session, in bytes per second and per message. A client sends only
/// heartbeats and acknowledgements, at 70 bytes per half megabyte received. All sessions feed one
/// gateway, so an unthrottled client would delay the votes and heartbeats of members.
pub(crate) const CLIENT_BYTES: u64 = 256 << 10;
const SECOND: Duration = Duration::from_secs(1);

/// The session's connection, adapted for ractor_cluster.
pub(crate) struct SessionStream {
    pub(crate) wire: Wire,
    pub(crate) link: Arc<Link>,
}

impl ClusterBidiStream for SessionStream {
    fn split(self: Box<Self>) -> (BoxRead, BoxWrite) {
        let (read, write) = tokio::io::split(self.wire);
        let link = Arc::downgrade(&self.link);
        let gate = self.link.gate.clone();
        let limiter = is_client(self.link.peer).then(RateLimiter::new);
        let read = SessionRead {
            inner: BufReader::with_capacity(READ_BUFFER, read),
            gate: gate.clone(),
            link: link.clone(),
            limiter,
        };
        (Box::new(read), Box::new(SessionWrite { inner: write, gate, link }))
    }

    fn peer_label(&self) -> Option<String> {
        Some(self.link.peer.to_string())
    }
}

/// A rate limiter for reads from a client. It allows a burst of one second's worth.
struct RateLimiter {
    /// When the bytes read so far would have arrived at the allowed rate.
    due: Instant,
    pause: Option<Pin<Box<Sleep>>>,
}

impl RateLimiter {
    fn new() -> Self {
        Self { due: Instant::now(), pause: None }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        Poll::Ready(())
    }

    fn count(&mut self, bytes: usize) {
        let now = Instant::now();
        let takes = Duration::from_micros(bytes as u64 * 1_000_000 / CLIENT_BYTES);
        self.due = self.due.max(now) + takes;
        if self.due > now + SECOND {
            self.pause = Some(Box::pin(sleep_until(self.due - SECOND)));
        }
    }
}

struct SessionRead {
    inner: BufReader<ReadHalf<Wire>>,
    gate: Arc<Gate>,
    link: Weak<Link>,
    /// Set only if the peer is a client.
    limiter: Option<RateLimiter>,
}

impl AsyncRead for SessionRead {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.gate.closed_to_reader(context) {
            return Poll::Ready(Ok(()));
        }
        if let Some(limiter) = &mut self.limiter {
            ready!(limiter.poll(context));
        }
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.inner).poll_read(context, buffer);
        if polled.is_ready()
            && let Some(link) = self.link.upgrade()
        {
            link.heartbeat.saw_activity();
        }
        if let Some(limiter) = &mut self.limiter {
            limiter.count(buffer.filled().len() - before);
        }
        polled
    }
}

struct SessionWrite {
    inner: WriteHalf<Wire>,
    gate: Arc<Gate>,
    link: Weak<Link>,
}

impl SessionWrite {
    /// Returns an error if the connection has been closed.
    fn check(&self, context: &Context<'_>) -> io::Result<()> {
        if self.gate.closed_to_writer(context) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        Ok(())
    }
}

impl AsyncWrite for SessionWrite {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check(context)?;
        let polled = Pin::new(&mut self.inner).poll_flush(context);
        // The session's writer flushes once it has written everything, so the next control frame
        // can be sent.
        if polled.is_ready()
            && let Some(link) = self.link.upgrade()
        {
            link.flushed();
        }
        polled
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
