//! The order entity: its events, commands and rules.
//!
//! Everything here is pure: nothing waits, reads a clock or depends on HTTP. This lets the
//! framework replay the events in every recovery, and lets tests call any of it directly.

#![allow(missing_docs, reason = "field and variant names are self-explanatory")]

use std::fmt;

use duractor::{
    activity::{ActivityFailure, Finished},
    prelude::*,
};
use serde::{Deserialize, Serialize};

use crate::payment::Charge;

/// Maximum number of lines in an order.
pub const MAX_LINES: usize = 100;
/// Maximum quantity of one article in an order.
pub const MAX_QUANTITY: u32 = 10_000;
/// Maximum unit price, in cents: one million currency units.
pub const MAX_UNIT_CENTS: u64 = 100_000_000;
/// Maximum length of a customer name, SKU, tracking number or reason, in bytes.
pub const MAX_TEXT_BYTES: usize = 100;
/// Maximum number of entities of one kind in memory on a node.
///
/// Any request activates its order, even if the order does not exist, and each takes 12 KB. With
/// this limit, requests for random IDs use 120 MB instead of exhausting memory.
pub const IN_MEMORY: usize = 10_000;

// Events: what happened. They are stored, so every later release must be able to read them.

/// Events of an order.
///
/// `Event` defines how they are stored: by name, version and fields, regardless of their order
/// here. `Serialize` is unrelated to storage; it defines the JSON form of the order's history.
#[derive(Debug, Clone, PartialEq, Eq, Event, Serialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum OrderEvent {
    #[event(name = "placed")]
    Placed { customer: String },
    #[event(name = "line-added")]
    LineAdded { sku: String, quantity: u32, unit_cents: u64 },
    #[event(name = "line-removed")]
    LineRemoved { sku: String },
    #[event(name = "paid")]
    Paid { amount_cents: u64 },
    #[event(name = "shipped")]
    Shipped { tracking: String },
    #[event(name = "cancelled")]
    Cancelled { reason: String },
    #[event(name = "charge-started")]
    ChargeStarted,
    #[event(name = "card-declined")]
    CardDeclined,
}

use OrderEvent::{
    Cancelled, CardDeclined, ChargeStarted, LineAdded, LineRemoved, Paid, Placed, Shipped,
};

// State: the result of applying the events. It is stored only in snapshots, which can be rebuilt.

/// An order that was placed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub customer: String,
    pub status: Status,
    pub lines: Vec<Line>,
}

/// Status of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    Open,
    Paid,
    Shipped,
    Cancelled,
    /// A card is being charged. Replies store this enum by position, so add variants last.
    Paying,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Status::Open => "open",
            Status::Paid => "paid",
            Status::Shipped => "shipped",
            Status::Cancelled => "cancelled",
            Status::Paying => "paying",
        })
    }
}

/// An order line: an article, its quantity and its unit price.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    pub sku: String,
    pub quantity: u32,
    pub unit_cents: u64,
}

impl Order {
    /// Returns the total price in cents. The limits above keep it far from overflowing.
    #[must_use]
    pub fn total_cents(&self) -> u64 {
        self.lines.iter().map(|line| u64::from(line.quantity) * line.unit_cents).sum()
    }

    fn line(&self, sku: &str) -> Option<&Line> {
        self.lines.iter().find(|line| line.sku == sku)
    }
}

// Commands: requests to an order. `Deserialize` lets each also serve as a JSON request body.

/// Reply to a command: the resulting order, or the reason for the rejection.
///
/// A rejection by the order's own rules is an ordinary reply. Framework errors (busy, shutting
/// down, a full disk) are returned separately, as `AskError`.
pub type OrderReply = Result<Order, Refused>;

/// Places the order.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = OrderReply)]
#[serde(deny_unknown_fields)]
pub struct Place {
    pub customer: String,
    #[serde(default)]
    pub lines: Vec<Line>,
}

/// Adds a line. If the article is already in the order, the quantities add up.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = OrderReply)]
#[serde(transparent)]
pub struct AddLine {
    pub line: Line,
}

/// Removes an article from the order.
#[derive(Debug, Clone, Command)]
#[command(reply = OrderReply)]
pub struct RemoveLine {
    pub sku: String,
}

/// Records that the whole order was paid by other means than a card. The amount guards against the
/// order having changed meanwhile.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = OrderReply)]
#[serde(deny_unknown_fields)]
pub struct Pay {
    pub amount_cents: u64,
}

/// Starts to charge a card for the whole order, which cannot change until the charge has ended.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = OrderReply)]
#[serde(deny_unknown_fields)]
pub struct PayByCard {
    pub card: String,
    pub amount_cents: u64,
}

/// Marks a paid order as shipped.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = OrderReply)]
#[serde(deny_unknown_fields)]
pub struct Ship {
    pub tracking: String,
}

/// Cancels an order that has not shipped.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = OrderReply)]
#[serde(deny_unknown_fields)]
pub struct Cancel {
    pub reason: String,
}

/// Returns the current order.
#[derive(Debug, Clone, Command)]
#[command(reply = OrderReply)]
pub struct Read;

