//! An in-memory transport that connects nodes within one process, for tests.
//!
//! No frame is lost while a session lasts, and the only delay is task scheduling. Each node has one
//! task that delivers events in priority order: session changes, then Control, Data and Bulk
//! frames.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Channel, Event, Member, Priority, ProtocolVersion, Receiver, SendError, Transport};

/// Maximum bytes in flight to a peer, per class. A single frame may exceed it.
const WINDOW: usize = 4 << 20;
/// Maximum frame size.
const MAX_FRAME: usize = 64 << 20;

/// An in-memory network. Clones are cheap and share the same network.
#[derive(Clone, Default)]
pub struct MemoryNetwork(Arc<Net>);

#[derive(Default)]
struct Net {
    world: Mutex<World>,
    next_session: AtomicU64,
}

#[derive(Default)]
struct World {
    /// Nodes by address.
    nodes: BTreeMap<String, Arc<Node>>,
    /// Requested links: the requesting member and the target address.
    requested_links: BTreeSet<(Member, String)>,
    /// Pairs of members whose link is cut.
    cut: BTreeSet<(Member, Member)>,
}

struct Node {
    me: Member,
    inbox: Mutex<Inbox>,
    arrived: Notify,
}

#[derive(Default)]
struct Inbox {
    stopped: bool,
    /// Whether frame delivery is paused.
    held: bool,
    receivers: BTreeMap<u8, Arc<dyn Receiver>>,
    sessions: BTreeMap<Member, Session>,
    news: VecDeque<SessionChange>,
    frames: [VecDeque<QueuedFrame>; 3],
}

struct Session {
    number: u64,
    /// Whether the `Up` event has been delivered.
    up: bool,
    peer: Weak<Node>,
    /// The address that this node requested, if it initiated the session.
    requested_address: Option<String>,
    /// Bytes in flight to the peer, per class.
    in_flight: Arc<[AtomicU64; 3]>,
}

enum SessionChange {
    Up(Member, u64),
    Down(Member, u64),
    /// An `Up` event for a newly registered receiver only.
    Announce(u8, Member, u64),
}

struct QueuedFrame {
    from: Member,
    session: u64,
    channel: u8,
    frame: Bytes,
    in_flight: Arc<[AtomicU64; 3]>,
}

impl MemoryNetwork {
    /// Creates an empty network.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts a node at an address, replacing any node already there. Requires a Tokio runtime.
    #[must_use]
    pub fn start(&self, me: Member, address: &str) -> Arc<MemoryTransport> {
        self.stop(address);
        let node = Arc::new(Node { me, inbox: Mutex::default(), arrived: Notify::new() });
        tokio::spawn(deliver_events(node.clone()));
        self.0.world.lock().nodes.insert(address.to_owned(), node.clone());
        self.0.connect_all();
        Arc::new(MemoryTransport { net: self.0.clone(), node })
    }

    /// Stops the node at an address as if its process died.
    pub fn stop(&self, address: &str) {
        let mut world = self.0.world.lock();
        let Some(node) = world.nodes.remove(address) else { return };
        world.requested_links.retain(|(member, _)| *member != node.me);
        let peers: Vec<_> = node.inbox.lock().sessions.keys().copied().collect();
        for peer in peers {
            node.end(peer);
        }
        node.inbox.lock().stopped = true;
        node.arrived.notify_one();
    }

    /// Returns whether a node is running.
    #[must_use]
    pub fn is_up(&self, member: Member) -> bool {
        self.0.world.lock().nodes.values().any(|node| node.me == member)
    }

    /// Cuts the link between two nodes until [`restore_links`](Self::restore_links) is called.
    pub fn cut(&self, one: Member, other: Member) {
        let mut world = self.0.world.lock();
        world.cut.extend([(one, other), (other, one)]);
        if let Some(node) = world.nodes.values().find(|node| node.me == one) {
            node.end(other);
        }
    }

    /// Restores all cut links.
    pub fn restore_links(&self) {
        self.0.world.lock().cut.clear();
        self.0.connect_all();
    }

