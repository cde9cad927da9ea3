//! The peer filter, which lets only peers of this exact cluster reach journal groups and entities.
//!
//! A link authenticates a cluster name and a node number. It does not prove that the node's disk is
//! the one that the cluster knows: the disk could belong to another cluster with the same name, or
//! to a removed member. Peers therefore identify themselves on [`Channel::Cluster`], which is never
//! filtered, and all other channels require an admitted session.
//!
//! Frames that arrive before admission are buffered briefly. A peer starts sending as soon as it
//! has admitted this node, and its frames can overtake the hello on [`Channel::Cluster`] that
//! admits it here.
//!
//! An admitted client can reach only entities, and does not count as a peer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use duractor_journal::{
    Member, Transport,
    transport::{Channel, Event, Priority, ProtocolVersion, Receiver, SendError},
};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;

use crate::{net::link::is_client, support::handover::Handover};

/// The limits, in bytes and in frames, on what is buffered per peer and channel before admission.
const EARLY_LIMITS: (usize, usize) = (1 << 20, 1_024);

/// A transport that blocks peers that have not been admitted.
pub(crate) struct PeerFilter {
    inner: Arc<dyn Transport>,
    /// The session in which each peer was admitted.
    admitted: RwLock<BTreeMap<Member, u64>>,
    filters: Mutex<BTreeMap<Channel, Arc<ChannelFilter>>>,
    me: Weak<PeerFilter>,
}

/// A filter in front of one channel's receiver.
struct ChannelFilter {
    channel: Channel,
    gate: Weak<PeerFilter>,
    receiver: Arc<dyn Receiver>,
    /// The sessions that are up on the inner transport. Locked while the receiver is passed `Up`,
    /// `Down` and buffered frames, to preserve their order.
    sessions: RwLock<BTreeMap<Member, (u64, Admission)>>,
}

/// A receiver whose tasks run on the runtime on which it began to listen, not on that of the links.
struct InRuntime(Option<Handle>, Arc<dyn Receiver>);

impl Receiver for InRuntime {
    fn event(&self, event: Event) {
        let _entered = self.0.as_ref().map(Handle::enter);
        self.1.event(event);
    }
}

/// A receiver that itself runs on that runtime, because it wakes a task for each command or reply.
struct InBatches(Arc<Handover<(Event, Box<dyn Send>)>>);

impl Receiver for InBatches {
    fn event(&self, event: Event) {
        self.event_with(event, Box::new(()));
    }

    fn event_with(&self, event: Event, pending: Box<dyn Send>) {
        self.0.pass((event, pending));
    }
}

/// The admission state of a live session on one channel.
enum Admission {
    /// Not yet admitted. Holds the buffered frames.
    Buffering(Vec<Event>),
    /// Admitted and reported to the receiver.
    Admitted,
    /// Expelled.
    Expelled,
}

impl PeerFilter {
    pub(crate) fn new(inner: Arc<dyn Transport>) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            inner,
            admitted: RwLock::default(),
            filters: Mutex::default(),
            me: me.clone(),
        })
    }

    /// Admits a peer's session.
    pub(crate) fn admit(&self, peer: Member, session: u64) {
        self.admitted.write().insert(peer, session);
        for filter in self.filters().iter().filter(|filter| may_use(peer, filter.channel)) {
            filter.open(peer, session);
        }
    }

    /// Revokes a peer's admission.
    pub(crate) fn expel(&self, peer: Member) {
        self.admitted.write().remove(&peer);
        for filter in self.filters() {
            filter.close(peer);
        }
    }

    /// Returns whether a peer's session is admitted.
    pub(crate) fn is_admitted(&self, peer: Member) -> bool {
        self.admitted.read().contains_key(&peer)
    }

    /// Stops dialing the addresses that are only in `old`, and dials those that are only in `new`.
    pub(crate) fn redial(&self, old: &BTreeSet<String>, new: &BTreeSet<String>) {
        old.difference(new).for_each(|address| self.forget(address));
        new.difference(old).for_each(|address| self.reach(address));
    }

    fn admits(&self, peer: Member, session: u64, channel: Channel) -> bool {
        let admitted = self.admitted.read();
        admitted.get(&peer) == Some(&session) && may_use(peer, channel)
    }

    fn filters(&self) -> Vec<Arc<ChannelFilter>> {
        self.filters.lock().values().cloned().collect()
    }
}

/// Returns whether an admitted peer may use a channel.
fn may_use(peer: Member, channel: Channel) -> bool {
    !is_client(peer) || channel == Channel::Entities
}

