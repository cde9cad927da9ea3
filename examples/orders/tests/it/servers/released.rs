//! The database that the release `9d77486b` wrote.

use super::{Cluster, postgres_server::PostgresServer};
use crate::released::{assert_same_answers, unpack};

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn journal_and_reporting_table_open() {
    let root = unpack();
    let database = PostgresServer::start().await;
    let client = database.client().await;
    let dump = std::fs::read_to_string(root.path().join("postgres.sql")).unwrap();
    client.batch_execute(&dump).await.unwrap();

    let url = database.url();
    let variables = [("DURACTOR_JOURNAL_URL", url.as_str())];
    let cluster = Cluster::start_with(1, &variables, &["--postgres", &url]).await;
    let service = format!("http://{}", cluster.service[0]);
    assert_same_answers(&service, &root.path().join("postgres.json")).await;
    let rows = client.query("SELECT FROM reporting.orders", &[]).await.unwrap();
    assert_eq!(rows.len(), 4);
}
