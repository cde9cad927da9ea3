//! The checkout workload.
//!
//! Some buyers have no money, some order an article that is out of stock, and some offer the wrong
//! price. Their checkouts run while nodes are killed, and are audited at the end.

use std::{cell::Cell, fs::File, path::Path, time::Duration};

use futures_util::future::try_join_all;
use orders::{account::Account, invoices};
use serde_json::{Value, json};

use super::{
    Options,
    audit::{Facts, Purchase},
    mock::Mock,
    receiver::Inbox,
};
use crate::{Result, client::Client};

/// Number of concurrent checkouts.
const CONCURRENCY: u32 = 8;
/// One checkout runs for every this many orders that the other clients place.
const ONE_IN: u32 = 8;
const BUYERS: u32 = 10;
/// Amount that each buyer deposits, except the last, who deposits nothing.
const DEPOSIT: u64 = 1_000_000_000;
/// Initial stock of the only available article.
const STOCKED: u64 = 1_000_000_000;
/// Timeout of a checkout, allowing for node failures.
const CHECKOUT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the number of checkouts that accompany the other clients' orders.
pub(super) fn checkouts(options: &Options) -> u32 {
    options.orders.div_ceil(ONE_IN).max(2 * BUYERS)
}

/// Opens the accounts, stocks the depot, and runs `all` checkouts, which it counts in `next`.
/// Returns the purchases.
pub(super) async fn buy_all(client: &Client, all: u32, next: &Cell<u32>) -> Result<Vec<Purchase>> {
    client.post("/depot/stock", "stock", &json!({ "sku": "tea", "pieces": STOCKED })).await?;
    for buyer in 0..BUYERS - 1 {
        let path = format!("/accounts/{}/deposit", name(buyer));
        client.post(&path, "deposit", &json!({ "cents": DEPOSIT })).await?;
    }
    let buyer = async |_| -> Result<Vec<Purchase>> {
        let mut bought = Vec::new();
        while next.get() < all {
            bought.push(buy(client, next.replace(next.get() + 1)).await?);
        }
        Ok(bought)
    };
    Ok(try_join_all((0..CONCURRENCY).map(buyer)).await?.concat())
}

fn name(buyer: u32) -> String {
    format!("buyer-{buyer}")
}

/// Runs one purchase, from placing the order to its invoice.
async fn buy(client: &Client, number: u32) -> Result<Purchase> {
    let buyer = number % BUYERS;
    let pieces = number % 3 + 1;
    let cents = u64::from(pieces) * 500;
    let poor = buyer == BUYERS - 1;
    let rare = number % 7 == 3;
    let wrong_price = number % 11 == 5;
    let key = |step: &str| format!("buy-{number}-{step}");

    let line =
        json!({ "sku": if rare { "rare" } else { "tea" }, "quantity": pieces, "unit_cents": 500 });
    let place = json!({ "customer": name(buyer), "lines": [line] });
    let order = client.post("/orders", &key("place"), &place).await?;
    let order = order["id"].as_str().ok_or("an order has no id")?.to_owned();
    let start = json!({ "account": name(buyer), "amount_cents": cents + u64::from(wrong_price) });
    let path = format!("/orders/{order}/checkout");
    client.post(&path, &key("checkout"), &start).await?;

    let has_ended = |it: &Value| it["stage"] == "shipped" || it["stage"] == "refused";
    let checkout = client.get_when(&path, CHECKOUT_TIMEOUT, has_ended).await?;
    let stage = checkout["stage"].as_str().unwrap_or_default().to_owned();
    if stage == "shipped" {
        client.post(&format!("/orders/{order}/invoice"), &key("invoice"), &json!({})).await?;
    }
    let ships = !poor && !rare && !wrong_price;
    // An order with insufficient funds or the wrong amount was never paid, so it stays open.
    let cancelled = rare && !poor && !wrong_price;
    let must_be = match (ships, cancelled) {
        (true, _) => "shipped",
        (_, true) => "cancelled",
        _ => "open",
    };
    let (buyer, pieces, status) = (name(buyer), pieces.into(), String::new());
    Ok(Purchase { order, buyer, cents, pieces, ships, stage, status, must_be })
}

/// Waits until all notices are sent, then collects the final state.
pub(super) async fn collect_facts(
    client: &Client,
    mut purchases: Vec<Purchase>,
    receiver: &Mock<Inbox>,
    book: &Path,
) -> Result<Facts> {
    client.get_when("/outbox", CHECKOUT_TIMEOUT, |it: &Value| it["waiting"] == 0).await?;
    for purchase in &mut purchases {
        let order: Value = client.get(&format!("/orders/{}", purchase.order)).await?;
        purchase.status = order["status"].as_str().unwrap_or_default().to_owned();
    }
    let mut facts = Facts { purchases, stocked: STOCKED, ..Facts::default() };
    for buyer in 0..BUYERS {
        let deposited = if buyer == BUYERS - 1 { 0 } else { DEPOSIT };
        let path = format!("/accounts/{}", name(buyer));
        // The last order's capture may still be in flight when the order is shipped.
        let is_settled = |account: &Account| account.reserved.is_empty();
        let account = client.get_when(&path, CHECKOUT_TIMEOUT, is_settled).await?;
        facts.accounts.insert(name(buyer), (deposited, account));
    }
    facts.depot = client.get("/depot").await?;
    facts.left = facts.depot.stock.get("tea").copied().unwrap_or_default();
    facts.notices = receiver.state().taken.clone();
    facts.book = invoices::read(&File::open(book)?)?.0;
    Ok(facts)
}
