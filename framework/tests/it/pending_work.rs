//! Tests of background work: deliveries, reminders and remembered entities.

use std::marker::PhantomData;

use crate::common::{
    saga::{Count, Depot, Look, Order, Place, Refund, Stage, Wallet},
    *,
};

fn wall_clock() -> Arc<WallClock> {
    WallClock::starting_at(1_000_000_000_000)
}

/// An entity that sets reminders for itself and records the notes it receives.
#[derive(Default, Clone)]
struct Bell {
    settings: EntitySettings,
}

#[derive(Event)]
enum Rung {
    Set,
    Heard { note: String, at: u64 },
}

commands! {
    struct Wait { name: String, after_ms: u64, every: bool } -> ();
    struct Forget { name: String } -> ();
    struct Ring { note: String } -> ();
    struct All {} -> Vec<(String, u64)>;
    /// Delivers to `times` entities of a kind that no node has registered.
    struct Misdeliver { times: u32 } -> ();
    /// Uses a command that `Bell` handles but does not list in `Commands`. `how` selects a
    /// delivery, an outcome or a reminder.
    struct Mislead { how: u8 } -> ();
    struct Unlisted {} -> ();
    /// Delivers a note to another bell.
    struct Tell { to: String, note: String } -> ();
    /// Delivers notes to the bell itself.
    struct Echo { notes: Vec<String> } -> ();
}

outcomes! {
    struct Unheard(Outcome<Shout>) -> ();
}

impl EventSourced for Bell {
    const KIND: &'static str = "bell";
    type State = Vec<(String, u64)>;
    type Event = Rung;
    type Commands = (Wait, Forget, Ring, All, Leave, Misdeliver, Mislead, Tell, Echo);

    fn apply(state: &mut Self::State, event: &Rung) {
        if let Rung::Heard { note, at } = event {
            state.push((note.clone(), *at));
        }
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }
}

type Heard = Vec<(String, u64)>;

handler!(Bell, Wait, |_, wait, _| {
    let (ring, after) = (Ring { note: wait.name.clone() }, millis(wait.after_ms));
    let effect = Self::persist(Rung::Set);
    if wait.every {
        return effect.remind_every(wait.name, after, ring).no_reply();
    }
    effect.remind_after(wait.name, after, ring).no_reply()
});

handler!(Bell, Forget, |_, forget, _| Effect::nothing().cancel_reminder(forget.name).no_reply());

impl Handle<Ring> for Bell {
    fn handle(&self, received: &Heard, ring: Ring, cx: &Context) -> Effect<Self, ()> {
        assert_ne!(ring.note, "panic", "injected panic");
        if ring.note == "many" {
            let echo = Echo { notes: vec!["x".into(); 60] };
            return Handle::<Echo>::handle(self, received, echo, cx);
        }
        let next = ring.note.strip_prefix("then ").map(str::to_owned);
        let effect = Self::persist(Rung::Heard { note: ring.note, at: cx.now().0 });
        match next {
            Some(note) => effect.remind_after(note.clone(), SECOND, Ring { note }).no_reply(),
            None => effect.no_reply(),
        }
    }
}

handler!(Bell, All, |state, _, _| Effect::reply(state.clone()));
handler!(Bell, Leave, |_, _, _| Effect::nothing().passivate().no_reply());

handler!(Bell, Misdeliver, |_, misdeliver, _| {
    let mut effect = Effect::nothing();
    for n in 0..misdeliver.times {
        effect = effect.deliver::<Quiet, _>(format!("q{n}"), Shout {});
    }
    effect.no_reply()
});

handler!(Bell, Mislead, |_, mislead, cx| {
    let effect = Self::persist(Rung::Set);
    let effect = match mislead.how {
        0 => effect.deliver::<Bell, _>(cx.key(), Unlisted {}),
        1 => effect.deliver_then::<Quiet, Shout, Unheard>("q", Shout {}),
        _ => effect.remind_after("soon", SECOND, Unlisted {}),
    };
    effect.no_reply()
});

handler!(Bell, Unlisted, |_, _, _| Effect::reply(()));
handler!(Bell, Unheard, |_, _, _| Effect::reply(()));

handler!(Bell, Tell, |_, tell, _| {
    Effect::nothing().deliver::<Bell, _>(tell.to, Ring { note: tell.note }).no_reply()
});

