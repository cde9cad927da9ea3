//! The service with its journal in PostgreSQL, while nodes and the database fail.

use super::postgres_server::PostgresServer;
use crate::{demo::passes, prelude::*};

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn demo_survives_killed_nodes_and_the_promotion_of_a_standby() {
    let mut primary = PostgresServer::start().await;
    let standby = primary.synchronous_standby().await;
    let url = primary.url_at(format!("{},{}", standby.address, primary.address));
    let dir = tempfile::tempdir().unwrap();
    let mut demo = demo(&dir, "--nodes 3 --clients 8 --orders 300 --kills 2 --journal-url");
    // The reporting table shows that a projection continues too.
    demo.arg(&url).arg(format!("--postgres={url}?target_session_attrs=read-write"));
    let demo = Process::watch(&mut demo).unwrap();
    demo.output.next("SIGKILL of node").await.unwrap();
    primary.kill();
    let client = standby.client().await;
    let events = async || -> i64 {
        const COUNT: &str = "SELECT count(*) FROM orders_demo_journal.events WHERE kind = 'order'";
        client.query_one(COUNT, &[]).await.unwrap().get(0)
    };
    let before = events().await;
    client.batch_execute("SELECT pg_promote()").await.unwrap();
    let (status, report) = (demo.ended(4 * PATIENCE).await.unwrap(), demo.output.all().await);
    assert!(status.success() && report.contains("matches 300 of 300 orders"), "{report}");
    assert!(0 < before && before < events().await, "the database must fail during the load");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn no_request_fails_in_a_rolling_restart() {
    let database = PostgresServer::start().await;
    passes(&format!(
        "--nodes 3 --clients 8 --rolling --orders 80 --journal-url {}",
        database.url()
    ))
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_node_with_a_wrong_schema_does_not_restore_beside_its_cluster() {
    let (database, backups) = (PostgresServer::start().await, tempfile::tempdir().unwrap());
    let mut cluster = started(members(2, &[("DURACTOR_JOURNAL_URL", &database.url())])).await;
    cluster[1].kill().await.unwrap();
    let node = cluster[1].set(&[
        ("DURACTOR_JOURNAL_SCHEMA", "mistyped"),
        ("DURACTOR_BACKUP_URL", &format!("file://{}", backups.path().display())),
        ("DURACTOR_BACKUP_RESTORE_IF_EMPTY", "true"),
    ]);
    let error = node.refusal().await.unwrap();
    assert!(error.contains("\"mistyped\" has no cluster, but node 1"), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_node_paused_beyond_its_lease_serves_nothing_stale() {
    let database = PostgresServer::start().await;
    let cluster = started(members(3, &[("DURACTOR_JOURNAL_URL", &database.url())])).await;
    let is_balanced = async || {
        let status = cluster[0].get(STATUS).await;
        status["nodes"].as_array()?.iter().all(|node| node["leads"] == 2).then_some(())
    };
    eventually("each node owns two shards", is_balanced).await;
    let line = json!({ "sku": "tea", "quantity": 1, "unit_cents": 100 });
    let (mut client, mut orders) = (cluster[0].client(), Vec::new());
    client.attempt_timeout = Duration::from_secs(2);
    for n in 0..24 {
        let order = client.post("/orders", &n.to_string(), &order_of("ann")).await.unwrap();
        orders.push(format!("/orders/{}", order["id"].as_str().unwrap()));
    }

    cluster[2].freeze().unwrap();
    let mut waiting = Vec::new();
    for order in &orders {
        client.post(&format!("{order}/lines"), "second", &line).await.unwrap();
        // The paused node finds these when it resumes. The payment matches only its stale total.
        for (start, body) in
            [(format!("GET {order}"), ""), (format!("POST {order}/pay"), r#"{"amount_cents":100}"#)]
        {
            let mut stream = TcpStream::connect(cluster[2].service).await.unwrap();
            let headers =
                format!("content-type: application/json\r\ncontent-length: {}", body.len());
            let text =
                format!("{start} HTTP/1.0\r\nidempotency-key: pay\r\n{headers}\r\n\r\n{body}");
            stream.write_all(text.as_bytes()).await.unwrap();
            waiting.push(async move {
                let mut response = String::new();
                stream.read_to_string(&mut response).await.map(|_| response).unwrap()
            });
        }
    }
    cluster[2].thaw().unwrap();
    for [read, payment] in join_all(waiting).await.as_chunks().0 {
        // The node may forward a request over a link that its peer has closed meanwhile. It can
        // repeat only the payment, which has a request id.
        let is_lost = read.contains("was lost before it replied");
        assert!(is_lost || read.contains(r#""total_cents":200"#), "{read}");
        assert!(payment.contains("the order costs 200 cents"), "{payment}");
    }

    eventually("the node gets shards again", is_balanced).await;
    for order in &orders {
        let history: Value = cluster[2].client().get(&format!("{order}/history")).await.unwrap();
        assert_eq!(history["events"].as_array().unwrap().len(), 3);
    }
}
