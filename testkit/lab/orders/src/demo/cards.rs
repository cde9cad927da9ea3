//! The workload of card payments, which lasts as long as the other load, so that every kill
//! interrupts some.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    buyers::{get, send},
    check::Found,
    client::Client,
    payments::{BAD_CARD, Ledger},
};

/// Number of concurrent payments.
const CONCURRENCY: u64 = 8;
/// Timeout of a payment, allowing for node failures and retries.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Pays for orders until `is_done`. Returns each order's ID.
pub(super) async fn pay_all(client: &Client, is_done: &AtomicBool) -> Result<Vec<String>, String> {
    let payer = async |first| {
        let mut orders = Vec::new();
        while orders.is_empty() || !is_done.load(Relaxed) {
            orders.push(pay(client, first + orders.len() as u64 * CONCURRENCY).await?);
        }
        Ok::<_, String>(orders)
    };
    Ok(try_join_all((0..CONCURRENCY).map(payer)).await?.concat())
}

/// Places an order and pays for it. Some cards are declined, and some customers then try another.
async fn pay(client: &Client, number: u64) -> Result<String, String> {
    let cents = number + 1;
    let line = json!({ "sku": "tea", "quantity": 1, "unit_cents": cents });
    let place = json!({ "customer": "cardholder", "lines": [line] });
    let order = send(client, "/orders", Some(&format!("card-{number}")), &place).await?;
    let order = order["id"].as_str().ok_or("an order has no id")?;
    let cards: &[&str] = match number % 7 {
        0 => &[BAD_CARD],
        1 => &[BAD_CARD, "valid"],
        _ => &["valid"],
    };
    for &card in cards {
        let path = format!("/orders/{order}");
        let body = json!({ "card": card, "amount_cents": cents });
        send(client, &format!("{path}/charge"), Some(card), &body).await?;
        let deadline = Instant::now() + TIMEOUT;
        let status = loop {
            sleep(POLL_INTERVAL).await;
            let status = get::<Value>(client, &path).await?["status"].take();
            if status != "paying" || Instant::now() > deadline {
                break status;
            }
        };
        if status != if card == BAD_CARD { "open" } else { "paid" } {
            return Err(format!("order {order} is {status} after a payment with the {card} card"));
        }
    }
    Ok(order.to_owned())
}

/// Returns the totals of those orders that are paid.
pub(super) async fn paid(
    client: &Client,
    orders: &[String],
) -> Result<BTreeMap<String, u64>, String> {
    let mut paid = BTreeMap::new();
    for id in orders {
        let order: Value = get(client, &format!("/orders/{id}")).await?;
        if order["status"] == "paid" {
            paid.insert(id.clone(), order["total_cents"].as_u64().unwrap_or_default());
        }
    }
    Ok(paid)
}

/// Compares the paid orders with the service's charges, and prints the result.
pub(super) fn check(all: usize, paid: &BTreeMap<String, u64>, ledger: &Ledger, found: &mut Found) {
    let faults = ledger.faults(paid);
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
}
