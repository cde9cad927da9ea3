//! Records take effect once and in order.

use duractor::{
    planted::{Planted, plant},
    tenant::Tenant,
    workflow::{Flow, Run, Signal, Start, Workflow},
};

use super::*;

/// Sends bursts to three lists under faults, which make readers overlap and hand over during retries.
async fn bursts_under_faults(world: World) {
    world.nemesis(Nemesis::default().every(secs(2)).at_most(5));
    for burst in 0..12 {
        ["a", "b", "c"].into_iter().for_each(|key| send(&world, key, burst * 20..burst * 20 + 20));
        world.advance(secs(1)).await;
    }
    world.advance(secs(10)).await;
    world.heal();
    (1..=3).for_each(|node| world.restart(node));
    caught_up(&world).await;
    for key in ["a", "b", "c"] {
        let found = world.ask::<List, _>(key, Read).await.unwrap();
        if !found.iter().copied().eq(0..240) {
            return world.fail(format!("the list {key} is {found:?}"));
        }
    }
}

#[test]
fn records_take_effect_once_and_in_order_under_faults() {
    (0..4).for_each(|seed| passes(sim_of(json), seed, bursts_under_faults));
}

#[test]
fn frozen_reader_repeats_nothing_after_its_successor() {
    passes(sim_of(json), 1, async |world: World| {
        for node in 1..=3 {
            send(&world, "a", u64::from(node - 1) * 200..u64::from(node) * 200);
            world.advance(millis(20)).await;
            world.freeze(node, secs(15));
            world.advance(secs(20)).await;
        }
        assert_list(&world, "a", 0..600).await;
    });
}

#[test]
fn restarts_releases_splits_and_deletions_repeat_nothing() {
    passes(sim_of(|world| json(one_partition(world))), 2, async |world: World| {
        // The first record waits, so the checkpoint stays before the others.
        let map = |record: &Record| match record.key_text()? {
            "waiting" => Ok(Some(Route::to::<List, _>("waiting", PushLater(1))?)),
            key => Route::json::<List, Push>(key, record.value.as_deref().unwrap()).map(Some),
        };
        let app = move |node: NodeBuilder, world: &World| {
            node.register(List).source(Source::new(world.broker(), IN, map).readers(2))
        };
        world.upgrade(app).await;
        send(&world, "waiting", [1]);
        ["a", "deleted"].into_iter().for_each(|key| send(&world, key, 0..5));
        world
            .until("the lists are full", TIMEOUT, async || list(&world, "deleted").await.len() == 5)
            .await;
        world.node(1).unwrap().entity::<List>("deleted").unwrap().ask(Clear).await.unwrap();
        world.cluster(1).unwrap().split(ShardId(1), "a test").await.unwrap();
        let fetched = world.broker().fetched();
        world.upgrade(app).await;
        let waiting =
            status(&world, "the record is stuck", |it| it.partitions[0].stuck.is_some()).await;
        assert_eq!((waiting.partitions[0].position, waiting.dead_letters()), (0, 0));
        assert!(world.broker().fetched() > fetched + 10);

        world.node(1).unwrap().entity::<List>("waiting").unwrap().ask(Push(0)).await.unwrap();
        assert_list(&world, "waiting", [0, 1]).await;
        assert_list(&world, "a", 0..5).await;
        assert_list(&world, "deleted", []).await;
    });
}

#[test]
fn restore_takes_the_position_back_with_the_entities() {
    passes(sim_of(json), 3, async |world: World| {
        send(&world, "a", 0..10);
        caught_up(&world).await;
        let backup = world.back_up().await;
        send(&world, "a", 10..20);
        caught_up(&world).await;
        world.restore(&backup).await;
        send(&world, "a", 20..30);
        assert_list(&world, "a", 0..30).await;
    });
}

/// Sends a record that is stashed with another behind it, and returns the list.
fn stashed_then_pushed(bug: Option<Planted>) -> Vec<u64> {
    let found = Mutex::new(Vec::new());
    let map = |record: &Record| {
        Ok(Some(match record.offset {
            0 => Route::to::<List, _>("a", PushLater(1))?,
            _ => Route::to::<List, _>("a", Push(2))?,
        }))
    };
    let sim = sim_of(move |world| Source::new(world.broker(), IN, map));
    passes(sim.nodes(1), 1, async |world: World| {
        plant(bug);
        send(&world, "a", [1, 2]);
        world.advance(secs(20)).await;
        world.node(1).unwrap().entity::<List>("a").unwrap().ask(Push(0)).await.unwrap();
        caught_up(&world).await;
        *found.lock().unwrap() = list(&world, "a").await;
    });
    found.into_inner().unwrap()
}

