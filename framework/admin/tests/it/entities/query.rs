//! Event queries and earlier states.

use super::{Boxes, SECRET, with_all};
use crate::prelude::*;

#[tokio::test]
async fn events_are_filtered_paged_and_awaited() {
    let served = standalone(&[], with_all).await;
    for key in ["a", "ab", "b", "c", "d"] {
        note(&served.node, key, SECRET).await;
    }
    served.node.entity::<Boxes>("a").unwrap().ask(Note("x".into())).await.unwrap();
    let tenant = served.node.tenant("acme".parse().unwrap());
    tenant.entity::<Notes>("e").unwrap().ask(Note("x".into())).await.unwrap();
    let mut cursor = String::new();
    for (query, expected) in [
        ("key=a", "a a"),
        ("kind=notes&key_prefix=a", "a ab"),
        ("tag=none", ""),
        ("until_ms=1", ""),
        ("tenant=acme", "e"),
        ("kind=notes&kind=box&since_ms=1", "a a ab b c d e"),
    ] {
        let (mut keys, mut more) = (Vec::new(), true);
        cursor.clear();
        while more && keys.len() < 99 {
            let page =
                served.get(&format!("/api/v1/query/events?{query}&limit=2&after={cursor}")).await;
            let events = page["events"].as_array().unwrap();
            keys.extend(events.iter().map(|it| it["key"].as_str().unwrap().to_owned()));
            (cursor, more) = (page["cursor"].as_str().unwrap().into(), page["more"] == true);
        }
        keys.sort();
        assert_eq!(keys.join(" "), expected, "{query}");
    }
    let path = format!("/api/v1/query/events?after={cursor}&wait_ms=10000");
    let (page, _) = tokio::join!(served.get(&path), note(&served.node, "a", "new"));
    assert_eq!(column(&page["events"], "payload"), json!([{ "text": "new" }]));

    let timeline = served.get_as(Some("viewer-token"), "/api/v1/query/timeline").await.body;
    assert_eq!(timeline["events"].as_array().unwrap().len(), 8);
    assert!(!timeline.to_string().contains(SECRET), "{timeline}");
    let by_tag = served.get_as(Some("viewer-token"), "/api/v1/query/timeline?tag=x").await;
    assert_eq!(by_tag.status, 403);
    served.node.shutdown().await;
}

#[tokio::test]
async fn earlier_states_are_shown_and_bad_requests_rejected() {
    let served = standalone(&[], with_all).await;
    for text in ["a", "b", "c", "d"] {
        note(&served.node, "1", text).await;
        served.node.entity::<Boxes>("1").unwrap().ask(Note(text.into())).await.unwrap();
    }
    served.until("/api/v1/entities/box/1", |entity| entity["deleted_to"] == 3).await;
    for (point, expected) in [("seq=2", json!([2, ["a", "b"]])), ("at_ms=1", json!([0, []]))] {
        let state = served.get(&format!("/api/v1/entities/notes/1/state?{point}")).await;
        assert_eq!(json!([state["revision"], state["state"]]), expected);
    }
    let cases = [
        ("entities/box/1/state?seq=4", 200),
        ("entities/box/1/state?seq=3", 409),
        ("entities/notes/2/state?seq=1", 404),
        ("entities/notes/1/state?seq=1&at_ms=1", 400),
        ("query/events?kind=other", 404),
        ("query/events?kind=duractor.lock", 404),
        ("query/events?after=junk", 400),
        ("query/events?after=1a-0-30001.2-feec157f", 409),
        ("query/events?limit=0", 400),
        ("query/events?wait_ms=10001", 400),
        ("query/events?key=a&key=b", 400),
        ("query/events?since_ms=18446744073709551615&key=%00", 200),
        ("query/events?other=1", 400),
    ];
    served.check_statuses(&cases).await;
    served.node.shutdown().await;
}
