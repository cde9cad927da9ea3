//! A link: one session with one peer, including its outgoing queues and flow control state.

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use bytes::{Buf, Bytes};
use duractor_journal::{
    Member,
    transport::{Channel, Event, Priority, ProtocolVersion, SendError},
};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use ractor::{ActorCell, ActorRef};
use tokio::{sync::Notify, task::AbortHandle};

use super::{
    config::LinkConfig,
    connection::{Gate, Wire},
    control_frame::ControlFrame,
    credit::Credit,
    early::EarlyBuffer,
    handshake::PeerInfo,
    heartbeat::HeartbeatMonitor,
    peer_identity::is_client,
    receivers::Receivers,
    renewal::{Credentials, MAX_RENEWAL_BYTES},
    traffic::Counters,
    wire::{Head, Kind, RECORD_HEAD, Token},
};
use crate::support::task::until;

/// A link's lifecycle phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The connections are being established.
    Forming,
    /// The link is announced, and frames flow in both directions.
    Up,
    /// The link has ended and delivers nothing more.
    Ended,
}

/// The records waiting for the session's writer.
#[derive(Default)]
struct Outbox {
    /// The proxy of the peer's gateway, set once the session is ready.
    remote_gateway: Option<ActorRef<ControlFrame>>,
    /// Whether a control frame is being written. New records wait and are batched into the next
    /// one.
    busy: bool,
    /// The encoded records.
    records: Vec<u8>,
}

/// The frames waiting for a lane's writer.
#[derive(Default)]
pub(crate) struct LaneQueue {
    pub(crate) frames: Mutex<VecDeque<(u8, Bytes)>>,
    pub(crate) more: Notify,
}

impl LaneQueue {
    fn push(&self, channel: Channel, frame: Bytes) {
        self.frames.lock().push_back((channel as u8, frame));
        self.more.notify_one();
    }
}

/// The connections established so far, while the link is incomplete.
#[derive(Default)]
pub(crate) struct Forming {
    pub(crate) session: bool,
    pub(crate) data: Option<Wire>,
    pub(crate) bulk: Option<Wire>,
}

/// One session with one peer.
pub(crate) struct Link {
    me: Weak<Link>,
    pub(crate) peer: Member,
    pub(crate) boot: u64,
    /// The actor id of the peer's gateway within its process.
    pub(crate) gateway: u64,
    /// The protocol version agreed in the handshake.
    pub(crate) version: ProtocolVersion,
    pub(crate) token: Token,
    pub(crate) cookie: String,
    /// This node's number for the session.
    pub(crate) number: u64,
    /// Whether this node dialed the link.
    pub(crate) dialled: bool,
    pub(crate) max_frame_bytes: usize,
    pub(crate) gate: Arc<Gate>,
    pub(crate) data: LaneQueue,
    pub(crate) bulk: LaneQueue,
    pub(crate) forming: Mutex<Forming>,
    /// Notified when the link has ended.
    pub(crate) over: Notify,
    receivers: Arc<Receivers>,
    /// Read-locked while a frame is dispatched, so that the end is announced after all frames.
    phase: RwLock<Phase>,
    /// Whether frames may be sent.
    announced: AtomicBool,
    pub(crate) heartbeat: HeartbeatMonitor,
    /// The credit of the Control, Data and Bulk classes.
    credit: [Credit; 3],
    reporting: Mutex<()>,
    outbox: Mutex<Outbox>,
    early: Mutex<EarlyBuffer>,
    tasks: Mutex<Vec<AbortHandle>>,
    supervisor: OnceLock<ActorCell>,
    reason: OnceLock<&'static str>,
    /// The certificates of the session's TLS handshake.
    pub(crate) credentials: Option<Credentials>,
    /// The peer's latest renewal record, until it is reviewed.
    renewal: Mutex<Option<Bytes>>,
    /// The name in the peer's certificate, and what is wrong with that certificate.
    problem: Mutex<Option<(String, String)>>,
    pub(crate) traffic: Arc<Counters>,
}

