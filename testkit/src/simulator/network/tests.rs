//! Tests of the network's guarantees and faults.

use duractor_journal::transport::Event;
use tokio::time::sleep;

use super::*;
use crate::simulator::env::run_sim;

#[derive(Default)]
struct Recorder(Mutex<Vec<Event>>);

impl Receiver for Recorder {
    fn event(&self, event: Event) {
        self.0.lock().push(event);
    }
}

impl Recorder {
    fn take(&self) -> Vec<Event> {
        std::mem::take(&mut self.0.lock())
    }

    fn frames(&self) -> Vec<u8> {
        let events = self.take();
        let frame = |event: &Event| match event {
            Event::Frame { frame, .. } => Some(frame[0]),
            _ => None,
        };
        events.iter().filter_map(frame).collect()
    }
}

struct Host {
    transport: Arc<dyn Transport>,
    received: Arc<Recorder>,
}

impl Host {
    fn send(&self, to: u32, class: Priority, byte: u8) -> Result<(), SendError> {
        let frame = Bytes::from(vec![byte; 10]);
        self.transport.send(Member::new(to, 1), Channel::Journal, class, frame)
    }
}

fn host(net: &SimNetwork, node: u32, of: u32) -> Host {
    let transport = net.start(Member::new(node, 1));
    let received = Arc::new(Recorder::default());
    transport.listen(Channel::Journal, received.clone());
    (1..=of).for_each(|n| transport.reach(&SimNetwork::address(NodeId(n))));
    Host { transport, received }
}

