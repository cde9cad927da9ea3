//! The part `postgres`: a rebuild through the sink against plain batched upserts.

use duractor::BoxError;
use duractor_sinks::postgres::{Handler, Transaction};

use super::history::{History, NAME, catch_up};
use crate::{
    entity::{Noted, Notes},
    load,
    prelude::*,
};

/// Both sides use this many connections.
const CONNECTIONS: usize = 4;
/// Rows per transaction of the plain upserts.
const ROWS: usize = 1000;

const TABLE: &str = "CREATE TABLE notes
    (key text, seq bigint, data bytea NOT NULL, shard integer, PRIMARY KEY (key, seq))";
const UPSERT: &str = "INSERT INTO notes (key, seq, data)
    SELECT * FROM unnest($1::text[], $2::bigint[], $3::bytea[])
    ON CONFLICT (key, seq) DO UPDATE SET data = excluded.data";

/// Upserts one row per event.
struct Upserts;

impl Handler<Noted> for Upserts {
    const TABLES: &'static str = TABLE;

    async fn apply(&self, tx: &Transaction<'_>, changes: &[Change<Noted>]) -> Result<(), BoxError> {
        let (mut keys, mut seqs, mut data) = (Vec::new(), Vec::new(), Vec::new());
        for (change, noted) in changes.iter().filter_map(|it| Some((it, it.event()?))) {
            keys.push(change.entity.key());
            seqs.push(change.seq.0.cast_signed());
            data.push(&noted.data[..]);
        }
        tx.execute(UPSERT, &[&keys, &seqs, &data]).await?;
        Ok(())
    }
}

pub(super) async fn run(run: &Run, args: &Project, url: &str) -> Result {
    let database = Postgres::new(url)?.max_connections(CONNECTIONS);
    let client = database.connect().await?;
    let schema = format!("duractor_bench_{:016x}", run.env.entropy.next_u64());
    let measured = measure(run, args, (&database, &client), &schema).await;
    let clean_up = format!("DROP SCHEMA IF EXISTS {schema}, {schema}_v1, {schema}_plain CASCADE");
    let cleaned = client.batch_execute(&clean_up).await;
    measured.and(cleaned.map_err(Failure::from))
}

async fn measure(
    run: &Run,
    args: &Project,
    (database, client): (&Postgres, &Client),
    schema: &str,
) -> Result {
    let events = args.postgres_events;
    let history = History::write(run, args, events).await?;
    history.maintain().await?;
    let before = run.probe(args.event_bytes).await?;
    let bar = run.progress("writing to PostgreSQL", None);
    let first = plain(args, (database, client), schema).await?;

    let sink = database.sink(Upserts).schema(schema);
    let builder =
        history.node()?.project(ProjectionSpec::new(NAME, EventQuery::of::<Notes>(), sink));
    let began = Instant::now();
    let node = builder.start().await?;
    catch_up(&node).await?;
    let rate = events as f64 / began.elapsed().as_secs_f64();
    node.shutdown().await;
    check_rows(client, &format!("{schema}_v1"), events).await?;

    // Measuring on both sides of the rebuild cancels any drift of the server.
    let plain = (first + plain(args, (database, client), schema).await?) / 2.0;
    bar.finish_and_clear();
    let row = Row::new("project")
        .with("part", "postgres")
        .with("events", events)
        .number("rebuilt_per_s", rate)
        .number("upserts_per_s", plain)
        .number("over_upserts", rate / plain);
    run.print(row, rate, before.and(run.probe(args.event_bytes).await?))?;
    history.remove()
}

/// Upserts the same rows as a rebuild into a new table, and returns the rows per second.
async fn plain(
    args: &Project,
    (database, client): (&Postgres, &Client),
    schema: &str,
) -> Result<f64> {
    let (events, entities, schema) =
        (args.postgres_events, args.entities, format!("{schema}_plain"));
    let enter = format!("SET search_path = {schema}");
    client.batch_execute(&format!("CREATE SCHEMA {schema}; {enter}; {TABLE}")).await?;
    let (mut writers, began) = (JoinSet::<Result>::new(), Instant::now());
    for writer in 0..CONNECTIONS {
        let (database, enter, payload) =
            (database.clone(), enter.clone(), load::payload(args.event_bytes));
        writers.spawn(async move {
            let client = database.connect().await?;
            client.batch_execute(&enter).await?;
            let upsert = client.prepare(UPSERT).await?;
            for first in (writer * ROWS..events).step_by(CONNECTIONS * ROWS) {
                let rows = first..events.min(first + ROWS);
                let keys: Vec<_> = rows.clone().map(|n| (n % entities).to_string()).collect();
                let seqs: Vec<_> = rows.map(|n| (n / entities + 1) as i64).collect();
                client.execute(&upsert, &[&keys, &seqs, &vec![&payload[..]; keys.len()]]).await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let rate = events as f64 / began.elapsed().as_secs_f64();
    check_rows(client, &schema, events).await?;
    client.batch_execute(&format!("DROP SCHEMA {schema} CASCADE")).await?;
    Ok(rate)
}

async fn check_rows(client: &Client, schema: &str, expected: usize) -> Result {
    let row = client.query_one(&format!("SELECT count(*) FROM {schema}.notes"), &[]).await?;
    match row.try_get::<_, i64>(0)? {
        rows if rows == expected as i64 => Ok(()),
        rows => Err(format!("{schema}.notes has {rows} rows instead of {expected}").into()),
    }
}
