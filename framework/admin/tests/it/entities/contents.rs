//! Kinds, keys, states and events.

use duractor::storage::ShardId;
use futures_util::future::join_all;

use super::{Boxes, all_pages, escape, restart, with_all};
use crate::prelude::*;

#[tokio::test]
async fn every_key_is_listed_and_addressable() {
    let served = standalone(&[], |node| node).await;
    let long = "é".repeat(127);
    let mut keys = [".", "..", "a/b", "/", "100%", "%2F", "a b+c", "?#&=", "<b>", "events", &long];
    for key in keys {
        note(&served.node, key, key).await;
    }
    let listed = all_pages(&served, "/api/v1/entities/notes", "keys", 3).await;
    let mut listed: Vec<_> = listed.iter().map(|key| key.as_str().unwrap()).collect();
    listed.sort_unstable();
    keys.sort_unstable();
    assert_eq!(listed, keys);
    for key in keys {
        let escaped = escape(key);
        for path in [format!("{escaped}/state"), format!("-/state?key={escaped}")] {
            let state = served.get(&format!("/api/v1/entities/notes/{path}")).await;
            assert_eq!((&state["key"], &state["state"]), (&json!(key), &json!([key])));
        }
    }
    served.post("/api/v1/entities/notes/-/release?key=..", json!({})).await;
    let audit = served.get("/api/v1/audit").await.to_string();
    let id = duractor::erasure::Erasure::of(&duractor::EntityId::new("notes", "..").unwrap(), 4);
    assert!(audit.contains(&format!("notes/{id}/release\"")), "{audit}");
    served.node.shutdown().await;
}

#[tokio::test]
async fn bad_requests_are_rejected_and_create_nothing() {
    let served = standalone(&[], |node| node).await;
    note(&served.node, "a", "text").await;
    let long = format!("entities/notes/{}", "x".repeat(256));
    let cases = [
        ("entities/notes/b", 404),
        ("entities/notes/b/state", 404),
        ("entities/notes/b/events", 404),
        ("entities/notes/b/timeline?newest=true", 404),
        ("entities/other", 404),
        ("entities/other/a", 404),
        ("schemas/other", 404),
        ("entities/notes/%00", 400),
        ("entities/notes/%FF", 400),
        ("entities/a%2Fb/c", 400),
        (long.as_str(), 400),
        ("entities/notes/a?key=", 400),
        ("entities/notes?after=%0A", 400),
        ("entities/notes/a/events?from=1&newest=true", 400),
        ("entities/notes/a/events?limit=0", 400),
        ("entities/notes/a/events?from=0", 200),
        ("entities/notes/a/events?before=0", 200),
        ("entities/notes/a/events?from=18446744073709551615", 200),
        ("quarantine?after=x", 400),
        ("locks?after=x", 400),
        ("deliveries/abandoned?after=65535", 200),
    ];
    served.check_statuses(&cases).await;
    for change in ["release", "deliveries/retry"] {
        let reply = served.post(&format!("/api/v1/entities/notes/b/{change}"), json!({})).await;
        assert_eq!(reply.status, 404, "{change}: {}", reply.body);
    }
    assert_eq!(served.get("/api/v1/entities/notes").await["keys"], json!(["a"]));
    assert_eq!(served.node.active_entity_count::<Notes>().unwrap(), 1);
    served.node.shutdown().await;
}