handler!(Bell, Echo, |_, echo, cx| {
    let mut effect = Effect::nothing();
    for note in echo.notes {
        effect = effect.deliver::<Bell, _>(cx.key(), Ring { note });
    }
    effect.no_reply()
});

/// An entity kind that nodes usually do not register.
struct Quiet;

#[derive(Command)]
#[command(reply = ())]
struct Shout {}

stub_entity!(Quiet, kind = "quiet", state = (), event = Rung, command = Shout);

/// A kind as defined in an older release, which accepts none of the current commands.
struct Older<E>(PhantomData<E>);

impl<E: EventSourced> EventSourced for Older<E> {
    const KIND: &'static str = E::KIND;
    type State = E::State;
    type Event = E::Event;
    type Commands = (Leave,);

    fn apply(state: &mut E::State, event: &E::Event) {
        E::apply(state, event);
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().idle_timeout(10 * SECOND)
    }
}

impl<E: EventSourced> Handle<Leave> for Older<E> {
    fn handle(&self, _: &E::State, _: Leave, _: &Context) -> Effect<Self, ()> {
        Effect::reply(())
    }
}

fn all_kinds(builder: NodeBuilder, wall: &Arc<WallClock>, settings: EntitySettings) -> NodeBuilder {
    let builder =
        builder.env(env_with(wall.clone())).register(Order).register(Wallet).register(Depot);
    builder.register(Bell { settings })
}

async fn start(world: &World, wall: &Arc<WallClock>, settings: EntitySettings) -> Node {
    all_kinds(world.builder(), wall, settings).start().await.unwrap()
}

/// Starts a node with a new world and a new clock.
async fn fresh() -> (World, Arc<WallClock>, Node) {
    fresh_with(EntitySettings::default()).await
}

async fn fresh_with(settings: EntitySettings) -> (World, Arc<WallClock>, Node) {
    let world = World::new();
    let wall = wall_clock();
    let node = start(&world, &wall, settings).await;
    (world, wall, node)
}

fn bell(node: &Node, key: &str) -> EntityRef<Bell> {
    node.entity(key).unwrap()
}

async fn heard(node: &Node, key: &str) -> Heard {
    bell(node, key).ask(All {}).await.unwrap()
}

fn notes(received: &Heard) -> Vec<&str> {
    received.iter().map(|(note, _)| note.as_str()).collect()
}

fn wait(name: &str, after_ms: u64) -> Wait {
    Wait { name: name.into(), after_ms, every: false }
}

async fn stage(node: &Node, order: &str) -> Stage {
    node.entity::<Order>(order).unwrap().ask(Look {}).await.unwrap()
}

async fn place(node: &Node, order: &str, cents: u64) {
    let place = Place { wallet: "w".into(), cents };
    node.entity::<Order>(order).unwrap().ask(place).await.unwrap();
}