impl Link {
    pub(crate) fn new(
        met: &PeerInfo,
        number: u64,
        dialled: bool,
        config: &LinkConfig,
        receivers: Arc<Receivers>,
        traffic: Arc<Counters>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            peer: met.peer,
            boot: met.boot,
            gateway: met.gateway,
            version: met.version,
            token: met.token,
            cookie: met.cookie.clone(),
            number,
            dialled,
            max_frame_bytes: config.max_frame_bytes,
            gate: Arc::default(),
            data: LaneQueue::default(),
            bulk: LaneQueue::default(),
            forming: Mutex::default(),
            over: Notify::new(),
            receivers,
            phase: RwLock::new(Phase::Forming),
            announced: AtomicBool::new(false),
            heartbeat: HeartbeatMonitor::new(config),
            credit: [
                Credit::new(config.control_window_bytes),
                Credit::new(config.data_window_bytes),
                Credit::new(config.bulk_window_bytes),
            ],
            reporting: Mutex::default(),
            outbox: Mutex::default(),
            early: Mutex::new(EarlyBuffer::new(config)),
            tasks: Mutex::default(),
            supervisor: OnceLock::new(),
            reason: OnceLock::new(),
            credentials: met.credentials.clone(),
            renewal: Mutex::default(),
            problem: Mutex::default(),
            traffic,
        })
    }

    /// Waits until no frame is being dispatched, and blocks dispatch while the guard lives.
    pub(crate) fn phase(&self) -> RwLockWriteGuard<'_, Phase> {
        self.phase.write()
    }

    /// Like [`phase`](Self::phase), but returns `None` unless the link is forming.
    pub(crate) fn begin(&self) -> Option<RwLockWriteGuard<'_, Phase>> {
        Some(self.phase()).filter(|phase| **phase == Phase::Forming)
    }

    fn is(&self, phase: Phase) -> bool {
        *self.phase.read() == phase
    }

    /// Returns whether the link is announced. Never blocks, because receivers call it while
    /// handling events.
    pub(crate) fn is_up(&self) -> bool {
        self.announced.load(SeqCst)
    }

    pub(crate) fn set_announced(&self, announced: bool) {
        self.announced.store(announced, SeqCst);
    }

    pub(crate) fn is_forming(&self) -> bool {
        self.is(Phase::Forming)
    }

    /// Records the proxy of the peer's gateway and marks the session as ready.
    pub(crate) fn set_remote_gateway(&self, remote_gateway: ActorRef<ControlFrame>) {
        self.outbox.lock().remote_gateway = Some(remote_gateway);
        self.forming.lock().session = true;
    }

    pub(crate) fn remote_gateway(&self) -> Option<ActorCell> {
        self.outbox.lock().remote_gateway.as_ref().map(ActorRef::get_cell)
    }

    pub(crate) fn set_supervisor(&self, supervisor: ActorCell) {
        let _ = self.supervisor.set(supervisor);
    }

    /// Registers a task to abort when the link ends.
    pub(crate) fn own_task(&self, task: AbortHandle) {
        self.tasks.lock().push(task);
    }

    /// Closes the session's connection. The effect is the same as if it had broken: the session
    /// ends, its supervisor is notified, and the end is announced.
    pub(crate) fn close(&self, reason: &'static str) {
        let _ = self.reason.set(reason);
        self.gate.close();
    }

    pub(crate) fn close_reason(&self) -> Option<&'static str> {
        self.reason.get().copied()
    }

    pub(crate) fn problem(&self) -> Option<(String, String)> {
        self.problem.lock().clone()
    }

    pub(crate) fn set_problem(&self, problem: Option<(String, String)>) {
        *self.problem.lock() = problem;
    }

    /// Frees the link's resources after its end has been announced.
    pub(crate) fn tear_down(&self) {
        self.gate.close();
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        *self.forming.lock() = Forming::default();
        let outbox = std::mem::take(&mut *self.outbox.lock());
        drop(outbox);
        self.data.frames.lock().clear();
        self.bulk.frames.lock().clear();
        self.early.lock().take();
        if let Some(supervisor) = self.supervisor.get() {
            supervisor.stop(None);
        }
        self.over.notify_waiters();
    }

    /// Waits until the link has ended.
    pub(crate) async fn ended(&self) {
        until(&self.over, || self.is(Phase::Ended).then_some(())).await;
    }
}

