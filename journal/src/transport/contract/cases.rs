//! The contract test cases.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    super::{Channel, Event, Member, Priority, ProtocolVersion, SendError},
    Provider,
    kit::{Node, Recorder, VersionAtUp, frames_of, number_of, numbered, pair},
};

const CLASSES: [Priority; 3] = [Priority::Control, Priority::Data, Priority::Bulk];

/// Frames of one class arrive in order, exactly once and unchanged, even when classes are
/// interleaved and both nodes send at the same time.
pub async fn frames_come_once_each_in_order(provider: &impl Provider) {
    const EACH: u64 = 1000;
    let (one, two) = pair(provider).await;
    let flood = async |from: &Node, to: &Node| {
        for number in 0..EACH {
            for (at, class) in (0_u64..).zip(CLASSES) {
                let bytes = if number % 100 == 99 && at > 0 { 200_000 } else { number as usize };
                from.send(to, class, numbered(at * EACH + number, bytes)).await;
            }
        }
    };
    futures_util::future::join(flood(&one, &two), flood(&two, &one)).await;
    for node in [&one, &two] {
        let frames = node.received.frames(3 * EACH as usize).await;
        let numbers: Vec<_> = frames.iter().map(number_of).collect();
        for class in 0..3 {
            let of_class: Vec<_> = numbers.iter().copied().filter(|n| n / EACH == class).collect();
            let expected: Vec<_> = (class * EACH..(class + 1) * EACH).collect();
            assert!(of_class == expected, "class {class} arrived as {of_class:?}");
        }
    }
}

/// A frame is delivered only on its own channel. A frame on a channel without a receiver is
/// dropped, and later frames still arrive.
pub async fn channels_are_apart(provider: &impl Provider) {
    let (one, two) = pair(provider).await;
    let cluster = Arc::new(Recorder::default());
    two.transport.listen(Channel::Cluster, cluster.clone());
    for class in CLASSES {
        for channel in [Channel::Entities, Channel::Cluster, Channel::Journal] {
            let frame = Bytes::from(vec![channel as u8; 5]);
            one.transport.send(two.me(), channel, class, frame).expect("the frame is accepted");
        }
    }
    for (received, channel) in [(&two.received, Channel::Journal), (&cluster, Channel::Cluster)] {
        let frames = received.frames(3).await;
        assert!(frames.iter().all(|frame| frame[..] == [channel as u8; 5]), "{frames:?}");
    }
}

/// All frames of a session arrive between its `Up` and `Down` events and carry its number.
pub async fn up_comes_before_frames_and_down_after(provider: &impl Provider) {
    let (one, two) = pair(provider).await;
    let third = Node::start(provider, 3).await;
    third.transport.reach(&provider.address(2));
    third.received.up(two.me(), 1).await;
    let session = two.received.up(one.me(), 1).await;
    for number in 0..3000 {
        for class in CLASSES {
            one.send(&two, class, numbered(number, 300)).await;
        }
        if number % 100 == 0 {
            third.send(&two, Priority::Data, numbered(number, 300)).await;
        }
    }
    let of_one = |event: &Event| matches!(event, Event::Frame { from, .. } if *from == one.me());
    two.received
        .until(|events| (events.iter().filter(|e| of_one(e)).count() > 50).then_some(()))
        .await;
    provider.stop(1).await;
    two.received.down(one.me(), session).await;
    // A frame sent by another peer now arrives after any late frame from the first.
    third.send(&two, Priority::Data, numbered(7_000_000, 0)).await;
    two.received
        .until(|events| frames_of(events).any(|f| number_of(f) == 7_000_000).then_some(()))
        .await;
    let events = two.received.lock();
    let of_one = |event: &&Event| match event {
        Event::Up { peer, .. } | Event::Down { peer, .. } => *peer == one.me(),
        Event::Frame { from, .. } => *from == one.me(),
    };
    let events: Vec<_> = events.iter().filter(of_one).collect();
    let last = events.len() - 1;
    for (at, event) in events.into_iter().enumerate() {
        let (expected, number) = match event {
            Event::Up { session, .. } => (at == 0, session),
            Event::Down { session, .. } => (at == last, session),
            Event::Frame { session, .. } => (at != 0 && at != last, session),
        };
        assert!(expected, "event {at} of {last} is {event:?}");
        assert_eq!(*number, session, "event {at}");
    }
}

/// A restarted peer gets a new session, after the old session has ended.
pub async fn a_restarted_peer_gets_a_new_session(provider: &impl Provider) {
    let (one, two) = pair(provider).await;
    let first = one.received.up(two.me(), 1).await;
    provider.stop(2).await;
    one.received.down(two.me(), first).await;
    let send_result =
        one.transport.send(two.me(), Channel::Journal, Priority::Data, Bytes::from_static(b"lost"));
    if send_result.is_err() {
        assert_eq!(send_result, Err(SendError::NotConnected));
    }
    let again = Node::start(provider, 2).await;
    let second = one.received.up(two.me(), 2).await;
    assert_ne!(first, second);
    again.received.up(one.me(), 1).await;
    one.send(&again, Priority::Data, numbered(1, 10)).await;
    again.send(&one, Priority::Data, numbered(2, 10)).await;
    assert_eq!(number_of(&again.received.frames(1).await[0]), 1);
    one.received.frames(1).await;
    let late = Event::Frame { from: two.me(), session: second, frame: numbered(2, 10) };
    assert!(one.received.lock().contains(&late), "the frame should belong to the second session");
    assert_eq!(one.transport.peers(), [two.me()]);
}

