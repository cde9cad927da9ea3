//! The manual's recipes, run in a named tenant.
#![allow(dead_code, unreachable_pub)]
#[rustfmt::skip]
mod checked_seat {
include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/code/checked_seat.rs"));
use duractor::SideEffectContext;
use std::time::Duration;

#[derive(Command)]
#[command(reply = ())]
struct Check;

#[derive(Command)]
#[command(reply = ())]
struct Checked {
    by: String,
    is_member: bool,
}

impl Handle<Check> for Seats {
    fn handle(&self, seat: &Seat, _: Check, _: &Context) -> Effect<Self, ()> {
        let Some(by) = seat.holder.clone() else { return Effect::reply(()) };
        Effect::nothing()
            .remind_after("check", Duration::from_secs(30), Check)
            .then(async move |cx: SideEffectContext| {
                let is_member = members::has(&by).await?;
                cx.entity::<Seats>(cx.key())?.ask(Checked { by, is_member }).await?;
                Ok(())
            })
            .no_reply()
    }
}

impl Handle<Checked> for Seats {
    fn handle(&self, seat: &Seat, checked: Checked, _: &Context) -> Effect<Self, ()> {
        if seat.holder.as_ref() != Some(&checked.by) {
            return Effect::reply(()); // The result is outdated or a duplicate.
        }
        let events = if checked.is_member { vec![] } else { vec![SeatEvent::Released] };
        Self::persist_all(events).cancel_reminder("check").no_reply()
    }
}

#[test]
fn runs() { main().unwrap(); }
}
#[rustfmt::skip]
mod saga {
include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/code/saga.rs"));
use duractor::DeliveryError;

impl Handle<Charged> for Order {
    fn handle(&self, order: &OrderState, charged: Charged, cx: &Context) -> Effect<Self, ()> {
        match charged.0.reply() {
            Ok(Ok(_)) => Self::persist(Paid).deliver_then::<Depot, Ship, Shipped>("main", ship(cx)).no_reply(),
            Ok(Err(reason)) => Self::persist(Rejected { reason }).no_reply(),
            // The charge was executed, so compensate for it.
            Err(DeliveryError::Unreadable(error)) => Self::persist(Rejected { reason: error.to_string() })
                .deliver::<Wallet, Refund>(charged.0.by().local_key(), Refund { order: order.number })
                .no_reply(),
            Err(abandoned) => Self::persist(Rejected { reason: abandoned.to_string() }).no_reply(),
        }
    }
}

#[test]
fn runs() { main().unwrap(); }
}
#[rustfmt::skip]
mod order {
include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/code/order.rs"));
fn main() {}
impl Order { fn place(wallet: &str, cents: u64) -> Effect<Self, u64> {
Self::persist(Placed { cents })
    .deliver::<Wallet, Charge>(wallet, Charge { cents })
    .reply(|order| order.number)
} }

#[test]
fn runs() { main(); }
}
