//! A node whose links cannot keep up with replication, and conditions that must not look like that.

use crate::common::*;

const SHARDS: u16 = 6;
const SLOW_BYTES_PER_S: u64 = 200_000;
/// The size of a large event, and the pause after each. Together they make 500 kB/s.
const LARGE: usize = 50_000;
const PAUSE: Duration = millis(100);

/// Returns a shard other than shard 0 that a node leads.
fn shard_of(leaders: &[u32], node: u32) -> u16 {
    (1..SHARDS).find(|shard| leaders[usize::from(*shard)] == node).unwrap()
}

fn is_balanced(leaders: &[u32]) -> bool {
    (1..=3).all(|node| leaders.iter().filter(|it| **it == node).count() == 2)
}

fn others(node: u32) -> [u32; 2] {
    [node % 3 + 1, (node + 1) % 3 + 1]
}

/// Returns each shard's leader or 0, and the problems about unhealthy nodes.
fn observe(cluster: &duractor::cluster::Cluster) -> (Vec<u32>, String) {
    let leader = |shard| cluster.groups().group(ShardId(shard)).leader.map_or(0, |it| it.node.0);
    let mut problems = cluster.status().problems;
    problems.retain(|problem| problem.contains("unhealthy"));
    ((0..SHARDS).map(leader).collect(), problems.join("; "))
}

fn seen(world: &World, node: u32) -> (Vec<u32>, String) {
    observe(&world.cluster(node).unwrap())
}

fn reason(slow: u32, from: u32) -> String {
    format!(
        "node {slow}.1: unhealthy and will not lead shards until it recovers: its link from node \
         {from} is too slow for replication"
    )
}

/// Returns a cluster whose followers catch up from the log. With the simulation's small segments,
/// they soon get a checkpoint instead.
fn with_long_log() -> Sim {
    sim().config("log.segment_bytes", 8 << 20)
}

/// Returns a cluster that takes as long to copy the large events as to write them.
fn with_slow_copies() -> Sim {
    sim().config("log.copy_bytes_per_s", 500_000)
}

fn sim() -> Sim {
    Sim::new(diaries).shards(SHARDS)
}

/// Runs a script with the shards' leaders, once they are balanced.
fn run(sim: Sim, seed: u64, script: impl AsyncFn(&World, Vec<u32>) + Sync) {
    passes(sim, seed, async |world: World| {
        let balanced = async || is_balanced(&seen(&world, 1).0);
        world.until("the leaderships are balanced", secs(30), balanced).await;
        world.advance(secs(1)).await;
        script(&world, seen(&world, 1).0).await;
        world.heal();
    });
}

/// Keeps writing large events through a node for some time.
fn load(world: &World, (node, shard): (u32, u16), time: Duration) {
    let (diary, client) = (world.entity::<Diary>(diary_in(shard, SHARDS)).at(node), world.clone());
    let until = world.elapsed() + time;
    world.spawn(async move {
        while client.elapsed() < until && !client.is_ending() {
            // The final checks cover the outcomes.
            let _ = diary.ask(Note { bytes: LARGE }).await;
            client.advance(PAUSE).await;
        }
    });
}

fn limit_links(world: &World, node: u32, bytes_per_s: u64) {
    for other in others(node) {
        world.limit_bandwidth(node, other, bytes_per_s);
        world.limit_bandwidth(other, node, bytes_per_s);
    }
}

/// Asserts that no node is marked for some time, as one node sees it.
async fn assert_no_alarm(world: &World, node: u32, time: Duration) {
    let until = world.elapsed() + time;
    while world.elapsed() < until {
        assert_eq!(seen(world, node).1, "");
        world.advance(millis(500)).await;
    }
}

