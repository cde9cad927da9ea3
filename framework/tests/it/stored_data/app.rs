//! The application that wrote the fixture. Its stored names and fields must not change.

use std::{path::Path, sync::Arc, time::Duration};

use duractor::{
    BoxError, Chunk, DurableState, Env, Projection, Replace, RequestId, Singleton, Timestamp,
    cluster::ClusterComponents, config::Loader, entities::Metadata, prelude::*,
};
use duractor_journal::{env::Clock, transport::memory::MemoryNetwork};
use serde::{Deserialize, Serialize};
use tokio::{sync::mpsc, time::Instant};

use crate::cluster_world::Wire;

pub(super) const SHARDS: u16 = 2;
/// The smallest segment size, so that a few events are enough to seal a segment.
pub(super) const SEGMENT_BYTES: u64 = 16 << 10;
/// An upper bound for every wait. Only a failing test reaches it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

const HOUR_MS: u64 = 3_600_000;
/// The wall-clock time at which the writer starts.
pub(super) const WRITTEN_AT: Timestamp = Timestamp(1_700_000_000_000);
/// The wall-clock time at which the tests start. The stored request ids have not expired yet.
pub(super) const OPENED_AT: Timestamp = Timestamp(WRITTEN_AT.0 + 2 * HOUR_MS);
/// The due time of a reminder that fires as soon as the fixture is opened.
const OVERDUE_AT: Timestamp = Timestamp(WRITTEN_AT.0 + HOUR_MS);
/// The due time of a reminder that is still pending when the tests end.
pub(super) const FUTURE_AT: Timestamp = Timestamp(WRITTEN_AT.0 + 1_000 * HOUR_MS);

/// The account holds deposits of 1 to `DEPOSITS` cents.
pub(super) const DEPOSITS: u64 = 100;
/// The counter was incremented by one this many times.
pub(super) const INCREMENTS: u64 = 3;
/// The deposit that each reminder makes.
pub(super) const REMINDER_CENTS: u64 = 1_000_000;
/// The increment that the pending delivery carries.
pub(super) const DELIVERED_INCREMENT: u64 = 500;

/// Returns the request id of the `n`th deposit or increment.
pub(super) fn request_id(n: u64) -> RequestId {
    RequestId::new(&format!("request-{n}")).unwrap()
}

/// Returns the metadata with which a gateway binds a request id to a deposit of `cents`.
pub(super) fn digest(cents: u64) -> Metadata {
    Metadata::new().with_request_digest(&cents.to_le_bytes())
}

/// Something that the application did in the background.
#[derive(Debug)]
pub(super) enum Activity {
    /// The projection received a deposit.
    Projected { cents: u64, timestamp: Timestamp },
    /// The pending delivery was committed by its receiver.
    Delivered,
}

/// Whether the application is writing the fixture or reading it.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Write,
    Read,
}

/// The setup that all nodes of one run share.
pub(super) struct App {
    mode: Mode,
    pub(super) env: Env,
    pub(super) network: MemoryNetwork,
    activity: mpsc::UnboundedSender<Activity>,
}

impl App {
    pub(super) fn new(mode: Mode) -> (Self, mpsc::UnboundedReceiver<Activity>) {
        let origin = if mode == Mode::Write { WRITTEN_AT } else { OPENED_AT };
        let clock = Arc::new(ShiftedClock { origin, started: Instant::now() });
        let env = Env { clock, ..Env::production() };
        let (activity, receiver) = mpsc::unbounded_channel();
        (Self { mode, env, network: MemoryNetwork::new(), activity }, receiver)
    }

    /// Returns a builder for a node in `dir`, with the entities and the projection registered.
    pub(super) fn node(&self, dir: &Path) -> NodeBuilder {
        Node::builder(dir)
            .env(self.env.clone())
            .shards(SHARDS)
            // The writer's shutdown waits this long for the stashed delivery.
            .shutdown_timeout(Duration::from_secs(4))
            .register(Account)
            .register(Counter { mode: self.mode, activity: self.activity.clone() })
            .projection(Deposits(self.activity.clone()))
    }

    /// Returns the components of a cluster member that uses real files and an in-memory network.
    pub(super) fn member(&self, dir: &Path, number: u32) -> ClusterComponents {
        let address = format!("node-{number}.test:7400");
        let config = Loader::new()
            .set("node.number", number.to_string())
            .set("node.data_dir", dir.display().to_string())
            .set("net.listen", address.clone())
            .set("discovery.seeds", "node-1.test:7400")
            .set("cluster.shards", SHARDS.to_string())
            .set("cluster.hand_over_ms", "0")
            // Long enough that a busy test machine does not cause elections.
            .set("timing.election_min_ms", "1000")
            .set("timing.election_max_ms", "1500")
            .set("timing.peer_timeout_ms", "5000")
            .set("log.segment_bytes", SEGMENT_BYTES.to_string())
            .set("log.unsealed_segments", "1")
            .load()
            .unwrap();
        ClusterComponents::new(config, self.env.clone(), Wire::new(self.network.clone(), address))
    }
}

