//! Tests that limits reject callers' commands, and never work that was already accepted.

use crate::common::{group::SHARDS, *};

/// An entity that passes commands along a route, and counts those that end at it.
struct Relay(EntitySettings);

#[derive(Event)]
enum Changed {
    Arrived,
    Gate { closed: bool },
}

/// One step of a route.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Step {
    /// Delivers the rest of the route to each of these entities.
    To(Vec<String>),
    /// Delivers to this entity, and continues from the outcome.
    Via(String),
    Reminder,
    Timer,
    Open,
}

/// Takes the first step of a route. Stashed while the entity's gate is closed.
#[derive(Clone, Command)]
#[command(reply = Vec<Step>)]
struct Hop(Vec<Step>);

commands! {
    /// Replies with the route.
    struct Bounce(Vec<Step>) -> Vec<Step>;
    /// Sets a reminder for each route, and closes the gate.
    struct Close(Vec<Vec<Step>>) -> ();
    struct Arrivals -> u64;
}

outcomes! {
    struct Bounced(Outcome<Bounce>) -> Vec<Step>;
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    arrivals: u64,
    closed: bool,
}

impl EventSourced for Relay {
    const KIND: &'static str = "relay";
    type State = State;
    type Event = Changed;
    type Commands = (Hop, Bounce, Bounced, Close, Arrivals);

