// The entity of the example in read-models.md.
use std::time::Duration;

use duractor::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Event)]
enum OrderEvent {
    Placed { customer: String, cents: i64 },
    Paid,
}

use OrderEvent::{Paid, Placed};

#[derive(Command)]
#[command(reply = ())]
struct Place {
    customer: String,
    cents: i64,
}

#[derive(Command)]
#[command(reply = ())]
struct Pay;

struct Order;

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = bool;
    type Event = OrderEvent;
    type Commands = (Place, Pay);

    fn apply(is_open: &mut bool, event: &OrderEvent) {
        *is_open = matches!(event, Placed { .. });
    }
}

impl Handle<Place> for Order {
    fn handle(&self, _: &bool, Place { customer, cents }: Place, _: &Context) -> Effect<Self, ()> {
        Self::persist(Placed { customer, cents }).reply(|_| ())
    }
}

impl Handle<Pay> for Order {
    fn handle(&self, _: &bool, _: Pay, _: &Context) -> Effect<Self, ()> {
        Self::persist(Paid).reply(|_| ())
    }
}
