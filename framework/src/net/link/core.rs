//! State shared by all of a node's links: the link table, and the choice between duplicate links.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use duractor_journal::{Member, NodeId};
use parking_lot::Mutex;
use ractor::{ActorCell, ActorRef};
use tokio::task::AbortHandle;

use super::{
    config::LinkConfig,
    control_frame::ControlFrame,
    handshake::PeerInfo,
    hub::EventHub,
    peer::Link,
    peer_identity::{FIRST_CLIENT, is_client},
    policy::{CurrentPolicy, Policy},
    rejection::{ConnectionRejectReason as Reason, Rejection, RejectionLog},
    traffic::TrafficTable,
    wire::{Purpose, SenderIdentity, Token},
};
use crate::net::host::Resolver;

/// The number of ended sessions remembered per peer, so that the peer can be notified of one that
/// it may still consider alive.
const MAX_LOST_SESSIONS: usize = 4;

#[derive(Default)]
struct Table {
    closed: bool,
    /// Keyed by member instead of node number, so that neither a returning old disk nor a joining
    /// node can displace the link of the live member.
    links: BTreeMap<Member, Arc<Link>>,
    /// Used only for lookups, never iterated.
    by_token: HashMap<Token, Arc<Link>>,
    lost: BTreeMap<NodeId, Vec<Token>>,
    dials: BTreeMap<String, AbortHandle>,
    /// The dialed addresses whose first lookup has not finished.
    resolving: BTreeSet<String>,
    /// For each member id, the boot id of a process that uses it but belongs to another cluster.
    foreign: BTreeMap<Member, u64>,
}

impl Table {
    /// Returns the number of links to clients.
    fn clients(&self) -> usize {
        self.links.range(Member::new(FIRST_CLIENT, 0)..).count()
    }
}

fn client_name(met: &PeerInfo) -> &str {
    met.name.as_deref().unwrap_or("a client without a certificate")
}

/// State shared by all link components.
pub(crate) struct LinkContext {
    pub(crate) config: LinkConfig,
    pub(crate) policy: Arc<CurrentPolicy>,
    pub(crate) traffic: TrafficTable,
    pub(crate) resolver: Resolver,
    /// A random id generated at process start, which distinguishes a restarted node from one that
    /// redials.
    pub(crate) boot: u64,
    pub(crate) book: RejectionLog,
    pub(crate) hub: EventHub,
    pub(crate) gateway: OnceLock<ActorRef<ControlFrame>>,
    /// The parent of all link supervisors.
    pub(crate) root_supervisor: OnceLock<ActorCell>,
    table: Mutex<Table>,
    next_number: AtomicU64,
}

impl LinkContext {
    pub(crate) fn new(config: LinkConfig, policy: Policy, resolver: Resolver) -> Arc<Self> {
        let boot = config.env.entropy.next_u64();
        Arc::new(Self {
            config,
            policy: CurrentPolicy::new(policy),
            traffic: TrafficTable::default(),
            resolver,
            boot,
            book: RejectionLog::default(),
            hub: EventHub::default(),
            gateway: OnceLock::new(),
            root_supervisor: OnceLock::new(),
            table: Mutex::default(),
            next_number: AtomicU64::new(1),
        })
    }

    pub(crate) fn speaker(&self) -> SenderIdentity {
        SenderIdentity {
            cluster: self.config.cluster.clone(),
            member: self.config.me,
            boot: self.boot,
            gateway: self.gateway.get().map_or(0, |gateway| gateway.get_id().pid()),
        }
    }

    pub(crate) fn by_token(&self, token: &Token) -> Option<Arc<Link>> {
        self.table.lock().by_token.get(token).cloned()
    }

    /// Returns the link to a member, whether or not it has been announced.
    pub(crate) fn link(&self, peer: Member) -> Option<Arc<Link>> {
        self.table.lock().links.get(&peer).cloned()
    }

    /// Keeps the process behind a session from displacing another's link from now on.
    pub(crate) fn mark_foreign(&self, peer: Member, session: u64) {
        let mut table = self.table.lock();
        if let Some(boot) =
            table.links.get(&peer).filter(|it| it.number == session).map(|it| it.boot)
        {
            table.foreign.insert(peer, boot);
        }
    }

