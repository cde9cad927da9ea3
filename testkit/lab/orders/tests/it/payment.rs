//! Tests of card payments, and of the demo's audit of them.

use std::collections::BTreeMap;

use duractor::{
    EntityRef,
    activity::{ActivityFailure, Finished},
};
use orders::{
    domain::{Cancel, Line, Pay, PayByCard, Read, Refused, Status},
    payment::{self, Charge},
};
use orders_lab::demo::payments::{self, BAD_CARD, Ledger};

use crate::prelude::*;

async fn start(dir: &TempDir, service: Option<&str>) -> (Node, EntityRef<Orders>) {
    let service = service.map(|url| url.parse().unwrap());
    let builder = payment::register(Node::builder(dir.path()).register(Orders), service);
    let node = builder.start().await.unwrap();
    let order = node.entity::<Orders>("o").unwrap();
    let lines = vec![Line { sku: "tea".into(), quantity: 1, unit_cents: 500 }];
    let place = order.ask(Place { customer: "ada".into(), lines });
    assert!(matches!(place.await.unwrap(), Ok(_) | Err(Refused::AlreadyPlaced)));
    (node, order)
}

async fn pay(order: &EntityRef<Orders>, card: &str, amount_cents: u64) -> Result<Status, Refused> {
    let reply = order.ask(PayByCard { card: card.into(), amount_cents }).await.unwrap();
    reply.map(|order| order.status)
}

async fn becomes(order: &EntityRef<Orders>, status: Status) {
    let has_status = async || order.ask(Read).await.unwrap().unwrap().status == status;
    until(&format!("the order is {status}"), has_status).await;
}

fn paid(orders: &[(&str, u64)]) -> BTreeMap<String, u64> {
    orders.iter().map(|&(order, cents)| (order.to_owned(), cents)).collect()
}

#[tokio::test]
async fn card_is_charged_once_after_a_decline_a_restart_and_a_lost_response() {
    let service = payments::start(false).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (node, order) = start(&dir, None).await;
    assert_eq!(pay(&order, "valid", 499).await, Err(Refused::WrongAmount { total_cents: 500 }));
    assert!(matches!(pay(&order, "", 500).await, Err(Refused::Invalid { .. })));
    assert_eq!(pay(&order, BAD_CARD, 500).await, Ok(Status::Paying));
    let busy = Refused::WrongStatus(Status::Paying);
    assert_eq!(pay(&order, "valid", 500).await, Err(busy.clone()));
    assert_eq!(order.ask(Pay { amount_cents: 500 }).await.unwrap(), Err(busy.clone()));
    assert_eq!(order.ask(Cancel { reason: "no".into() }).await.unwrap(), Err(busy));
    node.shutdown().await;

    let (node, order) = start(&dir, Some(&service.url)).await;
    becomes(&order, Status::Open).await;
    assert_eq!(pay(&order, "valid", 500).await, Ok(Status::Paying));
    becomes(&order, Status::Paid).await;
    node.shutdown().await;
    assert_eq!(service.state().faults(&paid(&[("o", 500)])), Vec::<String>::new());
    assert!(service.state().repeats > 0);
}

#[tokio::test]
async fn payment_with_unknown_outcome_cannot_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let (node, order) = start(&dir, None).await;
    pay(&order, "valid", 500).await.unwrap();
    let charge = Charge { card: "valid".into(), amount_cents: 500 };
    let failure = ActivityFailure::ByOperator("stuck".into());
    order.ask(Finished::new(charge, Err(failure))).await.unwrap();
    assert_eq!(pay(&order, "valid", 500).await, Err(Refused::WrongStatus(Status::Cancelled)));
    node.shutdown().await;
}

#[tokio::test]
async fn audit_detects_a_service_that_ignores_keys() {
    let service = payments::start(true).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let (node, order) = start(&dir, Some(&service.url)).await;
    pay(&order, "valid", 500).await.unwrap();
    becomes(&order, Status::Paid).await;
    node.shutdown().await;
    let faults = service.state().faults(&paid(&[("o", 500)]));
    assert!(faults[0].starts_with("order o was charged [500, 500"), "{faults:?}");
}

#[test]
fn audit_detects_missing_wrong_and_unexpected_charges() {
    let mut ledger = Ledger::default();
    ledger.charges.extend([("b".into(), vec![1]), ("c".into(), vec![3]), ("d".into(), vec![4])]);
    let expected = [
        "order a was charged []; expected [1]",
        "order b was charged [1]; expected [2]",
        "order d was charged [4]; expected []",
    ];
    assert_eq!(ledger.faults(&paid(&[("a", 1), ("b", 2), ("c", 3)])), expected);
}
