//! The databases that the releases wrote, and their documented settings for a database.

use super::postgres_server::PostgresServer;
use crate::{
    prelude::*,
    released::{
        OF_8E684BAF, OF_9D77486B, OF_98F1B5A0, OF_32276F8A, assert_same_answers, read_format_1,
        settings::Documented, unpack,
    },
};

/// The second database has version 3 of the schema: it is encrypted, and its shards were split. The
/// later ones come with their node's data directory.
#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn journal_and_reporting_table_open() {
    for (archive, is_encrypted) in
        [(OF_9D77486B, false), (OF_8E684BAF, true), (OF_98F1B5A0, false), (OF_32276F8A, false)]
    {
        let root = unpack(archive);
        let database = PostgresServer::start().await;
        let client = database.client().await;
        let dump = std::fs::read_to_string(root.path().join("postgres.sql")).unwrap();
        client.batch_execute(&dump).await.unwrap();

        let (url, key) = (database.url(), root.path().join("key"));
        let dir = root.path().join("postgres");
        let mut cluster = members(1, &[("DURACTOR_NODE_DATA_DIR", dir.to_str().unwrap())]);
        cluster.set(&[("DURACTOR_JOURNAL_URL", &url)], &["--postgres", &url]);
        if is_encrypted {
            cluster.set(&[("DURACTOR_ENCRYPTION_KEY_FILE", key.to_str().unwrap())], &[]);
        }
        let cluster = started(cluster).await;
        assert_same_answers(&cluster[0], &root.path().join("postgres.json")).await;
        // Loading the dump began a lineage, in which the projection rebuilds its four rows.
        cluster.client().post("/orders", "new", &order_of("ada")).await.unwrap();
        let count = async || client.query("SELECT FROM reporting.orders", &[]).await.unwrap().len();
        until("the table has the old orders and the new one", async || count().await == 5).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn data_directory_refuses_an_empty_database() {
    let (root, database) = (unpack(OF_98F1B5A0), PostgresServer::start().await);
    let id = read_format_1(&root.path().join("postgres/database"))["cluster_id"].as_u64().unwrap();
    let mut node = server(root.path(), &["--bootstrap", "--data=postgres"], &[]);
    node.set(&[
        ("DURACTOR_JOURNAL_URL", &database.url()),
        ("DURACTOR_NET_LISTEN", &node.link.to_string()),
        ("DURACTOR_CLUSTER_NAME", "orders"),
        ("DURACTOR_NET_INSECURE", "true"),
    ]);
    let log = node.refusal().await.unwrap();
    assert!(log.contains(&format!("used with the database of cluster {id:016x}")), "{log}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn documented_settings_start_on_an_empty_database() {
    for settings in Documented::all().filter(Documented::needs_database) {
        let database = PostgresServer::start().await;
        settings.start(&database.url()).await;
    }
}
