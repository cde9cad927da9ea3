//! Migrating the service to PostgreSQL and back while customers check out.

use std::cell::{Cell, RefCell};

use futures_util::future::join;

use super::postgres_server::PostgresServer;
use crate::prelude::*;

const CUSTOMERS: usize = 4;

/// Callers that try the clusters in turn.
struct Shop {
    clusters: Vec<Cluster>,
    current: Cell<usize>,
    /// The time of the last reply, and the longest time between two.
    replies: Cell<(Instant, Duration)>,
}

impl Shop {
    /// Repeats a request with one idempotency key until it succeeds. A null body makes it a `GET`.
    async fn send(&self, path: &str, key: &str, body: Value) -> Value {
        let send = async || {
            let at = self.current.get();
            let method = if body.is_null() { Method::GET } else { Method::POST };
            let url = format!("http://{}{path}", self.clusters[at][0].service);
            let (status, reply) =
                attempt(&method, &url, key, &body, Duration::from_secs(10)).await?;
            assert!(!status.is_client_error(), "{path}: {reply}");
            if reply["error"]["code"] == "standby" {
                self.current.set((at + 1) % self.clusters.len());
            }
            status.is_success().then_some(reply)
        };
        let reply = eventually(&format!("{path} succeeds"), send).await;
        let (last, longest) = self.replies.get();
        self.replies.set((Instant::now(), longest.max(last.elapsed())));
        reply
    }

    /// Makes the requests of `duractor migrate`.
    async fn migrate(&self, to: usize) {
        let cluster = &self.clusters[to];
        let is_verified = async || {
            let status = cluster[0]
                .ask(Method::POST, "/api/v1/site/verification", &Value::Null)
                .await
                .ok()?;
            assert!(status["verification"]["mismatch"].is_null(), "{status}");
            (status["verification"]["complete"] == true).then_some(())
        };
        eventually("the copy is verified", is_verified).await;
        self.replies.set((Instant::now(), Duration::ZERO));
        let body = json!({ "verified": true });
        let switch = async || cluster[0].ask(Method::POST, "/api/v1/site/switchover", &body).await;
        poll(PATIENCE, switch).await.expect("the switch succeeds");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn migrating_to_postgres_and_back_loses_and_doubles_nothing() {
    let (database, shards) = (PostgresServer::start().await, "DURACTOR_CLUSTER_SHARDS");
    let (mut old, mut new) = (members(3, &[]), members(1, &[(shards, "3")]));
    let mut sql = members(3, &[(shards, "4"), ("DURACTOR_JOURNAL_URL", &database.url())]);
    connect_sites([(&mut old, "old", ""), (&mut sql, "sql", "old"), (&mut new, "new", "sql")]);
    let clusters = vec![started(old).await, started(sql).await, started(new).await];
    let replies = Cell::new((Instant::now(), Duration::ZERO));
    let shop = Shop { clusters, current: Cell::new(0), replies };

    let (orders, is_done) = (RefCell::new(Vec::new()), Cell::new(false));
    let buy = async |customer: usize| {
        for n in (0_u64..).take_while(|_| !is_done.get()) {
            let key = format!("{customer}-{n}");
            shop.send("/accounts/ann/deposit", &key, json!({ "cents": 100 })).await;
            shop.send("/depot/stock", &key, json!({ "sku": "tea", "pieces": 1 })).await;
            let order = shop.send("/orders", &key, order_of("ann")).await;
            let checkout = format!("/orders/{}/checkout", order["id"].as_str().unwrap());
            shop.send(&checkout, &key, json!({ "account": "ann", "amount_cents": 100 })).await;
            orders.borrow_mut().push(checkout);
        }
    };
    let more_orders = async || {
        let wanted = orders.borrow().len() + 40;
        until("orders are placed", async || orders.borrow().len() >= wanted).await;
    };
    let operate = async {
        more_orders().await;
        for to in [1, 2] {
            shop.migrate(to).await;
            more_orders().await;
            println!("the longest time without a reply was {:?}", shop.replies.get().1);
        }
        is_done.set(true);
    };
    join(join_all((0..CUSTOMERS).map(buy)), operate).await;

    // Reading only the account shows that the checkouts continue without being woken by a caller.
    let count = orders.borrow().len();
    let is_paid = async || {
        Some(shop.send("/accounts/ann", "read", Value::Null).await)
            .filter(|it| it["orders_paid"] == count)
    };
    let account = eventually("every order is paid", is_paid).await;
    assert_eq!((&account["spent_cents"], &account["free_cents"]), (&json!(100 * count), &json!(0)));
    let depot = shop.send("/depot", "read", Value::Null).await;
    assert_eq!(depot["parcels"], count);
    assert_eq!(depot["stock"]["tea"].as_u64().unwrap_or(0), 0);
    assert_eq!(shop.current.get(), 2);
    println!("{count} orders");
    // The former primaries keep their read models current.
    for cluster in &shop.clusters {
        let url = |status| format!("http://{}/orders?status={status}&limit=1", cluster[0].service);
        let has = async |status| {
            let (_, page) = request(Method::GET, &url(status), &Value::Null).await?;
            page["orders"].as_array().map(Vec::len)
        };
        let are_shipped = async || {
            ([has("open").await?, has("paid").await?, has("shipped").await?] == [0, 0, 1])
                .then_some(())
        };
        eventually("the read model has only shipped orders", are_shipped).await;
    }
}