/// Reason why an order rejects a command. The command has had no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    #[error("there is no such order")]
    NoSuchOrder,
    #[error("the order has already been placed")]
    AlreadyPlaced,
    #[error("the order is {0}, so this operation is not allowed")]
    WrongStatus(Status),
    #[error("the order has no line for {sku:?}")]
    NoSuchLine { sku: String },
    #[error("the order has no lines")]
    Empty,
    #[error(
        "{sku:?} is already in the order at {unit_cents} cents, and an article can have only one \
         price"
    )]
    OtherPrice { sku: String, unit_cents: u64 },
    #[error("the order costs {total_cents} cents and must be paid in full")]
    WrongAmount { total_cents: u64 },
    #[error("{field}: {problem}")]
    Invalid { field: String, problem: String },
}

// Rules: the events that a command produces, or the reason for rejecting it.

type Decision = Result<Vec<OrderEvent>, Refused>;

impl Place {
    fn decide(self, order: &Option<Order>) -> Decision {
        if order.is_some() {
            return Err(Refused::AlreadyPlaced);
        }
        check_text("customer", &self.customer)?;
        // Apply the lines to a draft order, because they must also be consistent with each other.
        let mut draft = Some(Order::new(self.customer.clone()));
        let mut events = vec![Placed { customer: self.customer }];
        for line in self.lines {
            for added in find(&draft)?.add(line)? {
                Orders::apply(&mut draft, &added);
                events.push(added);
            }
        }
        Ok(events)
    }
}

impl Order {
    fn new(customer: String) -> Self {
        Self { customer, status: Status::Open, lines: Vec::new() }
    }

    fn add(&self, Line { sku, quantity, unit_cents }: Line) -> Decision {
        self.check_status(&[Status::Open])?;
        check_text("sku", &sku)?;
        let before = self.line(&sku);
        let remaining = MAX_QUANTITY - before.map_or(0, |line| line.quantity);
        check_range("quantity", quantity.into(), 1..=remaining.into())?;
        check_range("unit_cents", unit_cents, 0..=MAX_UNIT_CENTS)?;
        match before {
            Some(line) if line.unit_cents != unit_cents => {
                Err(Refused::OtherPrice { sku, unit_cents: line.unit_cents })
            }
            None if self.lines.len() >= MAX_LINES => {
                Err(invalid("lines", format!("at most {MAX_LINES} are allowed")))
            }
            _ => Ok(vec![LineAdded { sku, quantity, unit_cents }]),
        }
    }

    fn remove(&self, sku: String) -> Decision {
        self.check_status(&[Status::Open])?;
        match self.line(&sku) {
            Some(_) => Ok(vec![LineRemoved { sku }]),
            None => Err(Refused::NoSuchLine { sku }),
        }
    }

    fn check_payment(&self, amount_cents: u64) -> Result<(), Refused> {
        self.check_status(&[Status::Open])?;
        if self.lines.is_empty() {
            return Err(Refused::Empty);
        }
        match self.total_cents() {
            total if total == amount_cents => Ok(()),
            total_cents => Err(Refused::WrongAmount { total_cents }),
        }
    }

    fn ship(&self, tracking: String) -> Decision {
        self.check_status(&[Status::Paid])?;
        check_text("tracking", &tracking)?;
        Ok(vec![Shipped { tracking }])
    }

    fn cancel(&self, reason: String) -> Decision {
        self.check_status(&[Status::Open, Status::Paid])?;
        check_text("reason", &reason)?;
        Ok(vec![Cancelled { reason }])
    }

    fn check_status(&self, allowed: &[Status]) -> Result<(), Refused> {
        if allowed.contains(&self.status) { Ok(()) } else { Err(Refused::WrongStatus(self.status)) }
    }
}

fn find(order: &Option<Order>) -> Result<&Order, Refused> {
    order.as_ref().ok_or(Refused::NoSuchOrder)
}

pub(crate) fn check_text(field: &str, text: &str) -> Result<(), Refused> {
    if text.trim().is_empty() {
        return Err(invalid(field, "must not be empty"));
    }
    if text.len() > MAX_TEXT_BYTES {
        return Err(invalid(field, format!("at most {MAX_TEXT_BYTES} bytes are allowed")));
    }
    if text.chars().any(char::is_control) {
        return Err(invalid(field, "must not contain control characters"));
    }
    Ok(())
}

fn check_range(
    field: &str,
    value: u64,
    allowed: std::ops::RangeInclusive<u64>,
) -> Result<(), Refused> {
    if allowed.contains(&value) {
        return Ok(());
    }
    let (least, most) = allowed.into_inner();
    if most < least {
        return Err(invalid(field, "this line already has the maximum quantity"));
    }
    Err(invalid(field, format!("must be between {least} and {most}")))
}

fn invalid(field: &str, problem: impl Into<String>) -> Refused {
    Refused::Invalid { field: field.to_owned(), problem: problem.into() }
}

// The entity: ties events, state and commands together.

