//! Routing of commands to the node that runs their entity, and of replies back to the caller.
//!
//! ```text
//!   caller's node                                        the shard's leader
//!   Ask ── Router::ask ── Frame::Ask ───────────────────► Host ─────────── the entity's mailbox
//!    ▲        │ NotOwner: learns the leader and retries there                   │
//!    └────────┴────────── Frame::Reply ◄───────────────── remote reply ◄────────┘
//! ```
//!
//! If there is no link to the leader, [a third node](relay) relays the command. Commands sent
//! with `tell`, and asks that follow them, take a [queue](tells) that keeps their order.
//!
//! A frame arrives at most once, and a command lost with its link has an unknown outcome.
//! [`RetryState`] decides whether to retry. It ensures that an error never claims that nothing
//! happened if an earlier attempt may have taken effect.

mod batches;
mod client_access;
mod deferred_replies;
mod presence;
mod relay;
mod retry;
mod route;
mod sequencer;
mod tells;
mod wire;

#[cfg(feature = "fuzzing")]
pub(crate) use self::wire::any_bytes;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    CommitStatus, EntityId, Env, Member, RequestId, Seq, ShardId, SharedShardMap, Transport,
    buggify::buggify,
    id::MAX_SHARDS,
    transport::{Channel, Event, Priority, Receiver, SendError},
};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, timeout, timeout_at},
};

use self::{
    batches::{Batches, Purpose},
    deferred_replies::RETRY_INTERVAL,
    presence::Presence,
    relay::{mark, unmark},
    retry::{Next, RetryState},
    sequencer::Sequences,
    tells::TellQueues,
    wire::{Ask, ErrorDetail, Frame, Place, Sender},
};
pub(crate) use self::{
    client_access::{ClientAccess, ClientCommands},
    deferred_replies::{DeferredReplies, class_of},
    route::{Route, decode_remote_reply},
    tells::{Behind, Precondition},
};
use crate::{
    codec::command::Command,
    entity::{
        envelope::RemoteReply,
        erased_effect::{Options, Source},
        error::AskError,
        system_state::Origin,
    },
    net::{framing::Rejection, link::is_client, pending_requests::PendingRequests},
    support::task::deadline,
};

/// The maximum number of remote commands awaiting a reply, and separately of fire-and-forget ones.
/// Further commands are rejected.
const MAX_WAITING: usize = 1 << 18;

/// How long a shard's next owner may preload the entities that it will need first, while the old
/// owner still runs them. By default, a node that shuts down has 10 s to hand off all of its shards
/// in sequence, so this allows for 30 shards.
const PRELOAD_TIMEOUT: Duration = Duration::from_millis(300);
/// The maximum number of entities preloaded for one shard handoff.
pub(crate) const MAX_PRELOAD: usize = 256;

/// A command from a caller on another node.
pub(crate) struct InboundCommand {
    pub(crate) entity: EntityId,
    pub(crate) command: String,
    pub(crate) version: u16,
    pub(crate) payload: Bytes,
    pub(crate) options: Options,
    pub(crate) reply: RemoteReply,
}

/// The handler of inbound commands. Must not block.
pub(crate) trait Host: Send + Sync {
    fn inbound(&self, inbound: InboundCommand);

    /// Checks that this node runs the shard's entities, or is about to.
    fn check_owner(&self, shard: ShardId) -> Result<(), AskError>;

    /// Returns whether this node has stopped accepting commands.
    fn is_closed(&self) -> bool;

    /// Preloads entities that will be needed soon.
    fn make_ready(&self, entities: Vec<EntityId>) -> BoxFuture<'static, ()>;
}

/// A command to send to another node.
pub(crate) struct Outgoing<'a> {
    pub(crate) entity: &'a EntityId,
    pub(crate) command: &'a str,
    pub(crate) version: u16,
    pub(crate) payload: &'a Bytes,
    pub(crate) options: &'a Options,
}

impl<'a> Outgoing<'a> {
    /// Describes a command of type `C` from its version and payload.
    pub(crate) fn of<C: Command>(
        entity: &'a EntityId,
        (version, payload): &'a (u16, Bytes),
        options: &'a Options,
    ) -> Self {
        Self { entity, command: C::NAME, version: *version, payload, options }
    }
}

