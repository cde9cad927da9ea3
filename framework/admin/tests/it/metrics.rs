//! `/metrics`, the statistics, and replication lag.

use std::collections::BTreeMap;

use duractor::Seq;

use crate::prelude::*;

/// The value of each series, by its name and labels.
type Samples = BTreeMap<String, f64>;

/// Parses a response, and checks that no series appears twice.
fn parse(body: &Value) -> Samples {
    let mut samples = Samples::new();
    let lines = body.as_str().unwrap().lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (series, value) = line.rsplit_once(' ').unwrap();
        assert_eq!(samples.insert(series.to_owned(), value.parse().unwrap()), None, "{line}");
    }
    samples
}

async fn scrape(served: &Served) -> Samples {
    parse(&served.get("/metrics").await)
}

async fn scrape_until(served: &Served, is_done: impl Fn(&Samples) -> bool) -> Samples {
    parse(&served.until("/metrics", |body| is_done(&parse(body))).await)
}

/// Returns the values of the series that contain all of these parts.
fn select(samples: &Samples, parts: &[&str]) -> Vec<f64> {
    let matching = samples.iter().filter(|(name, _)| parts.iter().all(|it| name.contains(it)));
    matching.map(|(_, value)| *value).collect()
}

fn total(latency: &Value) -> u64 {
    latency["counts"].as_array().unwrap().iter().map(|count| count.as_u64().unwrap()).sum()
}

async fn write(served: &Served, count: u32) {
    for key in 0..count {
        let notes = served.node.entity::<Notes>(&key.to_string()).unwrap();
        let ask = notes.ask(Note("text".to_owned())).with_generated_request_id();
        ask.timeout(PATIENCE).await.unwrap();
    }
}

#[derive(Command)]
#[command(reply = ())]
struct Wait;

/// An entity that never replies, and has space for two commands and stashes one.
struct Stuck;

impl EventSourced for Stuck {
    const KIND: &'static str = "stuck";
    type State = ();
    type Event = crate::support::Noted;
    type Commands = (Wait,);

    fn apply((): &mut (), _: &Self::Event) {}

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().mailbox(2).stash(1)
    }
}

handler!(Stuck, Wait, |(), wait, _| Effect::stash(wait));

#[tokio::test]
async fn standalone_nodes_in_one_process_report_their_own_commands_and_journals() {
    let (busy, idle) = tokio::join!(standalone(&[], |it| it), standalone(&[], |it| it));
    write(&busy, 7).await;
    metrics::histogram!("shop_checkout_seconds").record(0.2);
    let samples = scrape(&busy).await;
    assert_eq!(samples["duractor_command_duration_seconds_count"], 7.0);
    assert_eq!(samples["duractor_command_duration_seconds_bucket{le=\"+Inf\"}"], 7.0);
    assert_eq!(samples["duractor_entities_active{kind=\"notes\"}"], 7.0);
    for name in ["commit", "fsync", "recovery"] {
        assert!(samples[&format!("duractor_{name}_duration_seconds_count")] >= 7.0, "{name}");
        assert!(samples[&format!("duractor_{name}_duration_seconds_sum")] > 0.0, "{name}");
    }
    assert_eq!(select(&samples, &["duractor_raft_state", "leader"]), [1.0; 4]);
    assert!(select(&samples, &["duractor_raft_commit_index"]).iter().sum::<f64>() >= 7.0);
    assert!(samples["duractor_disk_used_bytes"] >= samples["duractor_log_bytes"]);
    let memory = |name| samples[&format!("duractor_memory_bytes{{component=\"{name}\"}}")];
    assert!(memory("log_index") >= 7.0 * 180.0 && memory("log_cache") > 0.0);
    assert!(memory("log_lookups") >= 7.0 * 100.0 && memory("snapshot_cache") > 0.0);
    assert!((7.0 * 1_000.0..7.0 * 5_000.0).contains(&memory("entities")), "{}", memory("entities"));
    assert!(samples["duractor_disk_size_bytes"] > samples["duractor_disk_available_bytes"]);
    assert_eq!(samples["shop_checkout_seconds_bucket{le=\"0.25\"}"], 1.0);
    // A shutdown publishes to the recorder that both nodes share.
    busy.node.shutdown().await;
    assert_eq!(scrape(&idle).await["duractor_command_duration_seconds_count"], 0.0);
    idle.node.shutdown().await;
}

