//! Tests of the order's rules and of the stored formats. Those of the HTTP API, and those that kill
//! processes, are in `testkit/lab/orders`.

#![allow(clippy::unwrap_used, reason = "tests")]

use duractor::{Node, SchemaFile, golden};
use orders::{account::*, checkout::*, depot::*, domain::*, outbox::*};

#[tokio::test]
async fn commands_invalid_for_order_state_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let node = orders::payment::register(Node::builder(dir.path()), None)
        .register(Orders)
        .start()
        .await
        .unwrap();
    let order = node.entity::<Orders>("one").unwrap();
    let place = || Place { customer: "ada".into(), lines: Vec::new() };
    let add = |sku: &str, quantity, unit_cents| AddLine {
        line: Line { sku: sku.into(), quantity, unit_cents },
    };
    assert_eq!(order.ask(Read).await.unwrap(), Err(Refused::NoSuchOrder));
    assert_eq!(order.ask(add("tea", 1, 1)).await.unwrap(), Err(Refused::NoSuchOrder));
    order.ask(place()).await.unwrap().unwrap();
    assert_eq!(order.ask(place()).await.unwrap(), Err(Refused::AlreadyPlaced));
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

#[test]
fn stored_data_stays_readable() {
    let file = SchemaFile::new("schemas.jsonl").register(&Orders).register(&Checkouts);
    file.register(&Accounts).register(&Depots).register(&Outbox).check().unwrap();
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
    let (order, sku) = (|| "o".to_owned(), || vec![("tea".to_owned(), 2)]);
    golden(&[
        (&[AccountEvent::Deposited { cents: 500 }], "deposited", 1, "f403"),
        (&[AccountEvent::Reserved { order: order(), cents: 500 }], "reserved", 1, "f403016f"),
        (&[AccountEvent::Captured { order: order() }], "captured", 1, "016f"),
        (&[AccountEvent::Released { order: order() }], "released", 1, "016f"),
    ]);
    golden(&[
        (&[DepotEvent::Stocked { sku: "tea".into(), pieces: 2 }], "stocked", 1, "0203746561"),
        (
            &[DepotEvent::Dispatched { order: order(), pieces: sku() }],
            "dispatched",
            1,
            "016f010374656102",
        ),
        (
            &[DepotEvent::TakenBack { order: order(), pieces: sku() }],
            "taken-back",
            1,
            "016f010374656102",
        ),
    ]);
    let notice = Notice { order: order(), text: "t".into() };
    golden(&[
        (&[OutboxEvent::Put { notice }], "put", 1, "016f0174"),
        (&[OutboxEvent::Sent { to: 300 }], "sent", 1, "ac02"),
    ]);
    let started = CheckoutEvent::Started { account: "a".into(), amount_cents: 500 };
    golden(&[
        (&[started], "started", 1, "0161f403"),
        (&[CheckoutEvent::Reserved], "reserved", 1, ""),
        (&[CheckoutEvent::Paid { pieces: sku() }], "paid", 1, "010374656102"),
        (&[CheckoutEvent::Dispatched { tracking: "p".into() }], "dispatched", 1, "0170"),
        (&[CheckoutEvent::Shipped], "shipped", 1, ""),
        (&[CheckoutEvent::Failed { why: "w".into() }], "failed", 1, "0177"),
        (&[CheckoutEvent::Refused { why: "w".into() }], "refused", 1, "0177"),
    ]);
}
