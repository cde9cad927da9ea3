//! A saga over three entity kinds: an order is charged and shipped, and refunded if it cannot be
//! shipped.

use super::*;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    New,
    Charging,
    Shipping,
    Done,
    Refunding,
    Refused(String),
}

/// The saga's process manager, with one entity per order.
pub struct Order;

#[derive(Event)]
pub enum OrderEvent {
    Placed { wallet: String, cents: u64 },
    Paid,
    Shipped,
    NotShipped { why: String },
    Refunded,
    Refused { why: String },
}

#[derive(Default, Serialize, Deserialize)]
pub struct OrderState {
    pub stage: Stage,
    wallet: String,
    cents: u64,
    why: String,
}

commands! {
    pub struct Place { pub wallet: String, pub cents: u64 } -> ();
    pub struct Look {} -> Stage;
}

outcomes! {
    pub struct Charged(Outcome<Charge>) -> ();
    pub struct Shipped(Outcome<Ship>) -> ();
    pub struct Refunded(Outcome<Refund>) -> ();
}

impl EventSourced for Order {
    const KIND: &'static str = "order";
    type State = OrderState;
    type Event = OrderEvent;
    type Commands = (Place, Look, Charged, Shipped, Refunded);

    fn apply(state: &mut OrderState, event: &OrderEvent) {
        state.stage = match event {
            OrderEvent::Placed { wallet, cents } => {
                (state.wallet, state.cents) = (wallet.clone(), *cents);
                Stage::Charging
            }
            OrderEvent::Paid => Stage::Shipping,
            OrderEvent::Shipped => Stage::Done,
            OrderEvent::NotShipped { why: reason } => {
                state.why.clone_from(reason);
                Stage::Refunding
            }
            OrderEvent::Refunded => Stage::Refused(state.why.clone()),
            OrderEvent::Refused { why: reason } => Stage::Refused(reason.clone()),
        };
    }
}

handler!(Order, Place, |_, place, cx| {
    let Place { wallet, cents } = place;
    let charge = Charge { order: cx.key().to_owned(), cents };
    Self::persist(OrderEvent::Placed { wallet: wallet.clone(), cents })
        .deliver_then::<Wallet, Charge, Charged>(wallet, charge)
        .no_reply()
});

handler!(Order, Charged, |_, charged, cx| {
    match charged.0.reply() {
        Ok(Ok(_)) => Self::persist(OrderEvent::Paid)
            .deliver_then::<Depot, Ship, Shipped>("main", Ship { order: cx.key().to_owned() })
            .no_reply(),
        Ok(Err(reason)) => Self::persist(OrderEvent::Refused { why: reason }).no_reply(),
        Err(error) => Self::persist(OrderEvent::Refused { why: error.to_string() }).no_reply(),
    }
});

handler!(Order, Shipped, |state, shipped, _| {
    let reason = match shipped.0.reply() {
        Ok(Ok(())) => return Self::persist(OrderEvent::Shipped).no_reply(),
        Ok(Err(reason)) => reason,
        Err(error) => error.to_string(),
    };
    let refund = Refund { cents: state.cents };
    Self::persist(OrderEvent::NotShipped { why: reason })
        .deliver_then::<Wallet, Refund, Refunded>(&state.wallet, refund)
        .no_reply()
});

handler!(Order, Refunded, |_, _, _| Self::persist(OrderEvent::Refunded).no_reply());
handler!(Order, Look, |state, _, _| Effect::reply(state.stage.clone()));

/// A wallet that holds a balance.
#[derive(Default)]
pub struct Wallet;

#[derive(Event)]
pub enum WalletEvent {
    Changed { by: i64 },
}

commands! {
    pub struct Charge { pub order: String, pub cents: u64 } -> Result<i64, String>;
    pub struct Refund { pub cents: u64 } -> ();
    /// Returns the balance and the number of changes to it.
    pub struct Count {} -> (i64, u64);
}

impl EventSourced for Wallet {
    const KIND: &'static str = "wallet";
    type State = (i64, u64);
    type Event = WalletEvent;
    type Commands = (Charge, Refund, Count);

    fn apply(state: &mut (i64, u64), event: &WalletEvent) {
        let WalletEvent::Changed { by } = event;
        state.0 += by;
        state.1 += 1;
    }

    /// Disables request deduplication, because deliveries must not rely on it.
    fn settings(&self) -> EntitySettings {
        EntitySettings::default().dedup_count(0).delivery_attempts(3)
    }
}

handler!(Wallet, Charge, |state, charge, _| {
    let by = -i64::try_from(charge.cents).unwrap_or(i64::MAX);
    if state.0 + by < 0 {
        return Effect::reply(Err(format!("{} is too little", state.0)));
    }
    Self::persist(WalletEvent::Changed { by }).reply(|state| Ok(state.0))
});

handler!(Wallet, Refund, |_, refund, _| {
    let by = i64::try_from(refund.cents).unwrap_or(i64::MAX);
    Self::persist(WalletEvent::Changed { by }).no_reply()
});

handler!(Wallet, Count, |state, _, _| Effect::reply(*state));

/// Ships every order except those whose key starts with `odd`.
#[derive(Default)]
pub struct Depot;

commands! {
    pub struct Ship { pub order: String } -> Result<(), String>;
}

#[derive(Event)]
pub struct Sent {
    order: String,
}

impl EventSourced for Depot {
    const KIND: &'static str = "depot";
    type State = Vec<String>;
    type Event = Sent;
    type Commands = (Ship,);

    fn apply(state: &mut Vec<String>, event: &Sent) {
        state.push(event.order.clone());
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().idle_timeout(secs(1))
    }
}

handler!(Depot, Ship, |_, ship, _| {
    if ship.order.starts_with("odd") {
        return Effect::reply(Err("it does not fit".to_owned()));
    }
    Self::persist(Sent { order: ship.order }).reply_with(Ok(()))
});
