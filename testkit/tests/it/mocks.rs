//! Faults of mocked activities, in the entity test kit and in a simulated cluster.

use duractor::activity::{ActivityError, ActivitySettings, Attempt, Finished};
use duractor_testkit::entity::AttemptFault;

use crate::common::*;

commands! {
    struct Charge -> ();
    struct Pay -> ();
    struct IsPaid -> bool;
}

#[derive(Event)]
struct Paid;

struct Order;

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = bool;
    type Event = Paid;
    type Commands = (Pay, IsPaid, Finished<Charge>);

    fn apply(is_paid: &mut bool, _: &Paid) {
        *is_paid = true;
    }
}

handler!(Order, Pay, |_, _, _| Effect::reply(()).call(Charge));
handler!(Order, IsPaid, |is_paid, _, _| Effect::reply(*is_paid));
handler!(Order, Finished<Charge>, |_, _, _| Self::persist(Paid).no_reply());

/// A payment service, with the order and the key of each charge.
#[derive(Clone, Default)]
struct Bank(Arc<Mutex<Vec<(String, String)>>>);

impl Bank {
    async fn charge(self, attempt: Attempt, uses_key: bool) -> Result<(), ActivityError> {
        let charge = (attempt.entity().key().to_owned(), attempt.idempotency_key().to_owned());
        let mut charges = self.0.lock().unwrap();
        if !uses_key || !charges.contains(&charge) {
            charges.push(charge);
        }
        Ok(())
    }

    fn charges(&self, order: &str) -> usize {
        self.0.lock().unwrap().iter().filter(|(of, _)| of == order).count()
    }
}

#[test]
fn kit_injects_each_fault_into_the_next_attempts() {
    use AttemptFault::{LostReply, Refused, Repeated};
    for (fault, at_once, in_all) in [(Refused, 0, 1), (LostReply, 1, 3), (Repeated, 2, 2)] {
        let bank = Bank::default();
        let called = bank.clone();
        let charge = move |_: Charge, attempt| called.clone().charge(attempt, false);
        let kit = EntityTestKit::builder(Order).activity(ActivitySettings::default(), charge);
        let mut kit = kit.start();
        kit.fail_next_attempts::<Charge>(2, fault);
        assert_eq!((*kit.run(Pay).state(), bank.charges("test")), (fault == Repeated, at_once));
        assert_eq!((*kit.advance(secs(10)).state(), bank.charges("test")), (true, in_all));
        assert_eq!(BTreeSet::from_iter(&*bank.0.lock().unwrap()).len(), 1, "there is one key");
        let unknown = failure_message(|| kit.fail_next_attempts::<Pay>(1, fault));
        assert_mentions(&unknown, &["no activity \"Pay\""]);
    }
}

const ORDERS: usize = 20;

fn shop(uses_key: bool) -> Sim {
    let app = move |node: NodeBuilder, world: &World| {
        let bank = world.shared("bank", Bank::default);
        let charge = move |_: Charge, attempt| bank.clone().charge(attempt, uses_key);
        node.register(Order).activity(ActivitySettings::default(), world.mock(charge))
    };
    Sim::new(app).nodes(1).shards(1).invariant("one charge each", |world: World| async move {
        for key in (0..ORDERS).map(|key| key.to_string()) {
            let is_paid = world.ask::<Order, _>(&key, IsPaid).await.unwrap();
            let charges = world.shared("bank", Bank::default).charges(&key);
            if (is_paid, charges) != (true, 1) {
                return Err(format!("order/{key} has {charges} charges"));
            }
        }
        Ok(())
    })
}

async fn pay(world: World) {
    for key in 0..ORDERS {
        world.ask::<Order, _>(key.to_string(), Pay).await.unwrap();
    }
    world.advance(secs(2)).await;
}

#[test]
fn idempotent_mock_passes_under_every_fault() {
    let runs = [0, 1, 2].map(|seed| shop(true).run(seed, pay));
    runs.iter().for_each(|run| run.passed());
    let faults = BTreeSet::from_iter(runs.iter().flat_map(|run| run.faults.keys().copied()));
    assert_eq!(faults, ["attempt_refused", "attempt_repeated", "attempt_reply_lost"].into());
    assert_eq!(runs[0], shop(true).run(0, pay));
}

#[test]
fn mock_that_ignores_the_key_is_caught_and_the_report_shows_why() {
    let report = failure_message(|| shop(false).seeds(3).threads(1).test("shop", pay));
    println!("{report}");
    let (_, order) = report.split_once("violation: one charge each: ").unwrap();
    let order = order.split(' ').next().unwrap();
    assert_mentions(
        &report,
        &[&format!("{order}: Pay sim-0"), &format!("{order}: Charge attempt 1")],
    );
    assert!(report.contains("ran twice") || report.contains("its reply was lost"), "{report}");
    let is_other = |line: &str| line.contains("  order/") && !line.contains(&format!("{order}: "));
    assert!(!report.contains("IsPaid") && !report.lines().any(is_other), "{report}");
}

#[test]
fn trace_has_only_the_first_poll_of_a_condition() {
    let outcome = shop(true).run(0, async |world: World| {
        let is_paid = async || world.ask::<Order, _>("1", IsPaid).await.unwrap();
        world.until("it is paid", secs(1), is_paid).await;
    });
    assert_violation(&outcome, "waiting until it is paid");
    assert_eq!(outcome.trace.iter().filter(|line| line.contains("IsPaid")).count(), 1);
}
