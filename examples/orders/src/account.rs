//! Customer accounts. A checkout reserves money here, and later captures or releases it.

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

#[entity(kind = "account")]
impl Accounts {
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

    #[handle]
    fn deposit(account: &Account, deposit: Deposit) -> Result<Effect<Self, Account>, Declined> {
        let Deposit { cents } = deposit;
        let all = account.spent_cents.saturating_add(account.reserved.values().sum());
        let total = all.checked_add(account.free_cents).and_then(|all| all.checked_add(cents));
        total.ok_or(Declined::TooMuch)?;
        Ok(Self::persist(AccountEvent::Deposited { cents }).reply(Account::clone))
    }

    /// Reserves money for an order.
    #[command(name = "reserve")]
    pub fn reserve(
        account: &Account,
        order: String,
        cents: u64,
    ) -> Result<Effect<Self, ()>, Declined> {
        if account.reserved.contains_key(&order) {
            return Err(Declined::Reserved { order });
        }
        if account.free_cents < cents {
            return Err(Declined::TooLittle { free_cents: account.free_cents });
        }
        Ok(Self::persist(AccountEvent::Reserved { order, cents }).no_reply())
    }

    /// Transfers the reserved money to the shop after the order has shipped.
    #[command(name = "capture")]
    pub fn capture(account: &Account, order: String) -> Result<Effect<Self, ()>, Declined> {
        match account.reserved.contains_key(&order) {
            true => Ok(Self::persist(AccountEvent::Captured { order }).no_reply()),
            false => Err(Declined::NotReserved { order }),
        }
    }

    /// Frees the reserved money after the order has failed.
    #[command(name = "release")]
    pub fn release(account: &Account, order: String) -> Result<Effect<Self, ()>, Declined> {
        match account.reserved.contains_key(&order) {
            true => Ok(Self::persist(AccountEvent::Released { order }).no_reply()),
            false => Err(Declined::NotReserved { order }),
        }
    }

    #[command(name = "look")]
    pub fn look_at(account: &Account) -> Account {
        account.clone()
    }
}