/// A command that is kept to be sent later.
#[derive(Clone)]
struct OwnedCommand {
    entity: EntityId,
    command: String,
    version: u16,
    payload: Bytes,
    options: Options,
}

impl OwnedCommand {
    fn outgoing(&self) -> Outgoing<'_> {
        let Self { entity, command, version, payload, options } = self;
        Outgoing { entity, command, version: *version, payload, options }
    }
}

impl From<&Outgoing<'_>> for OwnedCommand {
    fn from(&Outgoing { entity, command, version, payload, options }: &Outgoing<'_>) -> Self {
        let (entity, command) = (entity.clone(), command.to_owned());
        Self { entity, command, version, payload: payload.clone(), options: options.clone() }
    }
}

/// Routes commands to entities on other nodes, and accepts commands for local ones.
pub(crate) struct Router {
    transport: Arc<dyn Transport>,
    map: SharedShardMap,
    client_commands: ClientCommands,
    host: OnceLock<Arc<dyn Host>>,
    pending: PendingRequests<Result<Bytes, Rejection>>,
    late: Arc<DeferredReplies>,
    batches: Batches,
    /// The node's runtime, which outlives that of a caller.
    runtime: Handle,
    /// The number of other nodes' commands that await their replies.
    unanswered: AtomicUsize,
    /// Each shard's leader as last reported by other nodes, or 0 if unknown.
    leaders: Vec<AtomicU64>,
    /// The members on which each shard should be placed, its preferred leader first.
    replicas: Mutex<Vec<Vec<Member>>>,
    tells: TellQueues,
    sequences: Mutex<Sequences>,
    presence: Presence,
    /// The number of sessions that have started.
    sessions: AtomicU64,
}

impl Router {
    /// Starts listening for frames from other nodes.
    pub(crate) fn start(
        transport: Arc<dyn Transport>,
        map: SharedShardMap,
        client_commands: ClientCommands,
        env: &Env,
    ) -> Arc<Self> {
        let random = env.entropy.next_u64();
        let router = Arc::new(Self {
            late: DeferredReplies::new(transport.clone(), Channel::Entities),
            batches: Batches::default(),
            runtime: Handle::current(),
            unanswered: AtomicUsize::new(0),
            transport,
            map,
            client_commands,
            replicas: Mutex::default(),
            host: OnceLock::new(),
            pending: PendingRequests::new(random),
            leaders: (0..MAX_SHARDS).map(|_| AtomicU64::new(0)).collect(),
            tells: TellQueues::new(random),
            sequences: Mutex::default(),
            presence: Presence::default(),
            sessions: AtomicU64::new(0),
        });
        let receiver = Arc::new(EventReceiver(Arc::downgrade(&router)));
        router.transport.listen(Channel::Entities, receiver);
        router
    }

    /// Sets the handler of inbound commands. Until then, callers get a retryable error.
    pub(crate) fn host(&self, host: Arc<dyn Host>) {
        // This is called only once.
        let _ = self.host.set(host);
    }

    pub(crate) fn me(&self) -> Member {
        self.transport.me()
    }

    /// Returns how many sessions with other nodes have started. A peer's restart starts one.
    pub(crate) fn sessions(&self) -> u64 {
        self.sessions.load(Relaxed)
    }

    pub(crate) fn is_linked(&self, member: Member) -> bool {
        self.transport.peers().contains(&member)
    }

    /// Records a shard's leader.
    pub(crate) fn learn(&self, shard: ShardId, leader: Option<Member>) {
        if let Some(known) = self.leaders.get(usize::from(shard.0)) {
            known.store(leader.map_or(0, Member::to_u64), Relaxed);
        }
    }

    pub(crate) fn map(&self) -> &SharedShardMap {
        &self.map
    }

    /// Records the members on which each shard should be placed. They know its leader.
    pub(crate) fn set_placement(&self, replicas: Vec<Vec<Member>>) {
        *self.replicas.lock() = replicas;
    }

    /// Returns a shard's leader as last reported by other nodes.
    pub(crate) fn known(&self, shard: ShardId) -> Option<Member> {
        let known = self.leaders.get(usize::from(shard.0))?.load(Relaxed);
        (known != 0).then(|| Member::from_u64(known))
    }

