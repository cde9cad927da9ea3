//! Tests the export of traces from a real process to a mock collector.

use orders_lab::client::send;
use tokio::sync::mpsc;

use crate::prelude::*;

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

    // The log level, which is `warn`, must not affect the traces.
    let mut node = standalone(&[
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &endpoint),
        ("OTEL_BSP_SCHEDULE_DELAY", "50"),
    ]);
    node[0].start().await.unwrap();

    let (url, pool) =
        (format!("http://{}/orders/1/checkout", node[0].service), orders::web::pool());
    let headers = [("traceparent", &*format!("00-{}-{}-01", "a1".repeat(16), "b2".repeat(8)))];
    let body = json!({ "account": "ada", "amount_cents": 5 });
    assert_eq!(
        send(&pool, &Method::POST, &url, &headers, &body, PATIENCE).await.unwrap().status,
        202
    );

    let (mut all, mut parent) = (Vec::<Span>::new(), vec![0xb2; 8]);
    for name in ["POST /orders/{id}/checkout", "checkout start", "account reserve"] {
        while all.iter().all(|span| span.name != name) {
            let batch = timeout(PATIENCE, exported.recv()).await;
            all.extend(batch.unwrap_or_else(|_| panic!("no span {name} in {all:?}")).unwrap());
        }
        let span = all.iter().find(|span| span.name == name).unwrap().clone();
        assert_eq!((span.trace, span.parent), (vec![0xa1; 16], parent), "{name} in {all:?}");
        parent = span.id;
    }
}
