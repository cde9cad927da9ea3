//! The reporting table, with three nodes and a PostgreSQL server that are killed and paused.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use super::{Cluster, attempt, eventually, postgres_server::PostgresServer, until};
use crate::prelude::*;

const CLIENTS: u32 = 4;
/// A client moves on to the next node after this long.
const ATTEMPT: Duration = Duration::from_millis(500);

/// Clients that retry every request until it is acknowledged.
#[derive(Default)]
struct Load {
    nodes: Vec<SocketAddr>,
    ids: RefCell<Vec<String>>,
    turn: Cell<usize>,
    is_done: Cell<bool>,
}

impl Load {
    async fn send(&self, method: &Method, path: &str, key: &str, body: &Value) -> Value {
        let send = async || {
            let node = self.nodes[self.turn.replace(self.turn.get() + 1) % self.nodes.len()];
            let url = format!("http://{node}{path}");
            let (status, reply) = attempt(method, &url, key, body, ATTEMPT).await?;
            status.is_success().then_some(reply)
        };
        eventually(&format!("{method} {path} succeeds"), send).await
    }

    async fn place_orders(&self, first: u32) {
        for number in (first..).step_by(CLIENTS as usize).take_while(|_| !self.is_done.get()) {
            let mut id = String::new();
            for (count, step) in steps(number).into_iter().enumerate() {
                let path = format!("/orders/{id}").trim_end_matches('/').to_owned() + &step.path;
                let order =
                    self.send(&step.method, &path, &format!("{number}-{count}"), &step.body).await;
                id = order["id"].as_str().unwrap().to_owned();
                // Leaves the projection time to keep up on a small machine.
                sleep(Duration::from_millis(20)).await;
            }
            self.ids.borrow_mut().push(id);
        }
    }

    /// Waits until a few more orders are complete.
    async fn progress(&self) {
        let goal = self.ids.borrow().len() + CLIENTS as usize;
        until("orders complete", async || self.ids.borrow().len() >= goal).await;
    }

    /// Returns an order's row according to the journal.
    async fn row(&self, id: &str) -> Value {
        let get = async |path: String| self.send(&Method::GET, &path, "read", &Value::Null).await;
        let (order, history) =
            (get(format!("/orders/{id}")).await, get(format!("/orders/{id}/history")).await);
        let [a, b, c, d] = ["customer", "status", "lines", "total_cents"].map(|it| &order[it]);
        let events = history["events"].as_array().unwrap();
        json!([a, b, c, d, events.len(), events[0]["time_ms"]])
    }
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
async fn catch_up(database: &PostgresServer, load: &Load) {
    load.progress().await;
    let ids = load.ids.borrow().clone();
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
    let mut cluster = Cluster::start_with(3, &[], &["--postgres", &database.url()]).await;
    let load = Load { nodes: cluster.service.clone(), ..Load::default() };
    let faults = async {
        catch_up(&database, &load).await;
        cluster.processes[1].kill().await.unwrap();
        catch_up(&database, &load).await;
        cluster.restart(1);

        database.kill();
        load.progress().await;
        database.run().await;
        catch_up(&database, &load).await;
        cluster.wait_healthy().await;

        // The node's workers are in the middle of their transactions when it is paused.
        let blocker = database.client().await;
        blocker.batch_execute("BEGIN; LOCK reporting_v1.orders").await.unwrap();
        load.progress().await;
        cluster.signal(0, "-STOP").await;
        drop(blocker);
        catch_up(&database, &load).await;
        cluster.signal(0, "-CONT").await;
        cluster.wait_healthy().await;

        // The database wakes up with requests from a node that has died meanwhile.
        database.pause();
        load.progress().await;
        cluster.processes[2].kill().await.unwrap();
        load.progress().await;
        database.resume();
        catch_up(&database, &load).await;
        load.is_done.set(true);
    };
    tokio::join!(faults, join_all((0..CLIENTS).map(|first| load.place_orders(first))));

    let mut journal = BTreeMap::new();
    for id in load.ids.take() {
        journal.insert(id.clone(), load.row(&id).await);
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
    let demo = ["demo", "--orders", "40", "--kills", "1", "--postgres", &database.url()];
    let output = process::orders(&demo).output().await.unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("matches 40 of 40 orders"), "{output:?}");
}
