//! Tests of the bounds of `duractor_admin::http::serve`, through which the service listens.

use std::{convert::Infallible, future::pending};

use axum::body::{Body, to_bytes};
use duractor_admin::http::{self, Bounds, within};
use futures_util::stream;

use crate::prelude::*;

/// The number of connections is limited, and idle ones are closed.
#[tokio::test]
async fn silent_client_is_disconnected_for_the_next() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let bounds = Bounds { count: 1, head: Duration::from_millis(100) };
    let server = tokio::spawn(http::serve(listener, Router::new(), bounds, pending()));
    let mut silent = TcpStream::connect(address).await.unwrap();
    let _ = silent.write_all(b"GET / HTTP/1.1\r\n").await;
    let mut next = TcpStream::connect(address).await.unwrap();
    next.write_all(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut response = String::new();
    let read = timeout(Duration::from_secs(30), next.read_to_string(&mut response)).await;
    read.expect("the second client should be served").unwrap();
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    server.abort();
}

#[tokio::test]
async fn stalled_body_times_out() {
    let never = Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
    assert!(to_bytes(within(Duration::ZERO, never), 9).await.is_err());
    let whole = to_bytes(within(Duration::from_secs(60), Body::from("whole")), 9).await;
    assert_eq!(whole.unwrap(), "whole");
}

/// A server whose `/endless` responds for ever, and whose `/quiet` sends nothing after its head.
async fn server(
    count: u32,
    stop: impl Future<Output = ()> + Send + 'static,
) -> (tokio::task::JoinHandle<()>, SocketAddr) {
    use axum::routing::{get, post};

    let endless =
        || Body::from_stream(stream::repeat(Ok::<_, Infallible>(Bytes::from(vec![0; 4_096]))));
    let quiet = || Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
    let routes = Router::new()
        .route("/endless", get(async move || endless()))
        .route("/quiet", get(async move || quiet()))
        .route("/events", get(async move || ([("content-type", "text/event-stream")], quiet())))
        .route("/upload", post(async |_: Bytes| ()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, head) = (listener.local_addr().unwrap(), Duration::from_secs(3_600));
    (tokio::spawn(http::serve(listener, routes, Bounds { count, head }, stop)), address)
}

/// Sends a request's head, and returns the connection with the first status that it gets.
pub(crate) async fn begin(address: SocketAddr, target: &str, headers: &str) -> (TcpStream, u16) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!("{target} HTTP/1.1\r\nhost: x\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut line = [0; 12];
    let read = timeout(Duration::from_secs(20), stream.read_exact(&mut line)).await;
    read.expect("the server should respond").unwrap();
    (stream, str::from_utf8(&line[9..]).unwrap().parse().unwrap())
}

#[tokio::test]
async fn idle_and_stalled_clients_give_way_and_busy_ones_cause_a_refusal() {
    let (server, address) = server(1, pending()).await;
    let mut earlier = Vec::new();
    for (target, headers, status) in [
        ("GET /none", "", 404),
        ("POST /upload", "content-length: 9\r\nexpect: 100-continue\r\n", 100),
        ("GET /endless", "", 200),
        ("GET /quiet", "", 200),
    ] {
        // The endless response takes a moment to fill the socket.
        let admitted =
            async || Some(begin(address, target, headers).await).filter(|it| it.1 != 503);
        earlier.push(eventually("the client is admitted", admitted).await);
        assert_eq!(earlier.last().unwrap().1, status);
    }
    assert_eq!(begin(address, "GET /none", "").await.1, 503);
    server.abort();
}

#[tokio::test]
async fn streams_and_stalled_clients_do_not_keep_the_server_from_stopping() {
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let (server, address) = server(8, async { _ = stopped.await }).await;
    let mut half_sent = TcpStream::connect(address).await.unwrap();
    half_sent.write_all(b"GET /upload").await.unwrap();
    let _stalled = begin(address, "GET /endless", "").await;
    let _streaming = begin(address, "GET /events", "").await;
    let _uploading =
        begin(address, "POST /upload", "content-length: 9\r\nexpect: 100-continue\r\n").await;
    drop(stop);
    timeout(Duration::from_secs(60), server).await.expect("the server should stop").unwrap();
}
