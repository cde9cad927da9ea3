// The rest of the example in workflows.md, and its simulation test.
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use duractor::{
    activity::{ActivitySettings, Attempt},
    prelude::*,
};

/// A payment service: the amount of each idempotency key.
#[derive(Clone, Default)]
struct Bank(Arc<Mutex<BTreeMap<String, i64>>>);

impl Bank {
    fn book(&self, attempt: &Attempt, cents: i64) -> String {
        self.0.lock().unwrap().insert(attempt.idempotency_key().to_owned(), cents);
        cents.to_string()
    }
}

fn app(node: NodeBuilder, world: &duractor_testkit::sim::World, bank: &Bank) -> NodeBuilder {
    let (charges, refunds) = (bank.clone(), bank.clone());
    let charge = move |Charge { cents }, attempt| {
        std::future::ready(Ok(charges.book(&attempt, cents as i64)))
    };
    let refund = move |Refund { receipt }, attempt| {
        refunds.book(&attempt, -receipt.parse::<i64>().unwrap());
        std::future::ready(Ok(()))
    };
    node.workflow::<Checkout>()
        .activity(ActivitySettings::default(), world.mock(charge))
        .activity(ActivitySettings::default(), world.mock(refund))
}
