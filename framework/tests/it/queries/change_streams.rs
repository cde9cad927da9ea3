//! Queries of durable-state entities, whose superseded states are deleted.

use duractor::entities::Replaced;

use super::*;

commands! {
    struct Set(u64) -> ();
    /// Writes this many system events, and no state.
    struct Remind(usize) -> ();
}

struct Gauge;

impl DurableState for Gauge {
    const KIND: &'static str = "gauge";
    type State = u64;
    type Commands = (Set, Remind);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(1).keep_snapshots(1)
    }
}

handler!(Gauge, Set, |_, Set(value), _| Self::replace(value).no_reply());

handler!(Gauge, Remind, |_, Remind(count), _| {
    let day = secs(86_400);
    (0..count).fold(Effect::nothing(), |it, _| it.remind_after("r", day, Set(0))).no_reply()
});

async fn ask<C: Command>(node: &Node, key: &str, command: C)
where
    Gauge: Handle<C>,
{
    node.entity::<Gauge>(key).unwrap().ask(command).await.unwrap();
    // Lets the snapshot and the deletion finish.
    sleep(millis(5)).await;
}

fn states(changes: Vec<Change<Replaced<Gauge>>>) -> Vec<(String, Option<u64>)> {
    let state = |it: Change<Replaced<Gauge>>| {
        (it.entity.key().to_owned(), it.event().map(|event| *event.state()))
    };
    let mut states: Vec<_> = changes.into_iter().map(state).collect();
    states.sort_by(|a, b| a.0.cmp(&b.0));
    states
}

#[tokio::test(start_paused = true)]
async fn lagging_reader_gets_every_current_state() {
    let world = World::new();
    let node = world.builder().register(Gauge).start().await.unwrap();
    ask(&node, "gone", Set(1)).await;
    let mut lagging = node.events_of(EventQuery::of::<Gauge>());
    assert_eq!(all(&mut lagging).await.len(), 1);
    for value in 1..=3 {
        ask(&node, "a", Set(value)).await;
        ask(&node, "idle", Set(value)).await;
    }
    node.entity::<Gauge>("gone").unwrap().delete().await.unwrap();
    ask(&node, "a", Remind(20)).await;
    for _ in 0..3 {
        ask(&node, "idle", Remind(600)).await;
    }
    let head = world.journal.head(node.entity::<Gauge>("idle").unwrap().id()).await.unwrap();
    assert!(head.deleted_to > Seq(1_000), "an old state does not prevent deletion: {head:?}");
    let mut lagging = node.events_of(EventQuery::of::<Gauge>()).after(lagging.cursor());
    let expected = [("a".into(), Some(3)), ("gone".into(), None), ("idle".into(), Some(3))];
    assert_eq!(states(all(&mut lagging).await), expected);
    let a = node.entity::<Gauge>("a").unwrap();
    assert_eq!(a.state_as_of(Seq(3)).await.unwrap().state, 3);
    assert!(matches!(a.state_as_of(Seq(2)).await, Err(QueryError::EventsDeleted { .. })));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn bounded_stream_has_an_entity_that_changes_while_it_is_read() {
    let node = World::new().builder().register(Gauge).start().await.unwrap();
    let shard = |key: &str| node.entity::<Gauge>(key).unwrap().id().shard(4);
    let keys = (0..).map(|n| format!("k{n}")).filter(|key| shard(key) == shard("last"));
    // More pages than a stream reads ahead.
    for key in keys.take(4) {
        ask(&node, &key, Set(0)).await;
        ask(&node, &key, Remind(900)).await;
    }
    ask(&node, "last", Set(1)).await;
    let mut events = node.events_of(EventQuery::of::<Gauge>()).started().await.unwrap();
    ask(&node, "last", Set(2)).await;
    assert_eq!(states(all(&mut events).await).pop(), Some(("last".into(), Some(2))));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn states_that_are_only_in_snapshots_come_first() {
    let world = World::new();
    let node = world.builder().register(Gauge).start().await.unwrap();
    let id = |key: &str| node.entity::<Gauge>(key).unwrap().id().clone();
    // Two entities that share a shard and a position, and some others.
    let mut seen = BTreeMap::new();
    let twins = (0..).map(|n| format!("t{n}")).find_map(|key| {
        let place = (id(&key).shard(4), id(&key).hash64() >> 48);
        seen.insert(place, key.clone()).map(|other| [other, key])
    });
    let mut expected = Vec::new();
    for (key, value) in twins.unwrap().into_iter().chain((0..8).map(|n| format!("k{n}"))).zip(1..) {
        ask(&node, &key, Set(value)).await;
        // An earlier release deleted the newest state too.
        let epoch = match world.journal.delete_to(&id(&key), Seq(1), Term(0)).await {
            Err(JournalError::StaleEpoch { current, .. }) => current,
            other => panic!("{other:?}"),
        };
        world.journal.delete_to(&id(&key), Seq(1), epoch).await.unwrap();
        expected.push((key, Some(value)));
    }
    ask(&node, "k0", Set(3)).await;
    ask(&node, "k1", Remind(1)).await;
    expected.sort();
    assert_eq!(states(all(&mut node.events_of(EventQuery::of::<Gauge>())).await), expected);
    assert_eq!(states(one_by_one(&node, EventQuery::of::<Gauge>()).await), expected);
    finish(node).await;
}
