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

#[derive(Command)]
#[command(reply = Result<(), Taken>)]
pub struct Hold {
    pub by: String,
}

/// A business rejection is a reply, not an error.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Taken {
    pub by: String,
}

#[derive(Command)]
#[command(reply = Option<String>)]
pub struct Holder;

/// Holds anything that all seats share, such as configuration or API clients. Often empty.
pub struct Seats;

impl EventSourced for Seats {
    const KIND: &'static str = "seat";
    type State = Seat;
    type Event = SeatEvent;
    type Commands = (Hold, Holder);

    fn apply(seat: &mut Seat, event: &SeatEvent) {
        match event {
            SeatEvent::Held { by } => seat.holder = Some(by.clone()),
            SeatEvent::Released => seat.holder = None,
        }
    }
}

impl Handle<Hold> for Seats {
    fn handle(&self, seat: &Seat, hold: Hold, _: &Context) -> Effect<Self, Result<(), Taken>> {
        match &seat.holder {
            Some(by) => Effect::reply(Err(Taken { by: by.clone() })),
            None => Self::persist(SeatEvent::Held { by: hold.by }).reply_with(Ok(())),
        }
    }
}

impl Handle<Holder> for Seats {
    fn handle(&self, seat: &Seat, _: Holder, _: &Context) -> Effect<Self, Option<String>> {
        Effect::reply(seat.holder.clone())
    }
}
