//! The activity that charges a card at a payment service.
//!
//! An [order](crate::domain) stores the call with its events. The node makes attempts until the
//! service has decided, also after a crash, and the order then receives the result once.

use std::time::Duration;

use axum::http::{Request, StatusCode, Uri, header};
use duractor::{
    activity::{ActivityError, ActivitySettings, Attempt},
    prelude::*,
};
use serde_json::json;

use crate::web::{self, Pool};

/// The activity's input.
#[derive(Debug, Clone, Command)]
#[command(reply = (), name = "charge")]
pub struct Charge {
    /// The payment service's token for the card.
    pub card: String,
    /// The amount to charge.
    pub amount_cents: u64,
}

/// Registers the activity. Without a service, calls keep failing until the node has one.
pub fn register(builder: NodeBuilder, service: Option<Uri>) -> NodeBuilder {
    let pool = web::pool();
    // Attempts are unlimited, because only the service knows whether it has charged the card.
    let settings =
        ActivitySettings::default().backoff(Duration::from_millis(100), Duration::from_secs(30));
    builder.activity(settings, move |input, attempt| {
        charge(pool.clone(), service.clone(), input, attempt)
    })
}

async fn charge(
    pool: Pool,
    service: Option<Uri>,
    Charge { card, amount_cents }: Charge,
    attempt: Attempt,
) -> Result<(), ActivityError> {
    let order = attempt.entity().local_key();
    let tenant = attempt.entity().tenant();
    let body =
        json!({ "order": order, "tenant": tenant, "card": card, "amount_cents": amount_cents });
    let request = Request::post(service.ok_or("this node was started without --payments")?)
        .header(header::CONTENT_TYPE, "application/json")
        .header("idempotency-key", attempt.idempotency_key())
        .body(body.to_string().into())?;
    match web::exchange(&pool, request).await?.status() {
        status if status.is_success() => Ok(()),
        StatusCode::PAYMENT_REQUIRED => Err(ActivityError::reject("the card was declined")),
        // No other status proves that the card was not charged, by this attempt or an earlier one.
        status => Err(ActivityError::retry(format!("the payment service responded with {status}"))),
    }
}
