//! Tests of the order's limits.

use duractor::EventSourced;
use orders::domain::{
    AddLine, Cancel, IN_MEMORY, Line, MAX_LINES, MAX_QUANTITY, MAX_UNIT_CENTS, Order, OrderEvent,
    Read, Refused,
};

use crate::prelude::*;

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
async fn input_is_validated_and_bad_line_rejects_whole_order() {
    let dir = tempfile::tempdir().unwrap();
    let node = orders::payment::register(Node::builder(dir.path()), None)
        .register(Orders)
        .start()
        .await
        .unwrap();
    let order = node.entity::<Orders>("one").unwrap();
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

/// `apply` runs on whatever is stored, so it must not panic on any order of events.
#[test]
fn events_of_unplaced_order_change_nothing() {
    let mut state = None;
    Orders::apply(&mut state, &OrderEvent::Paid { amount_cents: 1 });
    assert_eq!(state, None);
}
