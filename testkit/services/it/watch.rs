//! Watches: live events and states, cursors, slow and idle watchers, and failures of nodes.

use duractor::{
    config::TenantsSection,
    monitoring::Value,
    query::{Action, Change, EventQuery, QueryError},
    storage::Ack,
    tenant::Tenant,
    watch::{Watch, WatchCursor},
};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use tokio::time::timeout;

use crate::common::*;

/// Shorter than an idle watcher's request, whose end would hide a lost notification.
const SOON: Duration = secs(10);

#[derive(Event, Debug, PartialEq)]
#[event(version = 2, upcast(1 = Pair))]
struct Scored {
    points: u64,
}

#[derive(Payload)]
struct Pair {
    points: u64,
}

impl Upcast for Pair {
    type Next = Scored;

    fn upcast(self) -> impl IntoIterator<Item = Scored> {
        [self.points, self.points + 1].map(|points| Scored { points })
    }
}

commands! {
    struct Score(Vec<u64>) -> ();
    /// Writes only a system event.
    struct Remind -> ();
}

#[derive(Default, Clone)]
struct Player(EntitySettings);

impl EventSourced for Player {
    const KIND: &'static str = "player";
    type State = u64;
    type Event = Scored;
    type Commands = (Score, Remind);

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }

    fn apply(total: &mut u64, event: &Scored) {
        *total += event.points;
    }
}

handler!(Player, Score, |_, Score(all), _| {
    Self::persist_all(all.into_iter().map(|points| Scored { points }).collect()).no_reply()
});
handler!(Player, Remind, |_, _, _| Effect::reply(()).remind_after("later", secs(9_999), Remind));

fn sim(nodes: u32, settings: EntitySettings) -> Sim {
    Sim::new(move |node, _: &World| node.register(Player(settings.clone()))).nodes(nodes)
}

fn player(world: &World, node: u32, key: &str) -> EntityRef<Player> {
    world.node(node).unwrap().entity(key).unwrap()
}

async fn score(player: &EntityRef<Player>, all: &[u64]) {
    player.ask(Score(all.to_vec())).with_generated_request_id().timeout(SOON).await.unwrap();
}

async fn next<T>(watch: &mut Watch<T>) -> Result<T, QueryError> {
    timeout(SOON, watch.next()).await.expect("an item arrives").expect("the watch continues")
}

async fn points(watch: &mut Watch<Change<Scored>>) -> u64 {
    next(watch).await.unwrap().event().unwrap().points
}

/// Polls a watch for a second, which leaves it waiting for a commit.
async fn assert_idle<T>(watch: &mut Watch<T>) {
    assert!(timeout(secs(1), watch.next()).await.is_err(), "the watch has an item");
}

/// Returns the error with which a watch ends.
async fn end_of<T>(mut watch: Watch<T>) -> QueryError {
    let error = next(&mut watch).await.err().expect("the watch fails");
    assert!(watch.next().await.is_none());
    error
}

/// Returns the sum of a metric over the running nodes.
fn metric(world: &World, name: &str) -> u64 {
    let all = (1..=world.nodes()).filter_map(|node| world.node(node)).flat_map(|it| it.metrics());
    let values = all.filter(|it| it.name == name).map(|it| match it.value {
        Value::Counter(value) => value,
        Value::Gauge(value) => value as u64,
        other => panic!("{other:?}"),
    });
    values.reduce(|sum, value| sum + value).expect("the metric exists")
}

