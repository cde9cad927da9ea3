use duractor::prelude::*;
use serde::{Deserialize, Serialize};

/// A seat in a theatre.
#[derive(Default, Serialize, Deserialize)]
pub struct Seat {
    holder: Option<String>,
}

#[derive(Event, Debug, PartialEq)]
pub enum SeatEvent {
    Held { by: String },
    Released,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("the seat is held by {by}")]
pub struct Taken {
    pub by: String,
}

/// Holds anything that all seats share, such as configuration or API clients. Often empty.
pub struct Seats;

#[entity(kind = "seat")]
impl Seats {
    fn apply(seat: &mut Seat, event: &SeatEvent) {
        match event {
            SeatEvent::Held { by } => seat.holder = Some(by.clone()),
            SeatEvent::Released => seat.holder = None,
        }
    }

    #[command]
    pub fn hold(seat: &Seat, by: String) -> Result<Effect<Self, ()>, Taken> {
        match &seat.holder {
            Some(holder) => Err(Taken { by: holder.clone() }),
            None => Ok(Self::persist(SeatEvent::Held { by }).no_reply()),
        }
    }

    #[command]
    pub fn holder(seat: &Seat) -> Option<String> {
        seat.holder.clone()
    }
}
