//! Events are published at least once and in order.

use duractor::{
    projection::{FailurePolicy, ProjectionSpec},
    query::EventQuery,
};

use super::*;

const OUT: &str = "out";

fn sim() -> Sim {
    let app = |node: NodeBuilder, world: &World| {
        node.register(List).source(json(world)).project(publish::<List>(world.broker(), OUT))
    };
    Sim::new(app).shards(2)
}

/// Waits for a number of messages, and returns the first copy of each, as a consumer sees them.
async fn published(world: &World, count: usize) -> Vec<Record> {
    let distinct = || {
        let (mut records, mut seen) = (world.broker().records(OUT), BTreeSet::new());
        records.retain(|it| seen.insert(it.header("ce_id").map(str::to_owned)));
        records
    };
    world.until("all is published", TIMEOUT, async || distinct().len() >= count).await;
    distinct()
}

fn values(records: &[Record]) -> Vec<&str> {
    records
        .iter()
        .map(|it| str::from_utf8(it.value.as_deref().unwrap_or(b"none")).unwrap())
        .collect()
}

#[test]
fn event_is_a_cloud_event_that_continues_the_trace_of_its_record() {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    passes(sim().nodes(1), 1, async |world: World| {
        let message = Message::json(&5)
            .unwrap()
            .key("a")
            .header("traceparent", format!("00-{TRACE}-00f067aa0ba902b7-01"));
        world.broker().send_message(IN, message.header("tracestate", "vendor=1"));
        let records = published(&world, 1).await;
        assert_eq!(
            (records[0].key_text().unwrap(), values(&records)),
            ("a", vec![r#"{"number":5}"#])
        );
        for (name, part) in [
            ("content-type", "application/json"),
            ("ce_specversion", "1.0"),
            ("ce_source", "/duractor/list"),
            ("ce_type", "list.Pushed"),
            ("ce_id", "list/a/1.0/"),
            ("traceparent", TRACE),
            ("tracestate", "vendor=1"),
        ] {
            assert_mentions(records[0].header(name).unwrap_or(name), &[part]);
        }
    });
}

#[test]
fn entities_of_different_tenants_have_different_keys() {
    passes(sim().nodes(1), 1, async |world: World| {
        let node = world.node(1).unwrap();
        let acme = node.tenant(duractor::tenant::Tenant::new("acme").unwrap());
        for list in [acme.entity::<List>("ann"), node.entity("acme/ann")] {
            list.unwrap().ask(Push(1)).await.unwrap();
        }
        let records = published(&world, 2).await;
        let keys: BTreeSet<_> = records.iter().map(|it| it.key_text().unwrap()).collect();
        assert_eq!(keys, ["acme/ann", "default/acme/ann"].into());
    });
}

#[test]
fn repeated_messages_keep_their_ids_and_a_restore_reuses_none() {
    passes(sim(), 1, async |world: World| {
        let push = async |numbers: std::ops::Range<u64>| {
            for number in numbers {
                world.ask::<List, _>("a", Push(number)).await.unwrap();
            }
        };
        world.broker().set_fault_rate(0.3);
        push(0..20).await;
        let backup = world.back_up().await;
        push(20..30).await;
        published(&world, 30).await;
        world.restore(&backup).await;
        push(30..40).await;
        let expected: Vec<_> = (0..40).map(|it| format!(r#"{{"number":{it}}}"#)).collect();
        assert_eq!(values(&published(&world, 40).await), expected);
        assert!(world.broker().records(OUT).len() > 40);
    });
}

#[test]
fn function_chooses_the_messages_and_no_event_passes_an_oversized_one() {
    let sim = Sim::new(|node, world: &World| {
        let publisher = Publisher::<Pushed>::new(world.broker(), OUT, |change| {
            let public = change.event().filter(|it| it.number > 0);
            Ok(public.map(|it| Message::new("text/plain", "x".repeat(it.number as usize))))
        });
        let spec = ProjectionSpec::new(OUT, EventQuery::of::<List>(), publisher.tombstones());
        node.register(List).project(spec.on_failure(FailurePolicy::Park { attempts: 1 }))
    });
    passes(sim.nodes(1).shards(1), 1, async |world: World| {
        world.broker().create_topic(OUT, 1);
        world.broker().set_max_bytes(4);
        for (key, number) in [("a", 0), ("a", 1), ("a", 5), ("a", 2), ("b", 3)] {
            world.ask::<List, _>(key, Push(number)).await.unwrap();
        }
        assert_eq!(values(&published(&world, 2).await), ["x", "xxx"]);
        world.ask::<List, _>("b", Clear).await.unwrap();
        assert_eq!(values(&published(&world, 3).await), ["x", "xxx", "none"]);

        world.broker().set_max_bytes(5);
        world.node(1).unwrap().projections().retry(OUT, None).await.unwrap();
        assert_eq!(values(&published(&world, 5).await)[3..], ["xxxxx", "xx"]);
    });
}

#[test]
fn two_publishers_on_one_topic_give_their_messages_different_ids() {
    let sim = Sim::new(|node, world: &World| {
        let audit = Publisher::<Pushed>::new(world.broker(), OUT, |_| Ok(Some(Message::json(&0)?)));
        let audit = ProjectionSpec::new("audit", EventQuery::of::<List>(), audit);
        node.register(List).project(publish::<List>(world.broker(), OUT)).project(audit)
    });
    passes(sim.nodes(1), 1, async |world: World| {
        world.ask::<List, _>("a", Push(5)).await.unwrap();
        let records = published(&world, 2).await;
        assert_eq!(BTreeSet::from_iter(values(&records)), ["0", r#"{"number":5}"#].into());
    });
}
