//! The entity of the transfer workload. It records every transfer that it took part in and is never
//! overdrawn.

use crate::scenarios::prelude::*;

/// A purse's initial balance.
const INITIAL_BALANCE: i64 = 40;

/// A transfer changed the purse's balance.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub struct Shifted {
    /// The transfer's number.
    pub transfer: u64,
    /// The amount added, negative for a withdrawal.
    pub by: i64,
}

/// Applies a purse's part of a transfer. Vetoes the transaction if the balance is insufficient.
#[derive(Debug, Clone, Command)]
#[command(reply = Result<i64, i64>)]
pub struct Shift {
    /// The transfer's number.
    pub transfer: u64,
    /// The amount to add, negative for a withdrawal.
    pub by: i64,
}

/// Replies with the net change from the initial balance.
#[derive(Debug, Clone, Command)]
#[command(reply = i64)]
pub struct Weigh;

/// Replies with all transfers, in order.
#[derive(Debug, Clone, Command)]
#[command(reply = Vec<(u64, i64)>)]
pub struct Listing;

/// The purse entity.
pub struct Purse {
    /// The settings of all purses.
    pub settings: EntitySettings,
}

/// A purse's state: all its transfers, in order.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Shifts(Vec<(u64, i64)>);

impl Shifts {
    fn change(&self) -> i64 {
        self.0.iter().map(|(_, by)| by).sum()
    }
}

impl EventSourced for Purse {
    const KIND: &'static str = "purse";
    type State = Shifts;
    type Event = Shifted;
    type Commands = (Shift, Weigh, Listing);

    fn apply(state: &mut Shifts, event: &Shifted) {
        state.0.push((event.transfer, event.by));
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }
}

impl Handle<Shift> for Purse {
    fn handle(&self, state: &Shifts, shift: Shift, _: &Context) -> Effect<Self, Result<i64, i64>> {
        let Shift { transfer, by } = shift;
        let change = state.change();
        if INITIAL_BALANCE + change + by < 0 {
            return Effect::veto(Err(change));
        }
        Self::persist(Shifted { transfer, by }).reply(|state| Ok(state.change()))
    }
}

impl Handle<Weigh> for Purse {
    fn handle(&self, state: &Shifts, _: Weigh, _: &Context) -> Effect<Self, i64> {
        Effect::reply(state.change())
    }
}

impl Handle<Listing> for Purse {
    fn handle(&self, state: &Shifts, _: Listing, _: &Context) -> Effect<Self, Vec<(u64, i64)>> {
        Effect::reply(state.0.clone())
    }
}
