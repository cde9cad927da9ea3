//! An HTTP server that limits the number of connections and how long it waits for their data.
//!
//! `axum::serve` has no such limits. Clients that connect and send nothing could otherwise use up
//! the process's file descriptors, and the log could no longer write.

use std::{pin::pin, sync::Arc, time::Duration};

use axum::{
    BoxError, Router,
    body::{Body, HttpBody},
    http::{Request, Response, header},
    serve::Listener,
};
use duractor_journal::wait::spawn;
use futures_util::{FutureExt, StreamExt, TryFutureExt, future::BoxFuture, stream};
use http_body_util::BodyExt;
use hyper::{
    body::Incoming,
    service::{Service, service_fn},
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use tokio::{
    io::{self, AsyncRead, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout, timeout_at},
};

use super::{
    connections::{Connections, During, Evict, GRACE, Phase, Slot},
    socket::{STALL_TIME_AT_STOP, Socket, Stop},
    tls::{ClientName, ServerTls},
};

/// How often a full server looks for a connection to close.
const EVICTION_INTERVAL: Duration = Duration::from_millis(10);
/// How often a full server says so in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The size of a connection's buffers, and so of a request's headers.
const BUFFER_BYTES: usize = 64 << 10;
/// The most clients that are being told that the server is full, and how long each has to read that.
const MAX_REFUSALS: usize = 128;
const REFUSAL_TIME: Duration = Duration::from_secs(1);
const REFUSAL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\nretry-after: 1\r\n\
    content-length: 21\r\n\r\ntoo many connections\n";

/// Connection limits.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Maximum number of concurrent connections. A further client displaces one that is idle, or
    /// that sends or reads slowly. If there is none, it gets status 503 at once.
    pub count: u32,
    /// Timeout for receiving a request's headers. It starts at the previous response, so it also
    /// closes idle connections.
    pub head: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { count: 2048, head: Duration::from_secs(30) }
    }
}

/// Serves connections until `stop` completes, then finishes the requests in flight.
///
/// Server-sent events end at `stop`. A client that has stopped reading is disconnected after 5
/// minutes. After `stop`, one that does not send or read is disconnected within 2 seconds.
pub async fn serve(
    listener: TcpListener,
    routes: Router,
    bounds: Bounds,
    stop: impl Future<Output = ()> + Send + 'static,
) {
    serve_with(listener, None, Evict::Waiting, routes, bounds, stop.boxed()).await;
}

/// Like [`serve`], with optional TLS.
pub(crate) async fn serve_with(
    mut listener: TcpListener,
    tls: Option<Arc<ServerTls>>,
    evicts: Evict,
    routes: Router,
    Bounds { count, head }: Bounds,
    stop: BoxFuture<'static, ()>,
) {
    let (stop, connections) = (stop.shared(), Connections::new(count, evicts));
    let [permits, refusals] = [count as usize, MAX_REFUSALS].map(|it| Arc::new(Semaphore::new(it)));
    let (mut was_refused, mut next_log) = (false, Instant::now());
    loop {
        let next = async {
            // If no file descriptor is available, this waits for a second and retries.
            let (stream, address) = Listener::accept(&mut listener).await;
            if permits.available_permits() == 0 && Instant::now() >= next_log {
                next_log = Instant::now() + LOG_INTERVAL;
                tracing::warn!(
                    limit = count,
                    "an HTTP server is at its limit of connections; it closes idle and stalled \
                     ones for new clients, and otherwise refuses those"
                );
            }
            // The clients behind one that was refused must not each wait too.
            let patience = if was_refused { Duration::ZERO } else { 2 * GRACE };
            (stream, address, make_room(&permits, &connections, patience).await)
        };
        let (stream, address, permit) = tokio::select! {
            biased;
            () = stop.clone() => break,
            next = next => next,
        };
        was_refused = permit.is_none();
        if was_refused {
            let turn = refusals.clone().try_acquire_owned().ok().filter(|_| tls.is_none());
            turn.map(|turn| spawn(refuse(stream).map(|()| drop(turn)).boxed()));
            continue;
        }
        let slot = connections.add(address.ip());
        let socket = Socket::new(stream, slot.clone(), stop.clone());
        let connection =
            Connection { routes: routes.clone(), slot: slot.clone(), head, stop: stop.clone() };
        let served = connection.serve(socket, tls.clone());
        spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = slot.evicted() => {}
                () = served => {}
            }
            drop(permit);
        }));
    }
    drop(listener);
    // All permits are available once every connection has closed.
    let _ = permits.acquire_many(count).await;
}