/// A wall clock that starts at a fixed time, so that nothing depends on the current date.
struct ShiftedClock {
    origin: Timestamp,
    started: Instant,
}

impl Clock for ShiftedClock {
    fn now(&self) -> Timestamp {
        self.origin.plus(self.started.elapsed())
    }
}

/// An event-sourced entity that keeps all its events.
pub(super) struct Account;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct AccountState {
    balance: u64,
    /// The number of events applied in memory. Snapshots do not include it.
    #[serde(skip)]
    applied: u64,
}

#[derive(Debug, PartialEq, Event)]
pub(super) struct Deposited {
    pub(super) cents: u64,
    memo: String,
}

impl Deposited {
    /// Returns a deposit with a long memo, which fills segments quickly.
    pub(super) fn new(cents: u64) -> Self {
        Self { cents, memo: format!("{cents:>600}") }
    }
}

/// Makes a deposit, and replies with the new balance.
#[derive(Command)]
#[command(reply = u64)]
pub(super) struct Deposit(pub(super) u64);

/// Sets two reminders, and starts a delivery to the counter `receiver`.
#[derive(Command)]
#[command(reply = ())]
pub(super) struct StartWork;

/// Replies with the number of events applied since the entity was loaded.
#[derive(Command)]
#[command(reply = u64)]
pub(super) struct CountApplied;

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = AccountState;
    type Event = Deposited;
    type Commands = (Deposit, StartWork, CountApplied);

    fn apply(state: &mut AccountState, event: &Deposited) {
        state.balance += event.cents;
        state.applied += 1;
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(40).ask_timeout(TIMEOUT)
    }
}

impl Handle<Deposit> for Account {
    fn handle(&self, _: &AccountState, Deposit(cents): Deposit, _: &Context) -> Effect<Self, u64> {
        Self::persist(Deposited::new(cents)).reply(|state| state.balance)
    }
}

impl Handle<StartWork> for Account {
    fn handle(&self, _: &AccountState, _: StartWork, _: &Context) -> Effect<Self, ()> {
        Effect::reply(())
            .remind_at("overdue", OVERDUE_AT, Deposit(REMINDER_CENTS))
            .remind_at("future", FUTURE_AT, Deposit(REMINDER_CENTS))
            .deliver::<Counter, _>("receiver", Increment(DELIVERED_INCREMENT))
    }
}

impl Handle<CountApplied> for Account {
    fn handle(&self, state: &AccountState, _: CountApplied, _: &Context) -> Effect<Self, u64> {
        Effect::reply(state.applied)
    }
}

/// A durable-state entity whose events are all deleted after the writer's last increment.
pub(super) struct Counter {
    mode: Mode,
    activity: mpsc::UnboundedSender<Activity>,
}

/// Increments the counter, and replies with the new value.
#[derive(Command)]
#[command(reply = u64)]
pub(super) struct Increment(pub(super) u64);

impl DurableState for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Commands = (Increment,);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().keep_snapshots(1).ask_timeout(TIMEOUT)
    }

    fn wants_snapshot(&self, value: &u64) -> bool {
        *value == INCREMENTS
    }
}

impl Handle<Increment> for Counter {
    fn handle(&self, value: &u64, Increment(by): Increment, _: &Context) -> Effect<Self, u64> {
        let effect = Self::replace(value + by).reply(|value| *value);
        if by != DELIVERED_INCREMENT {
            return effect;
        }
        if self.mode == Mode::Write {
            // The command is never unstashed, so the delivery stays pending in the fixture.
            return Effect::stash(Increment(by));
        }
        let activity = self.activity.clone();
        effect.then(move |_| async move { Ok(activity.send(Activity::Delivered)?) })
    }
}

/// A projection that reports every deposit, and relies on the stored cursor to resume.
struct Deposits(mpsc::UnboundedSender<Activity>);

impl Projection for Deposits {
    const NAME: &'static str = "deposits";
    type Entity = Account;

    async fn project(&self, chunk: Chunk<Deposited>, _: &Singleton) -> Result<(), BoxError> {
        for committed in chunk.events {
            let (cents, timestamp) = (committed.event.cents, committed.timestamp);
            self.0.send(Activity::Projected { cents, timestamp })?;
        }
        Ok(())
    }
}