async fn wallet(node: &Node) -> (i64, u64) {
    node.entity::<Wallet>("w").unwrap().ask(Count {}).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn saga_completes_or_compensates() {
    let (_, _, node) = fresh().await;
    node.entity::<Wallet>("w").unwrap().ask(Refund { cents: 100 }).await.unwrap();
    place(&node, "one", 60).await;
    sleep(secs(1)).await;
    assert_eq!(stage(&node, "one").await, Stage::Done);
    place(&node, "two", 60).await;
    sleep(secs(1)).await;
    assert_eq!(stage(&node, "two").await, Stage::Refused("40 is too little".into()));
    place(&node, "odd", 30).await;
    sleep(secs(1)).await;
    assert_eq!(stage(&node, "odd").await, Stage::Refused("it does not fit".into()));
    assert_eq!(wallet(&node).await, (40, 4));
    // Framework events are omitted from the history but count toward the revision.
    let order = node.entity::<Order>("one").unwrap();
    let history = order.history(seq(1), 100).await.unwrap();
    assert_eq!(history.len(), 3);
    assert_eq!(history.last().unwrap().seq.0, 6);
    finish(node).await;
}

/// Only returned events count toward the page limit, so a run of framework events cannot produce an
/// empty page.
#[tokio::test(start_paused = true)]
async fn history_continues_past_framework_events() {
    let (_, _, node) = fresh().await;
    let one = bell(&node, "one");
    one.ask(Ring { note: "a".into() }).await.unwrap();
    one.ask(Misdeliver { times: 300 }).await.unwrap();
    one.ask(Ring { note: "b".into() }).await.unwrap();
    one.ask(Ring { note: "c".into() }).await.unwrap();
    let (mut from, mut pages) = (seq(1), Vec::new());
    loop {
        let page = one.history(from, 2).await.unwrap();
        let Some(last) = page.last() else { break };
        from = last.seq.next();
        let note = |event| match event {
            Rung::Heard { note, .. } => note,
            Rung::Set => "set".to_owned(),
        };
        pages.push(page.into_iter().map(|recorded| note(recorded.event)).collect::<Vec<_>>());
    }
    assert_eq!(pages, [vec!["a", "b"], vec!["c"]]);
    assert!(from.0 > 303, "framework events have sequence numbers too: {from}");
    finish(node).await;
}

/// A request ID that is stored with a framework event appears on the last preceding user event.
#[tokio::test(start_paused = true)]
async fn history_has_request_id_of_command_that_sets_reminder() {
    let (_, _, node) = fresh().await;
    let one = bell(&node, "one");
    one.ask(wait("x", 60_000)).request_id(request("r")).await.unwrap();
    one.ask(wait("y", 60_000)).await.unwrap();
    let requests = async |max: u64| {
        let page = one.history(seq(1), max).await.unwrap();
        page.into_iter().map(|recorded| recorded.request_id).collect::<Vec<_>>()
    };
    assert_eq!(requests(1).await, [Some(request("r"))]);
    assert_eq!(requests(9).await, [Some(request("r")), None]);
    finish(node).await;
}

/// If several commands share a log entry, an event that has a request ID keeps it.
#[tokio::test]
async fn history_distinguishes_commands_written_together() {
    let (dir, wall) = (tempfile::tempdir().unwrap(), wall_clock());
    let builder = all_kinds(Node::builder(dir.path()), &wall, EntitySettings::default());
    let node = builder.start().await.unwrap();
    let one = bell(&node, "one");
    one.ask(wait("x", 3_600_000)).await.unwrap();
    // Both commands are in the mailbox before the entity runs.
    let ring = one.ask(Ring { note: "y".into() }).request_id(request("ring")).into_future();
    let forget = one.ask(Forget { name: "x".into() }).request_id(request("forget"));
    forget.await.unwrap();
    ring.await.unwrap();
    let rung = one.history(seq(1), 9).await.unwrap().pop().unwrap();
    assert_eq!(rung.request_id, Some(request("ring")));
    finish(node).await;
}

/// The node is repeatedly killed at varying points and replaced. Every order must complete and be
/// charged exactly once.
#[tokio::test(start_paused = true)]
async fn deliveries_take_effect_once_through_crashes() {
    let (world, wall, mut node) = fresh().await;
    node.entity::<Wallet>("w").unwrap().ask(Refund { cents: 1000 }).await.unwrap();
    for n in 0..40_u32 {
        place(&node, &format!("o{n}"), 1).await;
        // Let the running tasks advance by a varying number of steps.
        yield_times(n as usize % 13).await;
        node.kill().await;
        node = start(&world, &wall, EntitySettings::default()).await;
    }
    sleep(secs(20)).await;
    for n in 0..40 {
        assert_eq!(stage(&node, &format!("o{n}")).await, Stage::Done, "order {n}");
    }
    assert_eq!(wallet(&node).await, (960, 41));
    finish(node).await;
}

/// Like the previous test, but on three nodes whose leader changes while deliveries are in flight.
#[tokio::test(start_paused = true)]
async fn deliveries_take_effect_once_through_moves() {
    let wall = wall_clock();
    let app = |node, _| all_kinds(node, &wall, EntitySettings::default());
    let three = MockCluster::start(3, millis(50), app).await.led().await;
    let nodes = &three.nodes;
    nodes[1].entity::<Wallet>("w").unwrap().ask(Refund { cents: 1000 }).await.unwrap();
    for n in 0..30_usize {
        place(&nodes[n % 3], &format!("o{n}"), 1).await;
        yield_times(n % 17).await;
        three.elect_now(Some((n + 1) % 3));
    }
    sleep(secs(20)).await;
    for n in 0..30 {
        assert_eq!(stage(&nodes[0], &format!("o{n}")).await, Stage::Done, "order {n}");
    }
    assert_eq!(wallet(&nodes[2]).await, (970, 31));
    three.finish().await;
}

/// Runs for `how_long` a release that charges the order's wallet but cannot report the outcome to
/// the order.
async fn charge_without_outcome(world: &World, wall: &Arc<WallClock>, how_long: Duration) {
    let node = world.builder().env(env_with(wall.clone())).register(Order).start().await.unwrap();
    place(&node, "one", 0).await;
    node.kill().await;
    let builder = world.builder().env(env_with(wall.clone())).register(Older::<Order>(PhantomData));
    // Unlike a real rollback, this release has a command that the other lacks.
    let retired = ["Place", "Charged"].map(|it| duractor::schema::StoredName::command("order", it));
    let builder = retired.into_iter().fold(builder, NodeBuilder::retire);
    let node = builder.register(Wallet).start().await.unwrap();
    sleep(how_long).await;
    assert_eq!(active::<Older<Order>>(&node), 0, "the order should not wait in memory");
    node.kill().await;
}

/// An outcome whose command is unknown to this release, as after a rollback, is kept instead of
/// dead-lettered.
#[tokio::test(start_paused = true)]
async fn outcome_waits_for_release_that_knows_it() {
    let (world, wall) = (World::new(), wall_clock());
    charge_without_outcome(&world, &wall, 300 * SECOND).await;
    let node = start(&world, &wall, EntitySettings::default()).await;
    sleep(20 * SECOND).await;
    assert_eq!(stage(&node, "one").await, Stage::Done);
    assert_eq!(wallet(&node).await, (0, 1), "charged once");
    finish(node).await;
}

/// A command that the receiver's release does not know waits for one that does.
#[tokio::test(start_paused = true)]
async fn delivery_waits_for_release_that_knows_it() {
    let (world, wall) = (World::new(), wall_clock());
    let builder = world.builder().env(env_with(wall.clone())).register(Bell::default());
    let node = builder.start().await.unwrap();
    bell(&node, "a").ask(Misdeliver { times: 8 }).await.unwrap();
    sleep(secs(600)).await;
    let work = bell(&node, "a").pending_work().await.unwrap();
    assert_eq!((work.deliveries.len(), work.dead), (8, 0));
    node.kill().await;
    let builder = world.builder().env(env_with(wall)).register(Bell::default());
    let node = builder.register(Quiet).start().await.unwrap();
    sleep(SECOND).await;
    let work = bell(&node, "a").pending_work().await.unwrap();
    assert_eq!((work.deliveries.len(), work.dead), (0, 0));
    finish(node).await;
}

/// A duplicate gets the original reply even if the receiver's release cannot decode its command.
#[tokio::test(start_paused = true)]
async fn undecodable_delivery_is_still_deduplicated() {
    let (world, wall) = (World::new(), wall_clock());
    charge_without_outcome(&world, &wall, 20 * SECOND).await;
    let builder = world.builder().env(env_with(wall.clone())).register(Order).register(Depot);
    let builder = builder.retire(duractor::schema::StoredName::command("wallet", "Charge"));
    let node = builder.register(Older::<Wallet>(PhantomData)).start().await.unwrap();
    sleep(600 * SECOND).await;
    assert_eq!(stage(&node, "one").await, Stage::Done);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn deliveries_to_one_receiver_keep_their_order() {
    let (_, _, node) = fresh().await;
    let all: Vec<String> = (0..50).map(|n| n.to_string()).collect();
    bell(&node, "a").ask(Echo { notes: all.clone() }).await.unwrap();
    sleep(secs(5)).await;
    let received = heard(&node, "a").await;
    assert_eq!(notes(&received), all);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn undeliverable_command_is_dead_lettered_without_blocking_others() {
    let settings = EntitySettings::default().delivery_attempts(3).outbox(4);
    let (_, _, node) = fresh_with(settings).await;
    let sender = bell(&node, "a");
    assert_err!(sender.ask(Misdeliver { times: 5 }).await, AskError::LimitReached { limit: 4, .. });
    sender.ask(Misdeliver { times: 1 }).await.unwrap();
    sender.ask(Echo { notes: vec!["x".into()] }).await.unwrap();
    sleep(millis(60)).await;
    let pending = sender.pending_work().await.unwrap().deliveries.len();
    assert_eq!(pending, 1, "the other delivery has completed");
    sleep(secs(10)).await;
    let left = sender.pending_work().await.unwrap();
    assert_eq!((left.deliveries.len(), left.dead), (0, 1));
    let (encoded, reason) = &left.dead_letters[0];
    assert_eq!((encoded.to.kind(), encoded.command.as_str()), ("quiet", "Shout"));
    assert!(reason.contains("does not accept the command"), "{reason}");
    finish(node).await;
}

/// A command is rejected if it sets up a delivery or reminder outside the receiver's command set.
#[tokio::test(start_paused = true)]
async fn command_not_listed_by_receiver_is_rejected_immediately() {
    let (_, _, node) = fresh().await;
    let sender = bell(&node, "a");
    for how in 0..3 {
        let error = sender.ask(Mislead { how }).await.unwrap_err();
        assert!(matches!(error, AskError::UnknownCommand { .. }), "{how}: {error}");
    }
    assert!(sender.history(seq(1), 10).await.unwrap().is_empty(), "nothing happened");
    finish(node).await;
}

/// Only running attempts count toward the limit of concurrent deliveries, not those waiting for a
/// retry.
#[tokio::test(start_paused = true)]
async fn many_undeliverable_commands_do_not_block_others() {
    let (_, _, node) = fresh().await;
    let sender = bell(&node, "a");
    sender.ask(Misdeliver { times: 40 }).await.unwrap();
    sender.ask(Echo { notes: vec!["x".into()] }).await.unwrap();
    sender.ask(wait("y", 100)).await.unwrap();
    sleep(secs(1)).await;
    assert_eq!(notes(&sender.ask(All {}).await.unwrap()), ["x", "y"]);
    assert_eq!(sender.pending_work().await.unwrap().deliveries.len(), 40);
    finish(node).await;
}

/// A receiver tracks senders beyond its limit until it can evict some.
#[tokio::test(start_paused = true)]
async fn deliveries_beyond_sender_limit_are_executed() {
    let (_, wall, node) = fresh_with(EntitySettings::default().senders(2)).await;
    for key in ["a", "b", "c", "d", "a"] {
        if key == "d" {
            // The earlier senders can now be evicted.
            wall.ahead_ms.fetch_add(3 * 3_600_000, SeqCst);
        }
        bell(&node, key).ask(Tell { to: "all".into(), note: key.into() }).await.unwrap();
        sleep(SECOND).await;
    }
    assert_eq!(notes(&heard(&node, "all").await), ["a", "b", "c", "d", "a"]);
    finish(node).await;
}

/// A delivery that keeps failing waits in the wakeup index instead of keeping its sender in memory.
#[tokio::test(start_paused = true)]
async fn sender_to_unavailable_receiver_is_passivated() {
    let node = World::new().start_with(EntitySettings::default().active_limit(5)).await;
    for key in (0..50).map(|n| n.to_string()) {
        // The receiver stashes the command until its total is positive.
        let deliver = DeliverWhen { key: "all".into() };
        account(&node, &key).ask(deliver).await.unwrap();
    }
    sleep(60 * SECOND).await;
    let mut least = usize::MAX;
    for _ in 0..40 {
        sleep(SECOND / 2).await;
        least = least.min(active::<Account>(&node));
    }
    assert!(least < 20, "at least {least} entities stayed active");
    let all = account(&node, "all");
    all.ask(Add { by: 1 }).await.unwrap();
    sleep(30 * SECOND).await;
    assert_eq!(all.ask(Revision {}).await.unwrap(), 51, "one event per delivery");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn reminder_fires_once_when_due_across_restarts() {
    let settings = EntitySettings::default().idle_timeout(secs(2));
    let (world, wall, node) = fresh_with(settings.clone()).await;
    let set = wall.now().0;
    bell(&node, "a").ask(wait("soon", 10_000)).await.unwrap();
    bell(&node, "a").ask(wait("late", 60_000)).await.unwrap();
    bell(&node, "a").ask(wait("never", 20_000)).await.unwrap();
    bell(&node, "a").ask(Forget { name: "never".into() }).await.unwrap();
    sleep(secs(5)).await;
    assert_eq!(active::<Bell>(&node), 0, "a reminder does not keep the entity in memory");
    sleep(secs(6)).await;
    assert_eq!(active::<Bell>(&node), 1, "the reminder woke the entity");
    node.kill().await;
    let node = start(&world, &wall, settings.clone()).await;
    sleep(secs(60)).await;
    let received = heard(&node, "a").await;
    assert_eq!(notes(&received), ["soon", "late"]);
    let after: Vec<u64> = received.iter().map(|(_, at)| at - set).collect();
    assert!((10_000..10_100).contains(&after[0]), "{after:?}");
    assert!((60_000..60_100).contains(&after[1]), "{after:?}");
    node.kill().await;
    // No reminder is left to wake the entity.
    let node = start(&world, &wall, settings).await;
    sleep(secs(120)).await;
    assert_eq!(active::<Bell>(&node), 0);
    finish(node).await;
}

/// A rejected batch frees its reminder's number for reuse, so an early firing could complete
/// another reminder.
#[tokio::test(start_paused = true)]
async fn reminder_does_not_fire_before_it_is_committed() {
    let (world, _, node) = fresh().await;
    let one = bell(&node, "a");
    one.ask(wait("first", 1_000)).await.unwrap();
    world.journal.hold();
    let second = spawn_ask(one.ask(wait("second", 1_000)));
    sleep(millis(1_500)).await;
    let held = world.journal.held();
    assert_eq!(held, 2, "one batch sets the second reminder and one handles the first");
    world.journal.release();
    second.await.unwrap().unwrap();
    sleep(SECOND).await;
    assert_eq!(notes(&one.ask(All {}).await.unwrap()), ["first", "second"]);
    finish(node).await;
}

/// An entity whose write is rejected restarts and checks its reminders.
#[tokio::test(start_paused = true)]
async fn reminder_is_retried_soon_after_rejected_write() {
    let (world, _, node) = fresh().await;
    bell(&node, "a").ask(wait("x", 1_000)).await.unwrap();
    world.journal.fail_appends(1, JournalError::Busy { queued_bytes: 1 });
    sleep(2 * SECOND).await;
    assert_eq!(notes(&heard(&node, "a").await), ["x"]);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn periodic_reminder_skips_missed_occurrences() {
    let (world, wall, node) = fresh().await;
    bell(&node, "a").ask(Wait { name: "x".into(), after_ms: 10_000, every: true }).await.unwrap();
    sleep(secs(35)).await;
    assert_eq!(heard(&node, "a").await.len(), 3);
    node.kill().await;
    sleep(secs(100)).await;
    let node = start(&world, &wall, EntitySettings::default()).await;
    sleep(secs(1)).await;
    assert_eq!(heard(&node, "a").await.len(), 4, "it fires once for all missed occurrences");
    sleep(secs(10)).await;
    assert_eq!(heard(&node, "a").await.len(), 5);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn reminder_with_failing_handler_is_abandoned() {
    let settings = EntitySettings::default().delivery_attempts(3);
    let (_, _, node) = fresh_with(settings).await;
    bell(&node, "a").ask(wait("panic", 1_000)).await.unwrap();
    bell(&node, "a").ask(wait("well", 2_000)).await.unwrap();
    sleep(secs(120)).await;
    assert_eq!(notes(&heard(&node, "a").await), ["well"]);
    assert!(bell(&node, "a").pending_work().await.unwrap().reminders.is_empty());
    finish(node).await;
}

/// A delivery or reminder whose batch is too large does not restart the entity or fail other
/// commands.
#[tokio::test(start_paused = true)]
async fn oversized_command_is_rejected_alone_and_abandoned() {
    let limits = Limits { max_batch_bytes: 4096, ..Limits::default() };
    let world = World::with(4, limits);
    let wall = wall_clock();
    let node = start(&world, &wall, EntitySettings::default().delivery_attempts(3)).await;
    let large = spawn_ask(bell(&node, "a").ask(Misdeliver { times: 500 }));
    let other = spawn_ask(bell(&node, "a").ask(All {}));
    assert_err!(large.await.unwrap(), AskError::Journal(JournalError::TooLarge { .. }));
    assert!(other.await.unwrap().unwrap().is_empty());
    // Sixty payloads fit in a batch, but not with the journal's per-event overhead.
    bell(&node, "a").ask(wait("many", 1_000)).await.unwrap();
    sleep(60 * SECOND).await;
    assert!(bell(&node, "a").pending_work().await.unwrap().reminders.is_empty());
    assert!(heard(&node, "a").await.is_empty());
    finish(node).await;
}

/// The wakeup index is exempt from the node's limit of pending commands.
#[tokio::test(start_paused = true)]
async fn command_accepted_by_full_node_can_set_reminder() {
    let (world, wall) = (World::new(), wall_clock());
    let builder =
        all_kinds(world.builder().max_pending_commands(1), &wall, EntitySettings::default());
    let node = builder.start().await.unwrap();
    bell(&node, "a").ask(wait("x", 1_000)).await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(notes(&heard(&node, "a").await), ["x"]);
    finish(node).await;
}

/// The entity may have only one pending reminder, and each reminder sets the next.
#[tokio::test(start_paused = true)]
async fn reminder_can_set_next_reminder_at_the_limit() {
    let (_, _, node) = fresh_with(EntitySettings::default().reminders(1)).await;
    bell(&node, "a").ask(wait("then then x", 1_000)).await.unwrap();
    sleep(5 * SECOND).await;
    let received = heard(&node, "a").await;
    assert_eq!(notes(&received), ["then then x", "then x", "x"]);
    finish(node).await;
}

/// An entity above a lowered limit may keep as many reminders as it has, so each can set its
/// successor.
#[tokio::test(start_paused = true)]
async fn reminders_continue_after_limit_is_lowered() {
    let (world, wall, node) = fresh().await;
    for name in ["then a", "then b", "then c"] {
        bell(&node, "a").ask(wait(name, 1_000)).await.unwrap();
    }
    node.kill().await;
    let node = start(&world, &wall, EntitySettings::default().reminders(1)).await;
    sleep(10 * SECOND).await;
    assert_eq!(heard(&node, "a").await.len(), 6);
    finish(node).await;
}

/// The outbox limit applies only to callers.
#[tokio::test(start_paused = true)]
async fn reminder_may_exceed_outbox_limit() {
    let (_, _, node) = fresh_with(EntitySettings::default().delivery_attempts(3).outbox(4)).await;
    // This reminder delivers sixty commands.
    bell(&node, "a").ask(wait("many", 1_000)).await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(heard(&node, "a").await.len(), 60);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn remembered_entities_restart_until_explicitly_passivated() {
    let settings = EntitySettings::default().remember(true).idle_timeout(secs(2));
    let (world, wall, node) = fresh_with(settings.clone()).await;
    for key in ["a", "b", "c"] {
        bell(&node, key).ask(All {}).await.unwrap();
    }
    sleep(secs(10)).await;
    assert_eq!(active::<Bell>(&node), 3, "remembered entities are not passivated when idle");
    bell(&node, "b").ask(Leave {}).await.unwrap();
    sleep(millis(50)).await;
    node.kill().await;
    let node = start(&world, &wall, settings.clone()).await;
    sleep(secs(1)).await;
    assert_eq!(active::<Bell>(&node), 2);
    node.shutdown().await;
}

#[derive(Event)]
#[event(name = "duractor.mine")]
struct Taken;

struct Greedy;

stub_entity!(Greedy, kind = "greedy", state = (), event = Taken, command = Leave);

#[tokio::test(start_paused = true)]
async fn framework_event_names_are_reserved() {
    let started = World::new().builder().register(Greedy).start().await;
    let Err(error) = started.map(drop) else { panic!("the node should not have started") };
    assert!(matches!(error, NodeError::Schemas { what: "events", .. }), "{error}");
}

mod slow {
    use super::*;

    /// Setting the clock back makes a reminder late, never early. Setting it forward fires the
    /// reminder, exactly once.
    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn reminders_follow_the_wall_clock() {
        let (_, wall, node) = fresh().await;
        bell(&node, "a").ask(wait("x", 3_600_000)).await.unwrap();
        wall.ahead_ms.fetch_sub(1_800_000, SeqCst);
        sleep(secs(3_700)).await;
        assert!(heard(&node, "a").await.is_empty());
        wall.ahead_ms.fetch_add(3_600_000, SeqCst);
        sleep(secs(6)).await;
        assert_eq!(notes(&heard(&node, "a").await), ["x"]);
        wall.ahead_ms.fetch_sub(3_600_000, SeqCst);
        sleep(secs(7_200)).await;
        assert_eq!(notes(&heard(&node, "a").await), ["x"]);
        finish(node).await;
    }
}