    /// Chooses the next node to try for a shard: a leader from `hints`, the last known leader, a
    /// replica, or any peer. No node is tried twice before all have been tried, because a hint may name a dead
    /// node and any other node may know better.
    pub(crate) fn target(
        &self,
        shard: ShardId,
        hints: [Option<Member>; 2],
        tried: &mut TriedNodes,
    ) -> Option<Member> {
        let is_unused = buggify("hints_unused");
        let hints = hints.into_iter().chain([self.known(shard)]).flatten().filter(|_| !is_unused);
        // The common case, which avoids iterating over all links.
        if let Some(hint) = hints.clone().find(|hint| tried.is_new(self.me(), *hint)) {
            return Some(hint);
        }
        let mut hints: Vec<_> = hints.collect();
        let peers = self.transport.peers();
        let replicas = self.replicas.lock();
        let placed = replicas.get(usize::from(shard.0)).into_iter().flatten();
        hints.extend(placed.filter(|member| peers.contains(member)));
        drop(replicas);
        let next = tried.next(self.me(), &hints, &peers);
        next.or_else(|| {
            tried.round.clear();
            tried.next(self.me(), &hints, &peers)
        })
    }

    /// Sends a command to an entity on another node and waits for the result. The reply is encoded
    /// by [`encode_reply`](crate::codec::command::encode_reply). With `pass_on`, that node relays the command to
    /// the shard's leader unless it is the leader itself.
    async fn ask(
        self: &Arc<Self>,
        to: Member,
        outgoing: &Outgoing<'_>,
        pass_on: bool,
        place: Option<Place>,
        deadline: Instant,
    ) -> Result<Bytes, AskError> {
        let Outgoing { entity, command, version, payload, options } = outgoing;
        let shard = || self.map.of(entity);
        if place.is_some_and(|place| place.is_tell) && !self.is_listening(to) {
            return Err(AskError::unavailable(
                shard(),
                format!("node {to} is starting or stopping"),
            ));
        }
        let full = |open: usize| AskError::NodeBusy { open: open as u64 };
        let mut request = self.pending.ask(to, MAX_WAITING).map_err(full)?;
        let left = deadline.saturating_duration_since(Instant::now());
        let marked = pass_on.then(|| mark(command));
        let ask = Ask {
            ack: options.ack,
            place,
            id: request.id,
            kind: entity.kind(),
            key: entity.key(),
            command: marked.as_deref().unwrap_or(command),
            version: *version,
            timeout_ms: left.as_millis() as u64,
            request_id: options.request_id.as_ref().map(RequestId::stored),
            expected_revision: options.expected_revision.map(|revision| revision.0),
            payload,
            lease_read: options.lease_read,
            metadata: options.metadata.clone(),
        };
        let unavailable = |reason: String| AskError::Unavailable { shard: shard(), reason };
        let frame = match options.origin().and_then(Sender::of) {
            Some(sender) => Frame::Deliver { ask, sender },
            None => Frame::Ask(ask),
        };
        let frame = frame.encode().map_err(unavailable)?;
        // Fire-and-forget commands must arrive in order, so they all use one lane.
        let sent = match options.is_tell() || class_of(&frame) == Priority::Data {
            true => {
                self.send_batched(to, (frame, Purpose::Command(request.id)), request.has_company)
            }
            false => self.send_frame(to, &frame),
        };
        match sent {
            Ok(()) => {}
            // A retry would fail too.
            Err(error @ SendError::TooLarge { .. }) => {
                let error = error.to_string();
                let effect = CommitStatus::None;
                let is_transient = false;
                return Err(AskError::Remote { node: to, error, effect, may_pass: is_transient });
            }
            Err(error) => return Err(unavailable(format!("node {to}: {error}"))),
        }
        match timeout_at(deadline, &mut request.response).await {
            Ok(Ok(reply)) => {
                reply.map_err(|rejection| rejection.ask_error(to, entity, command, &self.map.get()))
            }
            Ok(Err(_)) => {
                let reason = format!("the link to node {to} was lost before it replied");
                Err(AskError::OutcomeUnknown { shard: shard(), reason })
            }
            Err(_) => Err(AskError::Timeout { entity: (*entity).clone() }),
        }
    }

