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

#[derive(Command)]
#[command(reply = ())]
pub struct Charge {
    cents: u64,
}

pub struct Order;

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = OrderState;
    type Event = Placed;
    type Commands = (Charge,);
    fn apply(order: &mut OrderState, _: &Placed) {
        order.number += 1;
    }
}

#[derive(Event)]
pub struct Moved {
    cents: u64,
}

pub struct Wallet;

impl EventSourced for Wallet {
    const KIND: &'static str = "wallet";
    type State = u64;
    type Event = Moved;
    type Commands = (Charge,);
    fn apply(cents: &mut u64, moved: &Moved) {
        *cents += moved.cents;
    }
}

impl Handle<Charge> for Wallet {
    fn handle(&self, _: &u64, Charge { cents }: Charge, _: &Context) -> Effect<Self, ()> {
        Self::persist(Moved { cents }).no_reply()
    }
}

impl Handle<Charge> for Order {
    fn handle(&self, _: &OrderState, _: Charge, _: &Context) -> Effect<Self, ()> {
        Effect::reply(())
    }
}
