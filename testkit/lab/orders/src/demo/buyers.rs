//! The checkout workload.
//!
//! Some buyers have no money, some order an article that is out of stock, and some offer the wrong
//! price. Their checkouts run while nodes are killed, and are audited at the end.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::http::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    Options,
    audit::{Facts, Purchase},
    client::Client,
    load,
    mock::Mock,
    receiver::Inbox,
};
use crate::invoices::Book;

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
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the number of checkouts that accompany the other clients' orders.
pub(super) fn checkouts(options: &Options) -> u32 {
    options.orders.div_ceil(ONE_IN).max(2 * BUYERS)
}

/// Opens the accounts, stocks the depot, and runs `all` checkouts, which it counts in `next`.
/// Returns the purchases.
pub(super) async fn buy_all(
    client: &Client,
    all: u32,
    next: Arc<AtomicU32>,
) -> Result<Vec<Purchase>, String> {
    let stock = json!({ "sku": "tea", "pieces": STOCKED });
    send(client, "/depot/stock", Some("stock"), &stock).await?;
    for buyer in 0..BUYERS - 1 {
        let path = format!("/accounts/{}/deposit", name(buyer));
        send(client, &path, Some(&format!("deposit-{buyer}")), &json!({ "cents": DEPOSIT }))
            .await?;
    }
    let mut buying = JoinSet::new();
    for _ in 0..CONCURRENCY {
        let (client, next) = (client.clone(), next.clone());
        buying.spawn(async move {
            let mut bought = Vec::new();
            loop {
                match next.fetch_add(1, Relaxed) {
                    number if number < all => bought.push(buy(&client, number).await?),
                    _ => return Ok::<_, String>(bought),
                }
            }
        });
    }
    load::all(buying).await
}

fn name(buyer: u32) -> String {
    format!("buyer-{buyer}")
}

/// Runs one purchase, from placing the order to its invoice.
async fn buy(client: &Client, number: u32) -> Result<Purchase, String> {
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
    let order = send(client, "/orders", Some(&key("place")), &place).await?;
    let order = order["id"].as_str().ok_or("an order has no id")?.to_owned();
    let start = json!({ "account": name(buyer), "amount_cents": cents + u64::from(wrong_price) });
    let path = format!("/orders/{order}/checkout");
    send(client, &path, Some(&key("checkout")), &start).await?;

    let deadline = Instant::now() + CHECKOUT_TIMEOUT;
    let stage = loop {
        let stage = get::<Value>(client, &path).await?["stage"].as_str().map(str::to_owned);
        let stage = stage.unwrap_or_default();
        if stage == "shipped" || stage == "refused" || Instant::now() > deadline {
            break stage;
        }
        sleep(POLL_INTERVAL).await;
    };
    if stage == "shipped" {
        send(client, &format!("/orders/{order}/invoice"), None, &json!({})).await?;
    }
    let ships = !poor && !rare && !wrong_price;
    // An order with insufficient funds or the wrong amount was never paid, so it stays open.
    let cancelled = rare && !poor && !wrong_price;
    let must_be = match (ships, cancelled) {
        (true, _) => "shipped",
        (_, true) => "cancelled",
        _ => "open",
    };
    let buyer = name(buyer);
    let pieces = pieces.into();
    let status = String::new();
    Ok(Purchase { order, buyer, cents, pieces, ships, stage, status, must_be })
}

/// Waits until all notices are sent, then collects the final state.
pub(super) async fn collect_facts(
    client: &Client,
    mut purchases: Vec<Purchase>,
    receiver: &Mock<Inbox>,
    book: &Path,
) -> Result<Facts, String> {
    let deadline = Instant::now() + CHECKOUT_TIMEOUT;
    while get::<Value>(client, "/outbox").await?["waiting"] != 0 && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    for purchase in &mut purchases {
        let order: Value = get(client, &format!("/orders/{}", purchase.order)).await?;
        purchase.status = order["status"].as_str().unwrap_or_default().to_owned();
    }
    let mut facts = Facts { purchases, stocked: STOCKED, ..Facts::default() };
    for buyer in 0..BUYERS {
        let deposited = if buyer == BUYERS - 1 { 0 } else { DEPOSIT };
        let path = format!("/accounts/{}", name(buyer));
        // The last order's capture may still be in flight when the order is shipped.
        let account = loop {
            let account: crate::account::Account = get(client, &path).await?;
            if account.reserved.is_empty() || Instant::now() > deadline {
                break account;
            }
            sleep(POLL_INTERVAL).await;
        };
        facts.accounts.insert(name(buyer), (deposited, account));
    }
    facts.depot = get(client, "/depot").await?;
    facts.left = facts.depot.stock.get("tea").copied().unwrap_or_default();
    facts.notices = receiver.state().taken.clone();
    facts.book = Book::new(book).read().map_err(|error| error.to_string())?;
    Ok(facts)
}

pub(super) async fn send(
    client: &Client,
    path: &str,
    key: Option<&str>,
    body: &Value,
) -> Result<Value, String> {
    let (status, response) = client.request(&Method::POST, path, key, body).await?;
    match status.is_success() {
        true => Ok(response),
        false => Err(format!("POST {path}: {status}: {response}")),
    }
}

pub(super) async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, String> {
    let (status, response) = client.request(&Method::GET, path, None, &Value::Null).await?;
    if !status.is_success() {
        return Err(format!("GET {path}: {status}: {response}"));
    }
    serde_json::from_value(response).map_err(|error| format!("GET {path}: {error}"))
}
