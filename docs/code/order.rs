// Shared code for the examples in messages.md and sagas.md.
use duractor::{Outcome, prelude::*};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct OrderState {
    number: u64,
}

#[derive(Event)]
pub enum OrderEvent {
    Placed { cents: u64 },
    Paid,
    Rejected { reason: String },
}

use OrderEvent::{Paid, Placed, Rejected};

pub struct Order;

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = OrderState;
    type Event = OrderEvent;
    type Commands = (Shipped,);
    fn apply(order: &mut OrderState, _: &OrderEvent) {
        order.number += 1;
    }
}

#[derive(Event)]
pub struct Moved {
    cents: u64,
}

/// Accepts every command.
pub struct Wallet;

impl EventSourced for Wallet {
    const KIND: &'static str = "wallet";
    type State = u64;
    type Event = Moved;
    type Commands = (Charge, Ship);
    fn apply(cents: &mut u64, moved: &Moved) {
        *cents += moved.cents;
    }
}

pub type Depot = Wallet;

macro_rules! steps {
    ($($step:ident { $field:ident } -> $outcome:ident;)*) => {$(
        #[derive(Command)]
        #[command(reply = Result<(), String>)]
        pub struct $step {
            $field: u64,
        }

        #[derive(Command)]
        #[command(reply = ())]
        pub struct $outcome(pub Outcome<$step>);

        impl From<Outcome<$step>> for $outcome {
            fn from(outcome: Outcome<$step>) -> Self {
                Self(outcome)
            }
        }

        impl Handle<$step> for Wallet {
            fn handle(&self, _: &u64, step: $step, _: &Context) -> Effect<Self, Result<(), String>> {
                Self::persist(Moved { cents: step.$field }).reply_with(Ok(()))
            }
        }
    )*};
}

steps! {
    Charge { cents } -> Charged;
    Ship { order } -> Shipped;
}

impl Handle<Shipped> for Order {
    fn handle(&self, _: &OrderState, _: Shipped, _: &Context) -> Effect<Self, ()> {
        Effect::reply(())
    }
}

pub fn ship(_: &Context) -> Ship {
    Ship { order: 17 }
}
