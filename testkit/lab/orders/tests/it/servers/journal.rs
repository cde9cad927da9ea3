//! The service with its journal in PostgreSQL, while nodes and the database fail.

use super::{Cluster, attempt, eventually, postgres_server::PostgresServer, request};
use crate::prelude::*;

fn demo(url: &str, more: &[&str]) -> Command {
    let demo = ["demo", "--nodes", "3", "--clients", "8", "--journal-url", url];
    process::orders(&[&demo, more].concat())
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn demo_survives_killed_nodes_and_the_promotion_of_a_standby() {
    let mut primary = PostgresServer::start().await;
    let standby = primary.synchronous_standby().await;
    let url = primary.url_at(format!("{},{}", standby.address, primary.address));
    let mut demo = demo(&url, &["--orders", "300", "--kills", "2", "--postgres"]);
    // The reporting table shows that a projection continues too.
    let mut demo = demo.arg(format!("{url}?target_session_attrs=read-write")).spawn().unwrap();
    let (mut output, mut report) = (BufReader::new(demo.stdout.take().unwrap()), String::new());
    while !report.contains("SIGKILL of node") {
        assert_ne!(output.read_line(&mut report).await.unwrap(), 0, "{report}");
    }
    primary.kill();
    let client = standby.client().await;
    let events = async || -> i64 {
        const COUNT: &str = "SELECT count(*) FROM orders_demo_journal.events WHERE kind = 'order'";
        client.query_one(COUNT, &[]).await.unwrap().get(0)
    };
    let before = events().await;
    client.batch_execute("SELECT pg_promote()").await.unwrap();
    output.read_to_string(&mut report).await.unwrap();
    println!("{report}");
    assert!(demo.wait().await.unwrap().success() && report.contains("matches 300 of 300 orders"));
    assert!(0 < before && before < events().await, "the database must fail during the load");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn no_request_fails_in_a_rolling_restart() {
    let database = PostgresServer::start().await;
    let output = demo(&database.url(), &["--rolling", "--orders", "80"]).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_node_with_a_wrong_schema_does_not_restore_beside_its_cluster() {
    let (database, backups) = (PostgresServer::start().await, tempfile::tempdir().unwrap());
    let mut cluster = Cluster::start(2, &[("DURACTOR_JOURNAL_URL", &database.url())]).await;
    cluster.processes[1].kill().await.unwrap();
    let node = cluster.commands[1]
        .env("DURACTOR_JOURNAL_SCHEMA", "mistyped")
        .env("DURACTOR_BACKUP_URL", format!("file://{}", backups.path().display()))
        .env("DURACTOR_BACKUP_RESTORE_IF_EMPTY", "true");
    let ended = timeout(super::PATIENCE, node.output()).await.unwrap().unwrap();
    let error = String::from_utf8_lossy(&ended.stderr);
    assert!(error.contains("\"mistyped\" has no cluster, but node 1"), "{error}");
}

/// Sends a request to node 1 until it succeeds.
async fn post(cluster: &Cluster, path: &str, key: &str, body: &Value) -> Value {
    let url = format!("http://{}{path}", cluster.service[0]);
    let send = async || {
        let (status, reply) =
            attempt(&Method::POST, &url, key, body, Duration::from_secs(2)).await?;
        status.is_success().then_some(reply)
    };
    eventually(&format!("POST {path} succeeds"), send).await
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn a_node_paused_beyond_its_lease_serves_nothing_stale() {
    let database = PostgresServer::start().await;
    let cluster = Cluster::start(3, &[("DURACTOR_JOURNAL_URL", &database.url())]).await;
    let is_balanced = async || {
        let (_, status) = cluster.ask_admin(Method::GET, "/api/v1/cluster/status").await?;
        status["nodes"].as_array()?.iter().all(|node| node["leads"] == 2).then_some(())
    };
    eventually("each node owns two shards", is_balanced).await;
    let line = json!({ "sku": "tea", "quantity": 1, "unit_cents": 100 });
    let mut orders = Vec::new();
    for n in 0..24 {
        let order = json!({ "customer": "ann", "lines": [line] });
        let order = post(&cluster, "/orders", &n.to_string(), &order).await;
        orders.push(format!("/orders/{}", order["id"].as_str().unwrap()));
    }

    cluster.signal(2, "-STOP").await;
    let mut waiting = Vec::new();
    for order in &orders {
        post(&cluster, &format!("{order}/lines"), "second", &line).await;
        // The paused node finds these when it resumes. The payment matches only its stale total.
        for (start, body) in
            [(format!("GET {order}"), ""), (format!("POST {order}/pay"), r#"{"amount_cents":100}"#)]
        {
            let mut stream = TcpStream::connect(cluster.service[2]).await.unwrap();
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
    cluster.signal(2, "-CONT").await;
    let mut served = join_all(waiting).await;
    served.retain(|response| response.contains(" 200 OK"));
    assert!(
        !served.is_empty() && served.iter().all(|it| it.contains(r#""total_cents":200"#)),
        "{served:?}"
    );

    eventually("the node gets shards again", is_balanced).await;
    for order in &orders {
        let url = format!("http://{}{order}/history", cluster.service[2]);
        let (status, history) = request(Method::GET, &url, &Value::Null).await.unwrap();
        assert_eq!((status, history["events"].as_array().unwrap().len()), (StatusCode::OK, 3));
    }
}