/// A peer that does not read causes backpressure after a bounded number of bytes per class. All
/// accepted frames arrive once it resumes reading.
pub async fn a_peer_that_does_not_read_fills_the_link(provider: &impl Provider) {
    const MOST: usize = 256 << 20;
    let (one, two) = pair(provider).await;
    provider.hold(2, true);
    let mut sent = 0;
    for (class, bytes) in
        [(Priority::Bulk, 60_000), (Priority::Data, 60_000), (Priority::Control, 1000)]
    {
        let mut total = 0;
        loop {
            let frame = numbered(sent, bytes);
            match one.transport.send(two.me(), Channel::Journal, class, frame) {
                Ok(()) => (sent, total) = (sent + 1, total + bytes),
                Err(SendError::Full) => break,
                Err(error) => panic!("{class:?} after {total} bytes: {error}"),
            }
            assert!(
                total <= MOST,
                "{class:?} accepted {total} bytes for a peer that is not reading"
            );
            tokio::task::yield_now().await;
        }
        let least = if class == Priority::Control { 60 << 10 } else { 1 << 20 };
        assert!(total >= least, "{class:?} was full after {total} bytes");
    }
    provider.hold(2, false);
    let frames = two.received.frames(sent as usize).await;
    let mut numbers: Vec<_> = frames.iter().map(number_of).collect();
    numbers.sort_unstable();
    assert!(numbers == (0..sent).collect::<Vec<_>>(), "some accepted frames are missing");
    for class in CLASSES {
        one.send(&two, class, numbered(sent, 10)).await;
    }
    two.received.frames(sent as usize + 3).await;
}

/// Sending fails if there is no link to the peer, or if it names a different incarnation of the
/// peer.
pub async fn an_unknown_peer_is_not_connected(provider: &impl Provider) {
    let (one, two) = pair(provider).await;
    for stranger in [Member::new(9, 1), Member::new(two.me().node.0, 2), one.me()] {
        for class in CLASSES {
            let sent = one.transport.send(stranger, Channel::Journal, class, Bytes::new());
            assert_eq!(sent, Err(SendError::NotConnected), "{stranger}");
        }
    }
    assert_eq!(one.transport.peers(), [two.me()]);
}

/// Data and Bulk frames can have any size from zero up to the limit, which is at least 64 MiB.
/// Larger frames are rejected.
pub async fn the_longest_frames_fit_and_no_longer(provider: &impl Provider) {
    let (one, two) = pair(provider).await;
    let limit = one.transport.max_frame_bytes();
    assert!(limit >= 64 << 20, "{limit}");
    for class in [Priority::Data, Priority::Bulk] {
        let frame = Bytes::from(vec![class as u8; limit + 1]);
        let sent = one.transport.send(two.me(), Channel::Journal, class, frame.clone());
        assert_eq!(sent, Err(SendError::TooLarge { bytes: limit + 1, limit }));
        for length in [0, 1, limit, 0] {
            one.send(&two, class, frame.slice(..length)).await;
        }
        two.received.frames(4).await;
        let received = std::mem::take(&mut *two.received.lock());
        let lengths: Vec<_> = frames_of(&received).map(Bytes::len).collect();
        assert_eq!(lengths, [0, 1, limit, 0]);
        let intact = frames_of(&received).all(|frame| frame.iter().all(|b| *b == class as u8));
        assert!(intact, "a {class:?} frame was changed in transit");
    }
}

/// A Control frame overtakes Bulk frames that were sent before it. This is not required in every
/// round, because the Bulk frames may already have arrived, as is common on a busy machine.
pub async fn bulk_does_not_hold_up_control(provider: &impl Provider) {
    const ROUNDS: u64 = 50;
    let (one, two) = pair(provider).await;
    let (mut overtaken, mut count) = (0, 0);
    // Build the frame once, because the peer may consume frames as fast as they can be built.
    let long = numbered(1000, 60_000);
    for round in 0..ROUNDS {
        // The flow-control credit used by the previous round may not have been returned yet.
        one.send(&two, Priority::Bulk, long.clone()).await;
        let mut bulk = 1;
        let send = || one.transport.send(two.me(), Channel::Journal, Priority::Bulk, long.clone());
        while send().is_ok() {
            bulk += 1;
        }
        one.send(&two, Priority::Control, numbered(round, 0)).await;
        count += bulk + 1;
        let frames = two.received.frames(count).await;
        let last = number_of(&frames[count - 1]);
        overtaken += u64::from(last >= 1000);
    }
    assert!(
        overtaken >= ROUNDS / 10,
        "the Control frame arrived last in {} rounds",
        ROUNDS - overtaken
    );
}