/// Slows a node's links while a shard of the `busy` node gets large events.
async fn slow_node_is_relieved(world: &World, leaders: &[u32], slow: u32, busy: u32) {
    let caller = others(slow)[0];
    limit_links(world, slow, SLOW_BYTES_PER_S);
    load(world, (busy, shard_of(leaders, busy)), secs(25));
    let is_relieved = async || {
        let (leaders, problem) = seen(world, caller);
        !leaders.contains(&slow) && !leaders.contains(&0) && problem == reason(slow, busy)
    };
    world.until("the slow node is marked and leads nothing", secs(20), is_relieved).await;
    world.advance(secs(2)).await;
    for (shard, node) in (0..SHARDS).flat_map(|shard| others(slow).map(|node| (shard, node))) {
        let began = world.elapsed();
        let diary = world.entity::<Diary>(diary_in(shard, SHARDS)).at(node);
        diary.ask(Note { bytes: 1 }).await.unwrap();
        assert!(world.elapsed() - began < millis(200), "shard {shard} through node {node}");
    }
    world.heal();
    let has_recovered = async || seen(world, caller) == (leaders.to_vec(), String::new());
    world.until("the node leads its shards again", secs(70), has_recovered).await;
}

/// Small commands must not keep timing out behind a node's catch-up over a slow link.
#[test]
fn node_behind_slow_links_gives_up_its_shards_until_they_recover() {
    run(with_long_log(), 1, async |world, leaders| {
        let [slow, busy] = others(leaders[0]);
        slow_node_is_relieved(world, &leaders, slow, busy).await;
    });
}

#[test]
fn cluster_leader_behind_slow_links_gives_up_its_shards() {
    run(with_long_log(), 1, async |world, leaders| {
        slow_node_is_relieved(world, &leaders, leaders[0], others(leaders[0])[0]).await;
    });
}

#[test]
fn links_that_are_all_overloaded_mark_no_node() {
    run(with_long_log(), 1, async |world, leaders| {
        (1..=3).for_each(|node| limit_links(world, node, SLOW_BYTES_PER_S));
        for _ in 0..8 {
            load(world, (leaders[1], 1), secs(30));
        }
        assert_no_alarm(world, leaders[0], secs(30)).await;
    });
}

#[test]
fn long_catch_up_over_a_distant_link_marks_no_node() {
    run(with_slow_copies(), 1, async |world, leaders| {
        let [far, busy] = others(leaders[0]);
        world.shut_down(far).await;
        load(world, (busy, shard_of(&leaders, busy)), secs(15));
        world.advance(secs(15)).await;
        for other in others(far) {
            world.slow_link(far, other, millis(100));
            world.slow_link(other, far, millis(100));
        }
        world.restart(far);
        assert_no_alarm(world, busy, secs(10)).await;
        let problems = world.cluster(busy).unwrap().status().problems.join("; ");
        assert_mentions(&problems, &[&format!("node {far}.1: more than 5 s behind")]);
        assert_no_alarm(world, busy, secs(15)).await;
    });
}

#[test]
fn long_first_copy_marks_no_node() {
    run(with_slow_copies(), 1, async |world, leaders| {
        let [new, busy] = others(leaders[0]);
        load(world, (busy, shard_of(&leaders, busy)), secs(15));
        world.advance(secs(15)).await;
        world.replace_disk(new);
        let survived = || world.cluster(busy).unwrap().status().failures_survived;
        assert_no_alarm(world, busy, secs(10)).await;
        assert_eq!(survived(), 0);
        assert_no_alarm(world, busy, secs(20)).await;
        assert_eq!(survived(), 1);
    });
}

mod slow {
    use duractor::NodeBuilder;
    use duractor_testkit::__private::process::{
        Application, Cluster, Failure, Setup, WholeNode,
        child::{NODE_OF_A_TEST, Program},
        whole,
        wire::Request,
    };
    use futures_util::future::BoxFuture;
    use serde_json::{Value, json};
    use tokio::time::{Instant, sleep};

    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn slow_node_is_relieved_in_every_role() {
        for (seed, slow) in (0..6).zip((1..=3).cycle()) {
            run(with_long_log(), seed, async |world, leaders| {
                slow_node_is_relieved(world, &leaders, slow, others(slow)[0]).await;
            });
        }
    }

