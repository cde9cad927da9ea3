//! A database in memory with a primary and a synchronous standby, for simulations.
//!
//! It uses only Tokio's clock and its seed, and spawns no task. The rest of the backend is the same
//! as with PostgreSQL.

mod events;
mod keys;
mod leasing;
mod restores;
mod server;
mod snapshots;
mod splits;
mod tables;

use std::{sync::Arc, time::Duration};

use duractor::config::backend::{
    Backend, BackendSettings, NewRestore, Restoring, SharedStorage, StorageContents,
};
use duractor_journal::{EntityId, Env, JournalError};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use self::{
    server::{Connection, Server},
    tables::Tables,
};
use crate::{database::Failure, open::open, restore};

/// A handle to a simulated database with one schema. As a [`Backend`], it ignores the URL.
#[derive(Clone)]
pub struct SimulatedDatabase {
    server: Arc<Mutex<Server>>,
    client: u32,
}

/// A copy of a database's contents.
#[derive(Clone)]
pub struct Image(Tables);

impl SimulatedDatabase {
    /// Creates an empty database whose primary and standby are running.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { server: Arc::new(Mutex::new(Server::new(seed))), client: 0 }
    }

    /// Returns a handle whose connections belong to a client of this number.
    #[must_use]
    pub fn client(&self, client: u32) -> Self {
        Self { server: self.server.clone(), client }
    }

    fn connect(&self, settings: &BackendSettings) -> Arc<Connection> {
        let Self { server, client } = self.clone();
        Arc::new(Connection { server, client, lease: settings.lease, timeout: settings.timeout })
    }

    /// Sets the delay of each request and each response.
    pub fn set_latency(&self, min: Duration, max: Duration) {
        self.server.lock().latency = (min, max.max(min));
    }

    /// Sets how many of 1,000 statements lose their connection. The request or the response is
    /// lost, or the statement runs up to 2 s later.
    pub fn set_loss(&self, per_mille: u32) {
        self.server.lock().loss = per_mille.into();
    }

    /// Sets whether a client's statements arrive, or time out.
    pub fn set_reachable(&self, client: u32, is_reachable: bool) {
        let unreachable = &mut self.server.lock().unreachable;
        unreachable.retain(|it| *it != client);
        unreachable.extend((!is_reachable).then_some(client));
    }

    /// Crashes or starts the primary. A crash makes the waiting commits visible.
    pub fn set_running(&self, is_running: bool) {
        let mut server = self.server.lock();
        if !is_running {
            server.disconnect();
        }
        server.is_running = is_running;
    }

    /// Stops the standby. Commits then wait for it, and are invisible while they wait.
    pub fn stop_standby(&self) {
        let server = &mut *self.server.lock();
        server.standby.get_or_insert_with(|| server.tables.clone());
    }

    /// Lets the standby catch up, which completes the waiting commits.
    pub fn start_standby(&self) {
        let mut server = self.server.lock();
        server.standby = None;
        server.end_waits(&Ok(()));
    }

    /// Cancels the commits that wait for the standby, which makes them visible, and counts them.
    pub fn cancel_waiting_commits(&self) -> usize {
        self.server.lock().end_waits(&Err(Failure::Unreplicated))
    }

    /// Replaces the primary by the standby, which gets a running standby of its own.
    pub fn promote_standby(&self) {
        let mut server = self.server.lock();
        let tables = server.standby.take().unwrap_or_else(|| server.tables.clone());
        server.begin_timeline(tables);
    }

    /// Copies the visible contents.
    #[must_use]
    pub fn dump(&self) -> Image {
        Image(self.server.lock().tables.clone())
    }

    /// Replaces the primary and the standby by running ones with these contents.
    pub fn restore(&self, image: &Image) {
        self.server.lock().begin_timeline(image.0.clone());
    }

    /// Ends all faults.
    pub fn heal(&self) {
        self.set_running(true);
        self.start_standby();
        self.set_loss(0);
        self.server.lock().unreachable.clear();
    }

    /// Makes the removal of all deleted events due.
    pub fn expire_deletions(&self) {
        self.server.lock().tables.deletions.values_mut().for_each(|it| it.due_at = None);
    }

    /// Returns whether the row of any event or snapshot on the primary contains these bytes.
    #[must_use]
    pub fn contains(&self, bytes: &[u8]) -> bool {
        let tables = &self.server.lock().tables;
        let events = tables.events.values();
        let events = events.map(|it| [it.entity.key().as_bytes(), &it.header, &it.payload]);
        let snapshots = tables.snapshots.values().map(|it| &it.snapshot);
        let snapshots = snapshots.flat_map(|it| [it.entity.key().as_bytes(), &it.state]);
        let has_bytes = |column: &[u8]| column.windows(bytes.len().max(1)).any(|it| it == bytes);
        events.flatten().chain(snapshots).any(has_bytes)
    }

    /// Returns whether the primary has an event or a snapshot of an entity, even if it is
    /// encrypted.
    #[must_use]
    pub fn has_rows_of(&self, entity: &EntityId) -> bool {
        let tables = &self.server.lock().tables;
        tables.streams.keys().chain(tables.snapshots.keys()).any(|(of, _)| of == entity)
    }
}

impl Backend for SimulatedDatabase {
    fn open(
        &self,
        settings: BackendSettings,
        env: Env,
    ) -> BoxFuture<'static, Result<SharedStorage, JournalError>> {
        Box::pin(open(self.connect(&settings), settings, env))
    }

    fn can_encrypt(&self) -> bool {
        true
    }

    fn contents(
        &self,
        settings: BackendSettings,
        _: Env,
    ) -> BoxFuture<'static, Result<StorageContents, JournalError>> {
        Box::pin(restore::contents(self.connect(&settings), settings))
    }

    fn restore(
        &self,
        settings: BackendSettings,
        env: Env,
        new: NewRestore,
    ) -> BoxFuture<'static, Result<Box<dyn Restoring>, JournalError>> {
        Box::pin(restore::begin(self.connect(&settings), settings, env, new))
    }
}
