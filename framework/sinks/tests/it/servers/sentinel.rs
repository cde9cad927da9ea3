//! The Valkey sink with a primary, replicas and sentinels.

use std::{collections::BTreeMap, fs, net::TcpListener, time::Duration};

use duractor::{erasure::ErasureStage, link::dev::free_addresses};
use duractor_sinks::{ConfigError, valkey::Valkey};

use super::valkey::{PASSWORD, ValkeyServer};
use crate::contract::{self, Backend, Rig, errors, eventually, id, tally::Tally};

/// Starts a server with further options.
async fn start(options: &str) -> ValkeyServer {
    let mut server = ValkeyServer::create();
    let ip = server.address.ip();
    let common = format!("--masterauth {PASSWORD} --replica-announce-ip {ip}");
    let all = format!("{common} --repl-diskless-sync-delay 0 {options}");
    server.options.extend(all.split_whitespace().map(str::to_owned));
    server.revive().await;
    server
}

fn replication(server: &ValkeyServer) -> String {
    server.command(&["INFO", "replication"])
}

/// Starts a sentinel that fails over only on request, because a busy machine can look dead.
async fn monitor(primary: &ValkeyServer) -> ValkeyServer {
    let mut sentinel = ValkeyServer::create();
    let (ip, port) = (primary.address.ip(), primary.address.port());
    let config =
        format!("sentinel monitor Cache {ip} {port} 2\nsentinel auth-pass Cache {PASSWORD}\n");
    let config = format!("{config}sentinel announce-ip {}\n", sentinel.address.ip());
    fs::write(sentinel.dir.path().join("sentinel.conf"), config).unwrap();
    sentinel.config_file = Some("sentinel.conf");
    sentinel.options.push("--sentinel".to_owned());
    sentinel.revive().await;
    sentinel
}

/// Returns the flags of the `REPLICAS` or the other `SENTINELS` that a sentinel lists.
fn flags(sentinel: &ValkeyServer, of: &str) -> Vec<String> {
    let listed: Vec<BTreeMap<String, String>> = sentinel.command(&["SENTINEL", of, "Cache"]);
    listed.into_iter().map(|it| it["flags"].clone()).collect()
}

/// Lets a sentinel list a silent server as down after 5 seconds instead of 30.
fn detect_failures_sooner(sentinel: &ValkeyServer) {
    sentinel.command::<()>(&["SENTINEL", "SET", "Cache", "down-after-milliseconds", "5000"]);
}

fn url(server: &ValkeyServer) -> String {
    format!("redis://:{PASSWORD}@{}", server.address)
}

fn through(sentinel: &ValkeyServer) -> Valkey {
    let valkey = Valkey::new(&format!("redis://:{PASSWORD}@Cache")).unwrap();
    valkey.timeout(Duration::from_secs(2)).sentinels([url(sentinel)]).unwrap()
}

async fn fail_over(sentinel: &ValkeyServer) {
    let client = redis::Client::open(url(sentinel)).unwrap();
    let is_begun = async || {
        let mut connection = client.get_connection().unwrap();
        redis::cmd("SENTINEL").arg(("FAILOVER", "Cache")).exec(&mut connection).is_ok()
    };
    eventually("the failover begins", is_begun).await;
}

/// Returns whether the erasure of `b1` no longer waits for the projection.
async fn is_confirmed(rig: &Rig<'_, ValkeyServer>) -> bool {
    rig.node.erasure_status(&id("b1")).await.unwrap().unwrap().stage != ErasureStage::Preparing
}

