//! Tests of a link port under hostile traffic: silent connections, garbage, wrong certificates and
//! replayed handshakes.
//!
//! A legitimate node must still connect in time, nothing may be delivered, and each rejection must
//! be counted and logged with its reason.
//!
//! This is a separate test binary because it reads the logs and the memory usage of the whole
//! process.
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "it/link_kit/mod.rs"]
mod link_kit;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use duractor::link::{
    ConnectionRejectReason, FIRST_CLIENT, LinkConfig, LinkError, Links, Membership, Security,
    TlsError, dev::DevCa,
};
use duractor_journal::{
    Member, Transport,
    disk::{Disk, StdDisk},
    transport::{Channel, Event, Priority},
};
use futures_util::StreamExt;
use link_kit::{CLUSTER, EventRecorder, Proxy, Site, pace_paused_clock, wait_until};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::Instant,
};
use tracing::field::{Field, Visit};

/// Number of times each rejection reason was logged, across all tests in this process.
static LOGGED: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

struct Log;

struct Reason(Option<String>, bool);

impl Visit for Reason {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        match field.name() {
            "reason" => self.0 = Some(format!("{value:?}")),
            "message" => self.1 = format!("{value:?}") == "connection rejected",
            _ => {}
        }
    }
}

impl tracing::Subscriber for Log {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target().starts_with("duractor::net::link")
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, event: &tracing::Event<'_>) {
        let mut reason = Reason(None, false);
        event.record(&mut reason);
        if let Reason(Some(reason), true) = reason {
            *LOGGED.lock().unwrap().entry(reason).or_default() += 1;
        }
    }
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

fn logged(reason: ConnectionRejectReason) -> u64 {
    LOGGED.lock().unwrap().get(&reason.to_string()).copied().unwrap_or(0)
}

fn watch_log() {
    // The first test to run sets the subscriber for the whole process.
    let _ = tracing::subscriber::set_global_default(Log);
}

fn resident_bytes() -> u64 {
    memory_stats::memory_stats().unwrap().physical_mem as u64
}

/// Starts the target node and a recorder of the events it receives.
async fn start_victim(config: LinkConfig) -> (Arc<Links>, Arc<EventRecorder>) {
    let links = Links::start(config).await.unwrap();
    let received = Arc::new(EventRecorder::default());
    for channel in [Channel::Journal, Channel::Cluster, Channel::Snapshots, Channel::Entities] {
        links.listen(channel, received.clone());
    }
    (links, received)
}

async fn connect(to: SocketAddr) -> TcpStream {
    TcpStream::connect(to).await.unwrap()
}

/// Returns one of four kinds of garbage: noise, HTTP, truncated TLS, or a link handshake with a
/// false length.
fn garbage(number: usize) -> Vec<u8> {
    match number % 4 {
        0 => (0..4096).map(|at| (at * 31 + number) as u8).collect(),
        1 => b"GET / HTTP/1.1\r\nHost: node\r\n\r\n".to_vec(),
        // A TLS record that announces 16 KiB of handshake.
        2 => [&[0x16, 3, 1, 0x3f, 0xff, 1, 0, 0x3f, 0xfb][..], &[7; 3000]].concat(),
        // A link handshake message that announces 65,535 bytes.
        _ => [&b"DURALINK"[..], &[1, 1, 0, 1, 0, 0xff, 0xff], &[0; 2000]].concat(),
    }
}

async fn check_connection_flood(site: Site) {
    watch_log();
    // The default limit on macOS is 256.
    StdDisk.allow_open_files();
    pace_paused_clock();
    let (victim, received) = start_victim(site.config(1)).await;
    let legitimate = site.start(2).await;
    let before = resident_bytes();

    let mut crowd = Vec::new();
    for number in 0..200 {
        crowd.push(connect(victim.address()).await);
        let mut noisy = connect(victim.address()).await;
        // The connection may be rejected in the middle of the write.
        let _ = noisy.write_all(&garbage(number)).await;
        crowd.push(noisy);
    }
    let begun = Instant::now();
    legitimate.reach(&victim.address().to_string());
    let session = received.up(legitimate.me()).await;
    let took = begun.elapsed();
    assert!(took < Duration::from_secs(1), "connecting took {took:?}");

    let rejected = || victim.rejections().by_us.values().sum::<u64>();
    wait_until("all 400 connections were rejected", || rejected() >= 400).await;
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown <= 64 << 20, "{} MiB", grown >> 20);
    println!(
        "connected in {took:?}, memory grew by {} KiB, {:?}",
        grown >> 10,
        victim.rejections().by_us
    );
    let up = Event::Up { peer: legitimate.me(), session };
    let events = received.events.lock().unwrap().clone();
    assert!(events.iter().all(|event| *event == up), "something was delivered: {events:?}");

    // All hostile connections were closed.
    for stream in &mut crowd {
        let mut rest = Vec::new();
        let closed = tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut rest));
        assert!(closed.await.is_ok(), "a hostile connection is still open");
    }
    for (reason, count) in victim.rejections().by_us {
        assert!(logged(reason) >= count.min(10), "{reason}: {count}, logged {}", logged(reason));
    }
    // The other tests' nodes log too, but all together far less than one flood.
    let most = LOGGED.lock().unwrap().values().copied().max();
    assert!(most < Some(100), "{LOGGED:?}");
    legitimate.shutdown().await;
    victim.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn connection_flood_does_not_block_node_with_tls() {
    check_connection_flood(Site::tls()).await;
}