#[tokio::test]
async fn events_are_paged_in_both_directions_and_bounded_in_bytes() {
    let served = standalone(&[], |node| node).await;
    let notes = served.node.entity::<Notes>("a").unwrap();
    notes.ask(Note("one".into())).request_id(RequestId::new("r1").unwrap()).await.unwrap();
    for text in ["two", "three", "four", "five"] {
        note(&served.node, "a", text).await;
    }
    for _ in 0..3 {
        note(&served.node, "large", &"x".repeat(400_000)).await;
    }
    for (path, expected) in [
        ("a/events?limit=2", json!([[1, 2], null, 3])),
        ("a/events?limit=2&from=4", json!([[4, 5], 4, null])),
        ("a/events?limit=2&newest=true", json!([[4, 5], 4, null])),
        ("a/timeline?limit=2&before=4", json!([[2, 3], 2, 4])),
        ("a/timeline?limit=2&before=2", json!([[1], null, 2])),
        ("large/events", json!([[1, 2], null, 3])),
        ("large/events?newest=true", json!([[2, 3], 2, null])),
        ("large/timeline", json!([[1, 2, 3], null, null])),
    ] {
        let page = served.get(&format!("/api/v1/entities/notes/{path}")).await;
        let found = json!([column(&page["events"], "seq"), page["previous"], page["next"]]);
        assert_eq!(found, expected, "{path}");
    }
    let first = served.get("/api/v1/entities/notes/a/events").await["events"][0].take();
    let found = fields(&first, &["name", "version", "request_id", "payload"]);
    assert_eq!(found, json!(["Noted", 1, "r1", { "text": "one" }]));

    let mut unreadable = NewEvent::new("Noted", 1, &b"\xff"[..]);
    unreadable.metadata.insert("correlation".into(), "c1".into());
    append(&served.node, ("notes", "bad"), vec![unreadable]).await;
    let event = served.get("/api/v1/entities/notes/bad/events").await["events"][0].take();
    assert_eq!(event["payload_base64"], "/w==");
    assert_eq!(event["metadata"], json!({ "correlation": "c1" }));
    assert!(event["error"].is_string() && event["payload"].is_null(), "{event}");
    for key in ["a", "bad"] {
        let timeline = served.get(&format!("/api/v1/entities/notes/{key}/timeline")).await;
        let fields = timeline["events"][0].as_object().unwrap();
        assert!(
            ["payload", "payload_base64", "metadata"].iter().all(|it| !fields.contains_key(*it))
        );
    }
    served.node.shutdown().await;
}

