//! A mock payment service that is slow and fails at random, and the audit of its charges.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::{
    Json,
    extract::State,
    http::{HeaderMap, HeaderValue, StatusCode},
    routing::post,
};
use duractor::Env;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::sleep;

use super::mock::Mock;

/// The card that the service declines.
pub const BAD_CARD: &str = "expired";

/// The service's records.
#[derive(Default)]
pub struct Ledger {
    /// The amounts charged, by order.
    pub charges: BTreeMap<String, Vec<u64>>,
    /// Number of requests that were recognized by their idempotency key, and not charged again.
    pub repeats: u64,
    keys: BTreeSet<HeaderValue>,
    ignores_keys: bool,
}

impl Ledger {
    /// Describes each order that does not have exactly one charge for its amount in `paid`, or that
    /// has a charge although it is not in `paid`.
    #[must_use]
    pub fn faults(&self, paid: &BTreeMap<String, u64>) -> Vec<String> {
        let orders: BTreeSet<_> = paid.keys().chain(self.charges.keys()).collect();
        let fault = |order: &String| {
            let charges = self.charges.get(order).map_or(&[][..], Vec::as_slice);
            let expected = paid.get(order).copied();
            let expected = expected.as_slice();
            (charges != expected)
                .then(|| format!("order {order} was charged {charges:?}; expected {expected:?}"))
        };
        orders.into_iter().filter_map(fault).collect()
    }
}

/// Starts the service. With `ignores_keys`, it charges repeated requests again.
pub async fn start(ignores_keys: bool) -> crate::Result<Mock<Ledger>> {
    Mock::serve(Ledger { ignores_keys, ..Ledger::default() }, post(charge)).await
}

#[derive(Deserialize)]
struct Charge {
    order: String,
    card: String,
    amount_cents: u64,
}

async fn charge(
    State(ledger): State<Arc<Mutex<Ledger>>>,
    headers: HeaderMap,
    Json(Charge { order, card, amount_cents }): Json<Charge>,
) -> StatusCode {
    let Some(key) = headers.get("idempotency-key") else { return StatusCode::BAD_REQUEST };
    if dawdle_and_fail().await {
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    if card == BAD_CARD {
        return StatusCode::PAYMENT_REQUIRED;
    }
    let is_first = {
        let mut ledger = ledger.lock();
        let is_first = ledger.keys.is_empty();
        match ledger.keys.insert(key.clone()) || ledger.ignores_keys {
            true => ledger.charges.entry(order).or_default().push(amount_cents),
            false => ledger.repeats += 1,
        }
        is_first
    };
    // The card is charged, but the caller may not learn of it. Every run has that case.
    match dawdle_and_fail().await || is_first {
        true => StatusCode::SERVICE_UNAVAILABLE,
        false => StatusCode::CREATED,
    }
}

/// Waits for up to 200 ms, and returns `true` one time in eight.
async fn dawdle_and_fail() -> bool {
    let entropy = Env::production().entropy;
    sleep(Duration::from_millis(entropy.next_u64() % 200)).await;
    entropy.next_u64().is_multiple_of(8)
}
