//! Quarantines, and failing and abandoned deliveries.

use duractor::Event;

use super::{Post, PostTracked, Posted, SECRET, Senders, all_pages, restart, with_all};
use crate::prelude::*;

async fn post(served: &Served, from: &str, to: &str, texts: &[String]) -> bool {
    let post = Post { to: to.to_owned(), texts: texts.to_vec() };
    served.node.entity::<Senders>(from).unwrap().ask(post).await.is_ok()
}

async fn settled(served: &Served, key: &str) -> Value {
    served.until(&format!("/api/v1/entities/sender/{key}"), |it| it["pending_total"] == 0).await
}

async fn metric(served: &Served, name: &str) -> f64 {
    let text = served.get("/metrics").await;
    let line = text.as_str().unwrap().lines().find(|line| line.starts_with(name)).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn quarantined_entities_are_listed_inspected_and_released() {
    let served = standalone(&[], with_all).await;
    let posted =
        |text: &str| NewEvent::new("Posted", 1, Posted { text: text.into() }.encode().unwrap());
    for key in ["a", "b", "c"] {
        assert!(post(&served, key, "first", &[]).await);
    }
    let served = restart(served, with_all).await;
    for key in ["a", "b", "c"] {
        append(&served.node, ("sender", key), vec![posted(SECRET), posted("last")]).await;
        assert!(!post(&served, key, "rejected", &[]).await);
    }
    let listed = Value::from(all_pages(&served, "/api/v1/quarantine", "entities", 2).await);
    assert_eq!(column(&listed, "key"), json!(["a", "b", "c"]));
    assert!(listed[0]["reason"].as_str().unwrap().contains(SECRET), "{listed}");
    let entity = served.get("/api/v1/entities/sender/a").await;
    assert_eq!((&entity["quarantine"], &entity["revision"]), (&listed[0], &json!(4)));
    assert_eq!(column(&entity["reminders"], "name"), json!(["later"]));
    // The failing event has changed the state before it panics, which must not be shown.
    let state = served.get("/api/v1/entities/sender/a/state").await;
    assert_eq!(json!([state["revision"], state["state"]]), json!([2, ["first"]]));
    assert_eq!(state["error"], listed[0]["reason"]);
    let own = served.get("/api/v1/entities/sender/a/events?limit=2").await;
    assert_eq!((column(&own["events"], "seq"), &own["next"]), (json!([1, 3]), &json!(4)));
    let events =
        served.get("/api/v1/entities/sender/a/events?internal=true").await["events"].take();
    assert_eq!(column(&events, "system"), json!([false, true, false, false]));
    assert_eq!(events[1]["payload"]["name"], "later");
    assert_eq!(served.get("/api/v1/entities").await["kinds"][2]["quarantined"], 3);

    let operator = Some("operator-token");
    for (path, expected) in [
        ("quarantine", "event 3: `apply` panicked"),
        ("entities/sender/a", "event 3: `apply` panicked"),
        ("cluster/problems", "3 entities are quarantined, including sender/a"),
    ] {
        let body = served.get_as(operator, &format!("/api/v1/{path}")).await.body.to_string();
        assert!(body.contains(expected) && !body.contains(SECRET), "{body}");
    }
    let retry = "/api/v1/entities/sender/a/deliveries/retry";
    let retry = served.post_as(operator, retry, json!({ "number": 1 })).await;
    assert!(retry.status == 409 && !retry.body.to_string().contains(SECRET), "{retry:?}");

    for expected in [true, false] {
        let reply = served.post_as(operator, "/api/v1/entities/sender/a/release", json!({})).await;
        assert_eq!(reply.body["released"], expected);
        assert_eq!(served.get("/api/v1/quarantine").await["total"], 2);
    }
    assert_eq!(metric(&served, "duractor_entities_quarantined").await, 2.0);
    assert_eq!(metric(&served, "duractor_quarantines_total").await, 3.0);
    served.node.shutdown().await;
}

#[tokio::test]
async fn pending_delivery_shows_its_last_error() {
    let served = standalone(&[], with_all).await;
    append(&served.node, ("box", "broken"), vec![NewEvent::new("Unknown", 1, "")]).await;
    assert!(post(&served, "a", "broken", &["text".into()]).await);
    let path = "/api/v1/entities/sender/a";
    let entity = served.until(path, |it| it["deliveries"][0]["last_error"].is_string()).await;
    let error = &entity["deliveries"][0]["last_error"];
    assert!(error.as_str().unwrap().starts_with("box/broken is quarantined"), "{error}");
    let redacted = served.get_as(Some("viewer-token"), path).await.body;
    let error = &redacted["deliveries"][0]["last_error"];
    assert!(error.as_str().unwrap().contains("withheld"), "{error}");
    served.node.shutdown().await;
}

/// A sender with the default settings.
struct Patient;

impl EventSourced for Patient {
    const KIND: &'static str = "patient";
    type State = ();
    type Event = Posted;
    type Commands = (PostTracked,);

    fn apply((): &mut (), _: &Posted) {}
}

handler!(Patient, PostTracked, |(), post, _| {
    Effect::nothing().deliver::<super::Boxes, _>("1", Note(post.0)).no_reply()
});

#[tokio::test]
async fn failing_delivery_is_reported_until_an_operator_ends_it() {
    let served = standalone(&[], |node| with_all(node).register(Patient)).await;
    served.node.entity::<Patient>("a").unwrap().ask(PostTracked(SECRET.into())).await.unwrap();
    let path = "/api/v1/deliveries/failing";
    let failing = served.until(path, |it| it["total"] == 1).await["failing"][0].take();
    assert!(failing["last_error"].as_str().unwrap().contains(SECRET), "{failing}");
    assert_eq!(metric(&served, "duractor_work_failing").await, 1.0);
    for (path, expected) in [(path, "crashed"), ("/api/v1/cluster/problems", "being rejected: 1")] {
        let body = served.get_as(Some("viewer-token"), path).await.body.to_string();
        assert!(body.contains(expected) && !body.contains(SECRET), "{body}");
    }
    for status in [200, 404] {
        let request = json!({ "number": failing["number"] });
        let reply = served.post("/api/v1/entities/patient/a/deliveries/fail", request).await;
        assert_eq!(reply.status, status, "{reply:?}");
    }
    assert_eq!(metric(&served, "duractor_work_failing").await, 0.0);
    assert_eq!(served.get("/api/v1/entities/patient/a").await["abandoned_total"], 1);
    served.node.shutdown().await;
}

#[tokio::test]
async fn operator_deletes_an_entity() {
    let served = standalone(&[], with_all).await;
    assert!(post(&served, "a", "first", &[]).await && post(&served, "b", "first", &[]).await);
    let delete = async |token, path: &str| {
        served.post_as(Some(token), &format!("/api/v1/entities/{path}/delete"), json!({})).await
    };
    assert_eq!(delete("viewer-token", "sender/a").await.status, 403);
    for expected in [true, false] {
        assert_eq!(delete("operator-token", "sender/a").await.body["deleted"], expected);
    }
    let entity = served.get("/api/v1/entities/sender/a").await;
    assert_eq!(json!([entity["deleted"], entity["reminders"]]), json!([true, []]));
    assert_eq!(served.get("/api/v1/entities/sender").await["keys"], json!(["b"]));
    assert_eq!(metric(&served, "duractor_entities_deleted_total").await, 1.0);
    for path in ["sender/never", "unknown/a", "duractor.agenda/never"] {
        assert_eq!(delete("operator-token", path).await.status, 404, "{path}");
    }
    served.node.shutdown().await;
}

#[tokio::test]
async fn abandoned_deliveries_survive_a_restart_and_are_retried_once() {
    let served = standalone(&[], |node| node.register(Senders)).await;
    let texts: Vec<_> = (0..40).map(|n| n.to_string()).collect();
    assert!(
        post(&served, "many", "1", &texts).await && post(&served, "a/b", "2", &texts[..1]).await
    );
    assert_eq!(settled(&served, "many").await["abandoned_total"], 40);
    settled(&served, "a%2Fb").await;
    assert_eq!(metric(&served, "duractor_deliveries_abandoned_total").await, 41.0);
    let pending = served.node.entity::<Senders>("many").unwrap().pending_work().await.unwrap();
    assert_eq!(pending.dead_letters.len(), 16);

    let served = restart(served, with_all).await;
    let all = all_pages(&served, "/api/v1/deliveries/abandoned", "deliveries", 7).await;
    let many: Vec<_> = all.iter().filter(|it| it["from"]["key"] == "many").collect();
    assert_eq!((all.len(), many.len()), (41, 40));
    assert_eq!(many[0]["to"], json!({ "kind": "box", "key": "1" }));

    // The receiver executes a later delivery first, so the old numbers would be duplicates.
    assert!(post(&served, "many", "1", &["new".into()]).await);
    let (retry, one) =
        ("/api/v1/entities/sender/many/deliveries/retry", json!({ "number": many[0]["number"] }));
    let first = served.post(retry, one.clone()).await.body["retried"][0].take();
    assert_eq!(first["already"], false);
    assert_eq!(served.post(retry, json!({ "number": 1 })).await.status, 404);

    let served = restart(served, with_all).await;
    let again = served.post(retry, one).await.body["retried"][0].take();
    assert_eq!((&again["already"], &again["new_number"]), (&json!(true), &first["new_number"]));
    for expected in [39, 0] {
        let reply = served.post(retry, json!({})).await;
        assert_eq!(reply.body["retried"].as_array().unwrap().len(), expected, "{reply:?}");
    }
    assert_eq!(settled(&served, "many").await["abandoned"], json!([]));
    let state = served.get("/api/v1/entities/box/1/state").await;
    assert_eq!(state["state"], json!([vec!["new".to_owned()], texts].concat()));
    assert_eq!(all_pages(&served, "/api/v1/deliveries/abandoned", "deliveries", 7).await.len(), 1);
    let discard = "/api/v1/entities/sender/a%2Fb/deliveries/discard";
    assert_eq!(served.post(discard, json!({ "number": 1 })).await.status, 404);
    assert_eq!(served.post(discard, json!({})).await.body["message"], "deliveries discarded: 1");
    assert_eq!(settled(&served, "a%2Fb").await["abandoned"], json!([]));
    served.node.shutdown().await;
}

#[tokio::test]
async fn delivery_with_an_outcome_needs_force_and_its_reason_is_redacted() {
    let served = standalone(&[], with_all).await;
    served.node.entity::<Senders>("a").unwrap().ask(PostTracked(SECRET.into())).await.unwrap();
    let abandoned = settled(&served, "a").await["abandoned"][0].take();
    assert!(abandoned["reason"].as_str().unwrap().contains(SECRET), "{abandoned}");
    for path in ["/api/v1/deliveries/abandoned", "/api/v1/entities/sender/a"] {
        let body = served.get_as(Some("viewer-token"), path).await.body.to_string();
        assert!(body.contains("crashed") && !body.contains(SECRET), "{body}");
    }
    let (retry, number) = ("/api/v1/entities/sender/a/deliveries/retry", &abandoned["number"]);
    assert_eq!(served.post(retry, json!({ "number": number })).await.status, 409);
    assert_eq!(served.post(retry, json!({})).await.body["skipped"], json!([number]));
    let forced = served.post(retry, json!({ "force": true })).await.body["retried"].take();
    let entity = settled(&served, "a").await;
    assert_eq!(column(&entity["abandoned"], "number"), column(&forced, "new_number"));
    let state = served.get("/api/v1/entities/sender/a/state").await;
    assert_eq!(state["state"], json!(["arrived: false", "arrived: false"]));
    served.node.shutdown().await;
}
