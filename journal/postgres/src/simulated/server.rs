//! The simulated server's replication, and the path of a statement to it and back.

use std::{future::pending, mem::take, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::tables::Tables;
use crate::database::{Caller, DataKeyId, Database, Failure, Notice, Reply, Timeline, Use};

/// The longest time that a statement can still be on its way after its connection broke.
const MAX_DELAY: Duration = Duration::from_secs(2);

type Late = Box<dyn FnOnce(&mut Server) + Send>;
/// A statement's result, and for a commit that waits for the standby, the end of that wait.
type Executed<T> = Result<(T, Option<oneshot::Receiver<Result<(), Failure>>>), Failure>;

pub(super) struct Server {
    /// What reads see.
    pub(super) tables: Tables,
    /// The tables including the commits that wait, and the sessions of those commits.
    uncommitted: Option<Tables>,
    waiting: Vec<oneshot::Sender<Result<(), Failure>>>,
    /// The contents of the standby while it is stopped. A running one has everything.
    pub(super) standby: Option<Tables>,
    timeline: Timeline,
    pub(super) is_running: bool,
    pub(super) latency: (Duration, Duration),
    pub(super) loss: u64,
    pub(super) unreachable: Vec<u32>,
    late: Vec<(Instant, Late)>,
    /// The sessions that listen for notifications.
    pub(super) listeners: Vec<(i64, mpsc::UnboundedSender<Notice>)>,
    random: u64,
}

impl Server {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            tables: Tables::default(),
            uncommitted: None,
            waiting: Vec::new(),
            standby: None,
            timeline: Timeline::default(),
            is_running: true,
            latency: (Duration::from_micros(200), Duration::from_millis(1)),
            loss: 0,
            unreachable: Vec::new(),
            late: Vec::new(),
            listeners: Vec::new(),
            random: seed,
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = xxh3_64_with_seed(b"next", self.random);
        self.random % limit
    }

    fn between(&mut self, (min, max): (Duration, Duration)) -> Duration {
        min + Duration::from_micros(self.below((max - min).as_micros() as u64 + 1))
    }

    /// Makes the waiting commits visible, and counts them.
    pub(super) fn end_waits(&mut self, outcome: &Result<(), Failure>) -> usize {
        if let Some(tables) = self.uncommitted.take() {
            self.tables = tables;
        }
        let count = self.waiting.len();
        self.waiting.drain(..).for_each(|session| drop(session.send(outcome.clone())));
        count
    }

    pub(super) fn disconnect(&mut self) {
        self.end_waits(&Err(broken()));
        self.late.clear();
        self.listeners.clear();
    }

    pub(super) fn begin_timeline(&mut self, tables: Tables) {
        self.disconnect();
        self.tables = tables;
        self.standby = None;
        self.timeline.0 += 1;
        self.is_running = true;
    }

    /// Runs a write, which must change nothing if it fails. It sees the commits that still wait,
    /// as if it had waited for their locks.
    fn write<T>(
        &mut self,
        work: impl FnOnce(&mut Tables, Timeline) -> Result<T, Failure>,
    ) -> Executed<T> {
        if self.standby.is_none() {
            return Ok((work(&mut self.tables, self.timeline)?, None));
        }
        let tables = self.uncommitted.get_or_insert_with(|| self.tables.clone());
        let result = work(tables, self.timeline)?;
        let (session, wait) = oneshot::channel();
        self.waiting.push(session);
        Ok((result, Some(wait)))
    }

    fn run_late_statements(&mut self) {
        for (at, statement) in take(&mut self.late) {
            match at <= Instant::now() {
                true => statement(self),
                false => self.late.push((at, statement)),
            }
        }
    }
}

fn broken() -> Failure {
    Failure::Unknown("the connection was closed".into())
}

/// One node's connections.
pub(super) struct Connection {
    pub(super) server: Arc<Mutex<Server>>,
    pub(super) client: u32,
    pub(super) lease: Duration,
    pub(super) timeout: Duration,
}

impl Database for Connection {
    fn close_idle(&self) {}
}

impl Connection {
    pub(super) fn read<T: Send + 'static>(
        &self,
        purpose: Use,
        work: impl FnOnce(&Tables, Timeline) -> T + Send + 'static,
    ) -> Reply<'_, T> {
        self.send(purpose, |server| Ok((work(&server.tables, server.timeline), None)))
    }

    pub(super) fn write<T: Send + 'static>(
        &self,
        purpose: Use,
        work: impl FnOnce(&mut Tables, Timeline) -> T + Send + 'static,
    ) -> Reply<'_, T> {
        self.send(purpose, |server| server.write(|tables, timeline| Ok(work(tables, timeline))))
    }

    /// Runs a write that is rejected unless `key` is the newest.
    pub(super) fn write_with<T: Send + 'static>(
        &self,
        key: DataKeyId,
        work: impl FnOnce(&mut Tables, Timeline) -> T + Send + 'static,
    ) -> Reply<'_, T> {
        self.send(Use::Read, move |server| {
            server.write(|tables, timeline| tables.use_key(key).map(|()| work(tables, timeline)))
        })
    }

    /// Runs a write that is rejected outside of the caller's timeline.
    pub(super) fn write_as<T: Send + 'static>(
        &self,
        purpose: Use,
        caller: Caller,
        work: impl FnOnce(&mut Tables) -> Result<T, Failure> + Send + 'static,
    ) -> Reply<'_, T> {
        self.send(purpose, move |server| {
            server.write(|tables, timeline| match timeline == caller.timeline {
                true => work(tables),
                false => Err(Failure::other_timeline()),
            })
        })
    }

    pub(super) fn is_connected(&self) -> bool {
        let server = self.server.lock();
        server.is_running && !server.unreachable.contains(&self.client)
    }

    /// Carries a message in either direction.
    async fn travel(&self) {
        let delay = {
            let server = &mut *self.server.lock();
            server.between(server.latency)
        };
        sleep(delay).await;
        if self.server.lock().unreachable.contains(&self.client) {
            pending::<()>().await;
        }
    }

    fn arrive<T: 'static>(
        &self,
        statement: impl FnOnce(&mut Server) -> Executed<T> + Send + 'static,
    ) -> Executed<T> {
        let server = &mut *self.server.lock();
        if !server.is_running {
            return Err(Failure::Unavailable("the connection was refused".into()));
        }
        server.run_late_statements();
        if server.below(1000) >= server.loss {
            return statement(server);
        }
        match server.below(3) {
            0 => drop(statement(server)),
            1 => {
                let at = Instant::now() + server.between((Duration::ZERO, MAX_DELAY));
                let late: Late = Box::new(|server| drop(statement(server)));
                server.late.push((at, late));
            }
            _ => {}
        }
        Err(broken())
    }

    fn send<T: Send + 'static>(
        &self,
        purpose: Use,
        statement: impl FnOnce(&mut Server) -> Executed<T> + Send + 'static,
    ) -> Reply<'_, T> {
        let limit = match purpose {
            Use::Lease => self.timeout.min(self.lease),
            Use::Commit | Use::Read => self.timeout,
        };
        let round_trip = async move {
            self.travel().await;
            let (result, wait) = self.arrive(statement)?;
            if let Some(wait) = wait {
                wait.await.map_err(|_| broken())??;
            }
            self.travel().await;
            Ok(result)
        };
        let late = |_| Failure::Unknown("no response".into());
        Box::pin(async move { timeout(limit, round_trip).await.map_err(late)? })
    }
}
