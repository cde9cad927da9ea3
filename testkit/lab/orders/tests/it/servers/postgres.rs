//! The reporting table, with three nodes and a PostgreSQL server that are killed and paused.

use std::collections::BTreeMap;

use orders_lab::demo::load::Work;

use super::postgres_server::PostgresServer;
use crate::{demo::passes, prelude::*};

const CLIENTS: u32 = 4;

/// Waits until a few more orders are complete, and returns the IDs of all that are.
async fn progress(load: &Work) -> Vec<String> {
    let goal = load.done.borrow().len() + CLIENTS as usize;
    until("orders complete", async || load.done.borrow().len() >= goal).await;
    load.done.borrow().values().map(|order| order.id.clone()).collect()
}

async fn table(database: &PostgresServer) -> BTreeMap<String, Value> {
    const ROWS: &str = "SELECT id, jsonb_build_array(customer, status, lines, total_cents, events,
        (extract(epoch FROM placed_at) * 1000)::bigint)::text FROM reporting.orders";
    // The view is missing until the projection has started.
    let rows = database.client().await.query(ROWS, &[]).await.unwrap_or_default();
    rows.iter().map(|row| (row.get(0), serde_json::from_str(row.get(1)).unwrap())).collect()
}

/// Waits until the table has every order that is complete now, so that the next fault meets
/// workers that are writing.
async fn catch_up(database: &PostgresServer, load: &Work) {
    let ids = progress(load).await;
    let has_all = async || {
        let table = table(database).await;
        ids.iter().all(|id| table.contains_key(id)).then_some(())
    };
    eventually("the table catches up", has_all).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn table_equals_the_journal_after_kills_and_pauses() {
    let mut database = PostgresServer::start().await;
    let mut cluster = members(3, &[]);
    cluster.set(&[], &["--postgres", &database.url()]);
    let mut cluster = started(cluster).await;
    // The pause leaves the projection time to keep up on a small machine.
    let mut load = Work::endless(cluster.client(), Duration::from_millis(20));
    load.client.attempt_timeout = Duration::from_millis(500);
    let faults = async {
        catch_up(&database, &load).await;
        cluster[1].kill().await.unwrap();
        catch_up(&database, &load).await;
        cluster[1].spawn().unwrap();

        database.kill();
        progress(&load).await;
        database.run().await;
        catch_up(&database, &load).await;
        wait_healthy(&cluster).await;

        // The node's workers are in the middle of their transactions when it is paused.
        let blocker = database.client().await;
        blocker.batch_execute("BEGIN; LOCK reporting_v1.orders").await.unwrap();
        progress(&load).await;
        cluster[0].freeze().unwrap();
        drop(blocker);
        catch_up(&database, &load).await;
        cluster[0].thaw().unwrap();
        wait_healthy(&cluster).await;

        // The database wakes up with requests from a node that has died meanwhile.
        database.pause();
        progress(&load).await;
        cluster[2].kill().await.unwrap();
        progress(&load).await;
        database.resume();
        catch_up(&database, &load).await;
        load.orders.set(0);
    };
    tokio::join!(faults, load.run(CLIENTS)).1.unwrap();

    let mut journal = BTreeMap::new();
    for id in load.done.take().into_values().map(|order| order.id) {
        let order: Value = load.client.get(&format!("/orders/{id}")).await.unwrap();
        let history: Value = load.client.get(&format!("/orders/{id}/history")).await.unwrap();
        let [a, b, c, d] = ["customer", "status", "lines", "total_cents"].map(|it| &order[it]);
        let events = history["events"].as_array().unwrap();
        journal.insert(id, json!([a, b, c, d, events.len(), events[0]["time_ms"]]));
    }
    let events = |rows: &BTreeMap<String, Value>| -> u64 {
        rows.values().map(|row| row[4].as_u64().unwrap()).sum()
    };
    let is_complete =
        async || Some(table(&database).await).filter(|it| events(it) >= events(&journal));
    assert_eq!(eventually("the table has every event", is_complete).await, journal);
    println!("{} orders with {} events", journal.len(), events(&journal));
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn demo_replaces_and_checks_its_table() {
    let database = PostgresServer::start().await;
    let stale = "CREATE SCHEMA orders_demo_v1; CREATE TABLE orders_demo_v1.orders ()";
    database.client().await.batch_execute(stale).await.unwrap();
    let report = passes(&format!("--orders 40 --kills 1 --postgres {}", database.url())).await;
    assert!(report.contains("matches 40 of 40 orders"), "{report}");
}
