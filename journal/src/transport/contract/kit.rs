//! Helpers for the contract test cases.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{
    super::{Channel, Event, Member, Priority, ProtocolVersion, Receiver, SendError, Transport},
    Provider,
};
use crate::wait::until;

/// A receiver that records every event.
#[derive(Default)]
pub(super) struct Recorder {
    events: Mutex<Vec<Event>>,
    more: Notify,
}

impl Receiver for Recorder {
    fn event(&self, event: Event) {
        self.lock().push(event);
        self.more.notify_waiters();
    }
}

impl Recorder {
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock()
    }

    /// Waits until `found` returns a value for the recorded events.
    pub(super) async fn until<T>(&self, found: impl Fn(&[Event]) -> Option<T>) -> T {
        until(&self.more, || found(&self.lock())).await
    }

    /// Waits for the `count`th session with a peer to start and returns its number.
    pub(super) async fn up(&self, of: Member, count: usize) -> u64 {
        self.until(|events| {
            let ups = events.iter().filter_map(|event| match event {
                Event::Up { peer, session } if *peer == of => Some(*session),
                _ => None,
            });
            ups.clone().nth(count - 1)
        })
        .await
    }

    /// Waits for a session to end.
    pub(super) async fn down(&self, of: Member, number: u64) {
        let down = Event::Down { peer: of, session: number };
        self.until(|events| events.contains(&down).then_some(())).await;
    }

    /// Waits for at least `count` frames and returns all frames received so far.
    pub(super) async fn frames(&self, count: usize) -> Vec<Bytes> {
        self.until(|events| {
            let frames: Vec<_> = frames_of(events).cloned().collect();
            (frames.len() >= count).then_some(frames)
        })
        .await
    }
}

/// A receiver that asks for the protocol version while it handles the first `Up` event.
pub(super) struct VersionAtUp {
    transport: Weak<dyn Transport>,
    version: OnceLock<ProtocolVersion>,
    known: Notify,
}

impl Receiver for VersionAtUp {
    fn event(&self, event: Event) {
        if let (Event::Up { peer, .. }, Some(transport)) = (event, self.transport.upgrade()) {
            self.version.get_or_init(|| transport.version(peer));
            self.known.notify_waiters();
        }
    }
}

impl VersionAtUp {
    pub(super) fn listen(transport: &Arc<dyn Transport>) -> Arc<Self> {
        let (version, known) = (OnceLock::new(), Notify::new());
        let receiver = Arc::new(Self { transport: Arc::downgrade(transport), version, known });
        transport.listen(Channel::Journal, receiver.clone());
        receiver
    }

    /// Waits for the `Up` event and returns the version.
    pub(super) async fn get(&self) -> ProtocolVersion {
        until(&self.known, || self.version.get().copied()).await
    }
}

/// Returns the frames among `events`.
pub(super) fn frames_of(events: &[Event]) -> impl Iterator<Item = &Bytes> {
    events.iter().filter_map(|event| match event {
        Event::Frame { frame, .. } => Some(frame),
        _ => None,
    })
}

/// A node and the events that it received on [`Channel::Journal`].
pub(super) struct Node {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) received: Arc<Recorder>,
}

impl Node {
    pub(super) async fn start(provider: &impl Provider, node: u32) -> Self {
        let transport = provider.start(node).await;
        let received = Arc::new(Recorder::default());
        transport.listen(Channel::Journal, received.clone());
        Self { transport, received }
    }

    pub(super) fn me(&self) -> Member {
        self.transport.me()
    }

    /// Sends a frame, retrying while the link is full.
    pub(super) async fn send(&self, to: &Node, class: Priority, frame: Bytes) {
        loop {
            match self.transport.send(to.me(), Channel::Journal, class, frame.clone()) {
                Ok(()) => return,
                Err(SendError::Full) => tokio::time::sleep(Duration::from_millis(1)).await,
                Err(error) => panic!("failed to send a {class:?} frame: {error}"),
            }
        }
    }
}

/// Starts two nodes and connects the first to the second.
pub(super) async fn pair(provider: &impl Provider) -> (Node, Node) {
    let (one, two) = (Node::start(provider, 1).await, Node::start(provider, 2).await);
    one.transport.reach(&provider.address(2));
    one.received.up(two.me(), 1).await;
    two.received.up(one.me(), 1).await;
    (one, two)
}

/// Builds a frame from `number` followed by `bytes` bytes derived from it.
pub(super) fn numbered(number: u64, bytes: usize) -> Bytes {
    let mut frame = number.to_le_bytes().to_vec();
    frame.extend((0..bytes).map(|at| (number as usize + at) as u8));
    frame.into()
}

/// Verifies a frame built by `numbered` and returns its number.
pub(super) fn number_of(frame: &Bytes) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&frame[..8]);
    let number = u64::from_le_bytes(number);
    assert!(*frame == numbered(number, frame.len() - 8), "frame {number} was changed");
    number
}
