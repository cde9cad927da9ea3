//! Connections: TLS or plain, who is at the other end, and how one is cut off that others use.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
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
    rejection::{Refusal, Refused},
    tls::Tls,
    wire::broken,
};

/// A connection: TLS, or plain TCP where links are insecure.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

pub(crate) type Wire = Box<dyn Duplex>;

/// A connection, and whom the peer's certificate names.
pub(crate) struct Secured {
    pub(crate) wire: Wire,
    pub(crate) certified: Option<Certified>,
    pub(crate) insecure: bool,
}

/// Cuts a connection off that others read and write.
#[derive(Default)]
pub(crate) struct Gate {
    closed: AtomicBool,
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Gate {
    /// From now on the reader meets the end, and the writer an error.
    pub(crate) fn close(&self) {
        self.closed.store(true, SeqCst);
        self.reader.wake();
        self.writer.wake();
    }

    /// Whether it is closed; where not, the reader is woken when it is.
    pub(crate) fn closed_to_reader(&self, context: &Context<'_>) -> bool {
        self.reader.register(context.waker());
        self.closed.load(SeqCst)
    }

    /// Whether it is closed; where not, the writer is woken when it is.
    pub(crate) fn closed_to_writer(&self, context: &Context<'_>) -> bool {
        self.writer.register(context.waker());
        self.closed.load(SeqCst)
    }
}

/// The system asks a peer from which nothing came for so long whether it is there.
const IDLE: Duration = Duration::from_secs(15);
/// How often it asks again.
const AGAIN: Duration = Duration::from_secs(5);

/// Has the system end a connection that dies without a word, as one that a firewall forgot: signs of life
/// go over the session's connection alone.
fn end_when_dead(stream: &TcpStream, silence_ms: u64) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(IDLE).with_interval(AGAIN))?;
    // A peer that is stopped takes nothing either: it has as long as it may be silent. The system does not
    // count for ever.
    let patience = Duration::from_millis(silence_ms.clamp(10_000, 3_600_000));
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(patience))?;
    #[cfg(not(target_os = "linux"))]
    let _ = patience;
    Ok(())
}

/// TLS on a fresh connection, or not where links are insecure. Of a peer that may be silent for so long.
pub(crate) async fn secure(
    stream: TcpStream,
    tls: Option<&Tls>,
    silence_ms: u64,
    dials: bool,
) -> Result<Secured, Refused> {
    stream.set_nodelay(true).map_err(broken)?;
    end_when_dead(&stream, silence_ms).map_err(broken)?;
    let Some(tls) = tls else {
        return Ok(Secured { wire: Box::new(stream), certified: None, insecure: true });
    };
    let (wire, certified): (Wire, _) = if dials {
        let name = ServerName::try_from("node.duractor.invalid")
            .map_err(|error| Refused::new(Refusal::Tls, error))?;
        let connector = TlsConnector::from(tls.client.clone());
        let stream = connector.connect(name, stream).await.map_err(broken)?;
        let certified = Certified::of(stream.get_ref().1.peer_certificates());
        (Box::new(stream), certified)
    } else {
        let acceptor = TlsAcceptor::from(tls.server.clone());
        let stream = acceptor.accept(stream).await.map_err(broken)?;
        let certified = Certified::of(stream.get_ref().1.peer_certificates());
        (Box::new(stream), certified)
    };
    Ok(Secured { wire, certified, insecure: false })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Cause: signs of life go over the session's connection, and nobody watched those for Data and Bulk.
    /// Consequence: where a firewall forgot one that was idle, what was sent on it was lost for a quarter of
    /// an hour, while the link counted as up. Fix: the system watches every connection.
    #[tokio::test]
    async fn the_system_watches_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        for (stream, dials) in [(dialled, true), (accepted, false)] {
            let socket = SockRef::from(&stream).try_clone().unwrap();
            assert!(secure(stream, None, 60_000, dials).await.is_ok());
            assert!(socket.keepalive().unwrap());
            assert_eq!(socket.tcp_keepalive_time().unwrap(), IDLE);
            assert_eq!(socket.tcp_keepalive_interval().unwrap(), AGAIN);
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(60)));
        }
    }
}
