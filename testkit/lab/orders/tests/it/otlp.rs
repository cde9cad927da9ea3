//! Tests the export of traces from a real process to a mock collector.

use axum::{body::Body, http::Request};
use orders::connections::{ClientTls, client};
use tokio::sync::mpsc;

use crate::prelude::*;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
struct Span {
    trace: Vec<u8>,
    id: Vec<u8>,
    parent: Vec<u8>,
    name: String,
}

fn varint(bytes: &mut &[u8]) -> usize {
    let length = bytes.iter().position(|byte| *byte < 0x80).unwrap() + 1;
    let digits = bytes.split_off(..length).unwrap().iter().rev();
    digits.fold(0, |number, byte| number << 7 | usize::from(byte & 0x7f))
}

/// Returns the values of a protobuf message's field that has this number.
fn field(mut message: &[u8], number: usize) -> Vec<&[u8]> {
    let mut values = Vec::new();
    while !message.is_empty() {
        let tag = varint(&mut message);
        let length = match tag & 7 {
            0 => message.iter().position(|byte| *byte < 0x80).unwrap() + 1,
            1 => 8,
            2 => varint(&mut message),
            _ => 4,
        };
        let value = message.split_off(..length).unwrap();
        values.extend((tag >> 3 == number).then_some(value));
    }
    values
}

/// Decodes an `ExportTraceServiceRequest`.
fn spans(request: &[u8]) -> Vec<Span> {
    let scopes = field(request, 1).into_iter().flat_map(|resource| field(resource, 2));
    let decode = |span| {
        let [trace, id, parent, name] = [1, 2, 4, 5].map(|number| field(span, number).concat());
        Span { trace, id, parent, name: String::from_utf8(name).unwrap() }
    };
    scopes.flat_map(|scope| field(scope, 2)).map(decode).collect()
}

#[tokio::test]
async fn one_trace_covers_request_command_and_delivery() {
    let (sender, mut exported) = mpsc::unbounded_channel();
    let collect = async move |body: Bytes| sender.send(spans(&body)).unwrap_or_default();
    let (_, collector) = serve(Router::new().route("/v1/traces", post(collect))).await;
    let endpoint = format!("http://{collector}");

    let dir = tempfile::tempdir().unwrap();
    let mut server = process::orders(&["serve", "--listen=127.0.0.1:0", "--data"]);
    server.arg(dir.path()).env_clear().stderr(Stdio::null());
    // The log level must not affect the traces.
    server.env("RUST_LOG", "warn");
    server.envs([("OTEL_EXPORTER_OTLP_ENDPOINT", &*endpoint), ("OTEL_BSP_SCHEDULE_DELAY", "50")]);
    let (mut server, url) = timeout(WAIT_TIMEOUT, process::launch(&mut server)).await.unwrap();

    let request = Request::post(format!("{url}/orders/1/checkout"))
        .header("content-type", "application/json")
        .header("traceparent", format!("00-{}-{}-01", "a1".repeat(16), "b2".repeat(8)))
        .body(Body::from(r#"{"account":"ada","amount_cents":5}"#));
    let response = client(&ClientTls::default()).unwrap().request(request.unwrap());
    assert_eq!(timeout(WAIT_TIMEOUT, response).await.unwrap().unwrap().status(), 202);

    let (mut all, mut parent) = (Vec::<Span>::new(), vec![0xb2; 8]);
    for name in ["POST /orders/{id}/checkout", "checkout start", "account reserve"] {
        while all.iter().all(|span| span.name != name) {
            let batch = timeout(WAIT_TIMEOUT, exported.recv()).await;
            all.extend(batch.unwrap_or_else(|_| panic!("no span {name} in {all:?}")).unwrap());
        }
        let span = all.iter().find(|span| span.name == name).unwrap().clone();
        assert_eq!((span.trace, span.parent), (vec![0xa1; 16], parent), "{name} in {all:?}");
        parent = span.id;
    }
    server.kill().await.unwrap();
}
