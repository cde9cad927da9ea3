//! Customer accounts. A checkout reserves money here, and later captures or releases it.

#![allow(missing_docs, reason = "field and variant names are self-explanatory")]

use std::collections::BTreeMap;

use duractor::prelude::*;
use serde::{Deserialize, Serialize};

use crate::domain::IN_MEMORY;

/// Events of an account.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub enum AccountEvent {
    #[event(name = "deposited")]
    Deposited { cents: u64 },
    #[event(name = "reserved")]
    Reserved { order: String, cents: u64 },
    #[event(name = "captured")]
    Captured { order: String },
    #[event(name = "released")]
    Released { order: String },
}

/// A customer's balance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub free_cents: u64,
    /// Reserved amounts by order. They cannot be used until they are captured or released.
    pub reserved: BTreeMap<String, u64>,
    pub spent_cents: u64,
    /// Number of orders paid.
    pub orders_paid: u64,
}

/// Deposits money.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = Result<Account, Declined>, name = "deposit")]
#[serde(deny_unknown_fields)]
pub struct Deposit {
    pub cents: u64,
}

/// Reserves money for an order.
#[derive(Debug, Clone, Command)]
#[command(reply = Result<(), Declined>, name = "reserve")]
pub struct Reserve {
    pub order: String,
    pub cents: u64,
}

/// Transfers the reserved money to the shop after the order has shipped.
#[derive(Debug, Clone, Command)]
#[command(reply = Result<(), Declined>, name = "capture")]
pub struct Capture {
    pub order: String,
}

/// Frees the reserved money after the order has failed.
#[derive(Debug, Clone, Command)]
#[command(reply = Result<(), Declined>, name = "release")]
pub struct Release {
    pub order: String,
}

#[derive(Debug, Clone, Command)]
#[command(reply = Account, name = "look")]
pub struct LookAt;

/// Reason why an account rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Declined {
    #[error("insufficient funds: {free_cents} cents available")]
    TooLittle { free_cents: u64 },
    #[error("the deposit would overflow the account's total")]
    TooMuch,
    #[error("nothing is reserved for order {order}")]
    NotReserved { order: String },
    #[error("money is already reserved for order {order}")]
    Reserved { order: String },
}

/// The account entity kind, keyed by customer.
pub struct Accounts;

impl EventSourced for Accounts {
    const KIND: &'static str = "account";
    type State = Account;
    type Event = AccountEvent;
    type Commands = (Deposit, Reserve, Capture, Release, LookAt);

    fn apply(account: &mut Account, event: &AccountEvent) {
        match event {
            AccountEvent::Deposited { cents } => account.free_cents += cents,
            AccountEvent::Reserved { order, cents } => {
                account.free_cents = account.free_cents.saturating_sub(*cents);
                account.reserved.insert(order.clone(), *cents);
            }
            AccountEvent::Captured { order } => {
                account.spent_cents += account.reserved.remove(order).unwrap_or_default();
                account.orders_paid += 1;
            }
            AccountEvent::Released { order } => {
                account.free_cents += account.reserved.remove(order).unwrap_or_default();
            }
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(100).active_limit(IN_MEMORY)
    }
}

type AccountEffect = Effect<Accounts, Result<(), Declined>>;

/// Persists `event` if money is reserved for `order`, and rejects the command otherwise.
fn reserved(account: &Account, order: String, event: fn(String) -> AccountEvent) -> AccountEffect {
    match account.reserved.contains_key(&order) {
        true => Accounts::persist(event(order)).reply_with(Ok(())),
        false => Effect::reply(Err(Declined::NotReserved { order })),
    }
}

impl Handle<Deposit> for Accounts {
    fn handle(
        &self,
        account: &Account,
        Deposit { cents }: Deposit,
        _: &Context,
    ) -> Effect<Self, Result<Account, Declined>> {
        let all = account.spent_cents.saturating_add(account.reserved.values().sum());
        if all.checked_add(account.free_cents).and_then(|all| all.checked_add(cents)).is_none() {
            return Effect::reply(Err(Declined::TooMuch));
        }
        Self::persist(AccountEvent::Deposited { cents }).reply(|account| Ok(account.clone()))
    }
}

impl Handle<Reserve> for Accounts {
    fn handle(
        &self,
        account: &Account,
        Reserve { order, cents }: Reserve,
        _: &Context,
    ) -> AccountEffect {
        if account.reserved.contains_key(&order) {
            return Effect::reply(Err(Declined::Reserved { order }));
        }
        if account.free_cents < cents {
            return Effect::reply(Err(Declined::TooLittle { free_cents: account.free_cents }));
        }
        Self::persist(AccountEvent::Reserved { order, cents }).reply_with(Ok(()))
    }
}

impl Handle<Capture> for Accounts {
    fn handle(&self, account: &Account, Capture { order }: Capture, _: &Context) -> AccountEffect {
        reserved(account, order, |order| AccountEvent::Captured { order })
    }
}

impl Handle<Release> for Accounts {
    fn handle(&self, account: &Account, Release { order }: Release, _: &Context) -> AccountEffect {
        reserved(account, order, |order| AccountEvent::Released { order })
    }
}

impl Handle<LookAt> for Accounts {
    fn handle(&self, account: &Account, _: LookAt, _: &Context) -> Effect<Self, Account> {
        Effect::reply(account.clone())
    }
}
