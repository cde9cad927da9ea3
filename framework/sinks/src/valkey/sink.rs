//! Keeping a cache up to date.

use std::collections::BTreeMap;

use duractor::{
    AskError, EntityId, EventSourced, Seq,
    projection::{Batch, ProjectionSpec, Resume, Sink, SinkError, Worker},
    query::{Action, Change, EventQuery, QueryError},
    storage::Position,
    tenant::Tenant,
};
use futures_util::future::try_join_all;
use redis::{ScriptInvocation, cmd};

use super::{
    cache::{Memory, StateCache},
    fold::{Entry, Folded, fold},
    scripts::{ACTIVATE, CLAIM, CLEAR, WRITE},
    sentinel::Confirmation,
};

/// How many states a worker reads from the journal at once.
const CONCURRENT_LOADS: usize = 16;
/// The longest lifetime of an entry, about 300 years. The server rejects one that overflows.
const MAX_TTL_MS: u128 = 10_000_000_000_000;

impl<E: EventSourced> StateCache<E> {
    /// Returns the projection that fills the cache. It has the cache's name.
    pub fn projection(&self) -> ProjectionSpec<E::Event, Self> {
        ProjectionSpec::new(self.name, EventQuery::of::<E>(), self.clone())
    }

    fn memory<T>(&self, worker: &Worker, access: impl FnOnce(&mut Memory) -> T) -> T {
        let mut workers = self.workers.lock();
        access(workers.entry((worker.version(), worker.shard())).or_default())
    }

    /// Returns the worker's version if it knows that to be active, and otherwise 0.
    fn own_if_active(&self, worker: &Worker) -> u32 {
        let seen = self.memory(worker, |it| it.seen_active);
        if seen == worker.version() { seen } else { 0 }
    }

    /// Runs a script that returns whether the worker may write.
    async fn write(&self, script: &ScriptInvocation<'_>, worker: &Worker) -> Result<(), SinkError> {
        let is_written: bool = self.server.invoke(script).await?;
        is_written.then_some(()).ok_or_else(|| self.fenced(worker))
    }

    /// Like [`write`](Self::write), but a failover does not lose this write or an earlier one.
    async fn write_replicated(
        &self,
        script: &ScriptInvocation<'_>,
        worker: &Worker,
        wanted: Confirmation,
    ) -> Result<(), SinkError> {
        let is_written = self.server.invoke_replicated(script, wanted).await?;
        is_written.then_some(()).ok_or_else(|| self.fenced(worker))
    }

    /// Returns the script that moves the shard's position, without any entries yet.
    fn advance(&self, worker: &Worker, after: u64, through: u64) -> ScriptInvocation<'static> {
        let claim = self.memory(worker, |it| it.claim);
        let ttl = self.ttl.map_or(0, |ttl| ttl.as_millis().clamp(1, MAX_TTL_MS) as u64);
        let mut write = WRITE.key((self.position_key(worker), self.keys.active()));
        write.arg((token(worker), claim, after, through));
        write.arg((self.own_if_active(worker), worker.shard().0, ttl));
        write
    }

    fn position_key(&self, worker: &Worker) -> String {
        self.keys.position(worker.version(), worker.shard())
    }

    fn fenced(&self, worker: &Worker) -> SinkError {
        SinkError::unavailable(format!(
            "the Valkey key {} has another token or position than this worker expects; the worker \
             was replaced, the server lost data, or another cluster uses the cache's name",
            self.position_key(worker)
        ))
    }

    /// Stores the worker's token, and returns the shard's position.
    async fn claim(&self, worker: &Worker) -> Result<Position, SinkError> {
        let mut claim = CLAIM.key((self.position_key(worker), self.keys.active()));
        claim.arg((token(worker), self.own_if_active(worker)));
        let claimed: Option<(u64, u64)> = self.server.invoke(&claim).await?;
        let (number, position) = claimed.ok_or_else(|| self.fenced(worker))?;
        self.memory(worker, |it| {
            // The contents of another worker's batches are unknown.
            it.has_unconfirmed_erasure |= position > it.position;
            (it.claim, it.position) = (number, position);
        });
        Ok(Position::from_u64(position))
    }

    /// Returns the entries that the changes replace.
    async fn updates<'a>(
        &self,
        changes: &'a [Change<E::Event>],
        worker: &Worker,
    ) -> Result<Vec<(&'a EntityId, Entry<E::State>)>, SinkError> {
        if changes.is_empty() {
            return Ok(Vec::new());
        }
        let mut by_entity = BTreeMap::<_, Vec<_>>::new();
        for change in changes {
            by_entity.entry(&change.entity).or_default().push(change);
        }
        let mut read = redis::pipe();
        for entity in by_entity.keys() {
            read.cmd("HMGET").arg((self.keys.entry(worker.version(), entity), "seq", "state"));
        }
        let read = &read;
        let cached: Vec<(Option<u64>, Option<Vec<u8>>)> =
            self.server.request(|mut to| async move { read.query_async(&mut to).await }).await?;

        let (mut updates, mut incomplete) = (Vec::new(), Vec::new());
        for ((entity, changes), (seq, json)) in by_entity.into_iter().zip(cached) {
            match fold::<E>(seq.zip(json.as_deref()), &changes) {
                Folded::Unchanged => {}
                Folded::To(entry) => updates.push((entity, entry)),
                Folded::Incomplete => incomplete.push(entity),
            }
        }
        for entities in incomplete.chunks(CONCURRENT_LOADS) {
            let loads: Vec<_> = entities.iter().map(|entity| load::<E>(worker, entity)).collect();
            let loaded = try_join_all(loads).await?;
            updates.extend(entities.iter().copied().zip(loaded));
        }
        Ok(updates)
    }
}