#[tokio::test(start_paused = true)]
async fn connection_flood_does_not_block_node_without_tls() {
    check_connection_flood(Site::insecure()).await;
}

/// Asserts that both sides record the same rejection reason and that nothing is delivered.
async fn assert_rejected(victim: LinkConfig, intruder: LinkConfig, reason: ConnectionRejectReason) {
    watch_log();
    let (victim, received) = start_victim(victim).await;
    let intruder = Links::start(intruder).await.unwrap();
    intruder.reach(&victim.address().to_string());
    let count = |links: &Links| {
        let counts = links.rejections();
        let of =
            |side: &BTreeMap<ConnectionRejectReason, u64>| side.get(&reason).copied().unwrap_or(0);
        of(&counts.by_us) + of(&counts.by_peer)
    };
    wait_until(&format!("{reason} is counted on both sides"), || {
        count(&victim) > 0 && count(&intruder) > 0
    })
    .await;
    assert!(logged(reason) > 0, "{reason} was not logged");
    assert!(victim.peers().is_empty() && intruder.peers().is_empty());
    assert!(received.events.lock().unwrap().is_empty(), "something was delivered");
    intruder.shutdown().await;
    victim.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_from_other_ca_is_rejected() {
    let (site, other) = (Site::tls(), Site::tls());
    assert_rejected(site.config(1), other.config(2), ConnectionRejectReason::Certificate).await;
}

/// A CA may serve several clusters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_cluster_with_same_ca_is_rejected() {
    let site = Site::tls();
    let files = DevCa::create(site.dir.path(), "other").unwrap().node(2).unwrap();
    let listen = "127.0.0.1:0".parse().unwrap();
    let intruder = LinkConfig::new(Member::new(2, 1), "other", listen, Security::Tls(files));
    assert_rejected(site.config(1), intruder, ConnectionRejectReason::Cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_cluster_is_rejected_without_tls() {
    let site = Site::insecure();
    let mut intruder = site.config(2);
    intruder.cluster = "other".to_owned();
    assert_rejected(site.config(1), intruder, ConnectionRejectReason::Cluster).await;
}

/// A node fails to start with another node's certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_cannot_impersonate_another() {
    let site = Site::tls();
    let mut wrong = site.config(3);
    wrong.security = site.security(2);
    let error = Links::start(wrong).await.err().unwrap();
    assert!(matches!(error, LinkError::Tls(TlsError::Name { .. })), "{error}");
    assert!(error.to_string().contains("duractor://tests/node/2"), "{error}");
}

/// The peer has the same node number as this node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_node_number_is_rejected() {
    let site = Site::insecure();
    assert_rejected(site.config(1), site.config(1), ConnectionRejectReason::Myself).await;
}

#[tokio::test]
async fn insecure_links_require_loopback() {
    let mut config = Site::insecure().config(1);
    config.listen = "0.0.0.0:0".parse().unwrap();
    let error = Links::start(config).await.err().unwrap();
    assert!(matches!(error, LinkError::InsecureNotLoopback { .. }), "{error}");
}

