//! A TCP proxy between the nodes, in which each direction can be cut, slowed and healed.
//!
//! Each ordered pair of nodes has its own port. Nodes that advertise their addresses are instead
//! reached through one shared port each, and the operating system identifies the source of a
//! connection.
//!
//! A cut loses no data, because TCP would retransmit it. Bytes wait in front of the cut. With
//! [`Cut::Reset`], the connections between the two nodes are also closed and new ones are rejected.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::Notify,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep_until},
};

use super::whose;

/// Maximum bytes in flight in one direction of a connection, excluding kernel buffers.
const CHUNK: usize = 64 << 10;
/// The bytes that a connection sends per turn while it shares a limited bandwidth.
const LIMITED_CHUNK: usize = 4 << 10;

/// How a direction is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Bytes wait until the cut is healed, as behind a firewall that drops packets.
    Stall,
    /// Existing and new connections between the two nodes are closed, as by a firewall that rejects
    /// packets.
    Reset,
}

/// Source and destination node.
type Direction = (u32, u32);

#[derive(Default)]
struct State {
    targets: BTreeMap<u32, SocketAddr>,
    processes: BTreeMap<u32, u32>,
    cuts: BTreeMap<Direction, Cut>,
    /// Reset counter for each pair of nodes, lower number first. A connection ends when its counter
    /// changes.
    ended: BTreeMap<Direction, u64>,
    /// Each limited node's bytes per second, and until when its sending and receiving are busy.
    limits: BTreeMap<u32, (u64, [Instant; 2])>,
}

impl State {
    /// Charges bytes to the limits of both ends. Returns when they have passed, if there is a limit.
    fn transmit(&mut self, (from, to): Direction, bytes: usize) -> Option<Instant> {
        let charge = |(side, node): (usize, u32)| {
            let (rate, busy) = self.limits.get_mut(&node)?;
            let time = Duration::from_secs_f64(bytes as f64 / *rate as f64);
            busy[side] = busy[side].max(Instant::now()) + time;
            Some(busy[side])
        };
        [from, to].into_iter().enumerate().filter_map(charge).max()
    }
}

#[derive(Default)]
struct ProxyContext {
    state: Mutex<State>,
    changed: Notify,
}

/// The proxy. Dropping it frees its ports.
pub struct Proxy {
    shared: Arc<ProxyContext>,
    addresses: BTreeMap<Direction, SocketAddr>,
    open: BTreeMap<u32, SocketAddr>,
    listening: Vec<JoinHandle<()>>,
}

impl Proxy {
    /// Starts a proxy for nodes `1..=nodes`, with no cuts.
    ///
    /// # Errors
    ///
    /// Fails if no port is free.
    pub async fn start(nodes: u32) -> io::Result<Self> {
        let shared = Arc::new(ProxyContext::default());
        let (mut addresses, mut open) = (BTreeMap::new(), BTreeMap::new());
        let mut listening = Vec::new();
        for to in 1..=nodes {
            // Source 0 is the shared port, whose callers are identified per connection.
            for from in (0..=nodes).filter(|from| *from != to) {
                let listener = TcpListener::bind("127.0.0.1:0").await?;
                let address = listener.local_addr()?;
                match from {
                    0 => open.insert(to, address),
                    _ => addresses.insert((from, to), address),
                };
                listening.push(tokio::spawn(listen(listener, (from, to), shared.clone())));
            }
        }
        Ok(Self { shared, addresses, open, listening })
    }

    /// Returns the address at which `from` reaches `to`.
    #[must_use]
    pub fn address(&self, from: u32, to: u32) -> Option<SocketAddr> {
        self.addresses.get(&(from, to)).copied()
    }

    /// Returns the shared address of `to`. Cuts apply to connections from nodes whose
    /// [process](Self::set_process) is known, and all other connections count as those of node 0.
    /// Processes are identified only on Linux.
    #[must_use]
    pub fn open_address(&self, to: u32) -> Option<SocketAddr> {
        self.open.get(&to).copied()
    }

    /// Attributes the connections of process `pid` to `node`.
    pub fn set_process(&self, node: u32, pid: u32) {
        self.shared.change(|state| state.processes.insert(node, pid));
    }

    /// Sets the address on which a node actually listens.
    pub fn set_target(&self, node: u32, address: SocketAddr) {
        self.shared.change(|state| state.targets.insert(node, address));
    }

    /// Blocks traffic from one node to another. The opposite direction is not cut.
    pub fn cut(&self, from: u32, to: u32, how: Cut) {
        self.shared.change(|state| {
            state.cuts.insert((from, to), how);
            if how == Cut::Reset {
                *state.ended.entry(pair((from, to))).or_default() += 1;
            }
        });
    }

    /// Limits the bandwidth that all connections of a node share, in each direction.
    pub fn limit_bandwidth(&self, node: u32, bytes_per_s: u64) {
        let limit = (bytes_per_s.max(1), [Instant::now(); 2]);
        self.shared.change(|state| state.limits.insert(node, limit));
    }

    /// Removes all cuts and limits.
    pub fn heal(&self) {
        self.shared.change(|state| {
            state.cuts.clear();
            state.limits.clear();
        });
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listening.iter().for_each(JoinHandle::abort);
    }
}

fn pair((a, b): Direction) -> Direction {
    (a.min(b), a.max(b))
}

impl ProxyContext {
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) {
        change(&mut self.state.lock());
        self.changed.notify_waiters();
    }

    fn with_state<T>(&self, with_state: impl FnOnce(&State) -> T) -> T {
        with_state(&self.state.lock())
    }

    /// Waits until the condition holds.
    async fn until(&self, mut holds: impl FnMut(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            // Register before checking, so that a change right after the check is not missed.
            changed.as_mut().enable();
            if self.with_state(&mut holds) {
                return;
            }
            changed.await;
        }
    }
}