// Sending.
impl Link {
    pub(crate) fn send(
        &self,
        channel: Channel,
        class: Priority,
        frame: Bytes,
    ) -> Result<(), SendError> {
        let credit = &self.credit[class as usize];
        // A leader keeps its lease through responses on the journal's channel, so no other traffic
        // may use their window. Likewise, large commands and replies must not use the window of
        // checkpoints and snapshots.
        let secondary = match class {
            Priority::Control => false,
            Priority::Data => channel != Channel::Journal,
            Priority::Bulk => matches!(channel, Channel::Entities | Channel::Leader),
        };
        let bytes = frame.len();
        let allowed = if secondary { credit.spend_secondary(bytes) } else { credit.spend(bytes) };
        if !allowed {
            return Err(SendError::Full);
        }
        match class {
            Priority::Control => self.record(Kind::Frame(class), channel as u8, &frame),
            Priority::Data => self.data.push(channel, frame),
            Priority::Bulk => self.bulk.push(channel, frame),
        }
        Ok(())
    }

    pub(crate) fn send_renewal(&self, record: &[u8]) {
        self.record(Kind::Renewal, 0, record);
    }

    fn record(&self, kind: Kind, channel: u8, bytes: &[u8]) {
        self.traffic.sent(RECORD_HEAD + bytes.len());
        let mut outbox = self.outbox.lock();
        let head = Head { kind, channel, length: bytes.len() };
        outbox.records.extend_from_slice(&head.encode());
        outbox.records.extend_from_slice(bytes);
        self.pump(&mut outbox);
    }

    /// Sends a heartbeat, and acknowledges the bytes consumed since the last acknowledgement.
    pub(crate) fn send_heartbeat(&self) {
        self.record(Kind::Beat, 0, &[]);
        self.send_credit();
    }

    fn send_credit(&self) {
        // A report must not overtake a later one.
        let _turn = self.reporting.lock();
        let backlogs = (Kind::Backlog, self.credit.each_ref().map(Credit::report_backlog));
        for (kind, numbers) in
            [backlogs, (Kind::Credit, self.credit.each_ref().map(Credit::report))]
        {
            if numbers.iter().any(|(_, changed)| *changed) {
                self.record(kind, 0, numbers.map(|it| it.0.to_le_bytes()).as_flattened());
            }
        }
    }

    /// Called when the session's writer has flushed all of its data to the OS.
    pub(crate) fn flushed(&self) {
        let mut outbox = self.outbox.lock();
        outbox.busy = false;
        self.pump(&mut outbox);
    }

    /// Sends a control frame to the peer's gateway unless one is being written. Called with the
    /// lock held, which keeps the frames in order.
    fn pump(&self, outbox: &mut Outbox) {
        let Some(remote_gateway) = outbox.remote_gateway.as_ref().filter(|_| !outbox.busy) else {
            return;
        };
        if outbox.records.is_empty() {
            return;
        }
        let mut control_frame = Vec::with_capacity(self.token.len() + outbox.records.len());
        control_frame.extend_from_slice(&self.token);
        control_frame.append(&mut outbox.records);
        outbox.busy = true;
        if remote_gateway.cast(ControlFrame(control_frame)).is_err() {
            self.close("the session's actor has stopped");
        }
    }
}

