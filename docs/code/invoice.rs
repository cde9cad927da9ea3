use duractor::activity::{ActivityError, ActivitySettings, Attempt, Finished, with_state};
use duractor::prelude::*;

#[derive(Event)]
enum InvoiceEvent {
    Issued,
    Paid { receipt: String },
    Failed { reason: String },
}

// The activity's input, and the type of its reply.
#[derive(Command)]
#[command(reply = String)]
struct Charge(u64);

struct Invoice;

#[entity(kind = "invoice")]
impl Invoice {
    fn apply(is_issued: &mut bool, _: &InvoiceEvent) {
        *is_issued = true;
    }

    #[command]
    fn issue(is_issued: &bool, cents: u64) -> Effect<Self, ()> {
        match is_issued {
            true => Effect::reply(()),
            false => Self::persist(InvoiceEvent::Issued).call(Charge(cents)).no_reply(),
        }
    }

    #[handle]
    fn charged(charge: Finished<Charge>) -> Effect<Self, ()> {
        let event = match charge.result {
            Ok(receipt) => InvoiceEvent::Paid { receipt },
            Err(failure) => InvoiceEvent::Failed { reason: failure.to_string() },
        };
        Self::persist(event).no_reply()
    }
}

// `Payments` is your payment provider's client. Its errors are retried.
async fn charge(api: Payments, charge: Charge, attempt: Attempt) -> Result<String, ActivityError> {
    Ok(api.charge(attempt.idempotency_key(), charge.0).await?)
}

fn with_invoices(node: NodeBuilder, payments: Payments) -> NodeBuilder {
    node.register(Invoice).activity(ActivitySettings::default(), with_state(payments, charge))
}
