//! Prepaid wallets with a mistake: a charge can overdraw one. Find and correct such wallets with
//! `duractor sql` and `duractor send`.

use std::{ops::Range, time::Duration};

use duractor::{
    BoxError, RequestId,
    prelude::*,
    projection::ProjectionSpec,
    query::EventQuery,
    tenant::Tenant,
    workflow::{Flow, Progress, Run, RunCommands, StepError, Workflow},
};
use duractor_sinks::embedded::ReadModel;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

/// The number of tenants that [`populate`] uses.
pub const TENANTS: u64 = 200;

/// Registers the application on a node.
pub fn register(node: NodeBuilder) -> NodeBuilder {
    let sink = ReadModel::new().sink(|rows, event| match event {
        WalletEvent::Charged { cents } => rows.put(LastCharge { cents }),
        _ => Ok(()),
    });
    let query = EventQuery::of::<Wallet>();
    let spending = ProjectionSpec::new("spending", query, sink.table::<LastCharge>());
    node.register(Wallet).workflow::<Payout>().project(spending)
}

/// A customer's wallet.
pub struct Wallet;

/// The state of a wallet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Funds {
    /// The cents that are left.
    pub balance: i64,
    /// Whether corrections are rejected.
    pub frozen: bool,
}

/// The events of a wallet.
#[derive(Event)]
#[allow(missing_docs, reason = "the names say it all")]
pub enum WalletEvent {
    Deposited { cents: i64 },
    Charged { cents: i64 },
    Corrected { cents: i64, note: Option<String> },
    Frozen,
}

#[entity(kind = "wallet")]
impl Wallet {
    fn apply(funds: &mut Funds, event: &WalletEvent) {
        match event {
            WalletEvent::Deposited { cents } | WalletEvent::Corrected { cents, .. } => {
                funds.balance += cents;
            }
            WalletEvent::Charged { cents } => funds.balance -= cents,
            WalletEvent::Frozen => funds.frozen = true,
        }
    }

    /// Adds money, and replies with the balance.
    #[command]
    pub fn deposit(cents: i64) -> Effect<Self, i64> {
        Self::persist(WalletEvent::Deposited { cents }).reply(|funds| funds.balance)
    }

    /// Takes money without looking at the balance, which is the mistake.
    #[command]
    pub fn charge(cents: i64) -> Effect<Self, i64> {
        Self::persist(WalletEvent::Charged { cents }).reply(|funds| funds.balance)
    }

    /// Changes the balance by any amount. Only operators send this.
    #[command]
    pub fn correct(
        funds: &Funds,
        cents: i64,
        note: Option<String>,
    ) -> Effect<Self, Result<i64, String>> {
        if funds.frozen {
            return Effect::reply(Err("the wallet is frozen".to_owned()));
        }
        Self::persist(WalletEvent::Corrected { cents, note }).reply(|funds| Ok(funds.balance))
    }

    /// Makes the wallet reject corrections.
    #[command]
    pub fn freeze() -> Effect<Self, ()> {
        Self::persist(WalletEvent::Frozen).no_reply()
    }
}

/// The row of the read model `spending`.
#[derive(Serialize, Deserialize)]
struct LastCharge {
    cents: i64,
}

/// The workflow that pays out money from a wallet, if that is approved within 30 days.
#[derive(Command)]
#[command(reply = Result<i64, StepError>)]
pub struct Payout {
    /// The wallet's key.
    pub wallet: String,
    /// The amount.
    pub cents: i64,
}

/// The signal that approves a payout.
#[derive(Command)]
#[command(reply = ())]
pub struct Approve;

impl Workflow for Payout {
    const KIND: &'static str = "payout";
    type Activities = ();
    type Signals = (Approve,);

    async fn run(self, flow: Flow) -> Result<i64, StepError> {
        flow.set_progress::<Self>(&"awaiting approval".to_owned());
        flow.signal_within::<Approve>(Duration::from_secs(30 * 86_400)).await?;
        flow.set_progress::<Self>(&"approved".to_owned());
        flow.ask::<Wallet, _>(&self.wallet, Charge { cents: self.cents }).await
    }
}

impl Progress for Payout {
    type Value = String;
}

/// Creates the wallets with these numbers, spread over the tenants. One in 200 is overdrawn, and one
/// in 1,000 has a payout that waits. Calling it again changes nothing.
///
/// # Errors
///
/// Fails if the cluster is unavailable for a minute.
pub async fn populate(node: &Node, numbers: Range<u64>) -> Result<(), BoxError> {
    const PATIENCE: Duration = Duration::from_secs(60);
    let create = async |number: u64| -> Result<(), BoxError> {
        let (shop, serial) = (number % TENANTS, number / TENANTS);
        let (tenant, key) =
            (node.tenant(Tenant::new(&format!("shop-{shop}"))?), format!("w{serial}"));
        let wallet = tenant.entity::<Wallet>(&key)?;
        wallet.deposit(1_000).request_id(RequestId::new("deposit")?).timeout(PATIENCE).await?;
        let cents = (number % 900) as i64 + if shop == serial % TENANTS { 1_001 } else { 1 };
        wallet.charge(cents).request_id(RequestId::new("charge")?).timeout(PATIENCE).await?;
        if number % 1_000 == 7 {
            let run = tenant.entity::<Run<Payout>>(&format!("payout-{serial}"))?;
            let start = run.start(Payout { wallet: key, cents: 10 });
            start.with_generated_request_id().timeout(PATIENCE).await?;
        }
        Ok(())
    };
    stream::iter(numbers).map(create).buffer_unordered(256).try_collect().await
}