#[test]
fn live_events_come_from_the_commit_and_equal_the_stored_ones() {
    passes(sim(1, EntitySettings::default()), 1, async |world: World| {
        let node = world.node(1).unwrap();
        let ann = player(&world, 1, "ann");
        score(&ann, &[1]).await;
        let mut watch = ann.watch();
        let mut seen = vec![next(&mut watch).await.unwrap()];
        ann.ask(Remind).await.unwrap();
        assert_idle(&mut watch).await;

        score(&ann, &[2, 3]).await;
        for other in ["bob", "cat", "dan", "eve"] {
            let mut transaction = node.transaction();
            transaction.ask(&ann, Score(vec![4]));
            transaction.ask(&player(&world, 1, other), Score(vec![9]));
            transaction.run().await.unwrap();
        }
        world.advance(millis(500)).await;
        for _ in 0..6 {
            seen.push(next(&mut watch).await.unwrap());
        }
        let stored = node.events_of(EventQuery::of::<Player>().key("ann"));
        assert_eq!(seen, stored.try_collect::<Vec<_>>().await.unwrap());

        // The deletion removes the last event from the journal before the watcher reads it.
        score(&ann, &[5]).await;
        ann.delete().await.unwrap();
        score(&ann, &[6]).await;
        world.advance(millis(500)).await;
        assert_eq!(points(&mut watch).await, 5);
        assert_eq!(next(&mut watch).await.unwrap().action, Action::Deleted);
        assert_eq!(points(&mut watch).await, 6);
        assert_eq!(metric(&world, "duractor_watch_replayed_records_total"), 1);
    });
}

#[test]
fn state_is_yielded_at_once_and_after_each_change() {
    passes(sim(1, EntitySettings::default()), 1, async |world: World| {
        let ann = player(&world, 1, "ann");
        let mut watch = ann.watch_state();
        let state = async |watch: &mut Watch<_>| {
            let found: duractor::query::PastState<u64> = next(watch).await.unwrap();
            (found.state, found.revision.0, found.is_deleted)
        };
        assert_eq!(state(&mut watch).await, (0, 0, false));
        score(&ann, &[1, 2]).await;
        assert_eq!(state(&mut watch).await, (3, 2, false));
        ann.ask(Remind).await.unwrap();
        assert_idle(&mut watch).await;
        let mut resumed = ann.watch_state().after(Seq(2));
        assert_idle(&mut resumed).await;
        ann.delete().await.unwrap();
        assert!(matches!(state(&mut watch).await, (0, 4.., true)));
        assert!(matches!(state(&mut resumed).await, (0, 4.., true)));
    });
}

#[derive(Event)]
#[event(name = "Scored")]
struct OldScored {
    points: u64,
}

/// An earlier release of [`Player`].
struct OldPlayer;

impl EventSourced for OldPlayer {
    const KIND: &'static str = "player";
    type State = u64;
    type Event = OldScored;
    type Commands = (Score,);

    fn apply(_: &mut u64, _: &OldScored) {}
}

handler!(OldPlayer, Score, |_, Score(all), _| Self::persist(OldScored { points: all[0] })
    .no_reply());

#[test]
fn cursor_resumes_after_every_item_and_is_checked() {
    let app = |node: NodeBuilder, world: &World| match world.faults().contains_key("shut_down") {
        false => node.register(OldPlayer),
        true => node.register(Player::default()),
    };
    passes(Sim::new(app).nodes(1), 1, async |world: World| {
        world
            .node(1)
            .unwrap()
            .entity::<OldPlayer>("ann")
            .unwrap()
            .ask(Score(vec![1]))
            .await
            .unwrap();
        world.shut_down(1).await;
        world.restart(1);
        world.until("the restart", SOON, async || world.node(1).is_some()).await;
        let ann = player(&world, 1, "ann");
        score(&ann, &[3, 4]).await;

        let after = |text: &str| ann.watch().after(text.parse::<WatchCursor>().unwrap());
        // Applications store these texts. Never change them.
        let texts = ["0", "0-0.1", "0-1", "0-2", "0-3"];
        for (expected, texts) in (1..).zip(texts.windows(2)) {
            let mut watch = after(texts[0]);
            assert_eq!(points(&mut watch).await, expected);
            assert_eq!(watch.cursor().unwrap().to_string(), texts[1]);
        }
        let mut now = ann.watch().starting_now().started().await.unwrap();
        score(&ann, &[5]).await;
        assert_eq!(points(&mut now).await, 5);

        let error = end_of(after("5")).await;
        assert!(matches!(error, QueryError::SeqAhead { newest: Seq(4), .. }), "{error}");
        let error = after("1f-2").started().await.unwrap_err();
        assert!(matches!(error, QueryError::OtherLineage { cursor: 31, current: 0 }), "{error}");
        for text in ["", "-1", "0-", "x", "0-1-2", "1.", "0-99999999999999999999"] {
            assert!(
                matches!(text.parse::<WatchCursor>(), Err(QueryError::InvalidCursor)),
                "{text}"
            );
        }
    });
}

