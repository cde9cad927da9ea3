//! The Valkey sink with a primary, a replica and a sentinel.

use std::{fs, net::TcpListener, time::Duration};

use duractor::link::dev::free_addresses;
use duractor_sinks::{ConfigError, valkey::Valkey};

use super::valkey::{PASSWORD, ValkeyServer};
use crate::contract::{self, Backend, Rig, eventually, id, tally::Tally};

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
    fs::write(sentinel.dir.path().join("sentinel.conf"), config).unwrap();
    sentinel.config_file = Some("sentinel.conf");
    sentinel.options.push("--sentinel".to_owned());
    sentinel.revive().await;
    sentinel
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
    replica.signal("-STOP");
    rig.node.erase(&id("b1")).await.unwrap();
    rig.error_with("no replica has confirmed").await;
    replica.signal("-CONT");
    let has = |key| replica.command::<bool>(&["EXISTS", &format!("failover:v1::{key}")]);
    eventually("the replica has the erasure", async || !has("b1")).await;
    rig.expected.insert(id("b1"), None);

    replica.command::<()>(&["CONFIG", "SET", "masterauth", "wrong"]);
    primary.command::<()>(&["CLIENT", "KILL", "TYPE", "replica"]);
    rig.delete("a1").await;
    rig.add("a2", 2).await;
    rig.verify().await;
    primary.kill();
    assert!(has("a1"), "the replica lacks the deletion");
    let failover = redis::Client::open(urls[2].as_str()).unwrap();
    let is_begun = async || {
        let mut connection = failover.get_connection().unwrap();
        redis::cmd("SENTINEL").arg(("FAILOVER", "Cache")).exec(&mut connection).is_ok()
    };
    eventually("the failover begins", is_begun).await;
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

/// The first step of a failover leaves the old primary writable, and without a replica.
#[tokio::test]
#[ignore = "needs Valkey; .ci/servers installs it"]
async fn erasure_is_not_confirmed_by_a_primary_that_is_being_replaced() {
    let mut primary = start("").await;
    let (ip, port) = (primary.address.ip(), primary.address.port());
    let replica = start(&format!("--replicaof {ip} {port}")).await;
    eventually("the replica is online", async || replication(&primary).contains("=online")).await;
    let sentinel = monitor(&primary).await;
    let url = format!("redis://:{PASSWORD}@{}", sentinel.address);
    let valkey = Valkey::new(&format!("redis://:{PASSWORD}@Cache")).unwrap();
    primary.valkey = valkey.timeout(Duration::from_secs(2)).sentinels([&url]).unwrap();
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
    let url = format!("redis://:{PASSWORD}@{}", sentinel.address);
    let valkey = || Valkey::new(&format!("redis://:{PASSWORD}@Cache")).unwrap().sentinels([&url]);
    server.valkey = valkey().unwrap();
    contract::check(&server).await;

    let read = async || valkey().unwrap().cache::<Tally>("demoted").get("a1").await;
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