/// Accepts connections for one direction. They are closed when this task ends.
async fn listen(listener: TcpListener, direction: Direction, shared: Arc<ProxyContext>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => {
                let Ok((inbound, peer)) = accepted else { continue };
                let from = match direction.0 {
                    0 => {
                        let Ok(here) = inbound.local_addr() else { continue };
                        let of = |state: &State| whose::connection((peer, here), &state.processes);
                        shared.with_state(of).unwrap_or(0)
                    }
                    from => from,
                };
                connections.spawn(connection(inbound, (from, direction.1), shared.clone()));
            }
        }
    }
}

/// Forwards one connection until either side closes it or it is reset.
async fn connection(inbound: TcpStream, (from, to): Direction, shared: Arc<ProxyContext>) {
    let both = pair((from, to));
    let ended = |state: &State| state.ended.get(&both).copied().unwrap_or(0);
    let (before, target, blocked) = shared.with_state(|state| {
        let reset = |direction| state.cuts.get(&direction) == Some(&Cut::Reset);
        let blocked = reset((from, to)) || reset((to, from));
        (ended(state), state.targets.get(&to).copied(), blocked)
    });
    let Some(target) = target.filter(|_| !blocked) else { return };
    let carry = async {
        // A cut also blocks connection setup.
        shared.until(|state| !state.cuts.contains_key(&(from, to))).await;
        let Ok(outbound) = TcpStream::connect(target).await else { return };
        let _ = (inbound.set_nodelay(true), outbound.set_nodelay(true));
        let (read_in, write_in) = inbound.into_split();
        let (read_out, write_out) = outbound.into_split();
        tokio::select! {
            biased;
            () = pump(read_in, write_out, (from, to), &shared) => {}
            () = pump(read_out, write_in, (to, from), &shared) => {}
        }
    };
    tokio::select! {
        biased;
        () = shared.until(|state| ended(state) != before) => {}
        () = carry => {}
    }
}

/// Copies bytes in one direction until the connection ends.
async fn pump(
    mut read: OwnedReadHalf,
    mut write: OwnedWriteHalf,
    direction: Direction,
    shared: &ProxyContext,
) {
    let mut chunk = vec![0; CHUNK];
    let size = |state: &State| if state.limits.is_empty() { CHUNK } else { LIMITED_CHUNK };
    while let Ok(bytes @ 1..) = read.read(&mut chunk[..shared.with_state(size)]).await {
        shared.until(|state| !state.cuts.contains_key(&direction)).await;
        let passed = shared.state.lock().transmit(direction, bytes);
        if let Some(passed) = passed {
            sleep_until(passed).await;
        }
        if write.write_all(&chunk[..bytes]).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    /// Long enough for unblocked bytes to arrive, in tests that expect none.
    const SHORT: Duration = Duration::from_millis(50);
    /// A limit on waiting, so that a broken test fails instead of hanging.
    const PATIENCE: Duration = Duration::from_secs(60);

    /// Starts a proxy between two nodes, with node 2 listening.
    async fn network() -> (Proxy, TcpListener) {
        let proxy = Proxy::start(2).await.expect("ports");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        proxy.set_target(2, listener.local_addr().expect("an address"));
        (proxy, listener)
    }

    async fn dial(proxy: &Proxy) -> TcpStream {
        TcpStream::connect(proxy.address(1, 2).expect("known")).await.expect("a connection")
    }

    async fn carried(from: &mut TcpStream, to: &mut TcpStream) -> bool {
        from.write_all(b"x").await.is_ok()
            && matches!(timeout(PATIENCE, to.read(&mut [0])).await, Ok(Ok(1)))
    }

    #[tokio::test]
    async fn cut_affects_only_one_direction() {
        let (proxy, listener) = network().await;
        let mut one = dial(&proxy).await;
        let (mut two, _) = listener.accept().await.expect("a connection");
        assert!(carried(&mut one, &mut two).await && carried(&mut two, &mut one).await);
        proxy.cut(1, 2, Cut::Stall);
        assert!(carried(&mut two, &mut one).await);
        assert!(timeout(SHORT, carried(&mut one, &mut two)).await.is_err());
        proxy.heal();
        let mut byte = [0];
        two.read_exact(&mut byte).await.expect("the stalled byte arrives");
        assert!(carried(&mut one, &mut two).await);
    }

    #[tokio::test]
    async fn reset_closes_existing_and_new_connections() {
        let (proxy, listener) = network().await;
        let mut one = dial(&proxy).await;
        let (mut two, _) = listener.accept().await.expect("a connection");
        assert!(carried(&mut one, &mut two).await);
        proxy.cut(2, 1, Cut::Reset);
        let mut byte = [0];
        assert!(!matches!(one.read(&mut byte).await, Ok(1)), "closed");
        let mut again = dial(&proxy).await;
        assert!(
            !matches!(again.read(&mut byte).await, Ok(1)),
            "a new connection is closed immediately"
        );
        proxy.heal();
        let mut one = dial(&proxy).await;
        let (mut two, _) = listener.accept().await.expect("a connection");
        assert!(carried(&mut one, &mut two).await);
    }

    #[tokio::test]
    async fn stall_blocks_new_connections() {
        let (proxy, listener) = network().await;
        proxy.cut(1, 2, Cut::Stall);
        let _one = dial(&proxy).await;
        assert!(timeout(SHORT, listener.accept()).await.is_err());
        proxy.heal();
        listener.accept().await.expect("a connection");
    }
}
