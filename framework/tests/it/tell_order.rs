//! Tests that one sender's commands keep their order, wherever their entity runs.

use crate::common::*;

#[derive(Event)]
enum Logged {
    Appended { n: u32 },
}

commands! {
    struct Append(u32) -> ();
    /// Stashed until the log has a 0.
    struct AppendAfterZero(u32) -> ();
    /// Sends `Append` to the log `copy`. Only an even number is stored here too.
    struct Pass(u32) -> ();
    /// Sends this many `Append`s to the log `copy`.
    struct Flood(u32) -> ();
    struct Read -> Vec<u32>;
}

struct Log(EntitySettings);

impl EventSourced for Log {
    const KIND: &'static str = "log";
    type State = Vec<u32>;
    type Event = Logged;
    type Commands = (Append, AppendAfterZero, Pass, Flood, Read);

    fn apply(state: &mut Vec<u32>, Logged::Appended { n }: &Logged) {
        state.push(*n);
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Log, Append, |_, it, _| Self::persist(Logged::Appended { n: it.0 }).unstash().no_reply());
handler!(Log, AppendAfterZero, |state, it, _| match state.contains(&0) {
    true => Self::persist(Logged::Appended { n: it.0 }).no_reply(),
    false => Effect::stash(it),
});
handler!(Log, Pass, |_, it, _| {
    let effect = match it.0 % 2 {
        0 => Self::persist(Logged::Appended { n: it.0 }),
        _ => Effect::nothing(),
    };
    effect.send::<Log, _>("copy", Append(it.0)).no_reply()
});
handler!(Log, Flood, |_, it, _| {
    (0..it.0).fold(Effect::reply(()), |effect, n| effect.send::<Log, _>("copy", Append(n)))
});
handler!(Log, Read, |state, _, _| Effect::reply(state.clone()));

async fn led_with(settings: EntitySettings) -> MockCluster {
    MockCluster::start(3, millis(5), |node, _| node.register(Log(settings.clone())))
        .await
        .led()
        .await
}

async fn led() -> MockCluster {
    led_with(EntitySettings::default()).await
}

fn log(node: &Node, key: &str) -> EntityRef<Log> {
    node.entity(key).unwrap()
}

/// Returns one log for each node, with a reference from that node.
fn logs(nodes: &[Node]) -> Vec<EntityRef<Log>> {
    nodes.iter().enumerate().map(|(n, node)| log(node, &n.to_string())).collect()
}

fn up_to(end: u32) -> Vec<u32> {
    (0..end).collect()
}

/// While a shard moves, tells are neither reordered nor lost, and an `ask` does not overtake them.
#[tokio::test(start_paused = true)]
async fn commands_keep_their_order_while_the_owner_changes() {
    let three = led().await;
    let logs = logs(&three.nodes);
    for n in 0..90 {
        logs.iter().for_each(|log| log.tell(Append(n)).unwrap());
        match n % 30 {
            10 => three.elect_now(None),
            28 => three.elect_now(Some((n as usize / 30 + 1) % 3)),
            _ => {}
        }
        sleep(millis(3)).await;
    }
    for log in logs {
        assert_eq!(log.ask(Read).await.unwrap(), up_to(90));
    }
    three.finish().await;
}

/// A `tell` has no deadline, and its sender keeps it until it has been executed.
#[tokio::test(start_paused = true)]
async fn stashed_tell_waits_without_limit_and_follows_its_entity() {
    let three = led().await;
    let logs = logs(&three.nodes);
    for log in &logs {
        log.tell(AppendAfterZero(1)).unwrap();
        log.tell(Append(9)).unwrap();
        log.tell(AppendAfterZero(2)).unwrap();
        assert_eq!(log.ask(Read).await.unwrap(), [9]);
    }
    sleep(secs(300)).await;
    three.elect(1).await;
    sleep(secs(6)).await;
    three.elect_now(Some(2));
    for log in &logs {
        log.tell(Append(0)).unwrap();
        log.tell(Append(3)).unwrap();
        assert_eq!(log.ask(Read).await.unwrap(), [9, 0, 1, 2, 3]);
    }
    three.finish().await;
}

/// Tells for a full mailbox wait at their sender, up to a limit for each entity.
#[tokio::test(start_paused = true)]
async fn tells_are_pipelined_and_wait_for_a_full_mailbox() {
    let three = led_with(EntitySettings::default().mailbox(200)).await;
    let (local, remote) = (log(&three.nodes[0], "a"), log(&three.nodes[1], "a"));
    three.group.memory.hold();
    let told = (0..5_000).take_while(|n| remote.tell(Append(*n)).is_ok()).count() as u32;
    assert_err!(remote.tell(Append(0)), AskError::Busy { .. });
    sleep(millis(300)).await;
    assert_eq!(three.nodes[0].command_stats().open(), 200);
    assert_err!(local.tell(Append(0)), AskError::Busy { .. });
    log(&three.nodes[1], "b").tell(Append(0)).unwrap();
    three.group.memory.release();
    assert_eq!(remote.ask(Read).await.unwrap(), up_to(told));
    three.finish().await;
}

/// A transaction must not overtake its sender's tells, although its steps go to the head of a
/// mailbox.
#[tokio::test(start_paused = true)]
async fn transaction_follows_earlier_tells_unless_they_are_stashed() {
    let three = led().await;
    let standalone = World::new().builder().register(Log(EntitySettings::default()));
    let standalone = standalone.start().await.unwrap();
    for (key, node) in [("a", &three.nodes[0]), ("b", &three.nodes[1]), ("c", &standalone)] {
        let log = log(node, key);
        log.tell(AppendAfterZero(99)).unwrap();
        (1..50).for_each(|n| log.tell(Append(n)).unwrap());
        let mut transaction = node.transaction();
        let seen = transaction.ask(&log, Read);
        assert_eq!(transaction.run().await.unwrap().reply(&seen).unwrap(), up_to(50)[1..]);
        log.ask(Append(0)).await.unwrap();
    }
    finish(standalone).await;
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn sends_wait_for_a_full_mailbox_on_their_own_node() {
    let settings = EntitySettings::default().mailbox(4);
    let three = led_with(settings.clone()).await;
    let standalone = World::new().builder().register(Log(settings)).start().await.unwrap();
    for node in [&three.nodes[0], &standalone] {
        log(node, "a").ask(Flood(100)).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(log(node, "copy").ask(Read).await.unwrap(), up_to(100));
    }
    finish(standalone).await;
    three.finish().await;
}

/// Each result resets the delay between retries of remote tells.
#[tokio::test(start_paused = true)]
async fn small_mailbox_takes_tells_as_fast_as_it_empties() {
    let three = led_with(EntitySettings::default().mailbox(4)).await;
    let remote = log(&three.nodes[1], "a");
    (0..500).for_each(|n| remote.tell(Append(n)).unwrap());
    assert_eq!(remote.ask(Read).await.unwrap(), up_to(500));
    three.finish().await;
}

/// Unlike a full mailbox, a full outbox rejects a command after later ones have been accepted.
#[tokio::test(start_paused = true)]
async fn tell_that_its_entity_refuses_is_not_retried() {
    let account_kind = || Account { settings: EntitySettings::default().outbox(1) };
    let three = MockCluster::start(3, millis(5), |node, _| node.register(account_kind())).await;
    three.elect(0).await;
    let one = account(&three.nodes[1], "a");
    (0..2).for_each(|_| one.tell(DeliverWhen { key: "b".into() }).unwrap());
    assert_eq!(one.ask(Get {}).await.unwrap(), 0);
    assert_eq!(one.pending_work().await.unwrap().deliveries.len(), 1);
    three.shutdown().await;
}

/// A command without events fails if its node cannot confirm that it is the owner. If it were
/// retried although a later write was committed, it would run out of order.
#[tokio::test(start_paused = true)]
async fn tell_without_events_is_not_overtaken_by_a_later_write() {
    let three = led().await;
    let one = log(&three.nodes[2], "a");
    one.ask(Read).await.unwrap();
    three.views[0].cut();
    (1..=3).for_each(|n| one.tell(Pass(n)).unwrap());
    sleep(millis(5)).await;
    three.elect(1).await;
    three.views[0].confirm_now();
    sleep(millis(5)).await;
    three.views[0].heal();
    assert_eq!(one.ask(Read).await.unwrap(), [2]);
    sleep(SECOND).await;
    // The two owners' sends have no order between them.
    let mut copy = log(&three.nodes[2], "copy").ask(Read).await.unwrap();
    copy.retain(|n| *n != 3);
    assert_eq!(copy, [1, 2]);
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn sends_keep_their_order_while_the_receiver_has_no_owner() {
    let three = led().await;
    let copy = log(&three.nodes[0], "copy");
    let shard = |log: &EntityRef<Log>| log.id().shard(group::SHARDS);
    let mut senders = (0..).map(|n| log(&three.nodes[0], &n.to_string()));
    let sender = senders.find(|it| shard(it) != shard(&copy)).unwrap();
    three.move_shard(shard(&copy), 1);
    three.cut(0, 1);
    three.cut(0, 2);
    for n in 0..20 {
        sender.ask(Pass(n)).await.unwrap();
        sleep(millis(7)).await;
    }
    three.wires.heal();
    assert_eq!(copy.ask(Read).await.unwrap(), up_to(20));
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn commands_keep_their_order_through_a_relay() {
    let three = led().await;
    let one = log(&three.nodes[2], "a");
    for n in 0..60 {
        match n {
            10 => three.cut(0, 2),
            30 => three.elect_now(Some(1)),
            45 => three.elect_now(Some(0)),
            _ => sleep(millis(2)).await,
        }
        one.tell(Append(n)).unwrap();
    }
    assert_eq!(one.ask(Read).await.unwrap(), up_to(60));
    three.finish().await;
}

#[tokio::test(start_paused = true)]
async fn tell_that_vanishes_does_not_block_later_commands() {
    let three = led().await;
    let one = log(&three.nodes[1], "a");
    three.wires.lose();
    one.tell(Append(1)).unwrap();
    sleep(millis(5)).await;
    three.wires.heal();
    one.tell(Append(2)).unwrap();
    assert_eq!(one.ask(Read).await.unwrap(), [2]);
    three.finish().await;
}

/// An entity waits for a recovery permit for a `tell`, as it does for the caller of an `ask`.
#[tokio::test(start_paused = true)]
async fn tell_waits_for_a_slow_recovery() {
    let world = World::new();
    let load_time = |id: &EntityId| (id.kind() == "log").then_some(SECOND);
    let slow = SlowSnapshots { store: world.snapshots.clone(), load_time, read: None };
    let builder = world.builder().snapshots(Arc::new(slow)).max_concurrent_recoveries(1);
    let node = builder.register(Log(EntitySettings::default())).start().await.unwrap();
    let logs = logs(&vec![node.clone(); 8]);
    logs.iter().for_each(|log| log.tell(Append(1)).unwrap());
    sleep(secs(10)).await;
    for log in logs {
        assert_eq!(log.ask(Read).await.unwrap(), [1]);
    }
    finish(node).await;
}

/// Uses real journal groups, links and a client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planned_handoffs_a_split_and_a_shutdown_lose_no_tell() {
    let (home, ca) = home_with_ca();
    let (mut clusters, mut nodes) = (Vec::<Cluster>::new(), Vec::new());
    for number in 1..=3 {
        let dir = home.path().join(number.to_string());
        let seed = clusters.first().map_or("", |it| it.address());
        let config =
            node_config(loopback_settings(&ca.node(number).unwrap(), 1, seed), number, &dir);
        let cluster = match number {
            1 => Cluster::bootstrap(config, Env::production()).await.unwrap(),
            _ => Cluster::start(config, Env::production()).await.unwrap(),
        };
        let builder = Node::builder(dir).cluster(&cluster);
        nodes.push(builder.register(Log(EntitySettings::default())).start().await.unwrap());
        cluster.wait_ready(secs(30)).await.unwrap();
        clusters.push(cluster);
    }
    let config = loopback_settings(&ca.client("web").unwrap(), 1, clusters[0].address());
    let client = Client::connect(config.load().unwrap(), Env::production()).await.unwrap();
    let hand_over = async |to: u32| {
        let moved = async || clusters[0].hand_over(ShardId(0), NodeId(to)).await.is_ok();
        until_within(secs(30), "the handoff", moved).await;
    };
    hand_over(2).await;

    let (logs, from_client) =
        (logs(&[&nodes[..2], &nodes[..2]].concat()), client.entity::<Log>("client").unwrap());
    logs.iter().for_each(|log| log.tell(AppendAfterZero(u32::MAX)).unwrap());
    from_client.tell(AppendAfterZero(u32::MAX)).unwrap();
    let mut told = Vec::new();
    let tell = async {
        for n in 1..1_000_000_000 {
            logs.iter().for_each(|log| log.tell(Append(n)).unwrap());
            from_client.tell(Append(n)).unwrap();
            told.push(n);
            sleep(millis(3)).await;
        }
    };
    let moves = async {
        for to in [1, 2, 3] {
            hand_over(to).await;
        }
        let child = clusters[0].split(ShardId(0), "test").await.unwrap();
        let map = clusters[0].shard_map();
        assert!(logs.iter().any(|log| map.of(log.id()) == child), "no log has moved");
        nodes[2].shutdown().await;
        clusters[2].shutdown().await;
    };
    tokio::select! { biased; () = moves => {}, () = tell => {} }

    told.extend([0, u32::MAX]);
    for log in &logs {
        log.tell(Append(0)).unwrap();
        assert_eq!(log.ask(Read).timeout(secs(30)).await.unwrap(), told);
    }
    from_client.tell(Append(0)).unwrap();
    assert_eq!(from_client.ask(Read).timeout(secs(30)).await.unwrap(), told);
    client.shutdown().await;
    for (node, cluster) in nodes.iter().zip(&clusters).take(2) {
        node.kill().await;
        cluster.shutdown().await;
    }
}