#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn cache_follows_a_failover_that_loses_writes() {
    let primary = start("").await;
    let (ip, port) = (primary.address.ip(), primary.address.port());
    let mut replica = start(&format!("--replicaof {ip} {port}")).await;
    eventually("the replica is online", async || replication(&primary).contains("=online")).await;
    let sentinel = monitor(&primary).await;
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let sentinels = [silent.local_addr().unwrap(), free_addresses(1).unwrap()[0], sentinel.address];
    let urls = sentinels.map(|address| format!("redis://:{PASSWORD}@{address}"));
    let named = |name| Valkey::new(&format!("redis://:{PASSWORD}@{name}")).unwrap();
    let unknown = named("other").sentinels(&urls[2..]).unwrap().cache::<Tally>("failover");
    let error = unknown.get("a1").await.unwrap_err().to_string();
    assert!(error.contains("no such primary") && !error.contains(PASSWORD), "{error}");
    replica.valkey = named("Cache").timeout(Duration::from_secs(2)).sentinels(&urls).unwrap();
    let mut rig = Rig::start(&replica, "failover").await;
    rig.add_to_all(1).await;
    rig.verify().await;

    // An erased entity's key must not be forgotten while a failover could bring its entry back.
    replica.process().freeze().unwrap();
    rig.node.erase(&id("b1")).await.unwrap();
    rig.error_with("no replica has confirmed").await;
    replica.process().thaw().unwrap();
    let has = |key| replica.command::<bool>(&["EXISTS", &format!("failover:v1::{key}")]);
    eventually("the replica has the erasure", async || !has("b1")).await;
    rig.expected.insert(id("b1"), None);
    rig.verify().await;

    // The cache continues without its replica, which returns with older data.
    replica.command::<()>(&["SAVE"]);
    replica.kill();
    rig.delete("a1").await;
    rig.add("a2", 2).await;
    rig.verify().await;
    primary.kill();
    replica.revive().await;
    assert!(has("a1"), "the replica lacks the deletion");
    fail_over(&sentinel).await;
    for key in ["a3", "b2", "b3"] {
        rig.add(key, 3).await;
    }
    let cache = rig.sink.clone();
    for (entity, expected) in &rig.expected {
        let is_current = async || cache.get(entity.key()).await.as_ref() == Ok(expected);
        eventually(&format!("{entity} is current"), is_current).await;
    }
    assert!(!has("a1") && replication(&replica).contains("role:master"));
    rig.finish().await;
}

/// A second replica, which confirms every write.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Other {
    None,
    Running,
    ListedAsDown,
}

/// Breaks the link of the preferred replica, erases an entity, and promotes that replica.
async fn erase_while_a_link_is_broken(other: Other) {
    let primary = start("").await;
    let follow = format!("--replicaof {} {}", primary.address.ip(), primary.address.port());
    let mut cut = start(&format!("{follow} --replica-priority 1")).await;
    let second = if other == Other::None { None } else { Some(start(&follow).await) };
    let replicas = 1 + second.iter().count();
    let online = || replication(&primary).matches("=online").count();
    eventually("the replicas are online", async || online() == replicas).await;
    let sentinel = monitor(&primary).await;
    detect_failures_sooner(&sentinel);
    cut.valkey = through(&sentinel);
    let mut rig = Rig::start(&cut, "cut").await;
    rig.add_to_all(1).await;
    rig.verify().await;
    let has_entry = || cut.command::<bool>(&["EXISTS", "cut:v1::b1"]);
    eventually("the replica has the entry", async || has_entry()).await;
    if let Some(second) = second.as_ref().filter(|_| other == Other::ListedAsDown) {
        second.command::<()>(&["ACL", "SETUSER", "default", "-ping"]);
        let is_down = async || flags(&sentinel, "REPLICAS").concat().contains("s_down");
        eventually("the sentinel lists the second replica as down", is_down).await;
    }

    cut.command::<()>(&["CONFIG", "SET", "masterauth", "wrong"]);
    cut.command::<()>(&["CLIENT", "KILL", "TYPE", "master"]);
    eventually("the link is broken", async || online() == replicas - 1).await;
    rig.node.erase(&id("b1")).await.unwrap();
    let has_tried = async || is_confirmed(&rig).await || !errors(&rig.node).await.is_empty();
    eventually("the erasure is confirmed or waits", has_tried).await;
    primary.kill();
    fail_over(&sentinel).await;
    eventually("the replica is promoted", async || replication(&cut).contains("role:master")).await;
    eventually("the erasure is confirmed", async || is_confirmed(&rig).await).await;
    assert!(!has_entry(), "the erased entry has returned; the other replica is {other:?}");
    rig.expected.insert(id("b1"), None);
    rig.finish().await;
}