impl<E: EventSourced> Sink<E::Event> for StateCache<E> {
    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        self.claim(worker).await.map(Resume::After)
    }

    async fn apply(&self, batch: Batch<E::Event>, worker: &Worker) -> Result<(), SinkError> {
        let version = worker.version();
        let mut write = self.advance(worker, batch.after.to_u64(), batch.through.to_u64());
        for (entity, (seq, state)) in self.updates(&batch.changes, worker).await? {
            let json = state.as_ref().map(serde_json::to_string).transpose().map_err(|error| {
                SinkError::rejected(format!("cannot encode a {} as JSON: {error}", E::KIND))
            })?;
            write.key(self.keys.entry(version, entity)).arg((seq.0, json.unwrap_or_default()));
        }
        let erases = batch.changes.iter().any(|change| matches!(change.action, Action::Erased));
        self.memory(worker, |it| it.has_unconfirmed_erasure |= erases);
        self.write(&write, worker).await?;
        self.memory(worker, |it| it.position = batch.through.to_u64());
        Ok(())
    }

    /// After a flush, the cluster may delete the events and forget the keys of erased entities, so
    /// a worker could not repeat what a failover has lost. Writing the position again also detects
    /// a failover that has already happened.
    async fn flush(&self, worker: &Worker) -> Result<(), SinkError> {
        if !self.server.can_fail_over() {
            return Ok(());
        }
        let Memory { position, has_unconfirmed_erasure, .. } = self.memory(worker, |it| *it);
        let wanted = if has_unconfirmed_erasure { Confirmation::All } else { Confirmation::One };
        self.write_replicated(&self.advance(worker, position, position), worker, wanted).await?;
        self.memory(worker, |it| it.has_unconfirmed_erasure = false);
        Ok(())
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        self.claim(worker).await?;
        let pattern = self.keys.entries(worker.version());
        let mut cursor = Some(0);
        while let Some(keys) = self.scan(&pattern, &mut cursor).await? {
            let mut clear = CLEAR.key(self.position_key(worker));
            clear.key(keys).arg((token(worker), worker.shard().0));
            self.write(&clear, worker).await?;
        }
        self.memory(worker, |it| it.position = 0);
        Ok(())
    }

    async fn activate(&self, worker: &Worker) -> Result<(), SinkError> {
        let seen = self.memory(worker, |it| it.seen_active);
        let mut activate = ACTIVATE.key((self.position_key(worker), self.keys.active()));
        activate.arg((token(worker), worker.version(), seen));
        self.write_replicated(&activate, worker, Confirmation::One).await?;
        self.memory(worker, |it| it.seen_active = worker.version());
        Ok(())
    }

    async fn active_version(&self, worker: &Worker) -> Result<Option<u32>, SinkError> {
        let active: Option<u32> = self.server.query(cmd("GET").arg(self.keys.active())).await?;
        let active = active.unwrap_or(0);
        self.memory(worker, |it| it.seen_active = active);
        Ok(Some(active))
    }

    async fn close(&self) {
        self.server.disconnect().await;
    }
}

/// Formats a token so that the order of strings is that of numbers.
fn token(worker: &Worker) -> String {
    format!("{:020}", worker.token())
}

/// Reads an entity's current state from the journal. It may be ahead of the projection.
async fn load<E: EventSourced>(
    worker: &Worker,
    entity: &EntityId,
) -> Result<Entry<E::State>, SinkError> {
    let entity = worker.entity_in::<E>(&Tenant::of(entity), entity.local_key());
    match entity.map_err(SinkError::unavailable)?.state_as_of(Seq(u64::MAX)).await {
        Ok(past) => Ok((past.revision, (!past.is_deleted).then_some(past.state))),
        Err(QueryError::Failed(AskError::Erased { .. })) => Ok((Seq(0), None)),
        Err(error @ (QueryError::UnreadableState { .. } | QueryError::EventsDeleted { .. })) => {
            Err(SinkError::rejected(error))
        }
        Err(error) => Err(SinkError::unavailable(error)),
    }
}
