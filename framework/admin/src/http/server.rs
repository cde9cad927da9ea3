//! An HTTP server that limits the number of connections and how long it waits for their data.
//!
//! `axum::serve` has no such limits. Clients that connect and send nothing could otherwise use up
//! the process's file descriptors, and the log could no longer write.

use std::{pin::pin, sync::Arc, time::Duration};

use axum::{BoxError, Extension, Router, body::Body, serve::Listener};
use duractor_journal::wait::spawn;
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, Shared},
    stream,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout, timeout_at},
};

use super::{
    strangers::Strangers,
    tls::{ClientName, ServerTls},
};

/// How often a full server looks for a connection to close.
const EVICTION_INTERVAL: Duration = Duration::from_millis(10);

/// Connection limits.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Maximum number of concurrent connections. Further clients wait until one closes.
    pub count: u32,
    /// Timeout for receiving a request's headers. It starts at the previous response, so it also
    /// closes idle connections.
    pub head: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { count: 1024, head: Duration::from_secs(30) }
    }
}

/// Serves connections until `stop` completes, then finishes the requests in flight.
pub async fn serve(
    listener: TcpListener,
    routes: Router,
    bounds: Bounds,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    serve_with(listener, None, None, routes, bounds, stop.boxed()).await;
}

/// Like [`serve`], with optional TLS. With `strangers`, a new connection displaces one that the
/// routes have not protected.
pub(crate) async fn serve_with(
    mut listener: TcpListener,
    tls: Option<Arc<ServerTls>>,
    strangers: Option<Arc<Strangers>>,
    routes: Router,
    Bounds { count, head }: Bounds,
    stop: BoxFuture<'static, ()>,
) {
    let stop = stop.shared();
    // A layer is applied to each route, so a connection's own layers get only this one.
    let routes = Router::new().fallback_service(routes);
    let permits = Arc::new(Semaphore::new(count as usize));
    loop {
        let next = async {
            // If no file descriptor is available, this waits for a second and retries.
            let (stream, address) = Listener::accept(&mut listener).await;
            (stream, address, make_room(&permits, strangers.as_deref()).await)
        };
        let (stream, address, permit) = tokio::select! {
            biased;
            () = stop.clone() => break,
            next = next => next,
        };
        let slot = strangers.as_ref().map(|strangers| strangers.add(address.ip()));
        let routes = slot.iter().fold(routes.clone(), |it, slot| it.layer(Extension(slot.clone())));
        let served = serve_stream(stream, tls.clone(), routes, head, stop.clone());
        spawn(Box::pin(async move {
            match slot {
                None => served.await,
                Some(slot) => tokio::select! {
                    biased;
                    () = slot.evicted() => {}
                    () = served => {}
                },
            }
            drop(permit);
        }));
    }
    drop(listener);
    // All permits are available once every connection has closed.
    let _ = permits.acquire_many(count).await;
}

/// Waits until the server can take another connection.
async fn make_room(
    permits: &Arc<Semaphore>,
    strangers: Option<&Strangers>,
) -> Option<OwnedSemaphorePermit> {
    loop {
        if let Some(strangers) = strangers.filter(|_| permits.available_permits() == 0) {
            strangers.evict();
        }
        if let Ok(permit) = timeout(EVICTION_INTERVAL, permits.clone().acquire_owned()).await {
            // The semaphore is never closed.
            return permit.ok();
        }
    }
}

async fn serve_stream(
    stream: TcpStream,
    tls: Option<Arc<ServerTls>>,
    routes: Router,
    head: Duration,
    stop: Shared<BoxFuture<'static, ()>>,
) {
    // Responses are small, so disable Nagle's algorithm.
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else {
        return handle_connection(Box::new(stream), routes, head, stop).await;
    };
    match timeout(head, tls.acceptor().accept(stream)).await {
        Ok(Ok(stream)) => {
            let routes = routes.layer(Extension(ClientName::of(stream.get_ref().1)));
            handle_connection(Box::new(stream), routes, head, stop).await;
        }
        Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake failed"),
        Err(_) => tracing::debug!("a TLS handshake timed out"),
    }
}

/// A connection with or without TLS. Erasing its type compiles the HTTP server only once.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

async fn handle_connection(
    stream: Box<dyn Stream>,
    routes: Router,
    head: Duration,
    stop: Shared<BoxFuture<'static, ()>>,
) {
    let mut http = Builder::new(TokioExecutor::new()).http1_only();
    http.http1().timer(TokioTimer::new()).header_read_timeout(head);
    let routes = TowerToHyperService::new(routes);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), routes));
    // Connection errors are left for the client to notice.
    tokio::select! {
        biased;
        _ = connection.as_mut() => return,
        () = stop => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}

/// Wraps `body` so that it fails unless it arrives within `time`. It fails rather than ends, so
/// that a truncated body is not mistaken for a complete one.
pub fn within(time: Duration, body: Body) -> Body {
    let end = Instant::now() + time;
    Body::from_stream(stream::try_unfold(body.into_data_stream(), move |mut rest| async move {
        let part = timeout_at(end, rest.next()).await?.transpose()?;
        Ok::<_, BoxError>(part.map(|part| (part, rest)))
    }))
}
