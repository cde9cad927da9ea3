//! Two workflows that take most sorts of step. The tests of `duractor-cli` and of the dashboard
//! include this file too.

use std::time::Duration;

use duractor::{
    EntityRef,
    activity::{ActivityError, ActivitySettings, Attempt},
    prelude::*,
    workflow::{Cancel, Flow, Progress, Run, Signal, Start, StepError, Workflow},
};
use serde::{Deserialize, Serialize};

#[derive(Command)]
#[command(reply = ())]
pub(crate) struct Usage {
    pub(crate) cents: u64,
}

/// An activity that succeeds at the third attempt.
#[derive(Command)]
#[command(reply = String)]
pub(crate) struct Charge {
    customer: String,
    cents: u64,
}

/// An activity that rejects every call.
#[derive(Command)]
#[command(reply = ())]
pub(crate) struct SendFarewell {
    to: String,
}

#[derive(Event)]
struct Booked(u64);

struct Ledger;

#[entity(kind = "ledger")]
impl Ledger {
    fn apply(total: &mut u64, Booked(cents): &Booked) {
        *total += cents;
    }

    #[command]
    fn book(cents: u64) -> Effect<Self, u64> {
        Self::persist(Booked(cents)).reply(|total| *total)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Totals {
    gross: u64,
    tax: u64,
}

/// A workflow that adds the tax, and panics if there is nothing to tax.
#[derive(Command)]
#[command(reply = Totals)]
pub(crate) struct Invoice {
    pub(crate) net: u64,
}

impl Workflow for Invoice {
    const KIND: &'static str = "invoice";
    type Activities = ();
    type Signals = ();

    async fn run(self, _: Flow) -> Totals {
        assert!(self.net > 0, "the secret invoice is empty");
        Totals { gross: self.net + self.net / 5, tax: self.net / 5 }
    }
}

/// A workflow that bills each usage, and returns the number of invoices when it is cancelled.
#[derive(Command)]
#[command(reply = Result<u32, StepError>)]
pub(crate) struct Subscription {
    pub(crate) customer: String,
    pub(crate) invoices: u32,
}

impl Workflow for Subscription {
    const KIND: &'static str = "subscription";
    type Activities = (Charge, SendFarewell);
    type Signals = (Usage,);

    async fn run(self, flow: Flow) -> Result<u32, StepError> {
        let Self { customer, invoices } = self;
        let Ok(usage) = flow.signal_within::<Usage>(Duration::from_secs(30 * 86_400)).await else {
            let _ = flow.call(SendFarewell { to: customer }).await;
            return Ok(invoices);
        };
        let invoices = invoices + 1;
        let key = format!("{}-{invoices}", flow.key());
        let cents = flow.child(&key, Invoice { net: usage.cents }).await?.gross;
        flow.call(Charge { customer: customer.clone(), cents }).await?;
        flow.ask::<Ledger, _>("revenue", Book { cents }).await?;
        flow.set_progress::<Self>(&invoices);
        flow.continue_as_new(Self { customer, invoices }).await
    }
}

impl Progress for Subscription {
    type Value = u32;
}

pub(crate) fn register(builder: NodeBuilder) -> NodeBuilder {
    let delay = Duration::from_millis(20);
    let settings = || ActivitySettings::default().backoff(delay, delay);
    let charge = |charge: Charge, attempt: Attempt| async move {
        match attempt.number() {
            ..3 => Err(ActivityError::retry(format!("the bank of {} is busy", charge.customer))),
            _ => Ok("ch_3Nk8".to_owned()),
        }
    };
    let farewell = |mail: SendFarewell, _: Attempt| async move {
        Err(ActivityError::reject(format!("{} has no mailbox", mail.to)))
    };
    let builder = builder.register(Ledger).workflow::<Invoice>().workflow::<Subscription>();
    builder.activity(settings(), charge).activity(settings(), farewell)
}

/// Starts a subscription, has it bill once, and cancels it.
pub(crate) async fn bill_and_cancel(run: &EntityRef<Run<Subscription>>, customer: &str) {
    let whole = async {
        run.ask(Start(Subscription { customer: customer.to_owned(), invoices: 0 })).await.unwrap();
        run.ask(Signal(Usage { cents: 4_000 })).await.unwrap();
        while run.progress().await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        run.ask(Cancel).await.unwrap();
        assert_eq!(run.result().await.unwrap(), Ok(1));
    };
    tokio::time::timeout(Duration::from_secs(60), whole).await.unwrap();
}