impl Transport for PeerFilter {
    fn me(&self) -> Member {
        self.inner.me()
    }

    fn max_frame_bytes(&self) -> usize {
        self.inner.max_frame_bytes()
    }

    fn send(
        &self,
        to: Member,
        channel: Channel,
        class: Priority,
        frame: Bytes,
    ) -> Result<(), SendError> {
        if channel != Channel::Cluster && !(self.is_admitted(to) && may_use(to, channel)) {
            return Err(SendError::NotConnected);
        }
        self.inner.send(to, channel, class, frame)
    }

    fn listen(&self, channel: Channel, receiver: Arc<dyn Receiver>) {
        if channel == Channel::Cluster {
            return self.inner.listen(channel, receiver);
        }
        let gate = self.me.clone();
        let sessions = RwLock::default();
        let receiver: Arc<dyn Receiver> = match Handle::try_current() {
            Ok(home) if channel == Channel::Entities => {
                let handle = move |(event, pending)| receiver.event_with(event, pending);
                Arc::new(InBatches(Handover::new(home, handle)))
            }
            home => Arc::new(InRuntime(home.ok(), receiver)),
        };
        let filter = Arc::new(ChannelFilter { channel, gate, receiver, sessions });
        self.filters.lock().insert(channel, filter.clone());
        self.inner.listen(channel, filter);
    }

    fn reach(&self, address: &str) {
        self.inner.reach(address);
    }

    fn forget(&self, address: &str) {
        self.inner.forget(address);
    }

    fn peers(&self) -> Vec<Member> {
        let mut peers = self.inner.peers();
        peers.retain(|peer| self.is_admitted(*peer) && !is_client(*peer));
        peers
    }

    fn version(&self, peer: Member) -> ProtocolVersion {
        self.inner.version(peer)
    }

    fn phi(&self, peer: Member) -> Option<f64> {
        self.inner.phi(peer)
    }
}

impl ChannelFilter {
    fn open(&self, peer: Member, session: u64) {
        let mut sessions = self.sessions.write();
        let Some((up, admission)) = sessions.get_mut(&peer) else { return };
        if *up != session || matches!(admission, Admission::Admitted) {
            return;
        }
        self.receiver.event(Event::Up { peer, session });
        if let Admission::Buffering(frames) = std::mem::replace(admission, Admission::Admitted) {
            frames.into_iter().for_each(|frame| self.receiver.event(frame));
        }
    }

    fn close(&self, peer: Member) {
        if let Some((session, admission)) = self.sessions.write().get_mut(&peer)
            && let Admission::Admitted = std::mem::replace(admission, Admission::Expelled)
        {
            self.receiver.event(Event::Down { peer, session: *session });
        }
    }

    /// Returns whether to deliver a frame now. Otherwise buffers it, if its sender may still be
    /// admitted.
    fn passes(&self, from: Member, session: u64, frame: &[u8]) -> bool {
        let is_open = |entry: Option<&(u64, Admission)>| {
            entry.is_some_and(|(up, admission)| {
                *up == session && matches!(admission, Admission::Admitted)
            })
        };
        if is_open(self.sessions.read().get(&from)) {
            return true;
        }
        let mut sessions = self.sessions.write();
        if let Some((up, Admission::Buffering(frames))) = sessions.get_mut(&from)
            && *up == session
        {
            let bytes = frame.len() + frames.iter().map(bytes_of).sum::<usize>();
            if bytes <= EARLY_LIMITS.0
                && frames.len() < EARLY_LIMITS.1
                && may_use(from, self.channel)
            {
                // Copy the frame, because it is a slice of a buffer that may be much larger.
                let frame = Bytes::copy_from_slice(frame);
                frames.push(Event::Frame { from, session, frame });
            }
        }
        is_open(sessions.get(&from))
    }
}

fn bytes_of(event: &Event) -> usize {
    if let Event::Frame { frame, .. } = event { frame.len() } else { 0 }
}

impl Receiver for ChannelFilter {
    fn event(&self, event: Event) {
        self.event_with(event, Box::new(()));
    }

