//! Test setup: initial stored data, entity kinds and enabled checks.

use std::sync::Arc;

use bytes::Bytes;
use duractor::{
    Command, Event, EventSourced, Journal, Seq,
    activity::{ActivityError, ActivitySettings, Attempt},
    storage::SnapshotStore,
    testing::snapshot_image,
};
use duractor_journal::{AppendBatch, NewEvent, ShardId, Tenant, Term};
use duractor_snapshot::{Retention, Snapshot};
use tokio::runtime::Handle;

use super::{
    attempts::{AttemptFaults, attempt_with},
    bench::{Harness, Register, registers},
    checks::{Check, DisabledChecks},
    kit::EntityTestKit,
    observe::{Observer, StateEq},
    stores::Stores,
};
use crate::{
    recorded::{STATE, entities},
    simulator::{
        env::{SimEnv, paused_runtime},
        replaying::Replaying,
        watchdog::watch,
    },
};

/// Maximum number of placeholder events per batch.
const BATCH: usize = 1024;

/// Builder for an [`EntityTestKit`]. Create it with [`EntityTestKit::builder`] and finish with
/// [`start`](Self::start).
#[must_use = "the test kit does not run until `start` is called"]
pub struct EntityTestKitBuilder<E: EventSourced> {
    entity: Arc<E>,
    tenant: Tenant,
    key: String,
    seed: u64,
    kinds: Vec<Register>,
    attempts: AttemptFaults,
    given: Vec<Given>,
    off: DisabledChecks,
    recover_each_time: bool,
    replays: bool,
    same: Option<StateEq<E::State>>,
}

/// Data stored before the test starts.
enum Given {
    Event(NewEvent),
    Snapshot { revision: Seq, version: u16, image: Bytes },
}

impl<E: EventSourced> EntityTestKitBuilder<E> {
    pub(super) fn new(entity: E) -> Self {
        let entity = Arc::new(entity);
        let register = registers(entity.clone());
        Self {
            entity,
            tenant: Tenant::DEFAULT,
            key: "test".to_owned(),
            seed: 0,
            kinds: vec![register],
            attempts: AttemptFaults::default(),
            given: Vec::new(),
            off: DisabledChecks::default(),
            recover_each_time: false,
            replays: true,
            same: None,
        }
    }

