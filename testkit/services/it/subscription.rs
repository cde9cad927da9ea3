//! The subscription of the workflow guide under random faults. It bills each accepted signal exactly
//! once, and its stored size stays bounded.

use std::{collections::BTreeMap, sync::Arc};

use duractor::{
    EntityId,
    activity::{ActivitySettings, Attempt},
    inspect::EntityInfo,
};
use duractor_snapshot::Criteria;
use duractor_testkit::sim::{Check, Fault, Nemesis, Sim, SimEntity, World, sim_test};
use futures_util::future::join_all;
use tokio::sync::Mutex;

use crate::common::secs;

include!("../../../docs/code/subscription.rs");

const CUSTOMER: &str = "alice";
/// The virtual time within which the cluster must make progress despite the faults.
const PATIENCE: Duration = secs(120);
/// The most that a subscription with a few signals per month may store, at any age.
const MAX_EVENTS: u64 = 60;
const MAX_SNAPSHOT_BYTES: usize = 1_500;
/// In addition, the run counts its inputs for their idempotency keys, and begins again after this many.
const COUNTED_INPUTS: usize = 1_000;
const BYTES_PER_INPUT: usize = 11;
/// The run takes its snapshots less often as they grow.
const INPUTS_PER_EVENT: usize = 8;

/// The cents of each idempotency key. Charges wait while a test holds the lock.
type Bank = Arc<Mutex<BTreeMap<String, u64>>>;

fn app(node: NodeBuilder, world: &World) -> NodeBuilder {
    let bank = world.shared("bank", Bank::default);
    let charge = move |Charge(customer, cents), attempt: Attempt| {
        let bank = bank.clone();
        async move {
            let earlier = bank.lock().await.insert(attempt.idempotency_key().to_owned(), cents);
            assert_eq!((&*customer, earlier.unwrap_or(cents)), (CUSTOMER, cents));
            Ok(())
        }
    };
    let node = node.workflow::<Subscription>().workflow::<Invoice>();
    node.activity(ActivitySettings::default(), world.mock(charge))
}

/// The replies cannot be compared with the journal, because the run deletes its events.
fn sim() -> Sim {
    Sim::new(app).nodes(3).shards(2).without(Check::Linearizable).ends_within(secs(86_400))
}

struct Customer {
    world: World,
    run: SimEntity<Run<Subscription>>,
    bank: Bank,
    first_due: Timestamp,
    /// The sum of the accepted signals. Their amounts are random, so two errors do not cancel out.
    owed: u64,
}

impl Customer {
    async fn subscribe(world: World) -> Self {
        let faults = [Fault::Crash, Fault::Restart, Fault::Partition, Fault::Freeze, Fault::Skew];
        world.nemesis(Nemesis::of(faults).every(secs(2)).at_most(usize::MAX));
        let run = world.entity(CUSTOMER).retry_timeout(PATIENCE);
        // Each jump of a month passes one due time, however skewed the clocks are.
        let first_due = world.now().plus(MONTH / 2);
        assert!(run.ask(Start(Subscription(first_due, 0))).await.unwrap());
        Self { bank: world.shared("bank", Bank::default), world, run, first_due, owed: 0 }
    }

    /// Sends signals at once, and returns whether all were accepted.
    async fn consume(&mut self, signals: usize) -> bool {
        let mut rng = self.world.rng();
        let amounts: Vec<_> = (0..signals).map(|_| 1 + rng.below(1 << 32)).collect();
        let replies = join_all(amounts.iter().map(|it| self.run.ask(Signal(Usage(*it))))).await;
        let replies: Vec<_> = replies.into_iter().map(Result::unwrap).collect();
        self.owed += amounts.iter().zip(&replies).filter(|it| *it.1).map(|it| it.0).sum::<u64>();
        !replies.contains(&false)
    }

