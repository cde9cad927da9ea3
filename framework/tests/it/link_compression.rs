//! Tests of `net.compress`, with a proxy on loopback that can change what a node receives.

use duractor::link::FIRST_CLIENT;
use duractor_journal::transport::Event as LinkEvent;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::{
    common::*,
    link_kit::{CLUSTER, EventRecorder, Site, wait_until},
};

/// What the proxy does to one direction of a connection.
#[derive(Clone)]
struct Changes {
    /// What the acceptor receives on the Data lane after the handshake.
    inserted: Vec<u8>,
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    how: &Changes,
) -> io::Result<u64> {
    let mut is_data_lane = false;
    // Each side sends two handshake messages.
    for _ in 0..2 {
        let mut message = vec![0; 15];
        from.read_exact(&mut message).await?;
        message.resize(15 + usize::from(message[13]), 0);
        from.read_exact(&mut message[15..]).await?;
        // A lane's hello ends with its purpose, the session's token and a flag.
        is_data_lane |= message[8] == 1 && message.len() > 60 && message[message.len() - 18] == 1;
        to.write_all(&message).await?;
    }
    if is_data_lane {
        to.write_all(&how.inserted).await?;
    }
    tokio::io::copy(&mut from, &mut to).await
}

/// Starts a proxy, which runs until the returned set is dropped.
async fn proxy(target: String, how: Changes) -> (String, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut near, _)) = listener.accept().await {
            let Ok(mut far) = TcpStream::connect(&target).await else { continue };
            let how = how.clone();
            connections.spawn(async move {
                let (near, far) = (near.split(), far.split());
                tokio::select! {
                    biased;
                    _ = forward(near.0, far.1, &how) => {}
                    _ = forward(far.0, near.1, &how) => {}
                }
            });
        }
    });
    (address, task)
}

/// Starts links that a slow test machine does not break, with a recorder on the cluster's channel.
async fn peer(number: u32) -> (Arc<Links>, Arc<EventRecorder>) {
    let mut config = Site::insecure().config(number);
    config.handshake_ms = 30_000;
    let links = Links::start(config).await.unwrap();
    let recorder = Arc::new(EventRecorder::default());
    links.listen(Channel::Cluster, recorder.clone());
    (links, recorder)
}

fn frames(events: &[LinkEvent]) -> impl Iterator<Item = &Bytes> {
    events.iter().filter_map(|event| match event {
        LinkEvent::Frame { frame, .. } => Some(frame),
        _ => None,
    })
}

/// Sends frames of many sizes from a node to a peer, and checks that they arrive unchanged and in
/// order. Returns the bytes on the link as a percentage of theirs.
async fn percent_sent(compress: bool, number: u32) -> u64 {
    let home = tempfile::tempdir().unwrap();
    let settings = Loader::new()
        .set("cluster.name", CLUSTER)
        .set("cluster.shards", "1")
        .set("log.segment_bytes", "65536")
        .set("net.listen", "127.0.0.1:0")
        .set("net.insecure", "true")
        .set("net.compress", compress.to_string())
        .set("timing.peer_timeout_ms", "120000");
    let config = node_config(settings, 1, home.path());
    let cluster = Cluster::bootstrap(config, Env::production()).await.unwrap();
    let how = Changes { inserted: Vec::new() };
    let (address, _proxy) = proxy(cluster.address().to_owned(), how).await;
    let (links, recorder) = peer(number).await;
    links.reach(&address);

    // Every fourth frame is noise, which does not shrink.
    let mut state = 1_u64;
    let mut noise = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    let sizes = [0, 1, 127, 128, 300, 16_384, 16_385, 65_535, 65_536, 65_537, 200_000];
    let sent: Vec<Bytes> = (0..4 * sizes.len())
        .map(|at| {
            let byte = |offset: usize| if at % 4 == 3 { noise() } else { (at + offset % 7) as u8 };
            b"test".iter().copied().chain((0..sizes[at % sizes.len()]).map(byte)).collect()
        })
        .collect();
    let transport = cluster.transport();
    for frame in &sent {
        let send = || transport.send(links.me(), Channel::Cluster, Priority::Data, frame.clone());
        wait_until("the link to take the frame", || send().is_ok()).await;
    }
    let ours = |events: &[LinkEvent]| {
        let ours: Vec<_> = frames(events).filter(|it| it.starts_with(b"test")).cloned().collect();
        (ours.len() == sent.len()).then_some(ours)
    };
    assert!(recorder.until(ours).await == sent, "the frames have changed");
    let received = links.traffic()[0].received_bytes;
    let percent = |bytes: u64| 100 * bytes / sent.iter().map(|it| it.len() as u64).sum::<u64>();
    assert!(percent(cluster.link_traffic()[0].sent_bytes).abs_diff(percent(received)) <= 1);
    links.shutdown().await;
    cluster.shutdown().await;
    percent(received)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_and_clients_receive_fewer_bytes_and_the_same_frames() {
    for number in [2, FIRST_CLIENT] {
        let percent = percent_sent(true, number).await;
        assert!((25..30).contains(&percent), "{percent}%");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_compressed_without_the_setting() {
    assert_eq!(percent_sent(false, 2).await, 100);
}

/// Returns the first frame that a node receives from these bytes, or `None` if it ends the link.
async fn receive(inserted: Vec<u8>) -> Option<Bytes> {
    let (node, recorder) = peer(1).await;
    let how = Changes { inserted };
    let (address, _proxy) = proxy(node.address().to_string(), how).await;
    let (sender, _) = peer(2).await;
    sender.reach(&address);
    let outcome = |events: &[LinkEvent]| match frames(events).next() {
        Some(frame) => Some(Some(frame.clone())),
        None => events.iter().any(|it| matches!(it, LinkEvent::Down { .. })).then_some(None),
    };
    let frame = recorder.until(outcome).await;
    sender.shutdown().await;
    node.shutdown().await;
    frame
}

fn record(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind, Channel::Cluster as u8][..], &(body.len() as u32).to_le_bytes(), body].concat()
}

fn compressed(piece: &[u8]) -> Vec<u8> {
    record(8, &lz4_flex::compress_prepend_size(piece))
}

/// Nodes of different releases exchange these records, so they must stay readable.
#[tokio::test]
async fn golden_pieces_are_joined() {
    let first = b"\x08\0\x0b\0\0\0\x06\0\0\0\x60\x02\x02\x14\0\0\0";
    let second = b"\x08\0\x0e\0\0\0\x14\0\0\0\x1aa\x01\0\x50bcdef";
    assert_eq!(receive([&first[..], second].concat()).await.unwrap(), "aaaaaaaaaaaaaaabcdef");
}

#[tokio::test]
async fn malformed_or_oversized_pieces_end_the_link() {
    let frame = |bytes: usize| record(2, &vec![7; bytes - 6]);
    assert!(receive(compressed(&frame(65_536))).await.is_some());
    let mut wrong_size = compressed(&frame(200));
    wrong_size[6] += 1;
    let mut oversized_frame = frame(200);
    oversized_frame[5] = 5;
    for (what, bytes) in [
        ("an oversized piece", compressed(&frame(65_537))),
        ("an oversized frame", compressed(&oversized_frame)),
        ("a wrong size", wrong_size),
        ("no size", record(8, b"\x01")),
        ("a nested piece", compressed(&compressed(&frame(200)))),
        ("a plain record within another", [compressed(&frame(200)[..99]), frame(9)].concat()),
    ] {
        assert_eq!(receive(bytes).await, None, "{what}");
    }
}
