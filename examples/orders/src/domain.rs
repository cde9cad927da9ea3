//! The order entity: its events, commands and rules.
//!
//! Everything here is pure: nothing waits, reads a clock or depends on HTTP. This lets the
//! framework replay the events in every recovery, and lets tests call any of it directly.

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

use OrderEvent::*;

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
        f.write_str(&format!("{self:?}").to_lowercase())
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
}

// Commands that are also JSON request bodies. The entity's methods below define the others.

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

// The entity: how events change the state, and which events each command produces.

/// The order entity kind. Use `node.entity::<Orders>(id)` to get one order.
pub struct Orders;

#[entity(kind = "order")]
impl Orders {
    /// Applies an event without validating it, because the event has already happened. The state
    /// is `None` until the order is placed.
    fn apply(state: &mut Option<Order>, event: &OrderEvent) {
        if let Placed { customer } = event {
            *state =
                Some(Order { customer: customer.clone(), status: Status::Open, lines: vec![] });
            return;
        }
        let Some(order) = state else { return };
        match event {
            Placed { .. } => {}
            LineAdded { sku, quantity, unit_cents } => {
                match order.lines.iter_mut().find(|line| line.sku == *sku) {
                    Some(line) => line.quantity += quantity,
                    None => {
                        let (quantity, unit_cents) = (*quantity, *unit_cents);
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

    #[handle]
    fn place(order: &Option<Order>, command: Place) -> Result<Effect<Self, Order>, Refused> {
        if order.is_some() {
            return Err(Refused::AlreadyPlaced);
        }
        check_text("customer", &command.customer)?;
        // Apply the lines to a draft order, because they must also be consistent with each other.
        let (mut draft, mut events) = (None, vec![Placed { customer: command.customer }]);
        for line in command.lines {
            Self::apply(&mut draft, &events[events.len() - 1]);
            events.push(check_line(&draft, line)?);
        }
        Ok(persist(events))
    }

    #[handle]
    fn add_line(order: &Option<Order>, command: AddLine) -> Result<Effect<Self, Order>, Refused> {
        Ok(persist([check_line(order, command.line)?]))
    }

    /// Removes an article from the order.
    #[command]
    pub fn remove_line(order: &Option<Order>, sku: String) -> Result<Effect<Self, Order>, Refused> {
        match check_status(order, &[Status::Open])?.lines.iter().any(|line| line.sku == sku) {
            true => Ok(persist([LineRemoved { sku }])),
            false => Err(Refused::NoSuchLine { sku }),
        }
    }

    #[handle]
    fn pay(order: &Option<Order>, command: Pay) -> Result<Effect<Self, Order>, Refused> {
        check_payment(order, command.amount_cents)?;
        Ok(persist([Paid { amount_cents: command.amount_cents }]))
    }

    #[handle]
    fn charge(order: &Option<Order>, command: PayByCard) -> Result<Effect<Self, Order>, Refused> {
        let PayByCard { card, amount_cents } = command;
        check_payment(order, amount_cents)?;
        check_text("card", &card)?;
        Ok(persist([ChargeStarted]).call(Charge { card, amount_cents }))
    }

    #[handle]
    fn charged(charge: Finished<Charge>) -> Effect<Self, ()> {
        let event = match charge.result {
            Ok(()) => Paid { amount_cents: charge.input.amount_cents },
            Err(ActivityFailure::Rejected(_)) => CardDeclined,
            // The card may have been charged, so the order must not be paid again.
            Err(_) => Cancelled { reason: "the outcome of the card payment is unknown".to_owned() },
        };
        Self::persist(event).no_reply()
    }

    #[handle]
    fn ship(order: &Option<Order>, command: Ship) -> Result<Effect<Self, Order>, Refused> {
        check_status(order, &[Status::Paid])?;
        check_text("tracking", &command.tracking)?;
        Ok(persist([Shipped { tracking: command.tracking }]))
    }

    #[handle]
    fn cancel(order: &Option<Order>, command: Cancel) -> Result<Effect<Self, Order>, Refused> {
        check_status(order, &[Status::Open, Status::Paid])?;
        check_text("reason", &command.reason)?;
        Ok(persist([Cancelled { reason: command.reason }]))
    }

    /// Returns the current order.
    #[command]
    pub fn read(order: &Option<Order>) -> Result<Order, Refused> {
        order.clone().ok_or(Refused::NoSuchOrder)
    }
}

/// Writes events atomically. The caller receives the resulting order once they are on disk.
fn persist(events: impl Into<Vec<OrderEvent>>) -> Effect<Orders, Order> {
    Orders::persist_all(events.into()).reply(|order| order.clone().expect("the order is placed"))
}

/// Returns the order if it exists and has one of these statuses.
fn check_status<'a>(order: &'a Option<Order>, allowed: &[Status]) -> Result<&'a Order, Refused> {
    let order = order.as_ref().ok_or(Refused::NoSuchOrder)?;
    allowed.contains(&order.status).then_some(order).ok_or(Refused::WrongStatus(order.status))
}

/// Returns the event that adds a line to the order.
fn check_line(order: &Option<Order>, line: Line) -> Result<OrderEvent, Refused> {
    let lines = &check_status(order, &[Status::Open])?.lines;
    let Line { sku, quantity, unit_cents } = line;
    check_text("sku", &sku)?;
    let before = lines.iter().find(|line| line.sku == sku);
    let remaining = MAX_QUANTITY - before.map_or(0, |line| line.quantity);
    match before {
        _ if remaining == 0 => Err(invalid("quantity", "this line already has the maximum")),
        _ if !(1..=remaining).contains(&quantity) => {
            Err(invalid("quantity", format!("must be between 1 and {remaining}")))
        }
        _ if unit_cents > MAX_UNIT_CENTS => {
            Err(invalid("unit_cents", format!("must be between 0 and {MAX_UNIT_CENTS}")))
        }
        Some(line) if line.unit_cents != unit_cents => {
            Err(Refused::OtherPrice { sku, unit_cents: line.unit_cents })
        }
        None if lines.len() >= MAX_LINES => {
            Err(invalid("lines", format!("at most {MAX_LINES} are allowed")))
        }
        _ => Ok(LineAdded { sku, quantity, unit_cents }),
    }
}

fn check_payment(order: &Option<Order>, amount_cents: u64) -> Result<(), Refused> {
    let order = check_status(order, &[Status::Open])?;
    match order.total_cents() {
        _ if order.lines.is_empty() => Err(Refused::Empty),
        total if total == amount_cents => Ok(()),
        total_cents => Err(Refused::WrongAmount { total_cents }),
    }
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

fn invalid(field: &str, problem: impl Into<String>) -> Refused {
    Refused::Invalid { field: field.to_owned(), problem: problem.into() }
}