    /// Sets the entity's key. Defaults to `"test"`.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: key.into(), ..self }
    }

    /// Puts the entity, and every other that the test names by its key, in a tenant.
    ///
    /// # Panics
    ///
    /// Panics if the name is not that of a [`Tenant`].
    #[track_caller]
    pub fn tenant(self, name: &str) -> Self {
        Self { tenant: Tenant::new(name).expect("invalid tenant"), ..self }
    }

    /// Sets the seed for the node's randomness, such as the jitter of restart delays. Defaults
    /// to 0.
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Registers another entity kind, so that the entity under test can send commands to it.
    pub fn with<F: EventSourced>(mut self, entity: F) -> Self {
        self.kinds.push(registers(Arc::new(entity)));
        self
    }

    /// Registers the function of an [activity](duractor::activity), or a mock of it. Its delays and
    /// those between attempts pass in [`advance`](EntityTestKit::advance), and
    /// [`fail_next_attempts`](EntityTestKit::fail_next_attempts) injects faults.
    pub fn activity<A: Command, F>(
        mut self,
        settings: ActivitySettings,
        run: impl Fn(A, Attempt) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<A::Reply, ActivityError>> + Send + 'static,
    {
        let faults = self.attempts.clone();
        faults.register::<A>();
        let run = move |input: A, attempt| {
            let (fault, run) = (faults.take::<A>(), run.clone());
            async move { attempt_with(fault, &run, input, attempt).await }
        };
        self.kinds.push(Box::new(move |node| node.activity(settings, run.clone())));
        self
    }

    /// Adds events to the entity's initial history, after any given earlier.
    ///
    /// # Panics
    ///
    /// Panics if an event fails to encode.
    #[track_caller]
    pub fn given_events(mut self, events: impl IntoIterator<Item = E::Event>) -> Self {
        for event in events {
            self.given.push(Given::Event(stored(self.entity.as_ref(), &event)));
        }
        self
    }

    /// Adds an event as an older release stored it: its name, version and bytes. It goes through
    /// the current upcasts. Use the bytes from your golden tests.
    pub fn given_stored(mut self, name: &str, version: u16, payload: impl Into<Bytes>) -> Self {
        self.given.push(Given::Event(NewEvent::new(name, version, payload)));
        self
    }

    /// Adds all events of one entity from an older release, as saved by
    /// [`record`](crate::recorded::record).
    ///
    /// The entity under test takes the recorded entity's key. If several entities of this kind were
    /// recorded, select one by calling [`key`](Self::key) first.
    ///
    /// # Panics
    ///
    /// Panics if the text contains no such entity, lacks its first events or was not produced by
    /// `record`.
    #[track_caller]
    pub fn given_recorded(mut self, text: &str) -> Self {
        let mut entities = entities(E::KIND, text);
        let events = entities.remove(&self.key).or_else(|| {
            let (key, events) = entities.pop_first().filter(|_| entities.is_empty())?;
            self.key = key;
            Some(events)
        });
        match events {
            Some(events) if events.iter().any(|event| &*event.name == STATE) => panic!(
                "the first events of {}/{} were deleted; check it with `recorded::replay`",
                E::KIND,
                self.key
            ),
            Some(events) => self.given.extend(events.into_iter().map(Given::Event)),
            None => panic!(
                "{}/{} is not in the recording, which does not contain exactly one other entity \
                 of that kind either",
                E::KIND,
                self.key
            ),
        }
        self
    }

    /// Adds a snapshot of the state after event number `revision`. If no events were given, the
    /// events up to `revision` count as deleted.
    ///
    /// # Panics
    ///
    /// Panics if the state fails to encode.
    #[track_caller]
    pub fn given_snapshot(mut self, revision: u64, state: &E::State) -> Self {
        let version = self.entity.settings().state_version;
        match snapshot_image(state) {
            Ok(image) => {
                self.given.push(Given::Snapshot { revision: Seq(revision), version, image });
            }
            Err(error) => panic!("failed to encode the given state: {error}"),
        }
        self
    }

    /// Like [`given_snapshot`](Self::given_snapshot), but takes the state as an older release
    /// encoded it (with postcard), and that release's
    /// [`state_version`](duractor::EntitySettings::state_version).
    pub fn given_stored_snapshot(mut self, revision: u64, version: u16, state: &[u8]) -> Self {
        // `()` encodes to zero bytes, so this yields only the prefix that precedes the state.
        let mut image = snapshot_image(&()).map(Vec::from).unwrap_or_default();
        image.extend_from_slice(state);
        let image = image.into();
        self.given.push(Given::Snapshot { revision: Seq(revision), version, image });
        self
    }

    /// Disables a check.
    pub fn without(mut self, check: Check) -> Self {
        self.off.add(check);
        self
    }

    /// Disables all checks.
    pub fn without_checks(self) -> Self {
        DisabledChecks::ALL.into_iter().fold(self, Self::without)
    }

    /// Crashes and recovers the entity before every command, so that every handler runs on a
    /// recovered state. Everything held only in memory is lost each time: timers, stashed commands
    /// and unfinished side effects.
    pub fn recover_each_time(self) -> Self {
        Self { recover_each_time: true, ..self }
    }

    /// Keeps the functions of workflows suspended between events, as a node does, instead of
    /// replaying them at every event. This is faster for runs with thousands of steps, but hides
    /// most nondeterminism.
    pub fn cache_workflows(self) -> Self {
        Self { replays: false, ..self }
    }

    /// Makes [`Check::Snapshot`] also compare states with `==`, so that it sees fields omitted by
    /// `#[serde(skip)]`.
    pub fn compare_states(self) -> Self
    where
        E::State: PartialEq,
    {
        Self { same: Some(|one, other| one == other), ..self }
    }

    /// Stores the given data, starts the node and runs the checks on that data.
    ///
    /// # Panics
    ///
    /// Panics if a check fails, if the node fails to start, or if called inside a Tokio runtime.
    /// The message explains the problem.
    #[track_caller]
    pub fn start(self) -> EntityTestKit<E> {
        assert!(
            Handle::try_current().is_err(),
            "the entity test kit blocks on its own runtime: use it in a plain `#[test] fn`, and \
             run async code with `kit.block_on(..)`"
        );
        let runtime = match paused_runtime() {
            Ok(runtime) => runtime,
            Err(error) => panic!("failed to create the entity test kit's runtime: {error}"),
        };
        let _watched = watch("EntityTestKit");
        let (attempts, replays) = (self.attempts.clone(), self.replays);
        let _replaying = Replaying::set(replays);
        match runtime.block_on(self.begin()) {
            Ok(bench) => EntityTestKit::new_on(runtime, bench, attempts, replays),
            Err(failure) => panic!("{failure}"),
        }
    }

    async fn begin(self) -> Result<Harness<E>, String> {
        let id = self.tenant.entity_id(E::KIND, &self.key).map_err(|error| error.to_string())?;
        let sim = SimEnv::new(self.seed);
        let (stores, env) = (Stores::new(), sim.env());
        let observer = Observer { entity: self.entity, id, stores, env, same: self.same };
        let given = Writer::store(&observer, self.given).await?;
        Harness::new(observer, sim, self.kinds, self.off, self.recover_each_time, given).await
    }
}

