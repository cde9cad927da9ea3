//! `--postgres`: the table `reporting.orders`, with one row per order.
//!
//! A batch of any size takes at most three statements: read the orders, delete, and upsert.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use duractor::{
    BoxError, EventSourced, NodeBuilder,
    projection::{FailurePolicy, ProjectionSpec},
    query::{Action, Change, EventQuery},
};
use duractor_sinks::postgres::{Handler, Postgres, Transaction};
use serde::{Deserialize, Serialize};

use crate::domain::{Order, OrderEvent, Orders};

/// The name of the projection, and by default of the schema that readers use.
const NAME: &str = "reporting";

/// Options of the reporting table.
#[derive(Args, Default)]
#[group(id = "reporting")]
pub(crate) struct Options {
    /// Keep the table reporting.orders in this PostgreSQL database, given as a libpq URL or
    /// connection string. Set it on all nodes. PGPASSWORD can supply the password.
    #[arg(long, value_name = "URL")]
    postgres: Option<String>,
    /// Use this schema instead of "reporting". Clusters that share a database need one each.
    #[arg(long, value_name = "NAME", requires = "postgres")]
    postgres_schema: Option<String>,
    /// What to do about an event that PostgreSQL rejects.
    #[arg(long, value_name = "POLICY", value_enum, default_value_t, requires = "postgres")]
    postgres_on_failure: OnFailure,
}

#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum OnFailure {
    /// Move it to the dead-letter queue, and continue with the other orders.
    #[default]
    Park,
    /// Keep retrying it, which stops its shard.
    Retry,
}

impl Options {
    /// Registers the projection, if a database is configured.
    pub(crate) fn add(&self, builder: NodeBuilder) -> Result<NodeBuilder, BoxError> {
        let Some(url) = &self.postgres else { return Ok(builder) };
        // The URL is not parsed by clap, which would print an invalid one with its password.
        let database = Postgres::new(url).map_err(|error| format!("--postgres: {error}"))?;
        let sink = database.sink(Report).schema(self.postgres_schema.as_deref().unwrap_or(NAME));
        let spec = ProjectionSpec::new(NAME, EventQuery::of::<Orders>(), sink);
        Ok(builder.project(spec.on_failure(match self.postgres_on_failure {
            OnFailure::Park => FailurePolicy::Park { attempts: 3 },
            OnFailure::Retry => FailurePolicy::Retry,
        })))
    }
}

struct Report;

/// An order's row, without its key.
#[derive(Default, Serialize, Deserialize)]
struct Row {
    order: Option<Order>,
    events: u64,
    placed_ms: u64,
    updated_ms: u64,
}

const SELECT: &str = "
    SELECT tenant, id, jsonb_build_object(
        'order', jsonb_build_object('customer', customer, 'status', status, 'lines', lines),
        'events', events,
        'placed_ms', (extract(epoch FROM placed_at) * 1000)::bigint,
        'updated_ms', 0
    )::text
    FROM orders JOIN unnest($1::text[], $2::text[]) AS changed (tenant, id) USING (tenant, id)";

const DELETE: &str =
    "DELETE FROM orders WHERE (tenant, id) IN (SELECT * FROM unnest($1::text[], $2::text[]))";

const UPSERT: &str = r#"
    INSERT INTO orders
        (tenant, id, customer, status, lines, total_cents, events, placed_at, updated_at)
    SELECT tenant, id, r.order->>'customer', r.order->>'status', r.order->'lines', total_cents,
        events, to_timestamp(placed_ms / 1000.0), to_timestamp(updated_ms / 1000.0)
    FROM unnest($1::text[], $2::text[], $3::bigint[], $4::text[]) AS u (tenant, id, total_cents, j),
        jsonb_to_record(j::jsonb)
            AS r ("order" jsonb, events bigint, placed_ms bigint, updated_ms bigint)
    ON CONFLICT (tenant, id) DO UPDATE
    SET (customer, status, lines, total_cents, events, placed_at, updated_at) = (
        excluded.customer, excluded.status, excluded.lines, excluded.total_cents, excluded.events,
        excluded.placed_at, excluded.updated_at
    )"#;

impl Handler<OrderEvent> for Report {
    const TABLES: &'static str = "
        CREATE TABLE orders (
            tenant text,
            id text,
            customer text NOT NULL,
            status text NOT NULL,
            lines jsonb NOT NULL,
            total_cents bigint NOT NULL,
            events bigint NOT NULL,
            placed_at timestamptz NOT NULL,
            updated_at timestamptz NOT NULL,
            shard smallint NOT NULL,
            PRIMARY KEY (id, tenant)
        );
        CREATE INDEX ON orders (customer, status)";

    async fn apply(
        &self,
        tx: &Transaction<'_>,
        changes: &[Change<OrderEvent>],
    ) -> Result<(), BoxError> {
        let mut rows: BTreeMap<_, _> = changes.iter().map(|it| (key(it), Row::default())).collect();
        let (tenants, ids): (Vec<&str>, Vec<&str>) = rows.keys().copied().unzip();
        let stored = tx.query(SELECT, &[&tenants, &ids]).await?;
        for row in &stored {
            rows.insert((row.try_get(0)?, row.try_get(1)?), serde_json::from_str(row.try_get(2)?)?);
        }
        for change in changes {
            rows.entry(key(change)).or_default().apply(change);
        }

        let mut gone: (Vec<&str>, Vec<&str>) = Default::default();
        let mut new: (Vec<&str>, Vec<&str>, Vec<i64>, Vec<String>) = Default::default();
        for (&(tenant, id), row) in &rows {
            match &row.order {
                None => gone.extend([(tenant, id)]),
                Some(order) => {
                    let total = i64::try_from(order.total_cents())?;
                    new.extend([(tenant, id, total, serde_json::to_string(row)?)]);
                }
            }
        }
        if !gone.0.is_empty() {
            tx.execute(DELETE, &[&gone.0, &gone.1]).await?;
        }
        tx.execute(UPSERT, &[&new.0, &new.1, &new.2, &new.3]).await?;
        Ok(())
    }
}

fn key(change: &Change<OrderEvent>) -> (&str, &str) {
    (change.entity.tenant().unwrap_or("default"), change.entity.local_key())
}

impl Row {
    fn apply(&mut self, change: &Change<OrderEvent>) {
        let Action::Event(event) = &change.action else {
            *self = Self::default();
            return;
        };
        if self.order.is_none() {
            self.placed_ms = change.timestamp.0;
        }
        Orders::apply(&mut self.order, event);
        (self.events, self.updated_ms) = (self.events + 1, change.timestamp.0);
    }
}