#[tokio::test]
async fn stored_entities_are_read_without_starting_them_or_knowing_their_kind() {
    let served = standalone(&[], with_all).await;
    for text in ["a", "b", "c", "d", "e"] {
        if text == "e" {
            served.until("/api/v1/entities/box/1", |entity| entity["deleted_to"] == 3).await;
        }
        served.node.entity::<Boxes>("1").unwrap().ask(Note(text.into())).await.unwrap();
    }

    let served = restart(served, with_all).await;
    let state = served.get("/api/v1/entities/box/1/state").await;
    assert_eq!(state["state"], json!(["a", "b", "c", "d", "e"]));
    assert_eq!(state["error"], Value::Null);
    let entity = served.get("/api/v1/entities/box/1").await;
    assert_eq!(fields(&entity, &["revision", "active", "owner"]), json!([5, false, 1]));
    assert_eq!(served.node.command_stats().accepted, 0);

    let served = restart(served, |node| node).await;
    let kinds = served.get("/api/v1/entities").await["kinds"].take();
    assert_eq!(column(&kinds, "kind"), json!(["box", "notes", "sender"]));
    assert_eq!(column(&kinds, "registered"), json!([false, true, false]));
    let shapes = served.get("/api/v1/schemas/box").await["shapes"].take();
    assert_eq!(column(&shapes, "subject"), json!(["event", "state", "command", "reply"]));
    assert_eq!(shapes[1]["text"], "[string]");
    assert_eq!(served.get("/api/v1/entities/box").await["keys"], json!(["1"]));
    let page = served.get("/api/v1/entities/box/1/events").await;
    assert_eq!(column(&page["events"], "seq"), json!([4, 5]));
    assert_eq!(page["events"][1]["payload"], json!({ "state": ["a", "b", "c", "d", "e"] }));
    assert_eq!(page["previous"], Value::Null);
    let state = served.get("/api/v1/entities/box/1/state").await;
    assert_eq!(json!([state["revision"], state["state"]]), json!([4, ["a", "b", "c", "d"]]));
    assert!(state["error"].as_str().unwrap().contains("not registered"));
    served.node.shutdown().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow; .ci/full runs it"]
    async fn any_node_answers_and_unavailable_shards_are_reported() {
        let mut nodes =
            cluster(4, &[], |node| node.singleton("idle", |_| std::future::pending())).await;
        let has_all =
            |at: usize| (0..4).all(|it| nodes[at].node.journal().has_replica(ShardId(it)));
        assert!(!(0..4).all(has_all), "some node must lack a replica");
        let key_in = |shard, prefix: &str| {
            let in_shard = |key: &String| EntityId::new("notes", key).unwrap().shard(4).0 == shard;
            (0..).map(|n: u32| format!("{prefix}{n}")).find(in_shard).unwrap()
        };
        let keys = [0, 1, 2, 3].map(|shard| key_in(shard, ""));
        for key in &keys {
            note(&nodes[0].node, key, key).await;
        }
        for served in &nodes {
            assert_eq!(served.get("/api/v1/entities/notes").await["keys"], json!(keys));
            for key in &keys {
                let events = served.get(&format!("/api/v1/entities/notes/{key}/events")).await;
                assert_eq!(events["events"][0]["payload"]["text"], json!(key));
                let state = served.get(&format!("/api/v1/entities/notes/{key}/state")).await;
                assert_eq!(state["state"], json!([key]));
            }
        }
        let kinds = nodes[3].get("/api/v1/entities").await;
        assert_eq!(kinds["kinds"][0]["registered_on"], json!([1, 2, 3, 4]));

        let owner =
            nodes[0].get(&format!("/api/v1/entities/notes/{}", keys[1])).await["owner"].take();
        let owner = owner.as_u64().unwrap() as usize - 1;
        let bad = key_in(1, "bad");
        append(&nodes[owner].node, ("notes", &bad), vec![NewEvent::new("Gone", 1, Vec::new())])
            .await;
        let other = &nodes[(owner + 1) % 4];
        other.node.entity::<Notes>(&bad).unwrap().ask(Note(String::new())).await.unwrap_err();
        let quarantined = other.get("/api/v1/quarantine").await["entities"].take();
        assert_eq!(column(&quarantined, "node"), json!([owner + 1]));
        let released =
            other.post(&format!("/api/v1/entities/notes/{bad}/release"), json!({})).await;
        assert_eq!(released.body["released"], true);

        shut_down(nodes.split_off(1)).await;
        // A leader may serve reads until its lease expires.
        let lost =
            nodes[0].until("/api/v1/singletons", |it| it["unreachable"][3].is_object()).await;
        assert_eq!(fields(&lost["singletons"][0], &["running", "node"]), json!([false, null]));
        let paths =
            ["entities/notes/0/events", "entities/notes", "quarantine", "deliveries/abandoned"];
        let paths = paths.map(|path| format!("/api/v1/{path}"));
        let replies = join_all(paths.iter().map(|path| nodes[0].get_as(Some(ROOT), path))).await;
        assert_eq!(
            Vec::from_iter(replies.iter().map(|it| it.status.as_u16())),
            [503, 503, 200, 200]
        );
        assert_eq!(column(&replies[2].body["unreachable"], "shard"), json!([0, 1, 2, 3]));
        assert_eq!(replies[3].body["unreachable"][0]["shard"], 0);
        shut_down(nodes).await;
    }
}

#[tokio::test]
async fn states_are_paged_and_filtered_with_the_unreadable_ones() {
    let served = standalone(&[], |node| node).await;
    for number in 0..12 {
        note(&served.node, &number.to_string(), &(number * 5).to_string()).await;
    }
    quarantine(&served.node, "bad", NewEvent::new("Unknown", 1, "")).await;
    let keys = async |condition: &str| {
        let (mut keys, mut after) = (BTreeSet::new(), String::new());
        loop {
            let route = format!("/api/v1/states/notes?limit=2&after={after}&{condition}");
            let page = served.get(&route).await;
            for state in page["states"].as_array().unwrap() {
                assert_eq!(state["error"].is_string(), state["key"] == "bad");
                assert!(keys.insert(state["key"].as_str().unwrap().to_owned()));
            }
            let Some(next) = page["next"].as_str() else { return Vec::from_iter(keys).join(" ") };
            next.clone_into(&mut after);
        }
    };
    assert_eq!(keys("").await, "0 1 10 11 2 3 4 5 6 7 8 9 bad");
    assert_eq!(keys("field=0&is=lt&value=20").await, "0 1 2 3 bad");
    assert_eq!(keys("is=contains&value=5").await, "1 10 11 3 5 7 9 bad");
    served.node.shutdown().await;
}