    /// Returns all links in node order, with clients last.
    pub(crate) fn links(&self) -> Vec<Arc<Link>> {
        self.table.lock().links.values().cloned().collect()
    }

    /// Returns whether this address may be dialed.
    pub(crate) fn may_dial(&self, ip: IpAddr) -> bool {
        self.policy.get().tls.is_some() || ip.is_loopback()
    }

    /// Starts a link for an outgoing session whose peer has been identified. Also returns the lost
    /// sessions with that peer.
    pub(crate) fn begin_dialled(
        &self,
        met: &PeerInfo,
    ) -> Result<(Arc<Link>, Vec<Token>), Rejection> {
        let link = self.begin(met, true)?;
        let lost = self.table.lock().lost.get(&met.peer.node).cloned().unwrap_or_default();
        Ok((link, lost))
    }

    /// Starts a link for a session, which this node has dialed or accepted.
    pub(crate) fn begin(&self, met: &PeerInfo, dialled: bool) -> Result<Arc<Link>, Rejection> {
        let policy = self.policy.get();
        policy.deny.check(met.peer, met.credentials.as_ref().map_or(&[], |it| &it.theirs))?;
        let mut table = self.table.lock();
        if table.closed {
            return Err(Rejection::new(Reason::Closing, "no new links are accepted"));
        }
        let old = table.links.get(&met.peer).cloned();
        if let Some(old) = &old {
            let existing = ExistingLink { boot: old.boot, token: old.token, dialled: old.dialled };
            let is_foreign =
                old.boot != met.boot && table.foreign.get(&met.peer) == Some(&met.boot);
            if is_foreign || !replaces_existing(self.config.me.node, &existing, met, dialled) {
                return Err(Rejection::new(Reason::Duplicate, format!("with {}", met.peer)));
            }
        }
        if is_client(met.peer) && old.is_none() && table.clients() >= policy.max_clients {
            let detail =
                format!("{} are connected, so {} is rejected", table.clients(), client_name(met));
            return Err(Rejection::new(Reason::Clients, detail));
        }
        let number = self.next_number.fetch_add(1, SeqCst);
        let receivers = self.hub.receivers.clone();
        let traffic = self.traffic.of(met.peer);
        let link = Link::new(met, number, dialled, &self.config, receivers, traffic);
        table.links.insert(met.peer, link.clone());
        table.by_token.insert(link.token, link.clone());
        drop(table);
        if is_client(met.peer) {
            tracing::info!(peer = %met.peer, name = client_name(met), number, "client connected");
        }
        if let Some(old) = old {
            let restarted = old.boot != met.boot;
            old.close(if restarted { "the peer was restarted" } else { "the peer redialed" });
            self.end(&old);
        }
        Ok(link)
    }

    /// Returns the link to which a lane's connection belongs.
    pub(crate) fn lane_of(&self, met: &PeerInfo) -> Result<Arc<Link>, Rejection> {
        let (Purpose::Data(token) | Purpose::Bulk(token)) = met.purpose else {
            let detail = "expected a lane connection, but got a session";
            return Err(Rejection::new(Reason::Protocol, detail));
        };
        self.by_token(&token)
            .filter(|link| {
                (link.peer, link.boot, link.dialled) == (met.peer, met.boot, false)
                    && link.is_forming()
            })
            .ok_or_else(|| Rejection::new(Reason::NoSession, format!("of {}", met.peer)))
    }

    /// Ends a link: announces its end after all of its frames, and frees its resources.
    pub(crate) fn end(&self, link: &Arc<Link>) {
        if !self.hub.down(link) {
            return;
        }
        {
            let mut table = self.table.lock();
            table.by_token.remove(&link.token);
            if table.links.get(&link.peer).is_some_and(|existing| Arc::ptr_eq(existing, link)) {
                table.links.remove(&link.peer);
            }
            // Only the dialing side needs these. Clients are never dialed, and their number is
            // unbounded.
            if !is_client(link.peer) {
                let lost = table.lost.entry(link.peer.node).or_default();
                lost.push(link.token);
                let surplus = lost.len().saturating_sub(MAX_LOST_SESSIONS);
                lost.drain(..surplus);
            }
        }
        link.tear_down();
    }

