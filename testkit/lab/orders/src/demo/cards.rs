//! The workload of card payments, which lasts as long as the other load, so that every kill
//! interrupts some.

use std::{cell::Cell, collections::BTreeMap, time::Duration};

use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::{
    check::Found,
    mock::Mock,
    payments::{BAD_CARD, Ledger},
};
use crate::{Result, client::Client};

/// Number of concurrent payments.
const CONCURRENCY: u64 = 8;
/// Timeout of a payment, allowing for node failures and retries.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Pays for orders until `is_done`. Returns each order's ID.
pub(super) async fn pay_all(client: &Client, is_done: &Cell<bool>) -> Result<Vec<String>> {
    let payer = async |first| {
        let mut orders = Vec::new();
        while orders.is_empty() || !is_done.get() {
            orders.push(pay(client, first + orders.len() as u64 * CONCURRENCY).await?);
        }
        Result::Ok(orders)
    };
    Ok(try_join_all((0..CONCURRENCY).map(payer)).await?.concat())
}

/// Places an order and pays for it. Some cards are declined, and some customers then try another.
async fn pay(client: &Client, number: u64) -> Result<String> {
    let cents = number + 1;
    let line = json!({ "sku": "tea", "quantity": 1, "unit_cents": cents });
    let place = json!({ "customer": "cardholder", "lines": [line] });
    let order = client.post("/orders", &format!("card-{number}"), &place).await?;
    let order = order["id"].as_str().ok_or("an order has no id")?;
    let cards: &[&str] = match number % 7 {
        0 => &[BAD_CARD],
        1 => &[BAD_CARD, "valid"],
        _ => &["valid"],
    };
    for &card in cards {
        let path = format!("/orders/{order}");
        let body = json!({ "card": card, "amount_cents": cents });
        client.post(&format!("{path}/charge"), card, &body).await?;
        let has_ended = |order: &Value| order["status"] != "paying";
        let status = client.get_when(&path, TIMEOUT, has_ended).await?["status"].take();
        if status != if card == BAD_CARD { "open" } else { "paid" } {
            return Err(
                format!("order {order} is {status} after paying with the {card} card").into()
            );
        }
    }
    Ok(order.to_owned())
}

/// Compares the paid orders with the service's charges, and prints the result.
pub(super) async fn check(
    client: &Client,
    orders: &[String],
    service: &Mock<Ledger>,
    found: &mut Found,
) -> Result {
    let mut paid = BTreeMap::new();
    for id in orders {
        let order: Value = client.get(&format!("/orders/{id}")).await?;
        if order["status"] == "paid" {
            paid.insert(id.clone(), order["total_cents"].as_u64().unwrap_or_default());
        }
    }
    let (all, ledger) = (orders.len(), service.state());
    let faults = ledger.faults(&paid);
    let charges: usize = ledger.charges.values().map(Vec::len).sum();
    println!(
        "  {all} orders by card: {} paid, {} declined; the payment service has {charges} charges, \
         and ignored {} repeated requests",
        paid.len(),
        all - paid.len(),
        ledger.repeats
    );
    if faults.is_empty() {
        println!("  each order paid by card has exactly one charge, and no other order has any");
    }
    faults.into_iter().for_each(|fault| found.wrong(fault));
    Ok(())
}
