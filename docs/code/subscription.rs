use duractor::{Timestamp, prelude::*, workflow::*};
use futures_util::future::{Either::Left, select};
use std::{iter, time::Duration};

const MONTH: Duration = Duration::from_secs(30 * 86_400);

#[derive(Command)]
#[command(reply = ())]
struct Usage(u64); // Cents.

#[derive(Command)]
#[command(reply = ())]
struct Charge(String, u64); // A customer, and cents.

#[derive(Command)]
#[command(reply = Result<(), StepError>)]
struct Invoice(String, u64);

impl Workflow for Invoice {
    const KIND: &'static str = "invoice";
    const RETENTION: Option<Duration> = Some(MONTH.saturating_mul(3));
    type Activities = (Charge,);
    type Signals = ();

    async fn run(self, flow: Flow) -> Result<(), StepError> {
        flow.call(Charge(self.0, self.1)).await
    }
}

#[derive(Command)]
#[command(reply = Result<(), StepError>)]
struct Subscription(Timestamp, u64); // When the next invoice is due, and its cents so far.

impl Workflow for Subscription {
    const KIND: &'static str = "subscription";
    type Activities = ();
    type Signals = (Usage,);

    async fn run(self, flow: Flow) -> Result<(), StepError> {
        let Self(due, mut cents) = self;
        let mut month = flow.sleep_until(due); // A cancellation ends it early.
        while let Left((Ok(Usage(more)), _)) = select(flow.signal(), &mut month).await {
            cents += more;
            if flow.is_history_long() {
                return flow.continue_as_new(Self(due, cents)).await;
            }
        }
        let key = format!("{}-{}", flow.key(), due.0);
        flow.shield(flow.child(&key, Invoice(flow.key(), cents))).await??; // Even if cancelled.
        // Usage that has arrived meanwhile goes on another invoice, even after a cancellation.
        match iter::from_fn(|| flow.try_signal()).map(|Usage(cents)| cents).sum() {
            0 if flow.is_cancelled() => Ok(()),
            cents => flow.continue_as_new(Self(due.plus(MONTH), cents)).await,
        }
    }

    fn settings() -> EntitySettings {
        EntitySettings::default().delete_events(true).senders(12) // Each invoice is a sender.
    }
}