/// The order entity kind. Use `node.entity::<Orders>(id)` to get one order.
pub struct Orders;

impl EventSourced for Orders {
    const KIND: &'static str = "order";
    /// `None` until the order is placed: every entity starts from the default state.
    type State = Option<Order>;
    type Event = OrderEvent;
    type Commands =
        (Place, AddLine, RemoveLine, Pay, PayByCard, Finished<Charge>, Ship, Cancel, Read);

    /// Applies an event without validating it, because the event has already happened.
    fn apply(state: &mut Option<Order>, event: &OrderEvent) {
        if let Placed { customer } = event {
            *state = Some(Order::new(customer.clone()));
            return;
        }
        let Some(order) = state else { return };
        match event {
            Placed { .. } => {}
            LineAdded { sku, quantity, unit_cents } => {
                match order.lines.iter_mut().find(|line| line.sku == *sku) {
                    Some(line) => line.quantity += quantity,
                    None => {
                        let quantity = *quantity;
                        let unit_cents = *unit_cents;
                        order.lines.push(Line { sku: sku.clone(), quantity, unit_cents });
                    }
                }
            }
            LineRemoved { sku } => order.lines.retain(|line| line.sku != *sku),
            Paid { .. } => order.status = Status::Paid,
            Shipped { .. } => order.status = Status::Shipped,
            Cancelled { .. } => order.status = Status::Cancelled,
            ChargeStarted => order.status = Status::Paying,
            CardDeclined => order.status = Status::Open,
        }
    }

    /// A long order recovers from its latest snapshot and the events after it. Remembered requests
    /// are stored with their replies, which are whole orders, so only a few are kept.
    fn settings(&self) -> EntitySettings {
        let settings = EntitySettings::default().snapshot_every(50).active_limit(IN_MEMORY);
        // Orders hold personal data, so erasing one must also make it unreadable in backups.
        settings.dedup_count(100).entity_keys(true)
    }
}

type OrderEffect = Effect<Orders, OrderReply>;

/// Converts a decision to an effect. Its events are written atomically, and the reply is the
/// resulting order. The caller receives the reply once the events are on disk.
fn effect(decision: Decision) -> OrderEffect {
    match decision {
        Ok(events) => Orders::persist_all(events).reply(|order| find(order).cloned()),
        Err(rejection) => Effect::reply(Err(rejection)),
    }
}

// One handler per command: each takes the state and the command, and returns an effect.

impl Handle<Place> for Orders {
    fn handle(&self, order: &Option<Order>, command: Place, _: &Context) -> OrderEffect {
        effect(command.decide(order))
    }
}

impl Handle<AddLine> for Orders {
    fn handle(&self, order: &Option<Order>, command: AddLine, _: &Context) -> OrderEffect {
        effect(find(order).and_then(|order| order.add(command.line)))
    }
}

impl Handle<RemoveLine> for Orders {
    fn handle(&self, order: &Option<Order>, command: RemoveLine, _: &Context) -> OrderEffect {
        effect(find(order).and_then(|order| order.remove(command.sku)))
    }
}

impl Handle<Pay> for Orders {
    fn handle(&self, order: &Option<Order>, Pay { amount_cents }: Pay, _: &Context) -> OrderEffect {
        let checked = find(order).and_then(|order| order.check_payment(amount_cents));
        effect(checked.map(|()| vec![Paid { amount_cents }]))
    }
}

impl Handle<PayByCard> for Orders {
    fn handle(&self, order: &Option<Order>, command: PayByCard, _: &Context) -> OrderEffect {
        let PayByCard { card, amount_cents } = command;
        let checked = find(order).and_then(|order| order.check_payment(amount_cents));
        match checked.and_then(|()| check_text("card", &card)) {
            Ok(()) => effect(Ok(vec![ChargeStarted])).call(Charge { card, amount_cents }),
            Err(rejection) => effect(Err(rejection)),
        }
    }
}

impl Handle<Finished<Charge>> for Orders {
    fn handle(&self, _: &Option<Order>, charge: Finished<Charge>, _: &Context) -> Effect<Self, ()> {
        Self::persist(match charge.result {
            Ok(()) => Paid { amount_cents: charge.input.amount_cents },
            Err(ActivityFailure::Rejected(_)) => CardDeclined,
            // The card may have been charged, so the order must not be paid again.
            Err(_) => Cancelled { reason: "the outcome of the card payment is unknown".to_owned() },
        })
        .no_reply()
    }
}

impl Handle<Ship> for Orders {
    fn handle(&self, order: &Option<Order>, command: Ship, _: &Context) -> OrderEffect {
        effect(find(order).and_then(|order| order.ship(command.tracking)))
    }
}

impl Handle<Cancel> for Orders {
    fn handle(&self, order: &Option<Order>, command: Cancel, _: &Context) -> OrderEffect {
        effect(find(order).and_then(|order| order.cancel(command.reason)))
    }
}

impl Handle<Read> for Orders {
    fn handle(&self, order: &Option<Order>, _: Read, _: &Context) -> OrderEffect {
        Effect::reply(find(order).cloned())
    }
}
