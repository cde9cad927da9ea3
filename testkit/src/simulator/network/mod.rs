//! A simulated network that provides every node's `Transport`, driven by Tokio's clock.
//!
//! # Fault model
//!
//! Two nodes have at most one *session* at a time. It starts with a handshake and ends when one
//! side closes it, dies, or receives nothing from the other for half a second. Each side learns of
//! the end at its own time. Within a session, frames of one class arrive in order, after their
//! direction's delay plus jitter; frames of different classes can overtake each other. Frames in
//! flight when the session ends may be lost.
//!
//! | fault | effect |
//! |---|---|
//! | delay, jitter, slow link | set per direction; a slow link also adds a delay per byte |
//! | cut, in one or both directions | frames are held, as with TCP retransmission; after the silence timeout, the session ends and they are lost |
//! | broken session | the session ends immediately; frames in flight are lost or arrive before the end |
//! | [`Stop::Killed`] | peers are notified immediately |
//! | [`Stop::Crashed`] | peers just receive nothing more |
//! | freeze | nothing reaches or leaves the node; on thaw, everything is delivered at once |
//! | full window | [`SendError::Full`] |
//! | [`NetConfig::loss`], [`NetConfig::duplicate`] | individual frames are dropped or duplicated, and a cut does not end the session. This is *worse* than the transport contract allows, to test the layers above. [`NetConfig::channel`] limits it to one channel |
//!
//! All random choices derive from the seed, and no code iterates over unordered collections.

mod link;
mod state;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::{
    Member, NodeId, Transport,
    transport::{Channel, Priority, ProtocolVersion, Receiver, SendError},
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep_until},
};

use self::state::{Call, State};
use crate::simulator::rng::Rng;

/// Maximum frame size: the minimum that the transport contract requires.
const MAX_FRAME_BYTES: usize = 64 << 20;

/// Network settings. Times are in microseconds of the paused clock. That clock advances in whole
/// milliseconds, so finer values only determine the order of events.
#[derive(Debug, Clone)]
pub struct NetConfig {
    /// Range from which each direction's delay is drawn.
    pub delay_us: (u64, u64),
    /// Maximum extra delay per frame.
    pub jitter_us: u64,
    /// Time without traffic after which a peer is considered down, plus up to 20% at random.
    pub silence_us: u64,
    /// Maximum random delay before a lost session is re-established, in addition to one
    /// millisecond.
    pub backoff_us: u64,
    /// Maximum bytes in flight per direction, counted separately for bulk frames and for all
    /// others.
    pub window_bytes: usize,
    /// Fraction of frames that are dropped within a session. Values above 0 violate the transport
    /// contract.
    pub loss: f64,
    /// Fraction of frames that are duplicated. Values above 0 violate the transport contract.
    pub duplicate: f64,
    /// The channel whose frames are dropped or duplicated. Defaults to all channels. If set, a cut
    /// still ends sessions, because the other channels rely on that.
    pub channel: Option<Channel>,
}

impl Default for NetConfig {
    fn default() -> Self {
        Self {
            delay_us: (100, 1_000),
            jitter_us: 500,
            silence_us: 500_000,
            backoff_us: 30_000,
            window_bytes: 4 << 20,
            loss: 0.0,
            duplicate: 0.0,
            channel: None,
        }
    }
}

impl NetConfig {
    /// Returns whether the network violates the transport contract on all channels.
    #[must_use]
    pub fn raw(&self) -> bool {
        self.channel.is_none() && (self.loss > 0.0 || self.duplicate > 0.0)
    }

    /// Returns a channel's loss and duplication rates.
    fn fault_rates(&self, channel: Channel) -> (f64, f64) {
        let spared = self.channel.is_some_and(|only| only != channel);
        if spared { (0.0, 0.0) } else { (self.loss, self.duplicate) }
    }

    /// Returns a random loss or duplication rate of up to 8%.
    #[doc(hidden)]
    pub fn draw_rate(rng: &mut Rng) -> f64 {
        0.08 * rng.below(100) as f64 / 100.0
    }
}

/// How a process stops, as seen by its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// Only the process dies, and the operating system closes its connections.
    Killed,
    /// The machine dies, and the peers are not notified.
    Crashed,
}

/// Network statistics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetCounts {
    /// Frames that were sent.
    pub sent: u64,
    /// Frames that never arrived.
    pub lost: u64,
    /// Frames that arrived twice.
    pub duplicated: u64,
    /// Frames that were rejected because the window was full.
    pub full: u64,
    /// Sessions that started.
    pub sessions: u64,
    /// Sessions that ended, counted once per side.
    pub sessions_lost: u64,
    /// Directions that were cut.
    pub cut: u64,
    /// Nodes that were frozen.
    pub frozen: u64,
}

