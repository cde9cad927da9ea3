//! `GET /orders`.

use duractor::EntityId;

use crate::prelude::*;

fn token(reply: &Reply) -> String {
    reply.header("consistency-token").unwrap().to_owned()
}

fn ids(page: &Value) -> Vec<String> {
    let orders = page["orders"].as_array().unwrap();
    orders.iter().map(|order| order["id"].as_str().unwrap().to_owned()).collect()
}

async fn list(service: &Service, query: &str, token: &str) -> Reply {
    service
        .request(&format!("GET /orders?{query}"), &format!("consistency-token: {token}\r\n"), "")
        .await
}

#[tokio::test]
async fn list_follows_writes_and_survives_a_restart() {
    let service = Service::start().await;
    let lines = json!([{ "sku": "tea", "quantity": 2, "unit_cents": 500 }]);
    let mut placed = Vec::new();
    for customer in ["ada", "ada", "ada lovelace", "ada", "bob"] {
        let reply =
            service.post("/orders", None, json!({ "customer": customer, "lines": lines })).await;
        let id = reply.json["id"].as_str().unwrap().to_owned();
        assert!(ids(&list(&service, "", &token(&reply)).await.json).contains(&id));
        placed.push(id);
    }
    let pay = json!({ "amount_cents": 1000 });
    let paid = service.post(&format!("/orders/{}/pay", placed[1]), None, pay).await;
    let mut found = list(&service, "customer=ada&status=paid", &token(&paid)).await.json;
    assert!(found["orders"][0].as_object_mut().unwrap().remove("placed_ms").is_some());
    assert_eq!(found, json!({ "orders": [paid.json], "next": null }));

    let service = service.restart().await;
    let cases: [(&str, &[usize]); 5] = [
        ("customer=&status=", &[0, 1, 2, 3, 4]),
        ("customer=ada", &[0, 1, 3]),
        ("customer=ada&status=open", &[0, 3]),
        ("status=open", &[0, 2, 3, 4]),
        ("customer=ad", &[]),
    ];
    for (query, expected) in cases {
        let whole = service.get(&format!("/orders?{query}&sort=oldest")).await.json;
        let times = whole["orders"].as_array().unwrap().iter().map(|it| it["placed_ms"].as_u64());
        assert!(times.is_sorted());
        let (mut paged, mut after) = (Vec::new(), Some(String::new()));
        while let Some(cursor) = after {
            let page = service.get(&format!("/orders?{query}&limit=2&after={cursor}")).await.json;
            paged.extend(ids(&page));
            after = page["next"].as_str().map(str::to_owned);
        }
        paged.reverse();
        assert_eq!(paged, ids(&whole), "{query}");
        let mut expected: Vec<_> = expected.iter().map(|at| placed[*at].clone()).collect();
        expected.sort();
        paged.sort();
        assert_eq!(paged, expected, "{query}");
    }

    let erased = EntityId::new("order", &placed[4]).unwrap();
    service.node.erase(&erased).await.unwrap();
    service.node.wait_erased(&erased).await.unwrap();
    assert_eq!(service.get("/orders?customer=bob").await.json["orders"], json!([]));
    service.stop().await;
}

#[tokio::test]
async fn bad_parameters_are_named() {
    let service = Service::start().await;
    let place = async || token(&service.post("/orders", None, json!({ "customer": "ada" })).await);
    let tokens = format!("{}, {}", place().await, place().await);
    let page = list(&service, "limit=1", &tokens).await.json;
    let foreign = format!("status=open&after={}", page["next"].as_str().unwrap());
    for (query, expected, named) in [
        ("status=lost", "bad-query", "status"),
        ("limit=0", "bad-query", "limit"),
        ("limit=1001", "bad-query", "limit"),
        ("limit=many", "bad-query", "limit"),
        ("sort=up", "bad-query", "sort"),
        ("customer=%00", "bad-query", "customer"),
        ("colour=red", "bad-query", "colour"),
        ("after=xyz", "bad-cursor", "after"),
        (&foreign, "bad-cursor", "after"),
        ("token=nonsense", "bad-token", "Token"),
    ] {
        let reply = service.get(&format!("/orders?{query}")).await;
        assert_eq!(code(&reply), (400, expected), "{query}");
        assert!(reply.json["error"]["message"].as_str().unwrap().contains(named), "{reply:?}");
    }
    assert_eq!(code(&list(&service, "", "nonsense").await), (400, "bad-token"));
    service.stop().await;
}

#[tokio::test]
async fn tenants_have_their_own_lists() {
    let service = Service::start().await;
    let own = service.post("/orders", Some("same"), json!({ "customer": "ada" })).await;
    let headers = "x-tenant: acme\r\nidempotency-key: same\r\n";
    let other = service.request("POST /orders", headers, r#"{"customer":"bob"}"#).await;
    let query = format!("token={},{}", token(&own), token(&other));
    let in_acme = service.request(&format!("GET /orders?{query}"), "x-tenant: acme\r\n", "").await;
    for (page, placed) in [(service.get(&format!("/orders?{query}")).await, own), (in_acme, other)]
    {
        assert_eq!(ids(&page.json), [placed.json["id"].as_str().unwrap()]);
        assert_eq!(page.json["orders"][0]["customer"], placed.json["customer"]);
    }
    service.stop().await;
}
