//! Tests of the order's rules, run through the framework.

use duractor::{EntityRef, EventSourced, golden};
use orders::domain::{
    AddLine, Cancel, IN_MEMORY, Line, MAX_LINES, MAX_QUANTITY, MAX_UNIT_CENTS, Order, OrderEvent,
    Pay, Read, Refused, RemoveLine, Ship, Status,
};

use crate::prelude::*;

/// Starts a node in a directory, and returns it with its order.
async fn start(dir: &TempDir) -> (Node, EntityRef<Orders>) {
    let node = orders::kinds(Node::builder(dir.path())).start().await.unwrap();
    let order = node.entity("one").unwrap();
    (node, order)
}

fn line(sku: &str, quantity: u32, unit_cents: u64) -> Line {
    Line { sku: sku.into(), quantity, unit_cents }
}

fn place(lines: Vec<Line>) -> Place {
    Place { customer: "ada".into(), lines }
}

fn add(sku: &str, quantity: u32, unit_cents: u64) -> AddLine {
    AddLine { line: line(sku, quantity, unit_cents) }
}

fn field(result: Result<Order, Refused>) -> String {
    match result.unwrap_err() {
        Refused::Invalid { field, .. } => field,
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn order_lifecycle_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (node, order) = start(&dir).await;
    order.ask(place(vec![line("tea", 2, 500)])).await.unwrap().unwrap();
    order.ask(add("tea", 1, 500)).await.unwrap().unwrap();
    order.ask(add("pot", 1, 1999)).await.unwrap().unwrap();
    order.ask(RemoveLine { sku: "pot".into() }).await.unwrap().unwrap();
    let paid = order.ask(Pay { amount_cents: 1500 }).await.unwrap().unwrap();
    assert_eq!((paid.status, paid.total_cents()), (Status::Paid, 1500));
    let shipped = order.ask(Ship { tracking: "p-1".into() }).await.unwrap().unwrap();

    node.shutdown().await;
    let (node, order) = start(&dir).await;
    assert_eq!(order.ask(Read).await.unwrap(), Ok(shipped.clone()));
    assert_eq!(shipped.lines, [line("tea", 3, 500)]);
    let history = order.history(duractor::Seq(1), 100).await.unwrap();
    let seqs: Vec<_> = history.iter().map(|recorded| recorded.seq.0).collect();
    assert_eq!(seqs, [1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(history[6].event, OrderEvent::Shipped { tracking: "p-1".into() });
    let page = order.history(duractor::Seq(3), 2).await.unwrap();
    assert_eq!(page, history[2..4]);
    node.shutdown().await;
}

#[tokio::test]
async fn commands_invalid_for_order_state_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let (node, order) = start(&dir).await;
    assert_eq!(order.ask(Read).await.unwrap(), Err(Refused::NoSuchOrder));
    assert_eq!(order.ask(add("tea", 1, 1)).await.unwrap(), Err(Refused::NoSuchOrder));
    order.ask(place(vec![])).await.unwrap().unwrap();
    assert_eq!(order.ask(place(vec![])).await.unwrap(), Err(Refused::AlreadyPlaced));
    assert_eq!(order.ask(Pay { amount_cents: 0 }).await.unwrap(), Err(Refused::Empty));
    let unpaid = order.ask(Ship { tracking: "p".into() }).await.unwrap();
    assert_eq!(unpaid, Err(Refused::WrongStatus(Status::Open)));
    order.ask(add("tea", 2, 500)).await.unwrap().unwrap();
    let other = order.ask(add("tea", 1, 400)).await.unwrap();
    assert_eq!(other, Err(Refused::OtherPrice { sku: "tea".into(), unit_cents: 500 }));
    let none = order.ask(RemoveLine { sku: "cup".into() }).await.unwrap();
    assert_eq!(none, Err(Refused::NoSuchLine { sku: "cup".into() }));
    let wrong = order.ask(Pay { amount_cents: 999 }).await.unwrap();
    assert_eq!(wrong, Err(Refused::WrongAmount { total_cents: 1000 }));
    order.ask(Pay { amount_cents: 1000 }).await.unwrap().unwrap();
    let late = order.ask(add("cup", 1, 1)).await.unwrap();
    assert_eq!(late, Err(Refused::WrongStatus(Status::Paid)));
    order.ask(Cancel { reason: "no".into() }).await.unwrap().unwrap();
    let again = order.ask(Cancel { reason: "no".into() }).await.unwrap();
    assert_eq!(again, Err(Refused::WrongStatus(Status::Cancelled)));
    // None of the rejected commands wrote an event.
    assert_eq!(order.history(duractor::Seq(1), 100).await.unwrap().len(), 4);
    node.shutdown().await;
}

#[tokio::test]
async fn input_is_validated_and_bad_line_rejects_whole_order() {
    let dir = tempfile::tempdir().unwrap();
    let (node, order) = start(&dir).await;
    let customer = |customer: &str| Place { customer: customer.into(), lines: vec![] };
    for bad in ["", "  ", "a\nb", &"x".repeat(101)] {
        assert_eq!(field(order.ask(customer(bad)).await.unwrap()), "customer");
    }
    let lines = vec![line("tea", 1, 1), line("cup", 0, 1)];
    assert_eq!(field(order.ask(place(lines)).await.unwrap()), "quantity");
    let twice = vec![line("tea", MAX_QUANTITY, 1), line("tea", 1, 1)];
    assert_eq!(field(order.ask(place(twice)).await.unwrap()), "quantity");
    assert_eq!(order.ask(Read).await.unwrap(), Err(Refused::NoSuchOrder), "all or nothing");

    let full = (0..MAX_LINES).map(|n| line(&format!("a{n}"), MAX_QUANTITY, MAX_UNIT_CENTS));
    let full = order.ask(place(full.collect())).await.unwrap().unwrap();
    assert_eq!(full.total_cents(), 100 * 10_000 * 100_000_000);
    assert_eq!(field(order.ask(add("more", 1, 1)).await.unwrap()), "lines");
    assert_eq!(field(order.ask(add("a1", 1, MAX_UNIT_CENTS)).await.unwrap()), "quantity");
    assert_eq!(field(order.ask(add("a1", 1, MAX_UNIT_CENTS + 1)).await.unwrap()), "quantity");
    assert_eq!(field(order.ask(Cancel { reason: "".into() }).await.unwrap()), "reason");
    node.shutdown().await;
}

/// Requests can name arbitrary entities of these kinds, and each named entity is activated.
#[test]
fn client_addressable_entities_have_an_active_limit() {
    let all = [Orders.settings(), Accounts.settings(), Checkouts.settings()];
    assert_eq!(all.map(|settings| settings.active_limit), [IN_MEMORY; 3]);
}

/// Checks the stored bytes of every event. A failure means that stored orders can no longer be
/// read: give the event a new version and an upcaster instead of changing a row.
#[test]
fn stored_events_are_golden() {
    let placed = OrderEvent::Placed { customer: "ada".into() };
    let added = OrderEvent::LineAdded { sku: "tea".into(), quantity: 2, unit_cents: 500 };
    let removed = OrderEvent::LineRemoved { sku: "tea".into() };
    let paid = OrderEvent::Paid { amount_cents: 1000 };
    let shipped = OrderEvent::Shipped { tracking: "p".into() };
    let cancelled = OrderEvent::Cancelled { reason: "no".into() };
    golden(&[
        (&[placed], "placed", 1, "03616461"),
        (&[added], "line-added", 1, "0203746561f403"),
        (&[removed], "line-removed", 1, "03746561"),
        (&[paid], "paid", 1, "e807"),
        (&[shipped], "shipped", 1, "0170"),
        (&[cancelled], "cancelled", 1, "026e6f"),
        (&[OrderEvent::ChargeStarted], "charge-started", 1, ""),
        (&[OrderEvent::CardDeclined], "card-declined", 1, ""),
    ]);
}

/// `apply` runs on whatever is stored, so it must not panic on any order of events.
#[test]
fn events_of_unplaced_order_change_nothing() {
    let mut state = None;
    Orders::apply(&mut state, &OrderEvent::Paid { amount_cents: 1 });
    assert_eq!(state, None);
}