    /// Starts and registers the task that maintains a link to an address, unless one already
    /// exists or the links are closed.
    pub(crate) fn add_dial(&self, address: &str, start: impl FnOnce() -> AbortHandle) {
        let mut table = self.table.lock();
        if table.closed || table.dials.contains_key(address) {
            return;
        }
        table.dials.insert(address.to_owned(), start());
        table.resolving.insert(address.to_owned());
    }

    /// Returns whether the first lookup of a dialed address is still in progress.
    pub(crate) fn is_resolving(&self, address: &str) -> bool {
        self.table.lock().resolving.contains(address)
    }

    pub(crate) fn end_resolving(&self, address: &str) {
        self.table.lock().resolving.remove(address);
    }

    /// Aborts the task that maintains a link to an address.
    pub(crate) fn drop_dial(&self, address: &str) {
        self.end_resolving(address);
        let task = self.table.lock().dials.remove(address);
        task.inspect(AbortHandle::abort);
    }

    /// Stops accepting links and ends the existing ones.
    pub(crate) fn close(&self) {
        let links = {
            let mut table = self.table.lock();
            table.closed = true;
            for task in std::mem::take(&mut table.dials).into_values() {
                task.abort();
            }
            table.links.values().cloned().collect::<Vec<_>>()
        };
        for link in links {
            link.close("this node is shutting down its links");
            self.end(&link);
        }
        self.hub.close();
    }
}

/// A guard that ends a link unless its setup completes.
pub(crate) struct SetupGuard {
    core: Arc<LinkContext>,
    link: OnceLock<Arc<Link>>,
}

impl SetupGuard {
    pub(crate) fn new(core: &Arc<LinkContext>) -> Self {
        Self { core: core.clone(), link: OnceLock::new() }
    }

    pub(crate) fn set(&self, link: &Arc<Link>) {
        self.link.get_or_init(|| link.clone());
    }

    pub(crate) fn keep(mut self) {
        self.link.take();
    }
}

impl Drop for SetupGuard {
    fn drop(&mut self) {
        if let Some(link) = self.link.take() {
            self.core.end(&link);
        }
    }
}

/// The existing link to a peer.
struct ExistingLink {
    boot: u64,
    token: Token,
    dialled: bool,
}

