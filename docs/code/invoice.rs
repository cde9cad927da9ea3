use duractor::activity::{ActivitySettings, Attempt, Finished};
use duractor::prelude::*;

#[derive(Event)]
enum InvoiceEvent {
    Issued,
    Paid { receipt: String },
    Failed { reason: String },
}

#[derive(Command)]
#[command(reply = ())]
struct Issue(u64);

// The activity's input, and the type of its reply.
#[derive(Command)]
#[command(reply = String)]
struct Charge(u64);

struct Invoice;

impl EventSourced for Invoice {
    const KIND: &'static str = "invoice";
    type State = bool;
    type Event = InvoiceEvent;
    type Commands = (Issue, Finished<Charge>);

    fn apply(is_issued: &mut bool, _: &InvoiceEvent) {
        *is_issued = true;
    }
}

impl Handle<Issue> for Invoice {
    fn handle(&self, is_issued: &bool, Issue(cents): Issue, _: &Context) -> Effect<Self, ()> {
        match is_issued {
            true => Effect::reply(()),
            false => Self::persist(InvoiceEvent::Issued).call(Charge(cents)).no_reply(),
        }
    }
}

impl Handle<Finished<Charge>> for Invoice {
    fn handle(&self, _: &bool, charge: Finished<Charge>, _: &Context) -> Effect<Self, ()> {
        let event = match charge.result {
            Ok(receipt) => InvoiceEvent::Paid { receipt },
            Err(failure) => InvoiceEvent::Failed { reason: failure.to_string() },
        };
        Self::persist(event).no_reply()
    }
}

fn with_invoices(node: NodeBuilder) -> NodeBuilder {
    let charge = async |Charge(cents), attempt: Attempt| {
        // `charge_card` is your payment provider's client. Its errors are retried.
        Ok(charge_card(attempt.idempotency_key(), cents).await?)
    };
    node.register(Invoice).activity(ActivitySettings::default(), charge)
}
