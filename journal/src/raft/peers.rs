//! Requests and responses over the transport, shared by all groups of a node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::{
    types::Group,
    wire::{self, Appended, Call, Header, Kind, Malformed, Response, UNSOLICITED_ID},
};
use crate::{
    id::{MAX_SHARDS, ShardId},
    transport::{Channel, Event, Member, Priority, Receiver, SendError, Transport},
};

/// An incoming request for a replica, or an unsolicited response.
#[derive(Debug)]
pub(crate) struct Inbound {
    pub from: Member,
    pub header: Header,
    pub body: Bytes,
}

/// Maximum number of requests buffered for a replica that is still starting. Senders of further
/// requests retry. A leader has at most this many in flight to a follower that has not yet
/// responded.
const MAX_BUFFERED_REQUESTS: usize = 8;

/// The number of remembered sessions at which the ended ones are forgotten.
const MAX_SESSIONS: usize = 4096;

/// The request channel of a shard's replica. Sending fails if the replica has stopped.
pub(crate) type Inbox = mpsc::UnboundedSender<Inbound>;

/// The reason that a request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    #[error("request was not sent: {0}")]
    NotSent(#[from] SendError),
    #[error("the link to {0} was lost")]
    Lost(Member),
    #[error("{0} did not respond in time")]
    Timeout(Member),
    #[error("{0} sent a malformed response")]
    Malformed(Member),
}

/// An event on an append stream.
#[derive(Debug)]
pub(crate) enum StreamEvent {
    Appended(u64, Appended),
    Lost,
}

/// An event that concerns all groups of the node.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    Down(Member),
    /// A [`Call::Beats`] arrived.
    Beats(Inbound),
}

type Waiting = (Member, oneshot::Sender<Result<Response, CallError>>);
type Stream = (Member, mpsc::UnboundedSender<StreamEvent>);

#[derive(Default)]
struct State {
    calls: BTreeMap<u64, Waiting>,
    streams: BTreeMap<u64, Stream>,
    inboxes: BTreeMap<ShardId, Inbox>,
    /// Buffered requests for replicas that are being started because of them.
    buffered: BTreeMap<ShardId, Vec<Inbound>>,
    /// Whether the latest session with each peer is still up.
    sessions: BTreeMap<Member, bool>,
    events: Option<mpsc::UnboundedSender<PeerEvent>>,
}

impl State {
    fn publish(&self, event: PeerEvent) {
        // Without a subscriber, the journal is starting or has shut down.
        let _ = self.events.as_ref().map(|events| events.send(event));
    }
}

/// The node's endpoint for all communication between replicas.
pub(crate) struct Peers {
    transport: Arc<dyn Transport>,
    next: AtomicU64,
    state: Mutex<State>,
    /// Receives the shards for which a request arrived but no local replica is running.
    wanted: mpsc::UnboundedSender<ShardId>,
    /// Whether this node takes part in early elections.
    pub(crate) early_elections: AtomicBool,
}

impl Peers {
    /// Starts listening on the transport. The returned channel yields the shards for which other
    /// nodes expect a replica that this node has not started.
    ///
    /// The ids of requests begin at `random`, because a slow peer can still respond to an earlier
    /// process of this node.
    pub(crate) fn new(
        transport: Arc<dyn Transport>,
        random: u64,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<ShardId>) {
        let (wanted, requests) = mpsc::unbounded_channel();
        let peers = Arc::new(Self {
            transport: transport.clone(),
            next: AtomicU64::new(UNSOLICITED_ID + 1 + random / 2),
            state: Mutex::default(),
            wanted,
            early_elections: AtomicBool::new(false),
        });
        transport.listen(Channel::Journal, Arc::new(TransportReceiver(Arc::downgrade(&peers))));
        (peers, requests)
    }

    pub(crate) fn me(&self) -> Member {
        self.transport.me()
    }

    /// Returns the currently connected peers.
    pub(crate) fn linked(&self) -> Vec<Member> {
        self.transport.peers()
    }

    /// Subscribes to the events that concern all groups.
    pub(crate) fn events(&self) -> mpsc::UnboundedReceiver<PeerEvent> {
        let (sender, events) = mpsc::unbounded_channel();
        self.state.lock().events = Some(sender);
        events
    }

    /// Returns whether any peer has ever been connected.
    pub(crate) fn has_met_any(&self) -> bool {
        !self.state.lock().sessions.is_empty()
    }

    pub(crate) fn has_met(&self, peer: Member) -> bool {
        self.state.lock().sessions.contains_key(&peer)
    }