/// An erasure waits for every replica that Sentinel does not list as down.
#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn erasure_survives_the_promotion_of_the_only_replica() {
    erase_while_a_link_is_broken(Other::None).await;
}

#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn erasure_survives_the_promotion_of_one_of_two_replicas() {
    for other in [Other::Running, Other::ListedAsDown] {
        erase_while_a_link_is_broken(other).await;
    }
}

#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn erasure_is_not_confirmed_by_a_sentinel_without_a_majority() {
    let mut primary = start("").await;
    let (sentinel, peer) = (monitor(&primary).await, monitor(&primary).await);
    detect_failures_sooner(&sentinel);
    let have_met = async || flags(&sentinel, "SENTINELS") == ["sentinel"];
    eventually("the sentinels have met", have_met).await;
    primary.valkey = through(&sentinel);
    let mut rig = Rig::start(&primary, "minority").await;
    rig.add_to_all(1).await;
    rig.verify().await;

    peer.process().freeze().unwrap();
    let is_alone = async || flags(&sentinel, "SENTINELS").concat().contains("s_down");
    eventually("the sentinel is alone", is_alone).await;
    rig.node.erase(&id("b1")).await.unwrap();
    rig.error_with("cannot reach a majority").await;
    assert!(!is_confirmed(&rig).await);
    peer.process().thaw().unwrap();
    eventually("the erasure is confirmed", async || is_confirmed(&rig).await).await;
    rig.node.shutdown().await;
}

/// The first step of a failover leaves the old primary writable, and without a replica.
#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn erasure_is_not_confirmed_by_a_primary_that_is_being_replaced() {
    let mut primary = start("").await;
    let (ip, port) = (primary.address.ip(), primary.address.port());
    let replica = start(&format!("--replicaof {ip} {port}")).await;
    eventually("the replica is online", async || replication(&primary).contains("=online")).await;
    let sentinel = monitor(&primary).await;
    primary.valkey = through(&sentinel);
    let mut rig = Rig::start(&primary, "replaced").await;
    rig.add_to_all(1).await;
    rig.verify().await;

    replica.command::<()>(&["REPLICAOF", "NO", "ONE"]);
    let is_alone = async || replication(&primary).contains("connected_slaves:0");
    eventually("the primary has no replica", is_alone).await;
    rig.node.erase(&id("b1")).await.unwrap();
    rig.error_with("no replica has confirmed").await;
    rig.node.shutdown().await;
}

#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn primary_meets_the_contract_and_is_not_used_once_demoted() {
    let mut server = start("").await;
    let sentinel = monitor(&server).await;
    server.valkey = through(&sentinel).timeout(Duration::from_secs(5));
    contract::check(&server).await;

    let read = async || through(&sentinel).cache::<Tally>("demoted").get("a1").await;
    assert_eq!(read().await, Ok(None));
    let nobody = free_addresses(1).unwrap()[0];
    server.command::<()>(&["REPLICAOF", &nobody.ip().to_string(), &nobody.port().to_string()]);
    assert!(read().await.unwrap_err().to_string().contains("no longer the primary"));
}

#[test]
fn invalid_sentinels_are_rejected() {
    for (server, sentinels) in [
        ("redis://name", &[][..]),
        ("redis://name", &["127.0.0.1:26379"]),
        ("redis://name", &["redis://:secret@127.0.0.1/1"]),
        ("unix:///socket", &["redis://127.0.0.1"]),
    ] {
        let error = Valkey::new(server).unwrap().sentinels(sentinels).unwrap_err();
        assert!(matches!(&error, ConfigError::Address(it) if !it.contains("secret")), "{error}");
    }
}