    fn apply(state: &mut State, event: &Changed) {
        match event {
            Changed::Arrived => state.arrivals += 1,
            Changed::Gate { closed } => state.closed = *closed,
        }
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Relay, Hop, |state, hop, cx| {
    if state.closed && !matches!(hop.0.first(), Some(Step::Open)) {
        return Effect::stash(hop);
    }
    let Some((step, rest)) = hop.0.split_first() else {
        return Self::persist(Changed::Arrived).reply_with(Vec::new());
    };
    let (rest, name) = (Hop(rest.to_vec()), cx.revision().to_string());
    let effect = Self::persist(Changed::Gate { closed: false });
    let effect = match step {
        Step::To(keys) => {
            keys.iter().fold(effect, |effect, key| effect.deliver::<Self, _>(key, rest.clone()))
        }
        Step::Via(key) => effect.deliver_then::<Self, _, Bounced>(key, Bounce(rest.0)),
        Step::Reminder => effect.remind_after(name, Duration::ZERO, rest),
        Step::Timer => effect.timer(name, SECOND, rest),
        Step::Open => effect.unstash(),
    };
    effect.reply_with(Vec::new())
});

handler!(Relay, Bounce, |_, bounce, _| Effect::reply(bounce.0));

impl Handle<Bounced> for Relay {
    fn handle(&self, state: &State, bounced: Bounced, cx: &Context) -> Effect<Self, Vec<Step>> {
        Handle::<Hop>::handle(self, state, Hop(bounced.0.reply().unwrap()), cx)
    }
}

handler!(Relay, Close, |_, close, _| {
    let mut effect = Self::persist(Changed::Gate { closed: true });
    for (n, route) in close.0.into_iter().enumerate() {
        effect = effect.remind_after(format!("{n:03}"), Duration::ZERO, Hop(route));
    }
    effect.no_reply()
});

handler!(Relay, Arrivals, |state, _, _| Effect::reply(state.arrivals));

/// Returns a step that delivers to each entity, whose keys are the letters of `keys`.
fn to(keys: &str) -> Step {
    Step::To(keys.chars().map(String::from).collect())
}

fn relay(node: &Node, key: &str) -> EntityRef<Relay> {
    node.entity(key).unwrap()
}

async fn start(world: &World, settings: EntitySettings) -> Node {
    world.builder().register(Relay(settings)).start().await.unwrap()
}

/// Commits the writes that reach a held journal within a second, and holds later ones.
async fn commit_once(world: &World) {
    sleep(SECOND).await;
    world.journal.release();
    world.journal.hold();
}

/// Sends each route `times` times at once, and returns how many commands were accepted.
async fn burst(node: &Node, routes: &[(&str, Vec<Step>)], times: usize) -> u64 {
    let routes = routes.iter().cycle().take(times * routes.len());
    let asks = routes.map(|(key, route)| relay(node, key).ask(Hop(route.clone())).into_future());
    let results = join_all(asks.collect::<Vec<_>>()).await;
    for error in results.iter().filter_map(|result| result.as_ref().err()) {
        assert!(error.is_transient() && error.commit_status() == CommitStatus::None, "{error}");
    }
    results.iter().filter(|result| result.is_ok()).count() as u64
}

/// Lets background work finish, checks that none is left, and returns the number of arrivals.
async fn arrivals(node: &Node, keys: &str) -> u64 {
    sleep(30 * SECOND).await;
    let mut total = 0;
    for key in keys.chars().map(String::from) {
        let left = relay(node, &key).pending_work().await.unwrap();
        assert_eq!((left.deliveries.len(), left.reminders.len(), left.dead), (0, 0, 0), "{key}");
        total += relay(node, &key).ask(Arrivals).await.unwrap();
    }
    total
}

/// The outbox limit applies only to callers' commands, so two entities that deliver to each other
/// cannot deadlock.
#[tokio::test(start_paused = true)]
async fn deliveries_between_two_entities_complete_after_a_burst() {
    let node = start(&World::new(), EntitySettings::default()).await;
    let routes = [("a", vec![to("b"), to("a")]), ("b", vec![to("a"), to("b")])];
    let accepted = burst(&node, &routes, 1600).await;
    assert!((1000..3200).contains(&accepted), "{accepted} commands were accepted");
    assert_eq!(arrivals(&node, "ab").await, accepted);
    assert_eq!(burst(&node, &routes, 1).await, 2, "the backpressure has ended");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_cycle_completes_with_the_smallest_limits() {
    let via = || Step::Via("b".into());
    let cycles = [
        (vec![to("a"), to("a"), to("a")], 1),
        (vec![to("b"), to("c"), to("a"), to("b"), to("c"), to("a")], 1),
        (vec![to("b"), to("abc"), to("abc")], 9),
        (vec![via(), to("ab"), via(), to("aa")], 4),
        (vec![to("b"), to("aaa"), Step::Reminder, to("bb")], 6),
        (vec![to("b"), to("aaa"), Step::Timer, to("bb")], 6),
    ];
    let settings = EntitySettings::default().outbox(1).mailbox(1).stash(0).max_in_flight(1);
    let settings = settings.senders(1).reminders(1).timers(1).active_limit(1).delivery_attempts(1);
    for (n, (route, each)) in cycles.into_iter().enumerate() {
        let builder = World::new().builder().max_pending_commands(3).max_concurrent_recoveries(1);
        let node = builder.register(Relay(settings.clone())).start().await.unwrap();
        let routes = ["a", "b", "c"].map(|key| (key, route.clone()));
        let accepted = burst(&node, &routes, 2).await;
        assert!((1..=3).contains(&accepted), "cycle {n}: {accepted}");
        assert_eq!(arrivals(&node, "abc").await, accepted * each, "cycle {n}");
        finish(node).await;
    }
}

/// Stores what a deadlock left behind: full outboxes whose first deliveries each need the other's.
#[tokio::test(start_paused = true)]
async fn stored_full_outboxes_drain_after_a_restart() {
    let (world, settings) = (World::new(), EntitySettings::default().outbox(5).snapshot_every(3));
    let node = start(&world, settings.clone()).await;
    world.journal.hold();
    relay(&node, "a").tell(Hop(vec![to("bbbbb"), to("a")])).unwrap();
    relay(&node, "b").tell(Hop(vec![to("aaaaa"), to("b")])).unwrap();
    // The entries in the wakeup index come first. The commands commit once the node is gone.
    commit_once(&world).await;
    sleep(SECOND).await;
    assert_eq!(world.journal.held(), 2);
    node.kill().await;
    world.journal.release();

    let node = start(&world, settings).await;
    assert_eq!(arrivals(&node, "ab").await, 10);
    finish(node).await;
}

/// Stashed deliveries count against neither the mailbox's limit nor the node's.
#[tokio::test(start_paused = true)]
async fn stashed_deliveries_do_not_keep_out_the_command_that_releases_them() {
    for opener in [("z", vec![Step::Open]), ("y", vec![to("z"), Step::Open])] {
        let settings = EntitySettings::default().mailbox(2).delivery_attempts(1);
        let builder = World::new().builder().max_pending_commands(1);
        let node = builder.register(Relay(settings)).start().await.unwrap();
        relay(&node, "z").ask(Close(Vec::new())).await.unwrap();
        for key in ["a", "b", "c", "d"] {
            relay(&node, key).ask(Hop(vec![to("z")])).await.unwrap();
        }
        sleep(60 * SECOND).await;
        assert_eq!(burst(&node, &[opener], 1).await, 1);
        assert_eq!(arrivals(&node, "abcdyz").await, 4);
        finish(node).await;
    }
}

/// Every reminder fires when it is due, however many others are stashed.
#[tokio::test(start_paused = true)]
async fn stashed_reminders_do_not_hold_up_the_one_that_releases_them() {
    let node = start(&World::new(), EntitySettings::default()).await;
    let routes = [vec![Vec::new(); 20], vec![vec![Step::Open]]].concat();
    relay(&node, "a").ask(Close(routes)).await.unwrap();
    assert_eq!(arrivals(&node, "a").await, 20);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn attempts_do_not_pile_up_at_a_blocked_receiver() {
    let world = World::new();
    let node = start(&world, EntitySettings::default().mailbox(2).max_in_flight(1)).await;
    world.journal.hold();
    relay(&node, "a").tell(Hop(vec![to("z")])).unwrap();
    // Commit the sender's entry in the wakeup index, and then its command.
    commit_once(&world).await;
    commit_once(&world).await;
    sleep(300 * SECOND).await;
    assert_eq!(node.command_stats().open(), 3, "two attempts within the limit, and one above it");
    world.journal.release();
    assert_eq!(arrivals(&node, "az").await, 1);
    finish(node).await;
}

/// Sends commands one at a time along a route that ends at the closed entity `z`. Checks that they
/// are rejected before `limit` is reached and for as long as it stays closed, and that all accepted
/// ones arrive once it opens.
async fn backpressure_reaches_caller(node: &Node, first: &str, route: Vec<Step>, limit: u64) {
    relay(node, "z").ask(Close(Vec::new())).await.unwrap();
    let (routes, mut accepted) = ([(first, route)], 0);
    while burst(node, &routes, 1).await == 1 {
        accepted += 1;
        assert!(accepted < limit, "the backlog grows without bound");
        sleep(SECOND / 100).await;
    }
    // This is longer than the idle timeout.
    sleep(130 * SECOND).await;
    assert_err!(relay(node, first).ask(Hop(routes[0].1.clone())).await, AskError::Busy { .. });
    assert!(relay(node, first).pending_work().await.unwrap().deliveries.is_empty());
    let admitted = burst(node, &[(first, vec![to("y")])], 1).await;
    assert_eq!(admitted, 1, "other receivers are unaffected");
    relay(node, "z").ask(Hop(vec![Step::Open])).await.unwrap();
    assert_eq!(arrivals(node, "z").await, accepted);
    assert_eq!(burst(node, &routes, 1).await, 1, "the backpressure has ended");
}

#[tokio::test(start_paused = true)]
async fn overflowing_outbox_rejects_callers_further_up_the_chain() {
    let node = start(&World::new(), EntitySettings::default().outbox(4)).await;
    backpressure_reaches_caller(&node, "a", vec![to("b"), to("c"), to("z")], 12).await;
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn overflowing_outbox_rejects_callers_on_another_node() {
    let app = |node: NodeBuilder, _| node.register(Relay(EntitySettings::default().outbox(4)));
    let pair = MockCluster::start(2, SECOND, app).await;
    let nodes = &pair.nodes;
    // The second node runs `b` and the other entities of its shard, and the first runs the rest.
    let shard_of = |key: &str| relay(&nodes[0], key).id().shard(SHARDS);
    let first = ["a", "c", "d", "e", "f"].into_iter().find(|key| shard_of(key) != shard_of("b"));
    pair.elect(0).await;
    pair.move_shard(shard_of("b"), 1);
    sleep(SECOND).await;
    assert_ne!(relay(&nodes[0], first.unwrap()).owner(), relay(&nodes[0], "b").owner());
    backpressure_reaches_caller(&nodes[0], first.unwrap(), vec![to("b"), to("z")], 70).await;
    pair.finish().await;
}
