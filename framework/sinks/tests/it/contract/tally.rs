//! The entity that the tests project.

use duractor::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Event)]
pub(crate) struct Added {
    pub(crate) amount: i64,
}

/// A tally's state, and its row in a read model. A lost or repeated event changes both fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) events: i64,
    pub(crate) sum: i64,
}

#[derive(Command)]
#[command(reply = Totals)]
pub(crate) struct Add(pub(crate) i64);

#[derive(Command)]
#[command(reply = ())]
pub(crate) struct Remove;

pub(crate) struct Tally;

impl EventSourced for Tally {
    const KIND: &'static str = "tally";
    type State = Totals;
    type Event = Added;
    type Commands = (Add, Remove);

    fn apply(totals: &mut Totals, added: &Added) {
        totals.events += 1;
        totals.sum += added.amount;
    }
}

impl Handle<Add> for Tally {
    fn handle(&self, _: &Totals, Add(amount): Add, _: &Context) -> Effect<Self, Totals> {
        Self::persist(Added { amount }).reply(|totals| *totals)
    }
}

impl Handle<Remove> for Tally {
    fn handle(&self, _: &Totals, _: Remove, _: &Context) -> Effect<Self, ()> {
        Effect::reply(()).delete()
    }
}