/// Encodes a given event as its entity would have stored it.
#[track_caller]
pub(crate) fn stored<E: EventSourced>(entity: &E, event: &E::Event) -> NewEvent {
    let (schema, tags) = (event.schema(), entity.tags(event));
    match event.encode() {
        Ok(payload) => NewEvent { tags, ..NewEvent::new(schema.name, schema.version, payload) },
        Err(error) => panic!("failed to encode a given event: {error}"),
    }
}

/// Writes the given events and snapshots to the stores.
struct Writer<'a, E: EventSourced> {
    to: &'a Observer<E>,
    epoch: Term,
    seq: Seq,
}

impl<E: EventSourced> Writer<'_, E> {
    /// Returns the sequence number of the last event.
    async fn store(to: &Observer<E>, given: Vec<Given>) -> Result<Seq, String> {
        let claimed = to.stores.journal.claim(ShardId(0)).await;
        let epoch = claimed.map_err(|error| error.to_string())?;
        let mut writer = Writer { to, epoch, seq: Seq::ZERO };
        for given in given {
            match given {
                Given::Event(event) => writer.append(vec![event]).await?,
                Given::Snapshot { revision, version, image } => {
                    writer.reach(revision).await?;
                    writer.save(revision, version, image).await?;
                }
            }
        }
        Ok(writer.seq)
    }

    async fn append(&mut self, events: Vec<NewEvent>) -> Result<(), String> {
        let batch = AppendBatch {
            entity: self.to.id.clone(),
            epoch: self.epoch,
            expected_seq: self.seq,
            timestamp: self.to.env.clock.now(),
            request: None,
            events,
        };
        let appended = self.to.stores.journal.append(batch).await;
        self.seq =
            appended.map_err(|error| format!("failed to store a given event: {error}"))?.last_seq;
        Ok(())
    }

    /// Advances an entity without events to `revision`, as if its events had been deleted.
    async fn reach(&mut self, revision: Seq) -> Result<(), String> {
        if revision <= self.seq {
            return Ok(());
        }
        if self.seq > Seq::ZERO {
            return Err(format!(
                "the given snapshot is at revision {revision}, but only {} events are given \
                 before it.\nGive either all events up to the snapshot or none.",
                self.seq
            ));
        }
        while self.seq < revision {
            let left = usize::try_from(revision.0 - self.seq.0).unwrap_or(usize::MAX);
            self.append(vec![NewEvent::new("deleted", 1, Bytes::new()); left.min(BATCH)]).await?;
        }
        let deleted = self.to.stores.journal.delete_to(&self.to.id, revision, self.epoch).await;
        deleted.map_err(|error| error.to_string())
    }

    async fn save(&self, seq: Seq, schema_version: u16, state: Bytes) -> Result<(), String> {
        let (entity, timestamp) = (self.to.id.clone(), self.to.env.clock.now());
        let snapshot = Snapshot { entity, seq, timestamp, schema_version, state };
        let saved = self.to.stores.snapshots.save(vec![snapshot], Retention::All).await;
        saved.map(drop).map_err(|error| format!("failed to store the given snapshot: {error}"))
    }
}

impl<E: EventSourced> EntityTestKit<E> {
    /// Starts a test kit for a new entity without events.
    ///
    /// # Panics
    ///
    /// See [`EntityTestKitBuilder::start`].
    #[track_caller]
    pub fn new(entity: E) -> Self {
        Self::builder(entity).start()
    }

    /// Returns a builder, for giving the entity initial events or a snapshot, or for changing the
    /// kit's settings.
    pub fn builder(entity: E) -> EntityTestKitBuilder<E> {
        EntityTestKitBuilder::new(entity)
    }
}