#[test]
fn record_does_not_overtake_one_that_is_stashed() {
    assert_eq!(stashed_then_pushed(None), [0, 1, 2]);
    assert_ne!(stashed_then_pushed(Some(Planted::RecordOvertakes)), [0, 1, 2]);
}

#[test]
fn stuck_receiver_stops_the_fetching_and_an_outage_stops_no_command() {
    let source = |world: &World| Source::json::<List, PushLater>(one_partition(world).broker(), IN);
    passes(sim_of(source).nodes(1), 1, async |world: World| {
        world.broker().set_fault_rate(0.0);
        send(&world, "a", 1_000..21_000);
        let stuck =
            status(&world, "it is stuck", |it| it.partitions.iter().any(|it| it.stuck.is_some()))
                .await;
        world.advance(secs(30)).await;
        assert_eq!(stuck.lag(), 20_000);
        assert!((2_048..2_400).contains(&world.broker().fetched()), "{}", world.broker().fetched());

        world.broker().set_down(true);
        let down = status(&world, "it is down", |it| {
            it.error.is_some() && it.partitions[0].error.is_some()
        })
        .await;
        assert_mentions(&down.error.unwrap(), &["the broker is unavailable"]);
        world.ask::<List, _>("b", Push(1)).await.unwrap();
        world.advance(secs(300)).await;
        assert_mentions(&sources(&world).local_problems().concat(), &["is failing"]);
        world.broker().set_down(false);
        let up =
            status(&world, "it is up", |it| it.error.is_none() && it.partitions[0].error.is_none())
                .await;
        assert_eq!(up.dead_letters(), 0);
    });
}

#[test]
fn function_maps_binary_keys_tombstones_and_tenants() {
    let map = |record: &Record| {
        let key =
            u16::from_be_bytes(record.key.as_deref().unwrap_or_default().try_into()?).to_string();
        let route = match record.value.as_deref() {
            None => Route::to::<List, _>(&key, Clear)?,
            Some([0xff, number]) => Route::to::<List, _>(&key, Push((*number).into()))?,
            Some(_) => return Ok(None),
        };
        let tenant = record.header("tenant").map(Tenant::new).transpose()?.unwrap_or_default();
        Ok(Some(route.tenant(&tenant)?))
    };
    passes(sim_of(move |world| Source::new(world.broker(), IN, map)), 1, async |world: World| {
        let bytes = |value: &'static [u8]| Message::new("application/avro", value);
        let messages = [
            bytes(&[0xff, 1]),
            Message::tombstone(),
            bytes(&[0xff, 2]),
            bytes(b"other"),
            bytes(&[0xff, 3]).header("Tenant", "acme"),
        ];
        messages
            .into_iter()
            .for_each(|it| _ = world.broker().send_message(IN, it.key(&[0xff, 0][..])));
        assert_eq!(caught_up(&world).await.dead_letters(), 0);
        assert_eq!(list(&world, "65280").await, [2]);
        let acme = world.node(1).unwrap().tenant(Tenant::new("acme").unwrap());
        assert_eq!(acme.entity::<List>("65280").unwrap().ask(Read).await.unwrap(), [3]);
    });
}

commands! { struct Sum { first: u64 } -> u64; }

impl Workflow for Sum {
    const KIND: &'static str = "sum";
    type Activities = ();
    type Signals = (Push,);

    async fn run(self, flow: Flow) -> u64 {
        self.first + flow.signal::<Push>().await.unwrap().0
    }
}

#[test]
fn json_records_start_and_signal_workflows() {
    let sim = Sim::new(|node, world: &World| {
        let starts = Source::json::<Run<Sum>, Start<Sum>>(world.broker(), "starts");
        node.workflow::<Sum>()
            .source(starts)
            .source(Source::json::<Run<Sum>, Signal<Push>>(world.broker(), IN))
    });
    passes(sim.nodes(1), 1, async |world: World| {
        world.broker().send("starts", "1", "\u{feff}{\"first\": 2}\r\n");
        send(&world, "1", [3]);
        caught_up(&world).await;
        world.advance(secs(5)).await;
        assert_eq!(
            world.node(1).unwrap().entity::<Run<Sum>>("1").unwrap().result().await.unwrap(),
            5
        );
    });
}

#[tokio::test]
async fn invalid_sources_are_refused_at_the_start() {
    let source = || Source::json::<List, Push>(duractor_testkit::sim::SimBroker::new(0), IN);
    let dir = tempfile::tempdir().unwrap();
    for (builder, reason) in [
        (Node::builder(dir.path()), "\"list\""),
        (Node::builder(dir.path()).register(List).source(source()), "`Source::name`"),
    ] {
        let error = builder.source(source()).start().await.err().unwrap();
        assert_mentions(&error.to_string(), &["the source \"in\" is invalid", reason]);
    }
}