    /// Lets a month end, and sends signals while its invoice is being paid.
    async fn end_month(&mut self) {
        let (owed, invoices) = (self.owed, self.bank.lock().await.len());
        self.world.advance_wall_clock(MONTH);
        assert!(self.consume(1).await && self.consume(1).await);
        let is_paid = async || self.bank.lock().await.len() > invoices;
        self.world.until("the invoice is paid", PATIENCE, is_paid).await;
        let bank = self.bank.lock().await;
        assert_eq!(bank.len(), invoices + 1);
        assert!((owed..=self.owed).contains(&bank.values().sum()));
    }

    async fn cancel(mut self) {
        // The run cannot end while the bank is locked, so it accepts signals after the cancellation.
        let locked = self.bank.clone().lock_owned().await;
        assert!(self.run.ask(Cancel).await.unwrap() && self.consume(2).await);
        drop(locked);
        // These race with the end of the run.
        for _ in 0..5 {
            self.consume(1).await;
        }
        let finished = Some(WorkflowStatus::Finished(Ok(())));
        let has_ended = async || self.run.ask(Status::default()).await.ok() == finished;
        self.world.until("the subscription ends", PATIENCE, has_ended).await;
        assert!(!self.consume(1).await);
        assert_eq!(self.bank.lock().await.values().sum::<u64>(), self.owed);
    }

    async fn inspect(&self, id: &EntityId) -> EntityInfo {
        let mut info = None;
        let is_read = async || {
            let Some(node) = (1..=3).find_map(|node| self.world.node(node)) else { return false };
            let read = tokio::time::timeout(secs(2), node.inspect().entity(id)).await;
            info = read.ok().and_then(Result::ok).flatten();
            info.is_some()
        };
        self.world.until("the entity is read", PATIENCE, is_read).await;
        info.unwrap()
    }

    async fn check_size(&self) {
        let id = EntityId::new(Subscription::KIND, CUSTOMER).unwrap();
        let info = self.inspect(&id).await;
        let mut bytes = 0;
        for node in (1..=3).filter_map(|node| self.world.node(node)) {
            let snapshot = node.snapshots().load(&id, Criteria::ALL).await;
            bytes = bytes.max(snapshot.ok().flatten().map_or(0, |it| it.state.len()));
        }
        let events = info.revision.0 - info.deleted_to.0;
        let counted = self.bank.lock().await.len() % COUNTED_INPUTS;
        let most = MAX_EVENTS + (counted / INPUTS_PER_EVENT) as u64;
        assert!(events <= most, "{events} events are stored");
        let most = MAX_SNAPSHOT_BYTES + BYTES_PER_INPUT * counted;
        assert!((1..=most).contains(&bytes), "the snapshot has {bytes} bytes");
    }
}

async fn bill_for(years: u32, world: World) {
    let mut customer = Customer::subscribe(world).await;
    for _ in 0..years {
        for _ in 0..12 {
            customer.end_month().await;
        }
        customer.check_size().await;
    }
    let first = format!("{CUSTOMER}-{}", customer.first_due.0);
    assert!(customer.inspect(&EntityId::new(Invoice::KIND, &first).unwrap()).await.is_deleted);
    customer.cancel().await;
}

#[sim_test(sim = sim(), seeds = 1)]
async fn each_signal_of_a_year_is_billed_once(world: World) {
    bill_for(1, world).await;
}

#[test]
fn subscription_takes_at_most_60_lines() {
    assert!(include_str!("../../../docs/code/subscription.rs").lines().count() <= 60);
}

mod slow {
    use super::*;

    #[sim_test(sim = sim(), seeds = 1)]
    #[ignore = "slow; .ci/full runs it"]
    async fn each_signal_of_a_century_is_billed_once(world: World) {
        bill_for(100, world).await;
    }

    #[sim_test(sim = sim(), seeds = 1)]
    #[ignore = "slow; .ci/full runs it"]
    async fn month_may_have_more_signals_than_a_history(world: World) {
        let mut customer = Customer::subscribe(world).await;
        for _ in 0..51 {
            assert!(customer.consume(100).await);
        }
        assert!(customer.bank.lock().await.is_empty());
        customer.end_month().await;
        customer.cancel().await;
    }
}