    /// Holds back frames to the node at an address until [`release`](Self::release) is called.
    pub fn hold(&self, address: &str) {
        self.set_held(address, true);
    }

    /// Resumes frame delivery to the node at an address.
    pub fn release(&self, address: &str) {
        self.set_held(address, false);
    }

    fn set_held(&self, address: &str, held: bool) {
        if let Some(node) = self.0.world.lock().nodes.get(address) {
            node.inbox.lock().held = held;
            node.arrived.notify_one();
        }
    }
}

impl Net {
    /// Starts every requested session that does not exist yet.
    fn connect_all(&self) {
        let world = self.world.lock();
        for (member, address) in &world.requested_links {
            let requester = world.nodes.values().find(|node| node.me == *member);
            if let (Some(from), Some(to)) = (requester, world.nodes.get(address))
                && from.me != to.me
                && !world.cut.contains(&(from.me, to.me))
                && !from.inbox.lock().sessions.contains_key(&to.me)
            {
                let number = self.next_session.fetch_add(1, SeqCst) + 1;
                from.begin(number, to, Some(address.clone()));
                to.begin(number, from, None);
            }
        }
    }
}

impl Node {
    fn begin(&self, number: u64, peer: &Arc<Node>, requested_address: Option<String>) {
        let mut inbox = self.inbox.lock();
        let in_flight = Arc::default();
        let session =
            Session { number, up: false, peer: Arc::downgrade(peer), requested_address, in_flight };
        inbox.sessions.insert(peer.me, session);
        inbox.news.push_back(SessionChange::Up(peer.me, number));
        drop(inbox);
        self.arrived.notify_one();
    }

    /// Ends the session with a peer on both sides. Frames in flight are lost.
    fn end(&self, peer: Member) {
        let other = self.forget(peer).and_then(|session| session.peer.upgrade());
        if let Some(other) = other {
            other.forget(self.me);
        }
    }

    fn forget(&self, peer: Member) -> Option<Session> {
        let mut inbox = self.inbox.lock();
        let session = inbox.sessions.remove(&peer)?;
        for frames in &mut inbox.frames {
            frames.retain(|arrived| arrived.session != session.number);
        }
        if session.up {
            inbox.news.push_back(SessionChange::Down(peer, session.number));
        } else {
            inbox
                .news
                .retain(|news| !matches!(news, SessionChange::Up(_, n) if *n == session.number));
        }
        drop(inbox);
        self.arrived.notify_one();
        Some(session)
    }

    /// Returns the next event to deliver and its receivers.
    fn next(&self) -> Option<Delivery> {
        let mut inbox = self.inbox.lock();
        if let Some(news) = inbox.news.pop_front() {
            let all = || inbox.receivers.values().cloned().collect();
            let (to, event) = match news {
                SessionChange::Up(peer, session) => (all(), Event::Up { peer, session }),
                SessionChange::Down(peer, session) => (all(), Event::Down { peer, session }),
                SessionChange::Announce(channel, peer, session) => (
                    inbox.receivers.get(&channel).cloned().into_iter().collect(),
                    Event::Up { peer, session },
                ),
            };
            if let Event::Up { peer, session } = event
                && let Some(there) = inbox.sessions.get_mut(&peer)
                && there.number == session
            {
                there.up = true;
            }
            return Some((to, event, None));
        }
        if inbox.held {
            return None;
        }
        let class = inbox.frames.iter().position(|frames| !frames.is_empty())?;
        let QueuedFrame { from, session, channel, frame, in_flight } =
            inbox.frames[class].pop_front()?;
        let spent = InFlightGuard { in_flight, class, bytes: frame.len() as u64 };
        let to = inbox.receivers.get(&channel).cloned().into_iter().collect();
        Some((to, Event::Frame { from, session, frame }, Some(spent)))
    }
}

/// An event's receivers, the event, and the guard for its in-flight bytes.
type Delivery = (Vec<Arc<dyn Receiver>>, Event, Option<InFlightGuard>);

