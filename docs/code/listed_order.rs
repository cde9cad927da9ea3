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

struct Order;

#[entity(kind = "order")]
impl Order {
    fn apply(is_open: &mut bool, event: &OrderEvent) {
        *is_open = matches!(event, Placed { .. });
    }

    #[command]
    fn place(customer: String, cents: i64) -> Effect<Self, ()> {
        Self::persist(Placed { customer, cents }).no_reply()
    }

    #[command]
    fn pay() -> Effect<Self, ()> {
        Self::persist(Paid).no_reply()
    }
}
