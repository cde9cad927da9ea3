//! TLS and plain connections, the peer's certified identity, and closing a connection that other
//! tasks use.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::Context,
    time::Duration,
};

use futures_util::task::AtomicWaker;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{
    peer_identity::Certified,
    rejection::{ConnectionRejectReason as Reason, Rejection},
    renewal::Credentials,
    tls::Tls,
    wire::classify_io_error,
};

/// A TLS connection, or a plain TCP one if links are insecure.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

pub(crate) type Wire = Box<dyn Duplex>;

/// A connection and the identity in the peer's certificate.
pub(crate) struct Secured {
    pub(crate) wire: Wire,
    pub(crate) certified: Option<Certified>,
    pub(crate) insecure: bool,
    pub(crate) credentials: Option<Credentials>,
}

impl Secured {
    /// Wraps a connection of insecure links.
    pub(crate) fn plain(wire: Wire) -> Self {
        Self { wire, certified: None, insecure: true, credentials: None }
    }
}

/// A switch that closes a connection while other tasks read and write it.
#[derive(Default)]
pub(crate) struct Gate {
    closed: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Gate {
    /// Closes the connection. The reader then sees end of file, and the writer an error.
    pub(crate) fn close(&self) {
        self.closed.store(true, SeqCst);
        self.reader.wake();
        self.writer.wake();
    }

    /// Returns whether the connection is closed, and registers the reader to be woken when it
    /// closes.
    pub(crate) fn closed_to_reader(&self, context: &Context<'_>) -> bool {
        self.reader.register(context.waker());
        self.closed.load(SeqCst)
    }

    /// Returns whether the connection is closed, and registers the writer to be woken when it
    /// closes.
    pub(crate) fn closed_to_writer(&self, context: &Context<'_>) -> bool {
        self.writer.register(context.waker());
        self.closed.load(SeqCst)
    }
}

/// The idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
/// The interval between TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Enables TCP keepalive, so that the OS closes a connection that dies silently, such as one
/// dropped by a firewall. Heartbeats cover only the session's connection.
fn enable_keepalive(stream: &TcpStream, silence_ms: u64) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL),
    )?;
    // A paused peer accepts no data either, so allow it as long as it may be silent. The OS does
    // not accept arbitrarily large timeouts.
    let user_timeout = Duration::from_millis(silence_ms.clamp(10_000, 3_600_000));
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(user_timeout))?;
    #[cfg(not(target_os = "linux"))]
    let _ = user_timeout;
    Ok(())
}

/// Performs the TLS handshake on a new connection, unless links are insecure. `silence_ms` is how
/// long the peer may be silent.
pub(crate) async fn secure(
    stream: TcpStream,
    tls: Option<Arc<Tls>>,
    silence_ms: u64,
    dials: bool,
) -> Result<Secured, Rejection> {
    stream.set_nodelay(true).map_err(classify_io_error)?;
    enable_keepalive(&stream, silence_ms).map_err(classify_io_error)?;
    let Some(tls) = tls else {
        return Ok(Secured::plain(Box::new(stream)));
    };
    let (wire, credentials): (Wire, _) = if dials {
        let name = ServerName::try_from("node.duractor.invalid")
            .map_err(|error| Rejection::new(Reason::Tls, error))?;
        let connector = TlsConnector::from(tls.client.clone());
        let stream = connector.connect(name, stream).await.map_err(classify_io_error)?;
        let credentials = Credentials::of(stream.get_ref().1, &tls);
        (Box::new(stream), credentials)
    } else {
        let acceptor = TlsAcceptor::from(tls.server.clone());
        let stream = acceptor.accept(stream).await.map_err(classify_io_error)?;
        let credentials = Credentials::of(stream.get_ref().1, &tls);
        (Box::new(stream), credentials)
    };
    let credentials = credentials.map_err(|error| Rejection::new(Reason::Tls, error))?;
    let certified = Certified::of(Some(&credentials.theirs));
    Ok(Secured { wire, certified, insecure: false, credentials: Some(credentials) })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Heartbeats use only the session's connection, so the OS must monitor the Data and Bulk
    /// connections.
    #[tokio::test]
    async fn connections_use_tcp_keepalive() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        for (stream, dials) in [(dialled, true), (accepted, false)] {
            let socket = SockRef::from(&stream).try_clone().unwrap();
            assert!(secure(stream, None, 60_000, dials).await.is_ok());
            assert!(socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE_IDLE);
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), KEEPALIVE_INTERVAL);
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(60)));
        }
    }
}
