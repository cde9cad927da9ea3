//! Real processes whose directories are moved, copied or lost while their location has backups.

use super::postgres_server::PostgresServer;
use crate::prelude::*;

/// Starts a cluster that backs up to a directory, and waits for its first full backup.
async fn backed_up(count: usize, more: &[(&str, &str)]) -> (Cluster, TempDir) {
    let location = tempfile::tempdir().unwrap();
    let url = format!("file://{}", location.path().display());
    let variables = [("DURACTOR_BACKUP_URL", &*url), ("DURACTOR_CLUSTER_SHARDS", "2")];
    let cluster = started(members(count, &[&variables, more].concat())).await;
    until("there is a full backup", async || !backups(&cluster).await["fulls"][0].is_null()).await;
    (cluster, location)
}

async fn backups(cluster: &Cluster) -> Value {
    cluster[0].get("/api/v1/backup").await
}

/// Replaces the directory of a stopped node with a copy, and starts the node.
async fn restart_from_copy(cluster: &mut Cluster, at: usize) {
    let path = cluster.data(at);
    let original = tempfile::tempdir_in(&cluster.dir).unwrap();
    fs::rename(&path, &original).unwrap();
    let copied = Command::new("cp").arg("-R").args([original.path(), &path]).status().await;
    assert!(copied.unwrap().success());
    cluster[at].spawn().unwrap();
}

#[tokio::test]
async fn moved_nodes_continue_the_backups_and_a_copied_or_empty_cluster_does_not() {
    let founders = [("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", "2")];
    let (mut cluster, _location) = backed_up(2, &founders).await;
    for at in 0..2 {
        cluster[at].terminate().await.unwrap();
        restart_from_copy(&mut cluster, at).await;
        until_ready(&cluster[at]).await;
    }
    until("the backups continue", async || backups(&cluster).await["active"] == true).await;

    cluster.kill().await.unwrap();
    for at in 0..2 {
        restart_from_copy(&mut cluster, at).await;
    }
    let is_refused = async || backups(&cluster).await.to_string().contains("runs from a copy");
    until("the copy is refused", is_refused).await;

    cluster.kill().await.unwrap();
    (0..2).for_each(|at| fs::remove_dir_all(cluster.data(at)).unwrap());
    cluster[1].spawn().unwrap();
    let error = cluster[0].refusal().await.unwrap();
    assert!(error.contains("node1 has no data, but backup.url has backups"), "{error}");
    cluster[0].env.remove("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT");
    let error = cluster[0].refusal().await.unwrap();
    assert!(error.contains("node1 has no data"), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn empty_schema_is_refused_while_the_location_has_backups() {
    let database = PostgresServer::start().await;
    let (mut cluster, _location) = backed_up(1, &[("DURACTOR_JOURNAL_URL", &database.url())]).await;
    cluster.kill().await.unwrap();
    fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster[0].set(&[("DURACTOR_JOURNAL_SCHEMA", "mistyped")]);
    let error = cluster[0].refusal().await.unwrap();
    assert!(error.contains("\"mistyped\" has no cluster, but backup.url has backups"), "{error}");
}
