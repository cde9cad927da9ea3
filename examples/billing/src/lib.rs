//! A usage billing application. Read this file first.
//!
//! - An [`Account`] is an event-sourced entity. Accounts are sharded across the nodes.
//! - An [`Invoice`] is a workflow, which collects an account's debt with the activity [`Charge`].
//! - [`InvoiceNumbers`] is a singleton actor: the cluster runs one instance of it.
//!
//! None of this code handles crashes. `main.rs` runs it on three processes and kills them, and
//! `tests/it/main.rs` runs it in the simulator.

use duractor::{
    actor::{Accept, SingletonActor},
    prelude::*,
    workflow::{Flow, StepError, Workflow},
};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use serde::{Deserialize, Serialize};

/// Registers the application on a node. The caller adds the function that executes [`Charge`].
pub fn register(node: NodeBuilder) -> NodeBuilder {
    node.register(Account).workflow::<Invoice>().singleton_actor(|_| (InvoiceNumbers, ()))
}

/// A customer's account.
pub struct Account;

/// The state of an account, in cents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Totals {
    /// The cost of everything that the customer has used.
    pub used: u64,
    /// The part of `used` that is on invoices.
    pub billed: u64,
}

/// The events that are stored for an account, each with an amount in cents.
#[derive(Event)]
pub enum AccountEvent {
    /// The customer used the service.
    Used(u64),
    /// Usage was put on an invoice.
    Billed(u64),
}

#[entity(kind = "account")]
impl Account {
    fn apply(totals: &mut Totals, event: &AccountEvent) {
        match event {
            AccountEvent::Used(cents) => totals.used += cents,
            AccountEvent::Billed(cents) => totals.billed += cents,
        }
    }

    // After a crash, an account loads its newest snapshot and replays only the later events.
    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(20)
    }

    /// Records usage that costs this many cents, and replies with the cost of all usage so far.
    #[command(name = "Use")]
    pub fn record_usage(cents: u64) -> Effect<Self, u64> {
        // The reply is sent once the event is on the disks of two of the three nodes.
        Self::persist(AccountEvent::Used(cents)).reply(|totals| totals.used)
    }

    /// Marks all usage as billed, and replies with the amount that was not billed before.
    #[command]
    pub fn bill(totals: &Totals) -> Effect<Self, u64> {
        let cents = totals.used - totals.billed;
        Self::persist(AccountEvent::Billed(cents)).reply_with(cents)
    }

    /// Reads the account's state.
    #[command]
    pub fn get_totals(totals: &Totals) -> Totals {
        *totals
    }
}

/// The workflow that collects an account's unbilled usage. Its key is the invoice number, and its
/// output is the amount in cents.
#[derive(Command)]
#[command(reply = Result<u64, StepError>)]
pub struct Invoice {
    /// The key of the account.
    pub account: String,
}

/// The activity that charges a card at a payment provider. A crash can repeat the call, but always
/// with the same idempotency key, by which the provider recognizes it.
#[derive(Command)]
#[command(reply = ())]
pub struct Charge {
    /// The invoice number.
    pub invoice: String,
    /// The amount.
    pub cents: u64,
}

impl Workflow for Invoice {
    const KIND: &'static str = "invoice";
    type Activities = (Charge,);
    type Signals = ();

    // Each step's result is stored. If the node dies, another one continues at the same step.
    async fn run(self, flow: Flow) -> Result<u64, StepError> {
        // `Bill` is the struct that `#[entity]` generates for the method `bill`.
        let cents = flow.ask::<Account, _>(&self.account, Bill).await?;
        flow.call(Charge { invoice: flow.key(), cents }).await?;
        Ok(cents)
    }
}

/// An ordinary ractor actor that counts invoices in memory.
///
/// If its node dies, a new instance counts from 1 again. Each reply comes with the instance's
/// fencing token, which is higher for each instance, so each pair of token and count is unique.
pub struct InvoiceNumbers;

/// Asks for the next count. Any node can send this command.
#[derive(Command)]
#[command(reply = u64)]
pub struct NextNumber;

/// The actor's message.
pub struct Draw(RpcReplyPort<u64>);

impl ractor::Message for Draw {}

impl Actor for InvoiceNumbers {
    type Msg = Draw;
    type State = u64;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Draw>, (): ()) -> Result<u64, ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: ActorRef<Draw>,
        Draw(reply): Draw,
        count: &mut u64,
    ) -> Result<(), ActorProcessingErr> {
        *count += 1;
        // If the caller has given up, the number stays unused.
        let _ = reply.send(*count);
        Ok(())
    }
}

impl SingletonActor for InvoiceNumbers {
    const NAME: &'static str = "invoice-numbers";
    const ON_LEADER: bool = true;
    type Commands = (NextNumber,);
}

impl Accept<NextNumber> for InvoiceNumbers {
    fn message(_: NextNumber, reply: RpcReplyPort<u64>) -> Draw {
        Draw(reply)
    }
}
