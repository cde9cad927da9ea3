//! Real processes whose directories are moved, copied or lost while their location has backups.

use super::{Cluster, PATIENCE, postgres_server::PostgresServer, request, until};
use crate::prelude::*;

/// Starts a cluster that backs up to a directory, and waits for its first full backup.
async fn backed_up(count: u16, more: &[(&str, &str)]) -> (Cluster, TempDir) {
    let location = tempfile::tempdir().unwrap();
    let url = format!("file://{}", location.path().display());
    let variables = [("DURACTOR_BACKUP_URL", &*url), ("DURACTOR_CLUSTER_SHARDS", "2")];
    let cluster = Cluster::start(count, &[&variables, more].concat()).await;
    until("there is a full backup", async || !backups(&cluster).await["fulls"][0].is_null()).await;
    (cluster, location)
}

async fn backups(cluster: &Cluster) -> Value {
    cluster.ask_admin(Method::GET, "/api/v1/backup").await.unwrap_or_default().1
}

async fn kill_all(cluster: &mut Cluster) {
    for process in &mut cluster.processes {
        process.kill().await.unwrap();
    }
}

/// Returns the error with which node 1 ends.
async fn refusal(cluster: &mut Cluster) -> String {
    let ended = timeout(PATIENCE, cluster.commands[0].output()).await.unwrap().unwrap();
    String::from_utf8_lossy(&ended.stderr).into()
}

/// Replaces the directory of a stopped node with a copy, and starts the node.
async fn restart_from_copy(cluster: &mut Cluster, at: usize) {
    let path = cluster.dir.path().join(format!("node{}", at + 1));
    let original = tempfile::tempdir_in(&cluster.dir).unwrap();
    fs::rename(&path, &original).unwrap();
    let copied = Command::new("cp").arg("-R").args([original.path(), &path]).status().await;
    assert!(copied.unwrap().success());
    cluster.restart(at);
}

#[tokio::test]
async fn moved_nodes_continue_the_backups_and_a_copied_or_empty_cluster_does_not() {
    let founders = [("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", "2")];
    let (mut cluster, _location) = backed_up(2, &founders).await;
    let root = cluster.dir.path().to_owned();
    for at in 0..2 {
        cluster.signal(at, "-TERM").await;
        cluster.processes[at].wait().await.unwrap();
        restart_from_copy(&mut cluster, at).await;
        let url = format!("http://{}/readyz", cluster.admin[at]);
        let probe = async || request(Method::GET, &url, &Value::Null).await;
        until("the node is ready", async || probe().await.is_some_and(|it| it.0.is_success()))
            .await;
    }
    until("the backups continue", async || backups(&cluster).await["active"] == true).await;

    kill_all(&mut cluster).await;
    for at in 0..2 {
        restart_from_copy(&mut cluster, at).await;
    }
    let is_refused = async || backups(&cluster).await.to_string().contains("runs from a copy");
    until("the copy is refused", is_refused).await;

    kill_all(&mut cluster).await;
    (1..=2).for_each(|node| fs::remove_dir_all(root.join(format!("node{node}"))).unwrap());
    cluster.restart(1);
    let error = refusal(&mut cluster).await;
    assert!(error.contains("node1 has no data, but backup.url has backups"), "{error}");
    cluster.commands[0].env_remove("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT");
    let error = refusal(&mut cluster).await;
    assert!(error.contains("node1 has no data"), "{error}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/servers installs it"]
async fn empty_schema_is_refused_while_the_location_has_backups() {
    let database = PostgresServer::start().await;
    let (mut cluster, _location) = backed_up(1, &[("DURACTOR_JOURNAL_URL", &database.url())]).await;
    kill_all(&mut cluster).await;
    fs::remove_dir_all(cluster.dir.path().join("node1")).unwrap();
    cluster.commands[0].env("DURACTOR_JOURNAL_SCHEMA", "mistyped");
    let error = refusal(&mut cluster).await;
    assert!(error.contains("\"mistyped\" has no cluster, but backup.url has backups"), "{error}");
}
