//! A connection's socket, which notices a client that has stopped reading.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::connections::{During, Phase, Slot};

/// How long a client may read nothing, and how long once the server stops.
const STALL_TIME: Duration = Duration::from_secs(300);
pub(super) const STALL_TIME_AT_STOP: Duration = Duration::from_secs(1);

pub(super) type Stop = Shared<BoxFuture<'static, ()>>;

pub(super) struct Socket {
    stream: TcpStream,
    slot: Arc<Slot>,
    stop: Stop,
    /// While a write waits, the future that ends the wait.
    stall: Option<(BoxFuture<'static, ()>, During)>,
}

impl Socket {
    pub(super) fn new(stream: TcpStream, slot: Arc<Slot>, stop: Stop) -> Self {
        // Responses are small, so disable Nagle's algorithm.
        let _ = stream.set_nodelay(true);
        // The kernel would otherwise keep megabytes for each client that does not read.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(32 << 10);
        Self { stream, slot, stop, stall: None }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { stream, slot, stop, stall } = self.get_mut();
        if let written @ Poll::Ready(_) = Pin::new(stream).poll_write_vectored(cx, parts) {
            *stall = None;
            return written;
        }
        let (end, _) = stall.get_or_insert_with(|| {
            let stopped = stop.clone().then(|()| sleep(STALL_TIME_AT_STOP));
            (timeout(STALL_TIME, stopped).map(drop).fuse().boxed(), slot.enter(Phase::Blocked))
        });
        end.poll_unpin(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