// Receiving.
impl Link {
    /// Handles a control frame from the session.
    pub(crate) fn control_frame(&self, records: Bytes) {
        let phase = self.phase.read();
        match *phase {
            Phase::Forming => {
                if !self.early.lock().keep(records) {
                    self.close("the peer sent too much data before the link was up");
                }
            }
            Phase::Up => self.unpack(records),
            Phase::Ended => {}
        }
    }

    /// Dispatches the buffered early frames, right after the link is announced.
    pub(crate) fn drain_early(&self) {
        let early = self.early.lock().take();
        for records in early {
            self.unpack(records);
        }
    }

    fn unpack(&self, mut records: Bytes) {
        while !records.is_empty() {
            let head = Head::decode(&records);
            let Some(head) = head.filter(|head| records.len() - RECORD_HEAD >= head.length) else {
                return self.close("the peer sent a malformed record");
            };
            records.advance(RECORD_HEAD);
            let bytes = records.split_to(head.length);
            if !self.take_record(head, bytes) {
                return self.close("the peer sent a malformed record");
            }
        }
    }

    /// Handles one record. Returns false if it is invalid.
    fn take_record(&self, head: Head, bytes: Bytes) -> bool {
        self.traffic.received(RECORD_HEAD + bytes.len());
        match head.kind {
            Kind::Beat => {
                self.heartbeat.record_heartbeat();
                true
            }
            Kind::Credit => self.take_report(&bytes, Credit::ack),
            Kind::Backlog => self.take_report(&bytes, Credit::set_backlog),
            Kind::Renewal if bytes.len() > MAX_RENEWAL_BYTES => false,
            // Verifying it here would delay the votes and heartbeats of all peers.
            Kind::Renewal => {
                *self.renewal.lock() = Some(bytes);
                true
            }
            Kind::Unknown(_) => true,
            // Clients do not need Control frames, and theirs would delay those of members.
            Kind::Frame(Priority::Control) if is_client(self.peer) => false,
            Kind::Frame(Priority::Control) => {
                self.dispatch(Priority::Control, head.channel, bytes);
                true
            }
            // These belong on the lanes.
            Kind::Frame(Priority::Data | Priority::Bulk) | Kind::Compressed => false,
        }
    }

    pub(crate) fn take_renewal(&self) -> Option<Bytes> {
        self.renewal.lock().take()
    }

    fn take_report(&self, bytes: &[u8], record: fn(&Credit, u64)) -> bool {
        for (credit, number) in self.credit.iter().zip(bytes.as_chunks().0) {
            record(credit, u64::from_le_bytes(*number));
        }
        bytes.len() == 24
    }

    /// Handles a frame from a lane. Returns false if the link has ended.
    pub(crate) fn lane_frame(&self, class: Priority, channel: u8, frame: Bytes) -> bool {
        let phase = self.phase.read();
        if *phase != Phase::Up {
            return false;
        }
        self.dispatch(class, channel, frame);
        true
    }

    fn dispatch(&self, class: Priority, channel: u8, frame: Bytes) {
        let bytes = frame.len();
        let event = Event::Frame { from: self.peer, session: self.number, frame };
        if channel == Channel::Entities as u8 {
            self.credit[class as usize].queued(bytes);
            let pending = Pending { link: self.me.clone(), class, bytes };
            self.receivers.dispatch_with(channel, event, Box::new(pending));
        } else {
            self.receivers.dispatch(channel, event);
        }
        if self.credit[class as usize].take(bytes) {
            self.send_credit();
        }
    }
}

/// A frame that its receiver has yet to handle.
struct Pending {
    link: Weak<Link>,
    class: Priority,
    bytes: usize,
}

impl Drop for Pending {
    fn drop(&mut self) {
        let link = self.link.upgrade();
        link.filter(|it| it.credit[self.class as usize].handled(self.bytes))
            .inspect(|it| it.send_credit());
    }
}
