//! `--postgres`: comparing the reporting table with the acknowledged writes.

use std::{collections::BTreeMap, time::Duration};

use duractor_sinks::postgres::{Postgres, tokio_postgres::error::SqlState};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Options,
    check::{Expected, Found},
    nodes::JOURNAL_SCHEMA,
};
use crate::Result;

/// How long the table may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Drops the tables of an earlier demo, whose contents mean nothing to a new cluster.
pub(super) async fn prepare(options: &Options) -> Result {
    let schemas = [
        (&options.journal_url, JOURNAL_SCHEMA),
        (&options.postgres, "orders_demo, orders_demo_v1"),
    ];
    for (url, names) in schemas {
        let Some(url) = url else { continue };
        let drop = format!(
            "SET LOCAL client_min_messages = warning; DROP SCHEMA IF EXISTS {names} CASCADE"
        );
        Postgres::new(url)?.primary().connect().await?.batch_execute(&drop).await?;
    }
    Ok(())
}

/// Waits until the table has every order as it was acknowledged, and records those that it lacks.
pub(super) async fn check(
    options: &Options,
    orders: BTreeMap<u32, Expected>,
    found: &mut Found,
) -> Result {
    const ROWS: &str =
        "SELECT id, jsonb_build_array(customer, status, lines, total_cents, events)::text
        FROM orders_demo.orders";
    let Some(url) = &options.postgres else { return Ok(()) };
    let client = Postgres::new(url)?.connect().await?;
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let mut missing: Vec<_> = orders.values().filter(|it| !it.order.is_null()).collect();
    let count = missing.len();
    while !missing.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let rows = match client.query(ROWS, &[]).await {
            // The projection has not created it yet.
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => continue,
            rows => rows?,
        };
        let rows: BTreeMap<&str, &str> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        missing.retain(|Expected { id, order, events, .. }| {
            let row = rows.get(id.as_str()).and_then(|row| serde_json::from_str::<Value>(row).ok());
            let [a, b, c, d] = ["customer", "status", "lines", "total_cents"].map(|it| &order[it]);
            row != Some(json!([a, b, c, d, events.len()]))
        });
    }
    let equal = count - missing.len();
    println!("  the PostgreSQL table orders_demo.orders matches {equal} of {count} orders");
    for Expected { id, .. } in missing {
        found.wrong(format!("order {id} is missing or different in PostgreSQL"));
    }
    Ok(())
}