/// A network of simulated nodes. It must be created within the runtime that runs the nodes.
pub struct SimNetwork {
    shared: Arc<NetworkContext>,
    delivery_task: AbortHandle,
}

struct NetworkContext {
    state: Mutex<State>,
    /// Notified when an event is due before the delivery task would wake up.
    sooner: Notify,
}

impl SimNetwork {
    /// Creates an empty network whose random choices derive from `seed`.
    #[must_use]
    pub fn new(seed: u64, config: NetConfig) -> Arc<Self> {
        let state = Mutex::new(State::new(seed, config));
        let shared = Arc::new(NetworkContext { state, sooner: Notify::new() });
        let delivery_task = tokio::spawn(run_delivery(Arc::downgrade(&shared))).abort_handle();
        Arc::new(Self { shared, delivery_task })
    }

    /// Returns the address to pass to [`reach`](Transport::reach) for a node.
    #[must_use]
    pub fn address(node: NodeId) -> String {
        format!("node-{node}:1")
    }

    /// Starts a process on a node and returns its transport. The previous process's transport stops
    /// working.
    #[must_use]
    pub fn start(&self, member: Member) -> Arc<dyn Transport> {
        let boot = self.change(|state| state.start(member));
        Arc::new(SimTransport { shared: self.shared.clone(), member, boot })
    }

    /// Stops the process on a node.
    pub fn stop(&self, node: NodeId, how: Stop) {
        self.change(|state| state.stop(node, how));
    }

    /// Blocks all traffic from `from` to `to`.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.change(|state| state.cut(from, to));
    }

    /// Restores traffic from `from` to `to`.
    pub fn restore_link(&self, from: NodeId, to: NodeId) {
        self.change(|state| state.mend(from, to));
    }

    /// Restores all cut and slow links, thaws all nodes, and disables loss and duplication.
    pub fn heal(&self) {
        self.change(|state| {
            let lines: Vec<_> = state.lines.keys().copied().collect();
            for (from, to) in lines {
                if let Some(line) = state.lines.get_mut(&(from, to)) {
                    line.ns_per_byte = 0;
                    line.delay_us = line.delay_us.min(1_000);
                }
                state.mend(from, to);
            }
            let nodes: Vec<_> = state.ends.keys().copied().collect();
            nodes.into_iter().for_each(|node| state.thaw(node));
            (state.config.loss, state.config.duplicate) = (0.0, 0.0);
            state.after_control.clear();
        });
    }

    /// Restores all links to their original delay, thaws all nodes, and applies the loss and
    /// duplication rates of `config`.
    pub(crate) fn restore(&self, config: &NetConfig) {
        self.heal();
        self.change(|state| {
            state.lines.values_mut().for_each(|line| line.delay_us = line.usual_us);
            (state.config.loss, state.config.duplicate) = (config.loss, config.duplicate);
        });
    }

    /// Slows one direction by setting its delay and its transmission time per byte.
    pub fn slow(&self, from: NodeId, to: NodeId, delay: Duration, ns_per_byte: u64) {
        self.change(|state| {
            if let Some(line) = state.lines.get_mut(&(from, to)) {
                (line.delay_us, line.ns_per_byte) = (delay.as_micros() as u64, ns_per_byte);
            }
        });
    }

    /// Breaks the session between two nodes, which then reconnect.
    pub fn break_session(&self, at: NodeId, peer: NodeId) {
        let calls = self.change(|state| state.break_session(at, peer));
        dispatch(calls);
    }

    /// Holds all traffic to and from a node until it is thawed.
    pub fn freeze(&self, node: NodeId) {
        self.change(|state| state.freeze(node));
    }

    /// Releases all held traffic to and from a frozen node.
    pub fn thaw(&self, node: NodeId) {
        self.change(|state| state.thaw(node));
    }

    /// Returns whether a node is frozen.
    #[must_use]
    pub fn is_frozen(&self, node: NodeId) -> bool {
        self.shared.state.lock().ends.get(&node).is_some_and(|end| end.frozen)
    }

    /// Calls `then` when the node sends its `n`th journal frame of [`Priority::Control`] from now.
    /// The callback runs inside the sending call, when the frame is in flight and nothing else has
    /// happened yet.
    pub fn after_control(&self, node: NodeId, n: u64, then: impl FnOnce() + Send + 'static) {
        self.change(|state| drop(state.after_control.insert(node, (n.max(1), Box::new(then)))));
    }

    /// Returns the statistics so far.
    #[must_use]
    pub fn counts(&self) -> NetCounts {
        self.shared.state.lock().counts.clone()
    }

    /// Returns the frames and bytes sent by or to a node so far.
    pub(crate) fn traffic(&self, node: u32) -> (u64, u64) {
        self.shared.state.lock().traffic.get(&NodeId(node)).copied().unwrap_or_default()
    }

    /// Returns a hash of every delivered frame and its arrival time.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.shared.state.lock().hash
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        self.shared.change(change)
    }
}