/// Returns whether a new session with a peer replaces the existing one. Both sides reach the same
/// result, in whichever order they learn of the two sessions:
///
/// * If the peer has restarted, it knows nothing of the old session, so the new one wins.
/// * A node that already has a session abandons its own dial.
/// * If the peer reports the old session as lost, the new one wins.
/// * If both sides dialed at once, the session dialed by the lower-numbered node wins.
/// * If the peer dialed twice, the later session wins.
fn replaces_existing(me: NodeId, existing: &ExistingLink, new: &PeerInfo, dialled: bool) -> bool {
    if existing.boot != new.boot {
        return true;
    }
    if dialled {
        return false;
    }
    new.lost.contains(&existing.token) || !existing.dialled || new.peer.node < me
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use duractor_journal::transport::{Channel, Event, Priority, Receiver};
    use ractor_cluster::ClusterBidiStream;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, copy, duplex, join, repeat, sink},
        sync::mpsc,
        time::{Duration, Instant, timeout},
    };

    use super::*;
    use crate::net::link::{
        config::Security,
        connection::Wire,
        fixtures::{config, link, met},
        lane,
        peer::Phase,
        receivers::Receivers,
        stream::{CLIENT_BYTES, SessionStream},
        wire::{Head, Kind},
    };

    #[test]
    fn both_sides_keep_same_duplicate_session() {
        let existing = |dialled| ExistingLink { boot: 7, token: [1; 16], dialled };
        let takes = |me, existing_dialled, new: &PeerInfo, dialled| {
            replaces_existing(NodeId(me), &existing(existing_dialled), new, dialled)
        };
        // Nodes 1 and 2 dialed at once. Each has its own session and then learns of the other's.
        assert!(
            !takes(1, true, &met(2, 7, vec![]), false),
            "node 1 keeps the session that it dialed"
        );
        assert!(takes(2, true, &met(1, 7, vec![]), false), "node 2 drops its own session");
        // Node 2 has lost the session that node 1 dialed, and node 1 does not know yet.
        assert!(takes(1, true, &met(2, 7, vec![[9; 16], [1; 16]]), false));
        // A restarted peer.
        assert!(takes(1, true, &met(2, 8, vec![]), false));
        assert!(takes(1, true, &met(2, 8, vec![]), true));
        // A dial that lost the race to an incoming session.
        assert!(!takes(1, false, &met(2, 7, vec![]), true));
    }

    /// A link is closed if its peer sends more than the flow control window before the session is
    /// announced.
    #[test]
    fn data_before_link_is_up_is_bounded() {
        let link = link(2, Arc::default());
        let control_frame =
            Bytes::from(vec![0; config(1, Security::Insecure).control_window_bytes]);
        link.control_frame(control_frame.clone());
        assert_eq!(link.close_reason(), None, "one window of data is allowed");
        link.control_frame(control_frame);
        assert!(link.close_reason().is_some());
    }

    /// All sessions feed one gateway, so clients are rate-limited to protect the members' votes and
    /// heartbeats.
    #[tokio::test(start_paused = true)]
    async fn client_cannot_flood_gateway() {
        for (peer, waits) in [(2, false), (FIRST_CLIENT, true)] {
            let input = repeat(0).take(3 * CLIENT_BYTES);
            let wire: Wire = Box::new(join(input, sink()));
            let (mut read, _write) =
                Box::new(SessionStream { wire, link: link(peer, Arc::default()) }).split();
            let started = Instant::now();
            let bytes = copy(&mut read, &mut sink()).await.unwrap();
            assert_eq!(bytes, 3 * CLIENT_BYTES);
            let elapsed = started.elapsed();
            assert_eq!(elapsed > Duration::from_secs(1), waits, "{elapsed:?}");
        }
    }

    #[test]
    fn client_cannot_send_control_frames() {
        for (peer, ends) in [(2, false), (FIRST_CLIENT, true)] {
            let link = link(peer, Arc::default());
            *link.phase() = Phase::Up;
            let send_record = |kind| {
                let head = Head { kind, channel: Channel::Cluster as u8, length: 0 };
                link.control_frame(Bytes::copy_from_slice(&head.encode()));
                link.close_reason().is_some()
            };
            assert!(!send_record(Kind::Beat));
            assert_eq!(send_record(Kind::Frame(Priority::Control)), ends);
        }
    }

    #[test]
    fn large_commands_and_replies_do_not_block_snapshots() {
        let link = link(2, Arc::default());
        let send = |channel| link.send(channel, Priority::Bulk, Bytes::from(vec![0; 1 << 20]));
        for channel in [Channel::Entities, Channel::Leader] {
            while send(channel).is_ok() {}
        }
        assert_eq!(send(Channel::Snapshots), Ok(()));
    }

    struct Forward(mpsc::UnboundedSender<Event>);

    impl Receiver for Forward {
        fn event(&self, event: Event) {
            self.0.send(event).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_records_and_channels_are_skipped() {
        let (sender, mut events) = mpsc::unbounded_channel();
        let receivers = Arc::new(Receivers::default());
        receivers.set(Channel::Journal, Arc::new(Forward(sender)));
        let link = link(2, receivers);
        *link.phase() = Phase::Up;
        // An unknown kind, a frame for an unknown channel, and a frame for the journal.
        let records =
            |kind| [[99, 1, 1, 0, 0, 0, 7], [kind, 99, 1, 0, 0, 0, 8], [kind, 1, 1, 0, 0, 0, 9]];

        link.control_frame(records(1).concat().into());
        let (near, mut far) = duplex(1 << 10);
        lane::start(&link, Priority::Data, Box::new(near), false);
        far.write_all(&records(2).concat()).await.unwrap();

        for _ in 0..2 {
            let event = timeout(Duration::from_secs(1), events.recv()).await.unwrap();
            assert!(
                matches!(&event, Some(Event::Frame { frame, .. }) if frame[..] == [9]),
                "{event:?}"
            );
        }
        assert_eq!(link.close_reason(), None);
    }
}
