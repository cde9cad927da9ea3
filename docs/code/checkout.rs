// The rest of the example in workflows.md, and its simulation test.
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use duractor::{
    activity::{ActivityError, ActivitySettings, Attempt, with_state},
    prelude::*,
    workflow::WorkflowStatus,
};
use duractor_testkit::sim::{Nemesis, World, sim_test};

/// A payment service: the amount of each idempotency key.
#[derive(Clone, Default)]
struct Bank(Arc<Mutex<BTreeMap<String, i64>>>);

impl Bank {
    fn book(&self, attempt: &Attempt, cents: i64) -> String {
        self.0.lock().unwrap().insert(attempt.idempotency_key().to_owned(), cents);
        cents.to_string()
    }
}

async fn charge(bank: Bank, charge: Charge, attempt: Attempt) -> Result<String, ActivityError> {
    Ok(bank.book(&attempt, charge.cents as i64))
}

async fn refund(bank: Bank, refund: Refund, attempt: Attempt) -> Result<(), ActivityError> {
    bank.book(&attempt, -refund.receipt.parse::<i64>()?);
    Ok(())
}

fn app(node: NodeBuilder, world: &World) -> NodeBuilder {
    let bank = world.shared("bank", Bank::default);
    node.workflow::<Checkout>()
        .activity(ActivitySettings::default(), world.mock(with_state(bank.clone(), charge)))
        .activity(ActivitySettings::default(), world.mock(with_state(bank, refund)))
}

#[sim_test(app, nodes = 3, seeds = 3)]
async fn unshipped_orders_are_refunded(world: World) {
    world.nemesis(Nemesis::default().at_most(4));
    let [shipped, late] = ["shipped", "late"].map(|key| world.entity::<Run<Checkout>>(key));
    shipped.start(Checkout { cents: 500 }).await.unwrap();
    late.start(Checkout { cents: 70 }).await.unwrap();
    shipped.signal(Shipped { tracking: "1Z".into() }).await.unwrap();
    world.skip(Duration::from_secs(4 * 86_400)).await;
    for (run, output) in [(shipped, Ok("1Z".into())), (late, Err(StepError::TimedOut))] {
        let expected = WorkflowStatus::Finished(output);
        let has_ended = async || run.status().await.is_ok_and(|it| it == expected);
        world.until("the output", Duration::from_secs(60), has_ended).await;
    }
    let bank = world.shared("bank", Bank::default);
    let mut booked: Vec<_> = bank.0.lock().unwrap().values().copied().collect();
    booked.sort_unstable();
    assert_eq!(booked, [-70, 70, 500]);
}