    /// Sends the result of a command to its remote caller, which waits until `until`.
    fn reply(self: &Arc<Self>, back: (Member, u64, Instant), reply: Result<Bytes, AskError>) {
        let ((to, id, until), is_executed) = (back, reply.is_ok());
        let reply = reply.map_err(|error| Rejection::from(&error));
        let frame = match (Frame::Reply { id, reply }).encode() {
            Ok(frame) => frame,
            Err(error) => return self.reject_reply((to, id), is_executed, (false, error)),
        };
        let (purpose, is_burst) =
            (Purpose::Reply { id, until, is_executed }, self.unanswered.load(Relaxed) > 0);
        let sent = match class_of(&frame) {
            Priority::Data => self.send_batched(to, (frame.clone(), purpose), is_burst),
            _ => self.send_frame(to, &frame),
        };
        sent.unwrap_or_else(|error| self.reply_not_sent(back, &frame, is_executed, error));
    }

    fn reply_not_sent(
        &self,
        (to, id, until): (Member, u64, Instant),
        frame: &Bytes,
        is_executed: bool,
        error: SendError,
    ) {
        let is_full = error == SendError::Full;
        // If the link is lost, the caller notices that itself.
        if error != SendError::NotConnected
            && !(is_full && self.late.send(to, frame.clone(), until))
        {
            self.reject_reply((to, id), is_executed, (is_full, error.to_string()));
        }
    }

    /// Tells a remote caller that its reply cannot be sent.
    fn reject_reply(
        &self,
        (to, id): (Member, u64),
        is_executed: bool,
        (is_transient, reason): (bool, String),
    ) {
        let outcome = if is_executed { "executed" } else { "failed" };
        tracing::warn!(%to, reason, "cannot send the reply to a remote command");
        let text = format!("{outcome}, and the reply cannot be sent: {reason}");
        let reply =
            Err(Rejection::new(CommitStatus::Unknown, is_transient, text, None::<ErrorDetail>));
        // This frame is small. If it does not arrive either, the caller times out.
        let _ = Frame::Reply { id, reply }.encode().map(|frame| self.send_frame(to, &frame));
    }

    fn send_frame(&self, to: Member, frame: &Bytes) -> Result<(), SendError> {
        self.transport.send(to, Channel::Entities, class_of(frame), frame.clone())
    }

    fn inbound(self: &Arc<Self>, from: Member, ask: Ask<'_>, origin: Option<Box<Origin>>) {
        let (command, pass_on) = unmark(ask.command);
        let (entity, request_id) = match ask.target() {
            Ok(target) => target,
            Err(error) => return tracing::error!(%from, error, "received a malformed command"),
        };
        let until = deadline(Duration::from_millis(ask.timeout_ms));
        let back = (from, ask.id, until);
        if is_client(from) && !self.client_commands.allows(entity.kind(), command) {
            return self.reply(back, Err(AskError::unknown_command(entity.kind(), command)));
        }
        let shard = self.map.of(&entity);
        // The caller sends the command again. An ordered one must keep its place instead.
        if ask.place.is_none() && self.late.is_backed_up(from) {
            let reason = "earlier replies to this node are waiting for its link";
            return self.reply(back, Err(AskError::unavailable(shard, reason)));
        }
        let Some(host) = self.host.get() else {
            return self.reply(back, Err(AskError::NotOwner { shard, leader: None }));
        };
        let router = Arc::downgrade(self);
        let is_delivery = origin.is_some();
        let place = ask.place;
        let is_tell = place.is_some_and(|place| place.is_tell);
        // An ordered command that this node has admitted must go back to its queue, not to a relay.
        let elsewhere = place.and_then(|_| host.check_owner(shard).err());
        let pass_on = pass_on && (place.is_none() || elsewhere.is_some());
        let source = match (origin, is_client(from), is_tell) {
            (Some(origin), ..) => Source::Durable(origin),
            (None, false, false) => Source::Ask,
            (None, false, true) => Source::Tell,
            (None, true, false) => Source::ClientAsk,
            (None, true, true) => Source::ClientTell,
        };
        let options = Options {
            source,
            request_id,
            expected_revision: ask.expected_revision.map(Seq),
            arrived: None,
            lease_read: ask.lease_read,
            deadline: (!is_tell).then_some(until),
            ticket: None,
            metadata: ask.metadata,
            ack: ask.ack,
        };
        let (command, version) = (command.to_owned(), ask.version);
        let payload = Bytes::copy_from_slice(ask.payload);
        let relay = pass_on.then(|| {
            let (entity, command, payload) = (entity.clone(), command.clone(), payload.clone());
            Box::new(OwnedCommand { entity, command, version, payload, options: options.clone() })
        });
        self.unanswered.fetch_add(1, Relaxed);
        let reply =
            RemoteReply::new(entity.clone(), move |reply_result: Result<Bytes, AskError>| {
                let reported =
                    |error: AskError| if is_delivery { error.into_delivery(shard) } else { error };
                let Some(router) = router.upgrade() else { return };
                router.unanswered.fetch_sub(1, Relaxed);
                match (reply_result, relay) {
                    (Err(AskError::NotOwner { leader: Some(leader), .. }), Some(relay))
                        if router.transport.peers().contains(&leader) =>
                    {
                        router.pass_on(leader, *relay, place, back);
                    }
                    (reply_result, _) => router.reply(back, reply_result.map_err(reported)),
                }
            });
        let inbound = InboundCommand { entity, command, version, payload, options, reply };
        match (place, elsewhere) {
            (_, Some(error)) => inbound.reply.send(Err(error)),
            (Some(place), None) => self.admit(&**host, place, inbound),
            (None, None) => host.inbound(inbound),
        }
    }

