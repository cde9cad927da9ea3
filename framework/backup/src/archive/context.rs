//! The state that a node's backup tasks share.

use std::{sync::Arc, time::Duration};

use duractor::{Node, config::BackupSection};
use duractor_journal::{Timestamp, backoff::Backoff, wait};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::status::{Activity, BackupStatus, Problems};
use crate::{
    capture::{calls::Calls, cut::Holder, history::History},
    error::Result,
    format::{erasures::Erasures, manifest::Head, names},
    location::Location,
};

/// How far the newest restore point may lag before that is a problem.
const STALE_AFTER: Duration = Duration::from_secs(10);

pub(super) struct Context {
    pub(super) node: Node,
    pub(super) holder: Arc<Holder>,
    pub(super) location: Location,
    pub(super) settings: BackupSection,
    pub(super) started: Timestamp,
    state: Mutex<State>,
    /// Locked while the head is written, so that the writes stay in order.
    head: tokio::sync::Mutex<()>,
    /// Locked while the node records its [origin](super::origin).
    pub(super) origin: tokio::sync::Mutex<()>,
    /// Notified after every change of the state, or of the leader's [session](super::session).
    pub(super) changed: Notify,
}

#[derive(Default)]
pub(super) struct State {
    /// Whether this node runs the archiver.
    pub(super) leads: bool,
    /// Whether this node has stopped accepting commands, and so will not be the leader again.
    pub(super) has_resigned: bool,
    /// Whether this node has written a manifest, and no other writer has since.
    pub(super) writes: bool,
    /// Whether this node has ever seen its cluster write to the location.
    pub(super) is_backed_up: bool,
    /// The leader's status, without the problems if this node is the leader.
    pub(super) status: BackupStatus,
    pub(super) problems: Problems,
    /// The next head, while this node writes.
    pub(super) head: Option<Head>,
    pub(super) head_interval: Duration,
    /// A full backup is needed unless one restores this time or a later one.
    pub(super) full_wanted: Option<Timestamp>,
    pub(super) cut_wanted: bool,
    /// Whether an operator has told this cluster to continue another one's backups.
    pub(super) take_over: bool,
    /// The erasures that this node used last, with their object's name.
    pub(super) erasures: Option<(String, Arc<Erasures>)>,
    /// The bytes that this node has uploaded.
    pub(super) uploaded: u64,
}

impl Context {
    pub(super) fn new(node: Node, location: Location, settings: BackupSection) -> Arc<Self> {
        let started = node.env().clock.now();
        let state = Mutex::default();
        let changed = Notify::new();
        let holder = Holder::start(&node);
        let (head, origin) = Default::default();
        Arc::new(Self { holder, node, location, settings, started, state, head, origin, changed })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_waiters();
    }

    /// Waits until `check` returns a value.
    pub(super) async fn until<T>(&self, check: impl Fn() -> Option<T>) -> T {
        wait::until(&self.changed, check).await
    }

    pub(super) fn now(&self) -> Timestamp {
        self.node.env().clock.now()
    }

    pub(super) fn random(&self) -> u64 {
        self.node.env().entropy.next_u64()
    }

    /// Returns the longest time between two restore points of one range.
    pub(super) fn max_gap(&self) -> Duration {
        Duration::from_millis(self.settings.interval_ms.saturating_mul(2).saturating_add(1000))
    }

    /// Returns the time between two checks of the newest objects.
    pub(super) fn watch_interval(&self) -> Duration {
        let wanted = Duration::from_millis(self.settings.read_back_interval_ms);
        wanted.clamp(Head::MIN_INTERVAL, 4 * Head::MIN_INTERVAL)
    }

    /// Fails if a location without backups has had this cluster's, and may only be unmounted.
    pub(super) async fn expect_empty(&self, history: &History) -> Result<()> {
        match history.location().await? == Some(self.location.id()) {
            true => self.location.expect_mounted().await,
            false => Ok(()),
        }
    }

    /// Points the head at the newest manifest, unless another writer may have continued.
    pub(super) async fn write_head(&self) {
        let _turn = self.head.lock().await;
        let location = &self.location;
        let Some(head) = self.state().head else { return };
        let interval_ms = self.state().head_interval.as_millis() as u64;
        let head = Head { written: self.now(), interval_ms, ..head };
        let put = async {
            let next = location.size(&names::manifest(head.manifest + 1)).await?;
            if next.is_some() && self.state().head.is_none_or(|it| it.manifest == head.manifest) {
                return Ok(());
            }
            location.put_json(names::HEAD, &head).await
        };
        self.note(Activity::Heartbeat, put.await);
    }

    /// Returns what keeps failing. Only the leader has any problems.
    pub(super) fn problems(&self, state: &State) -> Vec<String> {
        let mut problems = state.problems.reported();
        // A store that does not respond causes no error for a long time.
        let age = state.status.catalog.newest().map(|newest| self.now().since(newest));
        let limit = STALE_AFTER + 2 * Duration::from_millis(self.settings.interval_ms);
        if let Some(age) = age.filter(|age| *age > limit && state.writes)
            && problems.is_empty()
            && state.status.running.is_none()
        {
            problems.push(format!("the newest restore point is {} s old", age.as_secs()));
        }
        problems
    }

    /// Records the outcome of an attempt.
    pub(super) fn note<T>(&self, activity: Activity, result: Result<T>) -> Option<T> {
        let problems = &mut self.state().problems;
        match &result {
            Ok(_) => problems.succeeded(activity),
            Err(error) => problems.failed(activity, error),
        }
        result.ok()
    }

    /// Repeats an attempt until it succeeds.
    pub(super) async fn retry<T, F>(&self, activity: Activity, mut attempt: impl FnMut() -> F) -> T
    where
        F: Future<Output = Result<T>>,
    {
        let mut backoff = Backoff::from_millis(100, 2_000);
        loop {
            if let Some(done) = self.note(activity, attempt().await) {
                return done;
            }
            tokio::time::sleep(backoff.advance()).await;
        }
    }
}

impl Calls for Context {
    fn node(&self) -> &Node {
        &self.node
    }
}