    pub(crate) fn is_up(&self, peer: Member) -> bool {
        self.state.lock().sessions.get(&peer).is_some_and(|is_up| *is_up)
    }

    /// Forgets a stopped replica, so that a membership query does not start it again.
    pub(crate) fn stop_serving(&self, shard: ShardId) {
        let mut state = self.state.lock();
        state.inboxes.remove(&shard);
        state.buffered.remove(&shard);
    }

    /// Routes a shard's requests to `inbox`, starting with the buffered ones.
    pub(crate) fn serve(&self, shard: ShardId, inbox: Inbox) {
        let mut state = self.state.lock();
        for request in state.buffered.remove(&shard).into_iter().flatten() {
            // The replica may already have stopped again.
            let _ = inbox.send(request);
        }
        state.inboxes.insert(shard, inbox);
    }

    /// Sends a request to a shard's replica on another node and waits for the response.
    pub(crate) async fn call(
        &self,
        to: Member,
        shard: ShardId,
        call: &Call,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (tx, rx) = oneshot::channel();
        self.state.lock().calls.insert(id, (to, tx));
        let _guard = CallGuard { peers: self, id };
        let frame = wire::finish(Header { kind: Kind::Call, shard, id }, &call.encode());
        self.send(to, call.class(), frame)?;
        let reply = tokio::time::timeout(timeout, rx).await.map_err(|_| CallError::Timeout(to))?;
        reply.unwrap_or(Err(CallError::Lost(to)))
    }

    /// Sends the response to a request.
    pub(crate) fn reply(&self, request: &Inbound, class: Priority, reply: &Response) {
        let header = Header { kind: Kind::Response, ..request.header };
        // If the response is lost, the requester retries.
        let frame = wire::finish(header, &reply.encode());
        let _ = self.send(request.from, class, frame);
    }

    /// Sends a response before the request has arrived.
    pub(crate) fn reply_unsolicited(&self, to: Member, shard: ShardId, reply: &Response) {
        let header = Header { kind: Kind::Response, shard, id: UNSOLICITED_ID };
        // If it is lost, the peer sends its request as usual.
        let _ = self.send(to, Priority::Data, wire::finish(header, &reply.encode()));
    }

    /// Sends a request or response, falling back to the control lane if the data lane is full.
    fn send(&self, to: Member, class: Priority, frame: Bytes) -> Result<(), SendError> {
        match self.transport.send(to, Channel::Journal, class, frame.clone()) {
            Err(SendError::Full) if class == Priority::Data => {
                self.transport.send(to, Channel::Journal, Priority::Control, frame)
            }
            sent => sent,
        }
    }

    /// Opens an append stream.
    pub(crate) fn open_stream(
        self: &Arc<Self>,
        to: Member,
        shard: ShardId,
    ) -> (AppendStream, mpsc::UnboundedReceiver<StreamEvent>) {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (tx, rx) = mpsc::unbounded_channel();
        self.state.lock().streams.insert(id, (to, tx));
        (AppendStream { peers: self.clone(), to, shard, id, next: 0 }, rx)
    }

    /// Sends the result of an append request.
    pub(crate) fn appended(&self, to: Member, header: Header, seq: u64, result: &Appended) {
        let header = Header { kind: Kind::Appended, ..header };
        let frame = wire::encode_appended(header, seq, result);
        // Use the data lane: these responses are as frequent as appends, and that lane is the
        // cheapest.
        let _ = self.send(to, Priority::Data, frame);
    }

    fn frame(&self, from: Member, frame: Bytes) {
        let (header, body) = match wire::parse(frame) {
            Ok(parsed) => parsed,
            Err(Malformed::Version(version)) => {
                let mine = wire::VERSION;
                tracing::error!(%from, version, mine, "received a journal message with an \
                                                       unsupported version");
                return;
            }
            Err(Malformed::Frame) => {
                return tracing::error!(%from, "received a malformed journal message");
            }
        };
        match header.kind {
            Kind::Call if Call::is_beats(&body) => {
                self.state.lock().publish(PeerEvent::Beats(Inbound { from, header, body }));
            }
            Kind::Append | Kind::Call => self.request(Inbound { from, header, body }),
            Kind::Appended => {
                let Some((seq, result)) = wire::decode_appended(&body) else { return };
                if let Some((to, stream)) = self.state.lock().streams.get(&header.id)
                    && *to == from
                {
                    // The leader may have closed the stream.
                    let _ = stream.send(StreamEvent::Appended(seq, result));
                }
            }
            Kind::Response if header.id == UNSOLICITED_ID => {
                // Without a replica, no request would ever need this response.
                if let Some(inbox) = self.state.lock().inboxes.get(&header.shard) {
                    let _ = inbox.send(Inbound { from, header, body });
                }
            }
            Kind::Response => {
                let mut state = self.state.lock();
                if state.calls.get(&header.id).is_none_or(|(to, _)| *to != from) {
                    return;
                }
                if let Some((_, waiting)) = state.calls.remove(&header.id) {
                    drop(state);
                    let reply = Response::decode(&body).ok_or(CallError::Malformed(from));
                    let _ = waiting.send(reply);
                }
            }
        }
    }