#[tokio::test]
async fn each_failure_is_counted_once_under_its_reason() {
    let served = standalone(&[], |node| node.register(Stuck)).await;
    let (stuck, notes) = (served.node.entity::<Stuck>("a"), served.node.entity::<Notes>("a"));
    let (stuck, notes) = (stuck.unwrap(), notes.unwrap());
    let waiting = stuck.ask(Wait).timeout(Duration::from_millis(50)).into_future();
    stuck.tell(Wait).unwrap();
    for _ in 0..3 {
        assert!(matches!(stuck.tell(Wait), Err(AskError::Busy { .. })));
    }
    waiting.await.unwrap_err();
    for _ in 0..2 {
        notes.ask(Note(String::new())).expected_revision(Seq(9)).await.unwrap_err();
    }
    let path = "/api/v1/cluster/stats";
    let stats = served.until(path, |it| it["nodes"][0]["rejected_total"] == 7).await;
    let expected = json!({"busy": 3, "limit": 1, "revision_mismatch": 2, "timeout": 1});
    assert_eq!(stats["nodes"][0]["rejected_by_reason"], expected);
    let samples = scrape(&served).await;
    assert_eq!(samples["duractor_rejections_total{reason=\"busy\"}"], 3.0);
    assert_eq!(samples["duractor_rejections_total{reason=\"crashed\"}"], 0.0);
    shut_down(vec![served]).await;
}

#[tokio::test]
async fn starting_node_serves_metrics_and_needs_a_token_unless_they_are_open() {
    for (open, expected) in [("false", StatusCode::UNAUTHORIZED), ("true", StatusCode::OK)] {
        let dir = tempfile::tempdir().unwrap();
        let admin = Admin::new(config(&dir, &[("admin.open_metrics", open)])).unwrap();
        let url = format!("http://{}/metrics", admin.listen().await.unwrap().unwrap());
        let request = Request::get(url).body(Body::empty()).unwrap();
        let reply = send(&client(&ClientTls::default()).unwrap(), request).await;
        assert_eq!(reply.status, expected);
        if reply.status.is_success() {
            assert_eq!(parse(&reply.body)["duractor_ready"], 0.0);
        }
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow; .ci/full runs it"]
    async fn stopped_follower_lags_in_entries_and_time() {
        let mut nodes = cluster(3, &[], |it| it).await;
        write(&nodes[0], 20).await;
        let stats = nodes[1].get("/api/v1/cluster/stats").await;
        let counts =
            stats["nodes"].as_array().unwrap().iter().map(|it| total(&it["command_latency"]));
        // A command that is retried after a change of leader counts again.
        assert!(
            (20..30).contains(&counts.sum::<u64>()),
            "only the owner counts a command: {stats}"
        );
        let lags = |shards: &Value, node: u32, field: &str| -> Vec<Option<u64>> {
            let all =
                shards.as_array().unwrap().iter().flat_map(|it| it["replicas"].as_array().unwrap());
            all.filter(|it| it["node"] == node).map(|it| it[field].as_u64()).collect()
        };
        let path = "/api/v1/cluster/shards";
        nodes[0].until(path, |shards| lags(shards, 3, "lag_ms") == [Some(0); 4]).await;

        let stopped = nodes.remove(2);
        stopped.node.shutdown().await;
        write(&nodes[0], 20).await;
        let is_behind = |shards: &Value| {
            lags(shards, 3, "lag_ms").iter().all(|lag| *lag >= Some(200))
                && lags(shards, 2, "lag_ms") == [Some(0); 4]
        };
        nodes[0].until(path, is_behind).await;
        let down = "duractor_peer_down{node=\"1.1\",peer=\"3.1\"}";
        let mut samples = scrape_until(&nodes[0], |samples| samples[down] == 1.0).await;
        assert_eq!(select(&samples, &["duractor_raft_voters_down"]), [1.0; 4]);
        samples.extend(scrape(&nodes[1]).await);
        let ages = select(&samples, &["duractor_replication_lag_seconds", "peer=\"3.1\""]);
        assert!(ages.len() == 4 && ages.iter().all(|age| *age >= 0.2), "{ages:?}");
        let entries = select(&samples, &["duractor_replication_lag_entries", "peer=\"3.1\""]);
        assert!(entries.iter().any(|entries| *entries > 0.0), "{entries:?}");
        assert!(select(&samples, &["duractor_raft_elections_total"]).iter().sum::<f64>() >= 4.0);
        shut_down(nodes).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow; .ci/full runs it"]
    async fn series_of_departed_shards_and_peers_are_removed() {
        let nodes = cluster(4, &[], |it| it).await;
        let has_others = |samples: &Samples| {
            select(samples, &["shard=\""]).len() > select(samples, &["shard=\"0\""]).len()
        };
        scrape_until(&nodes[3], has_others).await;
        assert!(!select(&scrape(&nodes[0]).await, &["peer=\"4.1\""]).is_empty());
        nodes[3].post("/api/v1/cluster/nodes/4/decommission", json!({})).await;
        // Every member follows shard 0.
        scrape_until(&nodes[3], |samples| !has_others(samples)).await;
        nodes[3].node.cluster().unwrap().leave().await.unwrap();
        scrape_until(&nodes[0], |samples| select(samples, &["peer=\"4"]).is_empty()).await;
        shut_down(nodes).await;
    }
}