    /// Asks another node to preload these entities. Returns when it has finished or failed, and
    /// after [`PRELOAD_TIMEOUT`] at the latest.
    pub(crate) async fn ready(&self, to: Member, entities: &[EntityId]) {
        let Ok(mut request) = self.pending.ask(to, usize::MAX) else { return };
        let id = request.id;
        let entities = entities.iter().map(|id| (id.kind().to_owned(), id.key().to_owned()));
        let frame = Frame::Ready { id, entities: entities.collect() }.encode();
        if frame.is_ok_and(|frame| self.send_frame(to, &frame).is_ok()) {
            // Preloading is only an optimization, so the result does not matter.
            let _ = timeout(PRELOAD_TIMEOUT, &mut request.response).await;
        }
    }

    fn make_ready(self: &Arc<Self>, from: Member, id: u64, entities: Vec<(String, String)>) {
        let ids =
            entities.iter().take(MAX_PRELOAD).map(|(kind, key)| EntityId::from_stored(kind, key));
        let ids: Vec<_> = ids.flatten().collect();
        let router = Arc::downgrade(self);
        let host = self.host.get().cloned();
        tokio::spawn(async move {
            if let Some(host) = host {
                // The remaining entities recover on their first command.
                let _ = timeout(PRELOAD_TIMEOUT, host.make_ready(ids)).await;
            }
            if let Some(router) = router.upgrade() {
                // Preloading is only an optimization, so a few attempts suffice.
                router.reply((from, id, Instant::now() + 10 * RETRY_INTERVAL), Ok(Bytes::new()));
            }
        });
    }

    fn frame(self: &Arc<Self>, from: Member, frame: Result<Frame<'_>, String>) {
        match frame {
            Ok(Frame::Ask(ask)) => self.inbound(from, ask, None),
            Ok(Frame::Deliver { .. } | Frame::Ready { .. }) if is_client(from) => {
                tracing::warn!(%from, "ignoring a delivery or preload request from a client, \
                                       which may only send commands");
            }
            Ok(Frame::Deliver { ask, sender }) => match sender.origin() {
                Ok(origin) => self.inbound(from, ask, Some(Box::new(origin))),
                Err(error) => tracing::error!(%from, error, "received a malformed delivery"),
            },
            Ok(Frame::Ready { id, entities }) => self.make_ready(from, id, entities),
            Ok(Frame::Probe) => self.answer_probe(from),
            Ok(Frame::Listening) => self.presence.set_listening(from, true),
            Ok(Frame::Leaving { id }) => self.peer_leaves(from, id),
            Ok(Frame::Reply { id, reply }) => self.pending.on_response(from, id, reply),
            Err(error) => {
                tracing::error!(%from, error, "received a malformed frame on the entity channel")
            }
        }
    }
}

