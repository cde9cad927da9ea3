//! Tests that the trace context and the correlation id of a request are stored with its events.

use crate::prelude::*;

const PARENT: &str = "00-000000000000000000000000000000a1-00000000000000b2-01";

async fn place(service: &Service, headers: &str) -> Reply {
    let body = r#"{"customer":"ada","lines":[]}"#;
    service.request("POST /orders", &format!("{headers}\r\n"), body).await
}

async fn stored(service: &Service, headers: &str) -> Value {
    let placed = place(service, headers).await;
    let path = format!("/orders/{}/history", placed.json["id"].as_str().unwrap());
    service.get(&path).await.json["events"][0]["metadata"].clone()
}

#[tokio::test]
async fn headers_become_event_metadata() {
    let service = Service::start().await;
    let all = format!(
        "traceparent: {PARENT}\r\ntracestate: a=1\r\ntracestate: b=2\r\nX-Correlation-Id: c-1"
    );
    let expected =
        json!({ "traceparent": PARENT, "tracestate": "a=1,b=2", "correlation_id": "c-1" });
    assert_eq!(stored(&service, &all).await, expected);

    let twice = format!("traceparent: {PARENT}\r\ntraceparent: {PARENT}");
    for ignored in ["traceparent: 00-1-2-01\r\ntracestate: a=1", &twice] {
        assert_eq!(stored(&service, ignored).await, Value::Null);
    }
    let long = place(&service, &format!("x-correlation-id: {}", "c".repeat(256))).await;
    assert_eq!(code(&long), (400, "bad-correlation-id"));
    service.stop().await;
}