    fn request(&self, request: Inbound) {
        let shard = request.header.shard;
        if shard.0 >= MAX_SHARDS {
            tracing::error!(from = %request.from, shard = shard.0, "received a journal message for a \
                                                           shard that does not exist");
            return;
        }
        let mut state = self.state.lock();
        if !state.inboxes.contains_key(&shard) && Call::is_members(&request.body) {
            // A replica started for this request would not know the membership either.
            drop(state);
            let reply = Response::Rejected("this node has no replica of the shard".into());
            return self.reply(&request, Priority::Control, &reply);
        }
        let undelivered = match state.inboxes.get(&shard) {
            Some(inbox) => inbox.send(request).err().map(|undelivered| undelivered.0),
            None => Some(request),
        };
        let Some(request) = undelivered else { return };
        state.inboxes.remove(&shard);
        // Without this buffer, a new replica would receive nothing until the leader's requests time
        // out.
        let buffered = state.buffered.entry(shard).or_default();
        if buffered.len() < MAX_BUFFERED_REQUESTS {
            buffered.push(request);
        }
        self.want(shard);
    }

    /// Asks for a shard's local replica to be started.
    pub(crate) fn want(&self, shard: ShardId) {
        // Sending fails only if the journal has shut down.
        let _ = self.wanted.send(shard);
    }

    fn met(&self, peer: Member) {
        let mut state = self.state.lock();
        // Clients come and go. A group has replaced a lost leader long before this limit is reached.
        if state.sessions.len() >= MAX_SESSIONS {
            state.sessions.retain(|_, is_up| *is_up);
        }
        state.sessions.insert(peer, true);
    }

    fn lost(&self, peer: Member) {
        let mut state = self.state.lock();
        state.sessions.entry(peer).and_modify(|is_up| *is_up = false);
        state.publish(PeerEvent::Down(peer));
        for (_, (_, waiting)) in state.calls.extract_if(.., |_, (to, _)| *to == peer) {
            let _ = waiting.send(Err(CallError::Lost(peer)));
        }
        for (_, stream) in state.streams.values().filter(|(to, _)| *to == peer) {
            let _ = stream.send(StreamEvent::Lost);
        }
    }
}

/// A guard that unregisters a call when its caller stops waiting.
struct CallGuard<'a> {
    peers: &'a Peers,
    id: u64,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.peers.state.lock().calls.remove(&self.id);
    }
}

/// A stream of append requests to one follower.
pub(crate) struct AppendStream {
    peers: Arc<Peers>,
    to: Member,
    shard: ShardId,
    id: u64,
    next: u64,
}

impl AppendStream {
    /// Sends an append request and returns its sequence number within the stream.
    pub(crate) fn send(
        &mut self,
        request: &AppendEntriesRequest<Group>,
        class: Priority,
    ) -> Result<u64, SendError> {
        let seq = self.next;
        self.next += 1;
        let header = Header { kind: Kind::Append, shard: self.shard, id: self.id };
        let frame = wire::encode_append(header, seq, request);
        self.peers.transport.send(self.to, Channel::Journal, class, frame)?;
        Ok(seq)
    }

    /// Sends an empty append request, falling back to the control lane if the data lane is full.
    pub(crate) fn send_empty(
        &mut self,
        request: &AppendEntriesRequest<Group>,
    ) -> Result<u64, SendError> {
        match self.send(request, Priority::Data) {
            Err(SendError::Full) => self.send(request, Priority::Control),
            sent => sent,
        }
    }
}

impl Drop for AppendStream {
    fn drop(&mut self) {
        self.peers.state.lock().streams.remove(&self.id);
    }
}

/// The receiver for transport events.
struct TransportReceiver(std::sync::Weak<Peers>);

impl Receiver for TransportReceiver {
    fn event(&self, event: Event) {
        let Some(peers) = self.0.upgrade() else { return };
        match event {
            Event::Up { peer, .. } => peers.met(peer),
            Event::Down { peer, .. } => peers.lost(peer),
            Event::Frame { from, frame, .. } => peers.frame(from, frame),
        }
    }
}