/// The nodes to which a command has been sent.
#[derive(Debug, Default)]
pub(crate) struct TriedNodes {
    /// The most recent target.
    pub(crate) last: Option<Member>,
    /// The nodes tried in the current round.
    round: BTreeSet<Member>,
    /// The relays tried in the current round.
    relay: BTreeSet<Member>,
}

impl TriedNodes {
    /// Records that the command is being sent to `to`.
    pub(crate) fn note(&mut self, to: Member) {
        self.last = Some(to);
        self.round.insert(to);
    }

    /// Returns whether a node is neither this one nor already tried in the current round.
    fn is_new(&self, me: Member, member: Member) -> bool {
        member != me && !self.round.contains(&member) && Some(member) != self.last
    }

    fn next(&self, me: Member, hints: &[Member], peers: &[Member]) -> Option<Member> {
        let alone = peers.iter().all(|peer| Some(*peer) == self.last);
        let fit = |member: &&Member| {
            let just_asked = Some(**member) == self.last && !alone;
            **member != me && !self.round.contains(member) && !just_asked
        };
        let after = peers.iter().filter(|peer| Some(**peer) > self.last);
        hints.iter().chain(after).chain(peers).find(fit).copied()
    }
}

/// Receiver of transport events.
struct EventReceiver(Weak<Router>);

impl Receiver for EventReceiver {
    fn event(&self, event: Event) {
        let Some(router) = self.0.upgrade() else { return };
        match event {
            Event::Up { peer, .. } => {
                router.sessions.fetch_add(1, Relaxed);
                router.presence.connected(peer);
            }
            Event::Down { peer, .. } => {
                router.presence.disconnected(peer);
                router.pending.lost(peer);
            }
            Event::Frame { from, frame, .. } => {
                Frame::decode_each(&frame, |frame| router.frame(from, frame))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::mock_transport::{ME, MockTransport, PEER, Wire};

    impl Router {
        /// Starts a router for one shard.
        pub(crate) fn for_test(transport: Arc<dyn Transport>) -> Arc<Self> {
            let map = SharedShardMap::new(1);
            Self::start(transport, map, ClientCommands::default(), &Env::production())
        }

        /// Sends a command with a payload of `bytes` bytes to [`PEER`], and expects an error.
        pub(super) async fn rejection(
            self: &Arc<Self>,
            bytes: usize,
            options: Options,
            until: Instant,
        ) -> AskError {
            let entity = &EntityId::new("order", "1").unwrap();
            let payload = &Bytes::from(vec![0; bytes]);
            let outgoing =
                Outgoing { entity, command: "Add", version: 1, payload, options: &options };
            self.ask(PEER, &outgoing, false, None, until).await.unwrap_err()
        }
    }

    /// A transport that accepts no frames and panics if its peers are listed.
    struct RejectingTransport;

    impl MockTransport for RejectingTransport {
        fn send(&self, _: Priority, frame: Bytes) -> Result<(), SendError> {
            Err(SendError::TooLarge { bytes: frame.len(), limit: 10 })
        }

        fn peers(&self) -> Vec<Member> {
            panic!("listing all links is too slow for this path")
        }
    }

    #[tokio::test]
    async fn known_leader_is_targeted_without_listing_links() {
        let router = Router::for_test(Wire::new(RejectingTransport));
        let mut tried = TriedNodes::default();
        assert_eq!(router.target(ShardId(0), [None, Some(PEER)], &mut tried), Some(PEER));
        router.learn(ShardId(0), Some(PEER));
        assert_eq!(router.target(ShardId(0), [Some(ME), None], &mut tried), Some(PEER));
    }

    /// A command too large for any frame is rejected immediately.
    #[tokio::test]
    async fn oversized_command_is_not_retried() {
        let router = Router::for_test(Wire::new(RejectingTransport));
        let error =
            router.rejection(99, Options::default(), deadline(Duration::from_secs(60))).await;
        assert!(matches!(error, AskError::Remote { effect: CommitStatus::None, .. }), "{error}");
        let next = RetryState::new(ShardId(0), true).failed(Some(PEER), error);
        assert!(matches!(next, Next::Failed(_)), "{next:?}");
    }
}