/// Returns a permit for another connection, unless none can be closed for it within `patience`.
async fn make_room(
    permits: &Arc<Semaphore>,
    connections: &Connections,
    patience: Duration,
) -> Option<OwnedSemaphorePermit> {
    let (began, acquire) = (Instant::now(), || permits.clone().acquire_owned().map(Result::ok));
    loop {
        if permits.available_permits() > 0 || connections.evict()? {
            return acquire().await;
        }
        if began.elapsed() >= patience {
            return None;
        }
        if let Ok(permit) = timeout(EVICTION_INTERVAL, acquire()).await {
            return permit;
        }
    }
}

async fn refuse(mut stream: TcpStream) {
    let refused = async {
        stream.write_all(REFUSAL).await?;
        stream.shutdown().await?;
        // Closing with an unread request would reset the connection, and lose the response.
        io::copy(&mut stream, &mut io::sink()).await
    };
    let _ = timeout(REFUSAL_TIME, refused).await;
}

/// A connection with or without TLS. Erasing its type compiles the HTTP server only once.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

struct Connection {
    routes: Router,
    slot: Arc<Slot>,
    head: Duration,
    stop: Stop,
}

impl Connection {
    async fn serve(self, socket: Socket, tls: Option<Arc<ServerTls>>) {
        let Some(tls) = tls else { return self.serve_http(Box::new(socket), None).await };
        // The handshake's state is large, and most connections never have one.
        match timeout(self.head, Box::pin(tls.acceptor().accept(socket))).await {
            Ok(Ok(stream)) => {
                let name = ClientName::of(stream.get_ref().1);
                self.serve_http(Box::new(stream), Some(name)).await;
            }
            Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake failed"),
            Err(_) => tracing::debug!("a TLS handshake timed out"),
        }
    }

    async fn serve_http(self, stream: Box<dyn Stream>, name: Option<ClientName>) {
        let Self { routes, slot, head, stop } = self;
        let routes = TowerToHyperService::new(routes);
        let service = service_fn(|mut request: Request<Incoming>| {
            request.extensions_mut().insert(slot.clone());
            name.clone().map(|name| request.extensions_mut().insert(name));
            let serving = slot.enter(Phase::Serving);
            let request = request.map(|body| match body.is_end_stream() {
                true => Body::empty(),
                false => holding(Body::new(body), slot.enter(Phase::Blocked)),
            });
            let stop = stop.clone();
            routes.call(request).map_ok(|it| ending(it, stop).map(|body| holding(body, serving)))
        });
        let mut http = Builder::new(TokioExecutor::new()).http1_only();
        http.http1().timer(TokioTimer::new()).header_read_timeout(head).max_buf_size(BUFFER_BYTES);
        let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
        // Connection errors are left for the client to notice.
        tokio::select! {
            biased;
            _ = connection.as_mut() => return,
            () = stop.clone() => connection.as_mut().graceful_shutdown(),
        }
        while timeout(STALL_TIME_AT_STOP, connection.as_mut()).await.is_err()
            && !slot.has_waited(STALL_TIME_AT_STOP)
        {}
    }
}

/// Makes a stream of server-sent events end at `stop`. Its client then resumes it elsewhere.
fn ending(response: Response<Body>, stop: Stop) -> Response<Body> {
    let media_type = response.headers().get(header::CONTENT_TYPE);
    if !media_type.is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream")) {
        return response;
    }
    response.map(|body| Body::from_stream(body.into_data_stream().take_until(stop)))
}

/// Returns the same body, which keeps a guard until it is dropped.
fn holding(body: Body, guard: During) -> Body {
    Body::new(body.map_err(move |error| (&guard, error).1))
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