impl Drop for SimNetwork {
    fn drop(&mut self) {
        self.delivery_task.abort();
    }
}

impl NetworkContext {
    /// Modifies the state, and wakes the delivery task if an event is now due in an earlier
    /// millisecond, which is the clock's resolution.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let wakes = state.sleeps_until.div_ceil(1_000);
        if state.next_at().is_some_and(|at| at.div_ceil(1_000) < wakes) {
            state.sleeps_until = 0;
            self.sooner.notify_one();
        }
        result
    }
}

/// Runs the delivery task, which delivers each event at its due time.
async fn run_delivery(shared: Weak<NetworkContext>) {
    loop {
        let Some(here) = shared.upgrade() else { return };
        let until = deliver(&here);
        let sooner = here.sooner.notified();
        match until {
            Some(until) => tokio::select! {
                biased;
                () = sooner => {}
                () = sleep_until(until) => {}
            },
            None => sooner.await,
        }
    }
}

/// Delivers all due events and returns when the next one is due.
fn deliver(shared: &NetworkContext) -> Option<Instant> {
    loop {
        let mut state = shared.state.lock();
        let now = state.now();
        let Some(arrival) = state.pop(now) else {
            let next = state.next_at();
            state.sleeps_until = next.unwrap_or(u64::MAX);
            return next.map(|at| state.instant(at));
        };
        let calls = state.arrive(arrival);
        drop(state);
        dispatch(calls);
    }
}

fn dispatch(calls: Vec<Call>) {
    for (receiver, event) in calls {
        receiver.event(event);
    }
}

/// The transport of one process.
struct SimTransport {
    shared: Arc<NetworkContext>,
    member: Member,
    boot: u64,
}

impl SimTransport {
    /// Modifies the state unless the process has stopped.
    fn alive<T>(&self, change: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.shared.change(|state| {
            let end = state.ends.get(&self.member.node)?;
            (end.up && end.boot == self.boot).then(|| change(state))
        })
    }
}

impl Transport for SimTransport {
    fn version(&self, _: Member) -> ProtocolVersion {
        ProtocolVersion::CURRENT
    }

    fn me(&self) -> Member {
        self.member
    }

    fn max_frame_bytes(&self) -> usize {
        MAX_FRAME_BYTES
    }

    fn send(
        &self,
        to: Member,
        channel: Channel,
        class: Priority,
        frame: Bytes,
    ) -> Result<(), SendError> {
        if frame.len() > MAX_FRAME_BYTES {
            return Err(SendError::TooLarge { bytes: frame.len(), limit: MAX_FRAME_BYTES });
        }
        let sent = self.alive(|state| {
            state.send(self.member, to, (channel, class), frame)?;
            let counted = state.after_control.get_mut(&self.member.node);
            let due = counted.is_some_and(|(left, _)| {
                *left -= u64::from((channel, class) == (Channel::Journal, Priority::Control));
                *left == 0
            });
            let then = due.then(|| state.after_control.remove(&self.member.node)).flatten();
            Ok(then)
        });
        if let Some((_, then)) = sent.unwrap_or(Err(SendError::NotConnected))? {
            then();
        }
        Ok(())
    }

    fn listen(&self, channel: Channel, receiver: Arc<dyn Receiver>) {
        let up = self.alive(|state| state.listen(self.member.node, channel, receiver.clone()));
        up.into_iter().flatten().for_each(|event| receiver.event(event));
    }

    fn reach(&self, address: &str) {
        let Some(node) = node_at(address).filter(|node| *node != self.member.node) else { return };
        self.alive(|state| {
            if let Some(end) = state.ends.get_mut(&self.member.node) {
                end.reach.insert(node);
            }
            state.attempt(self.member.node, node);
        });
    }

    fn forget(&self, address: &str) {
        let Some(node) = node_at(address) else { return };
        let calls = self.alive(|state| {
            let end = state.ends.get_mut(&self.member.node);
            end.is_some_and(|end| end.reach.remove(&node)).then(|| {
                // The peer reconnects if it requested the link itself.
                state.break_session(self.member.node, node)
            })
        });
        dispatch(calls.flatten().unwrap_or_default());
    }

    fn peers(&self) -> Vec<Member> {
        self.alive(|state| state.sessions_of(self.member.node).map(|(_, peer)| peer).collect())
            .unwrap_or_default()
    }
}

fn node_at(address: &str) -> Option<NodeId> {
    address.strip_prefix("node-")?.strip_suffix(":1")?.parse().ok().map(NodeId)
}

#[cfg(test)]
mod tests;
