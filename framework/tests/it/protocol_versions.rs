//! Tests of what lets releases work together: version negotiation, and messages that a node does
//! not know.

use duractor::link::FIRST_CLIENT;

use crate::{
    common::*,
    link_kit::{Site, wait_until},
};

const TIMEOUT: Duration = secs(30);

#[tokio::test]
async fn nodes_and_clients_agree_on_current_version() {
    let site = Site::insecure();
    let node = Links::start(LinkConfig { max_clients: 1, ..site.config(1) }).await.unwrap();
    for number in [2, FIRST_CLIENT] {
        let peer = Links::start(site.config(number)).await.unwrap();
        let mut events = peer.membership();
        peer.reach(&node.address().to_string());
        timeout(TIMEOUT, events.next()).await.unwrap();
        assert_eq!(peer.version(node.me()), ProtocolVersion::CURRENT);
        assert_eq!(node.version(Member::new(number, 1)), ProtocolVersion::CURRENT);
        peer.shutdown().await;
    }
    node.shutdown().await;
}

/// A node's links, which the test can observe.
#[derive(Default)]
struct Observed(Mutex<Option<Arc<Links>>>);

impl Observed {
    fn links(&self) -> Option<Arc<Links>> {
        self.0.lock().unwrap().clone()
    }
}

impl Connect for Observed {
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>> {
        let config = LinkConfig { me, ..Site::insecure().config(1) };
        Box::pin(async move {
            let links = Links::start(config).await.unwrap();
            *self.0.lock().unwrap() = Some(links.clone());
            Ok(links as Arc<dyn Transport>)
        })
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(links) = self.links() {
                links.shutdown().await;
            }
        })
    }

    fn address(&self) -> Option<String> {
        self.links().map(|links| links.address().to_string())
    }
}

#[derive(Command)]
#[command(reply = u32)]
struct Ping;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_messages_do_not_break_the_link() {
    let home = tempfile::tempdir().unwrap();
    let config = |node: u32, seeds: &str| {
        Loader::new()
            .set("node.number", node.to_string())
            .set("node.data_dir", home.path().join(node.to_string()).display().to_string())
            .set("cluster.shards", "1")
            .set("net.listen", "127.0.0.1:0")
            .set("net.insecure", "true")
            .set("discovery.seeds", seeds)
            .load()
            .unwrap()
    };
    let start = async |cluster: &Cluster| {
        let builder =
            Node::builder(home.path().join(cluster.me().node.to_string())).cluster(cluster);
        builder.leader_handler(|_: Leadership, _: Ping| async { 7 }).start().await.unwrap()
    };
    let observed = Arc::new(Observed::default());
    let parts = ClusterComponents::new(config(1, ""), Env::production(), observed.clone());
    let one = Cluster::bootstrap_with(parts).await.unwrap();
    let first = start(&one).await;
    let links = Arc::new(Observed::default());
    let parts = ClusterComponents::new(config(2, one.address()), Env::production(), links);
    let two = Cluster::start_with(parts).await.unwrap();
    let second = start(&two).await;
    two.wait_ready(TIMEOUT).await.unwrap();
    let mut events = observed.links().unwrap().membership();

    for (from, to) in [(&one, &two), (&two, &one)] {
        let transport = from.transport();
        wait_until("the peer is admitted", || transport.peers().contains(&to.me())).await;
        let unknown: [(Channel, &[u8]); 7] = [
            (Channel::Journal, b"\x01\x63\0\0\x01\0\0\0\0\0\0\0"),
            (Channel::Journal, b"\x01\x03\0\0\x01\0\0\0\0\0\0\0\x63"),
            (Channel::Cluster, b"\x01{\"type\":\"new\"}"),
            (Channel::Cluster, b"\x01{\"type\":\"ask\",\"id\":1,\"request\":{\"ask\":\"new\"}}"),
            (Channel::Snapshots, b"\x01\x63\x07"),
            (Channel::Entities, b"\x01\x63\x07"),
            (Channel::Leader, b"\x01\x63\x07"),
        ];
        for (channel, frame) in unknown {
            transport.send(to.me(), channel, Priority::Data, Bytes::from_static(frame)).unwrap();
        }
    }
    // These use the same lane, so they arrive after the unknown messages.
    for node in [&first, &second] {
        assert_eq!(node.leader().forward(Ping, TIMEOUT).await.unwrap(), 7);
        node.lock("a").unwrap().try_acquire(TIMEOUT).await.unwrap().release().await.unwrap();
    }
    while let Some(event) = events.next().now_or_never() {
        assert_ne!(event.unwrap(), Membership::PeerUnreachable { peer: two.me() });
    }
    for (node, cluster) in [(second, two), (first, one)] {
        node.shutdown().await;
        cluster.shutdown().await;
    }
}