#[test]
fn slow_watcher_gets_an_error_or_the_newest_state() {
    let trims = EntitySettings::default().snapshot_every(10).keep_snapshots(1).delete_events(true);
    for (settings, is_trimmed) in [(EntitySettings::default(), false), (trims, true)] {
        passes(sim(1, settings), 1, async |world: World| {
            let ann = player(&world, 1, "ann");
            let mut events = ann.watch().started().await.unwrap();
            let mut states = ann.watch_state();
            assert_eq!(next(&mut states).await.unwrap().state, 0);
            // Far more than the owner keeps in memory.
            let all: Vec<u64> = (1..=1_000).collect();
            for batch in all.chunks(50) {
                score(&ann, batch).await;
            }
            world.advance(secs(1)).await;
            assert_eq!(next(&mut states).await.unwrap().state, 500_500);
            assert_idle(&mut states).await;
            if !is_trimmed {
                for expected in all {
                    assert_eq!(points(&mut events).await, expected);
                }
                return;
            }
            let error = end_of(events).await;
            assert!(matches!(error, QueryError::MissedEvents { deleted_to: Seq(1..), .. }));
            score(&ann, &[7]).await;
            assert!(next(&mut ann.watch()).await.unwrap().seq > Seq(1), "it starts at the oldest");
        });
    }
}

#[test]
fn watch_keeps_to_its_tenant_and_ends_with_erasure_or_shutdown() {
    passes(sim(1, EntitySettings::default()), 1, async |world: World| {
        let node = world.node(1).unwrap();
        // Tenants need the node's level to be recorded.
        world.advance(secs(2)).await;
        let own = node.tenant(Tenant::new("acme").unwrap()).entity::<Player>("ann").unwrap();
        let mut watch = own.watch().started().await.unwrap();
        let mut behind = own.watch().started().await.unwrap();
        let mut other = player(&world, 1, "ann").watch();
        node.set_tenant_limits(&TenantsSection::per_second(1));
        let mut error = None;
        for _ in 0..50 {
            error = own.watch().started().await.err();
        }
        assert!(matches!(error, Some(QueryError::Failed(AskError::RateLimited { .. }))));
        assert_idle(&mut watch).await;

        node.set_tenant_limits(&TenantsSection::default());
        score(&own, &[1]).await;
        assert_eq!(points(&mut watch).await, 1);
        assert!(watch.next().now_or_never().is_none());
        node.erase(own.id()).await.unwrap();
        // The owner had the event in memory.
        assert!(matches!(
            next(&mut behind).await,
            Err(QueryError::Failed(AskError::Erased { .. }))
        ));
        for error in [end_of(watch).await, end_of(own.watch_state()).await] {
            assert!(matches!(error, QueryError::Failed(AskError::Erased { .. })), "{error}");
        }

        assert_idle(&mut other).await;
        world.shut_down(1).await;
        assert!(matches!(end_of(other).await, QueryError::Failed(AskError::ShuttingDown)));
    });
}

#[test]
fn idle_watchers_load_no_entity() {
    check_idle_watchers(1);
}

fn check_idle_watchers(nodes: u32) {
    const WATCHERS: u64 = 200;
    passes(sim(nodes, EntitySettings::default()).shards(2), 1, async |world: World| {
        let frames_in_a_while = async || {
            let before = world.frames_sent();
            world.advance(secs(50)).await;
            world.frames_sent() - before
        };
        let quiet = frames_in_a_while().await;
        let mut watches: Vec<_> =
            (0..WATCHERS).map(|key| player(&world, 1, &key.to_string()).watch()).collect();
        // Watches that are left alone while they start must not hold up another.
        assert!(watches.iter_mut().all(|watch| watch.next().now_or_never().is_none()));
        drop(player(&world, 1, "0").watch().started().await.unwrap());

        let mut all = futures_util::stream::select_all(watches);
        let watched = tokio::select! {
            biased;
            item = all.next() => panic!("{item:?}"),
            frames = frames_in_a_while() => frames,
        };
        // Each has sent two requests and received one reply.
        assert!(watched < quiet + 3 * WATCHERS, "{watched} frames instead of {quiet}");
        assert_eq!(metric(&world, "duractor_entities_watched"), WATCHERS);
        let active = |node| world.node(node).unwrap().inspect().local_kinds()[0].active;
        assert!((1..=nodes).all(|node| active(node) == 0));

        score(&player(&world, nodes, "7"), &[1]).await;
        assert_eq!(timeout(secs(1), all.next()).await.unwrap().unwrap().unwrap().seq, Seq(1));
        drop(all);
        while metric(&world, "duractor_entities_watched") > 0 {
            assert!(world.elapsed() < secs(300), "the owners keep the feeds");
            world.advance(secs(10)).await;
        }
    });
}

