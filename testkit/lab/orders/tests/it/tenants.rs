//! Tests of the `X-Tenant` header.

use duractor::config::TenantsSection;

use crate::prelude::*;

async fn send(service: &Service, tenant: &str, target: &str, body: &str) -> Reply {
    service.request(target, &format!("x-tenant: {tenant}\r\n"), body).await
}

#[tokio::test]
async fn header_selects_the_tenant() {
    let service = Service::start().await;
    let placed = send(&service, "acme", "POST /orders", r#"{"customer":"ada","lines":[]}"#).await;
    let target = format!("GET /orders/{}", placed.json["id"].as_str().unwrap());
    let service = service.restart().await;
    assert_eq!(send(&service, "acme", &target, "").await.json, placed.json);
    for other in ["globex", "default"] {
        assert_eq!(code(&send(&service, other, &target, "").await), (404, "no-such-order"));
    }
    assert_eq!(code(&send(&service, "a/b", &target, "").await), (400, "bad-tenant"));

    service.node.set_tenant_limits(&TenantsSection::per_second(1));
    let replies = (0..20).map(|_| send(&service, "acme", &target, ""));
    let replies = futures_util::future::join_all(replies).await;
    let limited = replies.iter().find(|reply| reply.status == 429).unwrap();
    assert_eq!((code(limited).1, limited.header("retry-after")), ("rate-limited", Some("1")));
    service.stop().await;
}
