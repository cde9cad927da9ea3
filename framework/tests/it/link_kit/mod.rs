//! Shared helpers for the link tests.
#![allow(
    dead_code,
    unreachable_pub,
    clippy::unwrap_used,
    clippy::type_complexity,
    reason = "each test binary uses only some of the helpers"
)]

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use duractor::link::{LinkConfig, Links, Security, dev::DevCa};
use duractor_journal::{
    Member,
    transport::{Event, Receiver},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::AbortHandle,
};

/// Source of node certificates and configurations.
pub struct Site {
    pub dir: tempfile::TempDir,
    ca: Option<DevCa>,
}

pub const CLUSTER: &str = "tests";

impl Site {
    pub fn tls() -> Self {
        Self::of(CLUSTER)
    }

    pub fn of(cluster: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Some(DevCa::create(dir.path(), cluster).unwrap());
        Self { dir, ca }
    }

    pub fn insecure() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), ca: None }
    }

    pub fn security(&self, node: u32) -> Security {
        match &self.ca {
            Some(ca) => Security::Tls(ca.node(node).unwrap()),
            None => Security::Insecure,
        }
    }

    /// Returns settings with which a busy machine cannot make a peer look silent.
    pub fn config(&self, node: u32) -> LinkConfig {
        LinkConfig { heartbeat_ms: 20_000, silence_ms: 600_000, ..self.default_config(node) }
    }

    pub fn default_config(&self, node: u32) -> LinkConfig {
        let listen = "127.0.0.1:0".parse().unwrap();
        LinkConfig::new(Member::new(node, 1), CLUSTER, listen, self.security(node))
    }

    pub async fn start(&self, node: u32) -> Arc<Links> {
        Links::start(self.config(node)).await.unwrap()
    }
}

/// A TCP proxy that records traffic and can pause or cut its connections.
pub struct Proxy {
    pub address: SocketAddr,
    state: Arc<State>,
    accepting: AbortHandle,
}

#[derive(Default)]
struct State {
    held: AtomicBool,
    changed: Notify,
    tasks: Mutex<Vec<AbortHandle>>,
    /// The recorded bytes that each connection's dialer sent.
    recorded: Mutex<Vec<Arc<Mutex<Vec<u8>>>>>,
}

impl Proxy {
    pub async fn start(target: SocketAddr) -> Self {
        Self::switching(target, target).await
    }

    /// Starts a proxy that forwards the first connection to `first` and all later ones to `others`.
    pub async fn switching(first: SocketAddr, others: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(State::default());
        let inside = state.clone();
        let accepting = tokio::spawn(async move {
            let mut next = first;
            loop {
                let Ok((near, _)) = listener.accept().await else { continue };
                let target = std::mem::replace(&mut next, others);
                let tape = Arc::new(Mutex::new(Vec::new()));
                inside.recorded.lock().unwrap().push(tape.clone());
                let state = inside.clone();
                let task = tokio::spawn(async move {
                    let Ok(far) = TcpStream::connect(target).await else { return };
                    near.set_nodelay(true).unwrap();
                    far.set_nodelay(true).unwrap();
                    let ((near_read, near_write), (far_read, far_write)) =
                        (near.into_split(), far.into_split());
                    let there = pass(near_read, far_write, Some((state, tape)));
                    let back = pass(far_read, near_write, None);
                    // When either direction ends, close both.
                    tokio::select! { biased; () = there => {} () = back => {} }
                });
                inside.tasks.lock().unwrap().push(task.abort_handle());
            }
        })
        .abort_handle();
        Self { address, state, accepting }
    }

    /// Pauses or resumes reading from dialers.
    pub fn hold(&self, held: bool) {
        self.state.held.store(held, SeqCst);
        self.state.changed.notify_waiters();
    }

    /// Breaks all connections.
    pub fn cut(&self) {
        for task in self.state.tasks.lock().unwrap().drain(..) {
            task.abort();
        }
    }

    /// Returns the initial bytes that the dialer sent on each connection.
    pub fn tapes(&self) -> Vec<Vec<u8>> {
        let recorded = self.state.recorded.lock().unwrap();
        recorded.iter().map(|tape| tape.lock().unwrap().clone()).collect()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
        self.cut();
    }
}

const MAX_RECORDED_BYTES: usize = 64 << 10;

async fn pass(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    watched: Option<(Arc<State>, Arc<Mutex<Vec<u8>>>)>,
) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        if let Some((state, _)) = &watched {
            loop {
                let mut changed = std::pin::pin!(state.changed.notified());
                changed.as_mut().enable();
                if !state.held.load(SeqCst) {
                    break;
                }
                changed.await;
            }
        }
        match from.read(&mut buffer).await {
            Ok(read) if read > 0 => {
                if let Some((_, tape)) = &watched {
                    let mut tape = tape.lock().unwrap();
                    let capacity = MAX_RECORDED_BYTES.saturating_sub(tape.len()).min(read);
                    tape.extend_from_slice(&buffer[..capacity]);
                }
                if to.write_all(&buffer[..read]).await.is_err() {
                    return;
                }
            }
            _ => return,
        }
    }
}

/// Lets a test with real sockets measure time on the paused clock, whatever the machine's load.
///
/// The clock advances only while all tasks are idle. This limits it to one millisecond for each
/// real one, so that it does not skip to a timeout while bytes are in transit.
#[allow(clippy::disallowed_methods, reason = "the paused clock is paced by the real one")]
pub fn pace_paused_clock() {
    const STEP: std::time::Duration = std::time::Duration::from_millis(1);
    tokio::spawn(async {
        loop {
            tokio::time::sleep(STEP).await;
            std::thread::sleep(STEP);
        }
    });
}

/// Timeout for every wait in the link tests.
const WAIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// A receiver that records all events.
#[derive(Default)]
pub struct EventRecorder {
    pub events: Mutex<Vec<Event>>,
    more: Notify,
}

impl Receiver for EventRecorder {
    fn event(&self, event: Event) {
        self.events.lock().unwrap().push(event);
        self.more.notify_waiters();
    }
}

impl EventRecorder {
    pub async fn until<T>(&self, found: impl Fn(&[Event]) -> Option<T>) -> T {
        let waited = async {
            loop {
                let mut more = std::pin::pin!(self.more.notified());
                more.as_mut().enable();
                if let Some(found) = found(&self.events.lock().unwrap()) {
                    return found;
                }
                more.await;
            }
        };
        match tokio::time::timeout(WAIT_TIMEOUT, waited).await {
            Ok(found) => found,
            Err(_) => {
                panic!("timed out waiting for an event; received {:?}", self.events.lock().unwrap())
            }
        }
    }

    pub async fn up(&self, of: Member) -> u64 {
        self.until(|events| {
            events.iter().rev().find_map(|event| match event {
                Event::Up { peer, session } if *peer == of => Some(*session),
                _ => None,
            })
        })
        .await
    }
}

/// Polls until `holds` returns `true`. For conditions that produce no event.
pub async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let waited = async {
        while !holds() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    let in_time = tokio::time::timeout(WAIT_TIMEOUT, waited).await;
    assert!(in_time.is_ok(), "timed out waiting until {what}");
}