    /// The node loses that shard in an election, and then falls behind it.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn node_that_leads_the_busy_shard_stays_marked_while_it_receives_checkpoints() {
        run(sim(), 1, async |world, leaders| {
            let [slow, other] = others(leaders[0]);
            limit_links(world, slow, SLOW_BYTES_PER_S);
            for _ in 0..8 {
                load(world, (slow, shard_of(&leaders, slow)), secs(90));
            }
            world.advance(secs(30)).await;
            for _ in 0..60 {
                let (leaders, problem) = seen(world, other);
                assert!(!leaders.contains(&slow), "{leaders:?}");
                assert_mentions(&problem, &[&format!("node {slow}.1"), "its link from"]);
                world.advance(secs(1)).await;
            }
        });
    }

    /// A node that writes an event for the request `[shard, bytes]`, and [observes](observe) for
    /// any other.
    struct Diaries;

    impl Application for Diaries {
        fn register(&self, builder: NodeBuilder) -> NodeBuilder {
            builder.register(Diary::default())
        }

        fn handle(
            self: Arc<Self>,
            whole: Arc<WholeNode>,
            request: Value,
        ) -> BoxFuture<'static, Result<Value, Failure>> {
            Box::pin(async move {
                let Ok((shard, bytes)) = serde_json::from_value(request) else {
                    return Ok(json!(observe(&whole.cluster)));
                };
                let diary = whole.node.entity::<Diary>(&diary_in(shard, SHARDS))?;
                Ok(json!(diary.ask(Note { bytes }).await?))
            })
        }
    }

    async fn write(cluster: &Cluster, node: u32, shard: u16, bytes: usize) -> bool {
        let request = Request::Own(json!([shard, bytes]));
        cluster.running(node).unwrap().call::<u64>(&request, secs(30)).await.is_ok()
    }

    /// Waits until a node's observation meets a condition, and returns the leaders.
    async fn until(cluster: &Cluster, node: u32, holds: impl Fn(&[u32], &str) -> bool) -> Vec<u32> {
        let (node, began) = (cluster.running(node).unwrap(), Instant::now());
        loop {
            let (leaders, problem): (Vec<u32>, String) =
                node.call(&Request::Own(Value::Null), secs(30)).await.unwrap();
            if holds(&leaders, &problem) {
                println!("after {:?}: leaders {leaders:?} {problem}", began.elapsed());
                return leaders;
            }
            assert!(began.elapsed() < secs(90), "leaders {leaders:?} {problem}");
            sleep(PAUSE).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn process_behind_slow_links_gives_up_its_shards_until_they_recover() {
        if let Ok(config) = std::env::var(NODE_OF_A_TEST) {
            return whole::run(&config, Arc::new(Diaries)).await.unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        let mut setup = Setup::new(dir.path()).unwrap();
        let name =
            "slow_links::slow::process_behind_slow_links_gives_up_its_shards_until_they_recover";
        setup.program = Program::Test { path: std::env::current_exe().unwrap(), name: name.into() };
        (setup.shards, setup.proxied, setup.whole) = (SHARDS, true, Some(Vec::new()));
        let cluster = Cluster::start(setup).await.unwrap();
        for is_cluster_leader in [false, true] {
            let leaders = until(&cluster, 1, |leaders, _| is_balanced(leaders)).await;
            let [other, busy] = others(leaders[0]);
            let slow = if is_cluster_leader { leaders[0] } else { other };
            let load = async {
                loop {
                    write(&cluster, busy, shard_of(&leaders, busy), LARGE).await;
                    sleep(PAUSE).await;
                }
            };
            tokio::select! {
                biased;
                () = slow_process_is_relieved(&cluster, slow, busy) => {}
                () = load => {}
            }
        }
        cluster.shutdown().await.unwrap();
    }

    async fn slow_process_is_relieved(cluster: &Cluster, slow: u32, busy: u32) {
        cluster.proxy().unwrap().limit_bandwidth(slow, SLOW_BYTES_PER_S);
        let is_relieved = |leaders: &[u32], problem: &str| {
            !leaders.contains(&slow) && !leaders.contains(&0) && problem == reason(slow, busy)
        };
        until(cluster, busy, is_relieved).await;
        let began = Instant::now();
        for shard in (0..SHARDS).cycle().take(60) {
            assert!(write(cluster, busy, shard, 1).await, "shard {shard}");
        }
        println!("60 small commands took {:?}", began.elapsed());
        cluster.proxy().unwrap().heal();
        until(cluster, busy, |leaders, problem| is_balanced(leaders) && problem.is_empty()).await;
    }
}