/// Replays the recorded traffic of a legitimate node on new connections.
async fn check_replay_is_rejected(site: Site, expected: &[ConnectionRejectReason]) {
    watch_log();
    let (victim, received) = start_victim(site.config(1)).await;
    let legitimate = site.start(2).await;
    let proxy = Proxy::start(victim.address()).await;
    legitimate.reach(&proxy.address.to_string());
    received.up(legitimate.me()).await;
    wait_until("the link is up on both sides", || legitimate.peers() == [victim.me()]).await;
    let secret = Bytes::from_static(b"an acknowledged frame");
    legitimate.send(victim.me(), Channel::Journal, Priority::Data, secret.clone()).unwrap();
    received
        .until(|events| events.iter().any(|e| matches!(e, Event::Frame { .. })).then_some(()))
        .await;
    let mut tapes = proxy.tapes();
    // Another test in this process probes the process's open ports, including the proxy's.
    tapes.retain(|tape| !tape.is_empty());
    assert!(tapes.len() >= 3 && tapes.iter().all(|tape| tape.len() > 60));
    legitimate.shutdown().await;
    // Each of the four channels reports the link going down.
    let ends = |events: &[Event]| events.iter().filter(|e| matches!(e, Event::Down { .. })).count();
    received.until(|events| (ends(events) == 4).then_some(())).await;
    let before = received.events.lock().unwrap().len();
    let rejected = |links: &Links| {
        let by_us = links.rejections().by_us;
        expected.iter().filter_map(|reason| by_us.get(reason)).sum::<u64>()
    };
    let rejections = rejected(&victim);

    for tape in &tapes {
        let mut replay = connect(victim.address()).await;
        let _ = replay.write_all(tape).await;
        let mut response = Vec::new();
        let _ = replay.read_to_end(&mut response).await;
    }
    wait_until("every replay is rejected", || rejected(&victim) >= rejections + tapes.len() as u64)
        .await;
    assert!(victim.peers().is_empty());
    assert_eq!(received.events.lock().unwrap().len(), before, "something was delivered");
    assert!(expected.iter().any(|reason| logged(*reason) > 0));
    victim.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replayed_handshake_is_rejected_with_tls() {
    check_replay_is_rejected(Site::tls(), &[ConnectionRejectReason::Tls]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replayed_handshake_is_rejected_without_tls() {
    check_replay_is_rejected(Site::insecure(), &[ConnectionRejectReason::Replay]).await;
}

#[tokio::test]
async fn private_keys_are_readable_only_by_owner() {
    use std::os::unix::fs::PermissionsExt;
    let site = Site::tls();
    let Security::Tls(files) = site.security(1) else { panic!("expected TLS files") };
    let ca_key = site.dir.path().join("ca.key");
    for key in [&files.key, &ca_key] {
        let mode = std::fs::metadata(key).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{}", key.display());
    }
    assert_eq!(CLUSTER, "tests");
}

fn client(site: &Site, number: u32) -> LinkConfig {
    let ca = DevCa::create(site.dir.path(), CLUSTER).unwrap();
    let files = Security::Tls(ca.client("web").unwrap());
    LinkConfig { me: Member::new(FIRST_CLIENT + number, 1), security: files, ..site.config(1) }
}

/// Clients are accepted only if enabled, and only up to `max_clients`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_accepted_up_to_the_limit() {
    let site = Site::tls();
    assert_rejected(site.config(1), client(&site, 1), ConnectionRejectReason::Clients).await;
    let mut config = site.config(1);
    config.max_clients = 1;
    let (node, received) = start_victim(config).await;
    let mut membership = node.membership();
    let first = Links::start(client(&site, 1)).await.unwrap();
    first.reach(&node.address().to_string());
    received.up(first.me()).await;
    let second = Links::start(client(&site, 2)).await.unwrap();
    second.reach(&node.address().to_string());
    let rejected =
        |links: &Links| links.rejections().by_peer.get(&ConnectionRejectReason::Clients).copied();
    wait_until("the second client is rejected", || rejected(&second).is_some()).await;
    assert_eq!(node.peers(), [], "a client is not a peer");
    // A node connects. It is the first membership event, so the client produced none.
    let legitimate = site.start(2).await;
    legitimate.reach(&node.address().to_string());
    let first_event = membership.next().await;
    assert_eq!(first_event, Some(Membership::PeerUp { peer: legitimate.me() }));
    first.shutdown().await;
    received.up(second.me()).await;
    for links in [second, legitimate, node] {
        links.shutdown().await;
    }
}

/// A client certificate cannot be used by a node, nor a node certificate by a client. The startup
/// check is the first line of defense; rejection by the peer is tested next to the code that
/// decides it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_certificate_kind_is_rejected_at_startup() {
    let site = Site::tls();
    let mut node = site.config(3);
    node.security = client(&site, 1).security;
    let error = Links::start(node).await.err().unwrap();
    assert!(error.to_string().contains("names duractor://tests/client/web"), "{error}");
    let mut config = client(&site, 1);
    config.security = site.security(3);
    let error = Links::start(config).await.err().unwrap();
    assert!(error.to_string().contains("must name duractor://tests/client/NAME"), "{error}");
}

/// Returns the ports on 127.0.0.1 that this process listens on.
#[cfg(target_os = "linux")]
fn own_ports() -> Vec<u16> {
    let fds = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let sockets: Vec<_> = fds.filter_map(|fd| std::fs::read_link(fd.path()).ok()).collect();
    let table = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
    let port = |line: &str| -> Option<u16> {
        let row: Vec<_> = line.split_whitespace().collect();
        let socket = std::path::PathBuf::from(format!("socket:[{}]", row.get(9)?));
        if row[3] != "0A" || !sockets.contains(&socket) {
            return None;
        }
        u16::from_str_radix(row[1].strip_prefix("0100007F:")?, 16).ok()
    };
    table.lines().filter_map(port).collect()
}

/// Only the end of a link's own session ends the link, not that of another session on its
/// ractor_cluster server.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_scan_does_not_drop_links() {
    let site = Site::tls();
    let (victim, received) = start_victim(site.config(1)).await;
    let legitimate = site.start(2).await;
    legitimate.reach(&victim.address().to_string());
    received.up(legitimate.me()).await;
    let ports = own_ports();
    assert!(ports.len() >= 4, "expected two node ports and two link ports: {ports:?}");
    for port in ports {
        drop(TcpStream::connect(("127.0.0.1", port)).await);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let events = received.events.lock().unwrap().clone();
    assert!(!events.iter().any(|event| matches!(event, Event::Down { .. })), "{events:?}");
    legitimate.shutdown().await;
    victim.shutdown().await;
}
