// The entities of the first example in messages.md.
use duractor::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct OrderState {
    number: u64,
}

#[derive(Event)]
pub struct Placed {
    cents: u64,
}

pub struct Order;

#[derive(Event)]
pub struct Moved {
    cents: u64,
}

pub struct Wallet;

#[entity(kind = "wallet")]
impl Wallet {
    fn apply(cents: &mut u64, moved: &Moved) {
        *cents += moved.cents;
    }

    #[command]
    pub fn charge(cents: u64) -> Effect<Self, ()> {
        Self::persist(Moved { cents }).no_reply()
    }
}