async fn ms(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

async fn pair(config: NetConfig) -> (Arc<SimNetwork>, Host, Host) {
    let net = SimNetwork::new(7, config);
    let hosts = (host(&net, 1, 2), host(&net, 2, 2));
    ms(100).await;
    (net, hosts.0, hosts.1)
}

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

#[test]
fn session_starts_once_and_frames_are_ordered_per_class() {
    run_sim(1, async |_| {
        let (_net, a, b) = pair(NetConfig { jitter_us: 50_000, ..NetConfig::default() }).await;
        assert!(
            matches!(a.received.take()[..], [Event::Up { peer, .. }] if peer == Member::new(2, 1))
        );
        assert!(
            matches!(b.received.take()[..], [Event::Up { peer, .. }] if peer == Member::new(1, 1))
        );
        assert_eq!(a.transport.peers(), [Member::new(2, 1)]);
        for n in 0..50 {
            a.send(2, if n < 25 { Priority::Bulk } else { Priority::Control }, n).unwrap();
        }
        ms(1_000).await;
        let frames = b.received.frames();
        let of = |control: bool| {
            frames.iter().copied().filter(|n| (*n >= 25) == control).collect::<Vec<_>>()
        };
        assert_eq!((of(false), of(true)), ((0..25).collect(), (25..50).collect()));
        assert_ne!(frames, (0..50).collect::<Vec<_>>(), "classes should overtake each other");
    });
}

#[test]
fn sending_to_unknown_peer_fails() {
    run_sim(1, async |_| {
        let (_net, a, _b) = pair(NetConfig::default()).await;
        assert_eq!(a.send(3, Priority::Data, 0), Err(SendError::NotConnected));
        let other = a.transport.send(
            Member::new(2, 2),
            Channel::Journal,
            Priority::Data,
            Bytes::from_static(b"x"),
        );
        assert_eq!(other, Err(SendError::NotConnected), "another incarnation");
    });
}

#[test]
fn short_cut_delays_frames_and_long_cut_ends_session() {
    run_sim(1, async |_| {
        let (net, a, b) = pair(NetConfig::default()).await;
        b.received.take();
        net.cut(ONE, TWO);
        a.send(2, Priority::Data, 1).unwrap();
        ms(300).await;
        assert!(b.received.take().is_empty());
        net.restore_link(ONE, TWO);
        ms(10).await;
        assert_eq!(b.received.frames(), [1]);

        net.cut(ONE, TWO);
        a.send(2, Priority::Data, 2).unwrap();
        ms(1_000).await;
        assert!(matches!(b.received.take()[..], [Event::Down { .. }]));
        assert_eq!(
            a.send(2, Priority::Data, 3),
            Err(SendError::NotConnected),
            "the peer should have closed the session"
        );
        net.restore_link(ONE, TWO);
        ms(100).await;
        assert!(matches!(b.received.take()[..], [Event::Up { .. }]), "held frames should be lost");
        a.send(2, Priority::Data, 4).unwrap();
        ms(10).await;
        assert_eq!(b.received.frames(), [4]);
    });
}

#[test]
fn kill_is_detected_immediately_and_crash_by_timeout() {
    run_sim(1, async |_| {
        let (net, a, b) = pair(NetConfig::default()).await;
        for (stop, at_once) in [(Stop::Killed, true), (Stop::Crashed, false)] {
            b.received.take();
            let sender = if at_once { &a } else { &host(&net, 1, 2) };
            ms(100).await;
            b.received.take();
            net.stop(ONE, stop);
            assert_eq!(sender.send(2, Priority::Data, 0), Err(SendError::NotConnected));
            assert!(sender.transport.peers().is_empty());
            ms(10).await;
            let received = b.received.take();
            assert_eq!(
                matches!(received[..], [Event::Down { .. }]),
                at_once,
                "{stop:?} {received:?}"
            );
            ms(700).await;
            assert_eq!(b.received.take().len(), usize::from(!at_once));
        }
    });
}

#[test]
fn a_restarted_process_replaces_its_session() {
    run_sim(1, async |_| {
        let (net, a, b) = pair(NetConfig::default()).await;
        net.stop(ONE, Stop::Crashed);
        let again = host(&net, 1, 2);
        ms(100).await;
        let received = b.received.take();
        assert!(
            matches!(received[..], [Event::Up { session: x, .. }, Event::Down { session: y, .. }, Event::Up { session: z, .. }]
                if x == y && y != z),
            "{received:?}"
        );
        assert_eq!(
            a.send(2, Priority::Data, 1),
            Err(SendError::NotConnected),
            "the process is dead"
        );
        again.send(2, Priority::Data, 2).unwrap();
        ms(10).await;
        assert_eq!(b.received.frames(), [2]);
    });
}

#[test]
fn frozen_node_neither_sends_nor_receives() {
    run_sim(1, async |_| {
        let (net, a, b) = pair(NetConfig::default()).await;
        a.received.take();
        b.received.take();
        net.freeze(TWO);
        a.send(2, Priority::Data, 1).unwrap();
        b.send(1, Priority::Data, 2).unwrap();
        ms(200).await;
        assert!(a.received.take().is_empty() && b.received.take().is_empty());
        net.thaw(TWO);
        ms(10).await;
        assert_eq!((a.received.frames(), b.received.frames()), (vec![2], vec![1]));
        net.freeze(TWO);
        ms(1_000).await;
        assert!(matches!(a.received.take()[..], [Event::Down { .. }]));
        assert!(b.received.take().is_empty());
        net.thaw(TWO);
        ms(100).await;
        assert!(matches!(b.received.take()[..], [Event::Down { .. }, Event::Up { .. }]));
    });
}

#[test]
fn the_window_is_bounded() {
    run_sim(1, async |_| {
        let (net, a, b) = pair(NetConfig { window_bytes: 25, ..NetConfig::default() }).await;
        net.freeze(TWO);
        let sent: Vec<_> = (0..4).map(|n| a.send(2, Priority::Data, n)).collect();
        assert_eq!(sent, [Ok(()), Ok(()), Err(SendError::Full), Err(SendError::Full)]);
        a.send(2, Priority::Bulk, 9).unwrap();
        net.thaw(TWO);
        ms(10).await;
        a.send(2, Priority::Data, 5).unwrap();
        ms(10).await;
        let mut frames = b.received.frames();
        frames.sort_unstable();
        assert_eq!(frames, [0, 1, 5, 9]);
    });
}

#[test]
fn raw_network_drops_and_duplicates_frames_but_keeps_sessions() {
    run_sim(1, async |_| {
        let raw = NetConfig { loss: 0.2, duplicate: 0.2, ..NetConfig::default() };
        let (net, a, b) = pair(raw).await;
        b.received.take();
        (0..100).for_each(|n| a.send(2, Priority::Data, n).unwrap());
        net.cut(ONE, TWO);
        net.cut(TWO, ONE);
        ms(1_000).await;
        assert!(b.received.take().is_empty(), "the cut should drop the frames");
        net.restore_link(ONE, TWO);
        net.restore_link(TWO, ONE);
        (0..100).for_each(|n| a.send(2, Priority::Data, n).unwrap());
        ms(1_000).await;
        let frames = b.received.frames();
        let distinct: std::collections::BTreeSet<_> = frames.iter().collect();
        assert!(distinct.len() < 95 && frames.len() > distinct.len() + 5, "{frames:?}");
    });
}

#[test]
fn loss_can_be_limited_to_one_channel() {
    run_sim(1, async |_| {
        for (channel, all) in [(Channel::Cluster, true), (Channel::Journal, false)] {
            let config = NetConfig { loss: 0.5, channel: Some(channel), ..NetConfig::default() };
            let (_net, a, b) = pair(config).await;
            b.received.take();
            (0..100).for_each(|n| a.send(2, Priority::Data, n).unwrap());
            ms(100).await;
            assert_eq!(b.received.frames().len() == 100, all, "{channel:?}");
        }
    });
}

#[test]
fn hook_runs_right_after_a_control_frame() {
    run_sim(1, async |_| {
        let (net, a, b) = pair(NetConfig::default()).await;
        b.received.take();
        let stop = Arc::downgrade(&net);
        net.after_control(ONE, 2, move || {
            if let Some(net) = stop.upgrade() {
                net.stop(ONE, Stop::Crashed);
            }
        });
        for class in [Priority::Control, Priority::Data, Priority::Control] {
            a.send(2, class, 1).unwrap();
        }
        assert_eq!(a.send(2, Priority::Control, 2), Err(SendError::NotConnected));
        ms(10).await;
        assert_eq!(b.received.frames(), [1, 1, 1]);
    });
}

#[test]
fn runs_with_same_seed_are_identical() {
    let run = |seed| {
        run_sim(1, async |_| {
            let config = NetConfig { loss: 0.1, duplicate: 0.1, ..NetConfig::default() };
            let net = SimNetwork::new(seed, config);
            let hosts: Vec<_> = (1..=3).map(|node| host(&net, node, 3)).collect();
            for round in 0..200_u32 {
                ms(3).await;
                let _ = hosts[(round % 3) as usize].send((round + 1) % 3 + 1, Priority::Data, 1);
                if round % 50 == 20 {
                    net.break_session(NodeId(1), NodeId(round / 50 % 2 + 2));
                }
            }
            (net.trace_hash(), net.counts())
        })
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1).0, run(2).0);
    assert!(run(1).1.sessions_lost > 2);
}