/// A channel's new receiver is immediately notified of the connected peers, and the old receiver
/// gets no further events.
pub async fn new_receiver_learns_of_connected_peers(provider: &impl Provider) {
    let (one, two) = pair(provider).await;
    let session = two.received.up(one.me(), 1).await;
    one.send(&two, Priority::Data, numbered(1, 0)).await;
    two.received.frames(1).await;
    let newer = Arc::new(Recorder::default());
    two.transport.listen(Channel::Journal, newer.clone());
    assert_eq!(newer.up(one.me(), 1).await, session);
    for class in CLASSES {
        one.send(&two, class, numbered(2, 0)).await;
    }
    newer.frames(3).await;
    assert_eq!(newer.lock()[0], Event::Up { peer: one.me(), session });
    assert_eq!(
        frames_of(&two.received.lock()).count(),
        1,
        "the old receiver should get no more frames"
    );
    provider.stop(1).await;
    newer.down(one.me(), session).await;
}

/// Forgetting an address closes the link that was requested for it, and both sides see the session
/// end. The link can be requested again.
pub async fn forgetting_gives_up_the_link(provider: &impl Provider) {
    let (one, two) = pair(provider).await;
    let (at_one, at_two) = (one.received.up(two.me(), 1).await, two.received.up(one.me(), 1).await);
    one.transport.forget(&provider.address(2));
    one.received.down(two.me(), at_one).await;
    two.received.down(one.me(), at_two).await;
    assert!(one.transport.peers().is_empty());
    let sent = one.transport.send(two.me(), Channel::Journal, Priority::Control, Bytes::new());
    assert_eq!(sent, Err(SendError::NotConnected));
    one.transport.reach(&provider.address(2));
    assert_ne!(one.received.up(two.me(), 2).await, at_one);
    two.received.up(one.me(), 2).await;
    one.send(&two, Priority::Data, numbered(1, 0)).await;
    two.received.frames(1).await;
}

/// Two nodes that connect to each other simultaneously end up with one session.
pub async fn both_reach_each_other_over_one_session(provider: &impl Provider) {
    let (one, two) = (Node::start(provider, 1).await, Node::start(provider, 2).await);
    one.transport.reach(&provider.address(2));
    two.transport.reach(&provider.address(1));
    for (node, peer) in [(&one, &two), (&two, &one)] {
        node.received.up(peer.me(), 1).await;
    }
    // Retry while sessions change, until a frame arrives in both directions.
    for number in 0.. {
        let mut through = true;
        for (node, peer) in [(&one, &two), (&two, &one)] {
            let (to, frame) = (peer.me(), numbered(number, 0));
            through &= node.transport.send(to, Channel::Journal, Priority::Control, frame).is_ok();
        }
        let received =
            |node: &Node| frames_of(&node.received.lock()).any(|f| number_of(f) == number);
        for _ in 0..200 {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            if received(&one) && received(&two) {
                break;
            }
        }
        if through && received(&one) && received(&two) {
            break;
        }
    }
    for (node, peer) in [(&one, &two), (&two, &one)] {
        assert_eq!(node.transport.peers(), [peer.me()]);
        let mut open = Vec::new();
        for event in node.received.lock().iter() {
            match event {
                Event::Up { session, .. } => {
                    assert!(
                        open.is_empty(),
                        "session {session} started while {open:?} was still open"
                    );
                    open.push(*session);
                }
                Event::Down { session, .. } => assert_eq!(open.pop(), Some(*session)),
                Event::Frame { session, .. } => assert_eq!(open, [*session]),
            }
        }
        assert_eq!(open.len(), 1);
    }
}

/// A link requested to a vacant address is established once a node starts there.
pub async fn a_peer_is_reached_when_it_comes(provider: &impl Provider) {
    let two = Node::start(provider, 2).await;
    provider.stop(2).await;
    let one = Node::start(provider, 1).await;
    one.transport.reach(&provider.address(2));
    drop(two);
    let two = Node::start(provider, 2).await;
    one.received.up(two.me(), 1).await;
    two.received.up(one.me(), 1).await;
    two.send(&one, Priority::Data, numbered(1, 0)).await;
    one.received.frames(1).await;
}

/// Both sides report the same supported protocol version, from the `Up` event on.
pub async fn version_is_agreed_before_up(provider: &impl Provider) {
    let (one, two) = (provider.start(1).await, provider.start(2).await);
    let (at_one, at_two) = (VersionAtUp::listen(&one), VersionAtUp::listen(&two));
    one.reach(&provider.address(2));
    let version = at_one.get().await;
    assert!((ProtocolVersion::OLDEST..=ProtocolVersion::CURRENT).contains(&version), "{version:?}");
    assert_eq!(at_two.get().await, version, "the two sides disagree");
    let later = [one.version(two.me()), two.version(one.me())];
    assert_eq!(later, [version; 2], "the version changed during the session");
}