#[test]
fn watchers_follow_handoffs_splits_and_failovers() {
    const KEYS: usize = 12;
    const ROUNDS: u64 = 7;
    const WRITES: u64 = 4;
    passes(sim(3, EntitySettings::default()), 1, async |world: World| {
        let players: Vec<_> = (0..KEYS).map(|key| player(&world, 3, &key.to_string())).collect();
        let seen = Arc::new(Mutex::new(vec![(Vec::new(), 0); KEYS]));
        let mut tasks = tokio::task::JoinSet::new();
        for (key, player) in players.iter().enumerate() {
            let (events, states) = (seen.clone(), seen.clone());
            tasks.spawn(player.watch().for_each(move |change| {
                events.lock().unwrap()[key].0.push(change.unwrap().event().unwrap().points);
                async {}
            }));
            tasks.spawn(player.watch_state().for_each(move |found| {
                states.lock().unwrap()[key].1 = found.unwrap().state;
                async {}
            }));
        }
        for round in 0..ROUNDS {
            let cluster = world.cluster(3).unwrap();
            let disturb = async {
                match round {
                    1 => {
                        for shard in (0..3).map(ShardId) {
                            cluster.hand_over(shard, NodeId(1)).await.unwrap();
                        }
                    }
                    2 => drop(cluster.split(ShardId(1), "a test").await.unwrap()),
                    3 => world.crash(1),
                    4 => world.restart(1),
                    5 => world.shut_down(2).await,
                    6 => world.restart(2),
                    _ => {}
                }
            };
            let last = (round + 1) * WRITES;
            let write = async |player| {
                for points in last - WRITES + 1..=last {
                    score(player, &[points]).await;
                    world.advance(millis(150)).await;
                }
            };
            tokio::join!(disturb, futures_util::future::join_all(players.iter().map(write)));
            let expected = (Vec::from_iter(1..=last), (1..=last).sum::<u64>());
            let has_all = async || seen.lock().unwrap().iter().all(|it| *it == expected);
            world.until("the watchers", SOON, has_all).await;
        }
    });
}

#[test]
fn event_that_is_not_committed_is_never_shown() {
    passes(sim(3, EntitySettings::default()), 1, async |world: World| {
        score(&player(&world, 1, "ann"), &[1]).await;
        let owner = player(&world, 1, "ann").owner().unwrap().0;
        let others: Vec<_> = (1..=3).filter(|node| *node != owner).collect();
        let ann = player(&world, owner, "ann");
        let mut events = ann.watch().starting_now();
        let mut states = ann.watch_state().starting_now();
        assert_idle(&mut events).await;
        assert_idle(&mut states).await;
        score(&ann, &[2]).await;
        assert_eq!((points(&mut events).await, next(&mut states).await.unwrap().state), (2, 3));

        world.partition(&[owner], &others);
        let lost = ann.ask(Score(vec![100])).ack(Ack::Leader).into_future();
        let (lost, (), ()) = tokio::join!(lost, assert_idle(&mut events), assert_idle(&mut states));
        lost.expect("the owner has the event on its disk");
        score(&player(&world, others[0], "ann"), &[3]).await;
        let error = ann.watch().started().await.unwrap_err();
        assert!(matches!(error, QueryError::Unavailable { .. }), "{error}");
        world.heal();
        assert_eq!((points(&mut events).await, next(&mut states).await.unwrap().state), (3, 6));
    });
}

mod slow {
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn idle_remote_watchers_send_little() {
        super::check_idle_watchers(3);
    }
}