/// A guard that counts bytes as in flight until it is dropped.
struct InFlightGuard {
    in_flight: Arc<[AtomicU64; 3]>,
    class: usize,
    bytes: u64,
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.in_flight[self.class].fetch_sub(self.bytes, SeqCst);
    }
}

async fn deliver_events(node: Arc<Node>) {
    loop {
        let arrived = node.arrived.notified();
        while let Some((receivers, event, _spent)) = node.next() {
            for receiver in receivers {
                receiver.event(event.clone());
            }
            tokio::task::yield_now().await;
        }
        if node.inbox.lock().stopped {
            return;
        }
        arrived.await;
    }
}

/// The in-memory transport of one node.
pub struct MemoryTransport {
    net: Arc<Net>,
    node: Arc<Node>,
}

impl Transport for MemoryTransport {
    fn version(&self, _: Member) -> ProtocolVersion {
        ProtocolVersion::CURRENT
    }

    fn me(&self) -> Member {
        self.node.me
    }

    fn max_frame_bytes(&self) -> usize {
        MAX_FRAME
    }

    fn send(
        &self,
        to: Member,
        channel: Channel,
        class: Priority,
        frame: Bytes,
    ) -> Result<(), SendError> {
        let bytes = frame.len();
        if bytes > MAX_FRAME {
            return Err(SendError::TooLarge { bytes, limit: MAX_FRAME });
        }
        let inbox = self.node.inbox.lock();
        let session = inbox.sessions.get(&to).filter(|session| session.up);
        let session = session.ok_or(SendError::NotConnected)?;
        let peer = session.peer.upgrade().ok_or(SendError::NotConnected)?;
        let (number, in_flight) = (session.number, session.in_flight.clone());
        drop(inbox);
        let used = in_flight[class as usize].load(SeqCst) as usize;
        if used + bytes > WINDOW && used > WINDOW / 2 {
            return Err(SendError::Full);
        }
        let mut theirs = peer.inbox.lock();
        if theirs.sessions.get(&self.node.me).is_none_or(|session| session.number != number) {
            return Err(SendError::NotConnected);
        }
        in_flight[class as usize].fetch_add(bytes as u64, SeqCst);
        let from = self.node.me;
        let channel = channel as u8;
        let arrived = QueuedFrame { from, session: number, channel, frame, in_flight };
        theirs.frames[class as usize].push_back(arrived);
        drop(theirs);
        peer.arrived.notify_one();
        Ok(())
    }

    fn listen(&self, channel: Channel, receiver: Arc<dyn Receiver>) {
        let mut inbox = self.node.inbox.lock();
        inbox.receivers.insert(channel as u8, receiver);
        let up: Vec<_> = inbox
            .sessions
            .iter()
            .filter(|(_, session)| session.up)
            .map(|(peer, session)| SessionChange::Announce(channel as u8, *peer, session.number))
            .collect();
        // Announce the sessions ahead of any pending event that ends one.
        for news in up.into_iter().rev() {
            inbox.news.push_front(news);
        }
        drop(inbox);
        self.node.arrived.notify_one();
    }

    fn reach(&self, address: &str) {
        self.net.world.lock().requested_links.insert((self.node.me, address.to_owned()));
        self.net.connect_all();
    }

    fn forget(&self, address: &str) {
        let mut world = self.net.world.lock();
        world.requested_links.remove(&(self.node.me, address.to_owned()));
        let inbox = self.node.inbox.lock();
        let requested =
            inbox.sessions.iter().find(|(_, s)| s.requested_address.as_deref() == Some(address));
        let peer = requested.map(|(peer, _)| *peer);
        drop(inbox);
        drop(world);
        if let Some(peer) = peer {
            self.node.end(peer);
            // The peer may have requested a link itself.
            self.net.connect_all();
        }
    }

    fn peers(&self) -> Vec<Member> {
        let inbox = self.node.inbox.lock();
        inbox.sessions.iter().filter(|(_, session)| session.up).map(|(peer, _)| *peer).collect()
    }
}