    fn event_with(&self, event: Event, pending: Box<dyn Send>) {
        match event {
            Event::Frame { from, session, ref frame } => {
                if self.passes(from, session, frame) {
                    self.receiver.event_with(event, pending);
                }
            }
            Event::Up { peer, session } => {
                self.close(peer);
                self.sessions.write().insert(peer, (session, Admission::Buffering(Vec::new())));
                if self.gate.upgrade().is_some_and(|gate| gate.admits(peer, session, self.channel))
                {
                    self.open(peer, session);
                }
            }
            Event::Down { peer, session } => {
                let mut sessions = self.sessions.write();
                if sessions.get(&peer).is_some_and(|(up, _)| *up == session)
                    && let Some((_, Admission::Admitted)) = sessions.remove(&peer)
                {
                    self.receiver.event(event);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::mock_transport::{MockTransport, PEER, Wire};

    /// A mock inner transport that delivers events on demand.
    #[derive(Default)]
    struct MockInner(Mutex<Option<Arc<dyn Receiver>>>);

    impl MockInner {
        fn event(&self, event: Event) {
            let receiver = self.0.lock().clone();
            receiver.expect("a receiver is registered").event(event);
        }
    }

    impl MockTransport for MockInner {
        fn listen(&self, receiver: Arc<dyn Receiver>) {
            *self.0.lock() = Some(receiver);
        }
    }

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
    }

    fn setup(channel: Channel) -> (Arc<Wire<MockInner>>, Arc<PeerFilter>, Arc<Recorder>) {
        let mock = Wire::new(MockInner::default());
        let gate = PeerFilter::new(mock.clone());
        let recorder = Arc::new(Recorder::default());
        gate.listen(channel, recorder.clone());
        (mock, gate, recorder)
    }

    fn up(session: u64) -> Event {
        Event::Up { peer: PEER, session }
    }

    fn down(session: u64) -> Event {
        Event::Down { peer: PEER, session }
    }

    fn frame(session: u64) -> Event {
        Event::Frame { from: PEER, session, frame: Bytes::from_static(b"x") }
    }

    #[test]
    fn nothing_passes_before_the_peer_is_admitted() {
        let (mock, gate, recorder) = setup(Channel::Journal);
        let send = |channel| gate.send(PEER, channel, Priority::Data, Bytes::new());
        mock.event(up(7));
        mock.event(frame(7));
        assert_eq!(recorder.take(), []);
        assert_eq!(gate.peers(), []);
        assert_eq!(send(Channel::Journal), Err(SendError::NotConnected));
        assert_eq!(send(Channel::Cluster), Ok(()), "admission needs the cluster channel");
        gate.admit(PEER, 7);
        assert_eq!(recorder.take(), [up(7), frame(7)], "early frames are not lost");
        gate.admit(PEER, 7);
        mock.event(frame(7));
        assert_eq!(recorder.take(), [frame(7)]);
        assert_eq!((gate.peers(), send(Channel::Journal)), (vec![PEER], Ok(())));
        mock.event(down(7));
        assert_eq!(recorder.take(), [down(7)]);
    }

    /// Frames that overtake a peer's hello, which uses another connection, are buffered until the
    /// peer is admitted, within limits that are safe for an unknown peer.
    #[test]
    fn early_frames_are_buffered_within_limits() {
        let (mock, gate, recorder) = setup(Channel::Journal);
        let sized = |bytes| {
            let frame = Bytes::from(vec![0; bytes]);
            Event::Frame { from: PEER, session: 7, frame }
        };
        mock.event(up(7));
        mock.event(sized(EARLY_LIMITS.0));
        mock.event(sized(1));
        gate.admit(PEER, 7);
        assert_eq!(recorder.take(), [up(7), sized(EARLY_LIMITS.0)]);
        mock.event(up(8));
        (0..=EARLY_LIMITS.1).for_each(|_| mock.event(frame(8)));
        gate.admit(PEER, 8);
        assert_eq!(recorder.take().len(), 2 + EARLY_LIMITS.1, "down, up, and frames");
        // Nothing is delivered from a session that ended before admission, or that was expelled.
        mock.event(up(9));
        mock.event(frame(9));
        mock.event(down(9));
        mock.event(up(10));
        gate.admit(PEER, 10);
        gate.expel(PEER);
        mock.event(frame(10));
        gate.admit(PEER, 10);
        assert_eq!(recorder.take(), [down(8), up(10), down(10), up(10)]);
    }

    #[test]
    fn admission_applies_to_one_session() {
        let (mock, gate, recorder) = setup(Channel::Journal);
        mock.event(up(7));
        gate.admit(PEER, 7);
        mock.event(down(7));
        // The cluster channel has not yet seen the session end.
        mock.event(up(8));
        mock.event(frame(8));
        assert_eq!(recorder.take(), [up(7), down(7)]);
        gate.admit(PEER, 8);
        assert_eq!(recorder.take(), [up(8), frame(8)]);
        // A late `Down` for an old session is ignored.
        mock.event(down(7));
        assert_eq!(recorder.take(), []);
    }

    #[test]
    fn admission_can_precede_session_up() {
        let (mock, gate, recorder) = setup(Channel::Journal);
        gate.admit(PEER, 7);
        mock.event(up(7));
        assert_eq!(recorder.take(), [up(7)]);
    }

    /// Guards against admitting a client like a member, which would let it vote.
    #[test]
    fn client_reaches_only_entities() {
        let client = Member::new(crate::net::link::FIRST_CLIENT + 1, 1);
        for (channel, passes) in [
            (Channel::Journal, false),
            (Channel::Snapshots, false),
            (Channel::Leader, false),
            (Channel::Entities, true),
        ] {
            let (mock, gate, recorder) = setup(channel);
            mock.event(Event::Up { peer: client, session: 7 });
            gate.admit(client, 7);
            let frame = Bytes::from_static(b"x");
            mock.event(Event::Frame { from: client, session: 7, frame });
            assert_eq!(!recorder.take().is_empty(), passes, "{channel:?}");
            assert_eq!(gate.send(client, channel, Priority::Data, Bytes::new()).is_ok(), passes);
            // The same holds if admission precedes the channel's `Up` event.
            mock.event(Event::Down { peer: client, session: 7 });
            recorder.take();
            gate.admit(client, 8);
            mock.event(Event::Up { peer: client, session: 8 });
            assert_eq!(!recorder.take().is_empty(), passes, "{channel:?}");
        }
    }

    #[test]
    fn expelled_peer_is_reported_down() {
        let (mock, gate, recorder) = setup(Channel::Journal);
        mock.event(up(7));
        gate.admit(PEER, 7);
        gate.expel(PEER);
        mock.event(frame(7));
        assert_eq!(recorder.take(), [up(7), down(7)]);
        mock.event(down(7));
        assert_eq!((recorder.take(), gate.peers()), (vec![], vec![]));
    }
}

#[cfg(test)]
mod runtime_tests {
    use tokio::{runtime::Builder, sync::mpsc};

    use super::*;
    use crate::net::link::{LinkConfig, Links, Security};

    struct Forward(mpsc::UnboundedSender<Event>);

    impl Receiver for Forward {
        fn event(&self, event: Event) {
            let _ = self.0.send(event);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[expect(clippy::disallowed_methods, reason = "the test needs real threads")]
    async fn blocked_application_holds_back_commands_but_not_the_journal() {
        let config = |node| {
            let listen = "127.0.0.1:0".parse().unwrap();
            let config = LinkConfig::new(Member::new(node, 1), "tests", listen, Security::Insecure);
            LinkConfig { heartbeat_ms: 20_000, silence_ms: 600_000, ..config }
        };
        let [one, two] =
            [Links::start(config(1)).await.unwrap(), Links::start(config(2)).await.unwrap()];
        let filter = PeerFilter::new(two.clone());
        let listen = |channel| {
            let (sender, events) = mpsc::unbounded_channel();
            filter.listen(channel, Arc::new(Forward(sender)));
            events
        };
        // Nothing runs on this runtime until the test drives it.
        let application = Builder::new_current_thread().build().unwrap();
        let mut commands = (application.enter(), listen(Channel::Entities)).1;
        let (mut cluster, mut journal) = (listen(Channel::Cluster), listen(Channel::Journal));
        one.reach(&two.address().to_string());
        let Some(Event::Up { peer, session }) = cluster.recv().await else { panic!("no link") };
        filter.admit(peer, session);
        journal.recv().await;

        let send = |channel| one.send(two.me(), channel, Priority::Data, vec![0; 64 << 10].into());
        let send_soon = async |channel| {
            while send(channel).is_err() {
                tokio::task::yield_now().await;
            }
        };
        let mut accepted = 0;
        for _ in 0..200 {
            send_soon(Channel::Journal).await;
            journal.recv().await;
            accepted += usize::from(send(Channel::Entities).is_ok());
        }
        assert!(accepted << 16 <= config(1).data_window_bytes * 3 / 4, "{accepted}");

        let handled = std::thread::spawn(move || {
            // The first event is the link's start.
            (0..accepted + 2).for_each(|_| drop(application.block_on(commands.recv())));
        });
        send_soon(Channel::Entities).await;
        handled.join().unwrap();
        one.shutdown().await;
        two.shutdown().await;
    }
}
