//! Erasure in a cluster.

use std::collections::BTreeMap;

use duractor::{
    cluster::Affinity,
    projection::{Batch, ProjectionSpec, Resume, Sink, SinkError, Worker},
    query::EventQuery,
};
use duractor_journal::{NodeId, Position, ShardId};

use super::*;
use crate::prelude::*;

/// A read model on every node, which has nothing but its positions.
#[derive(Default)]
struct Local(Mutex<BTreeMap<ShardId, Position>>);

impl Sink<Said> for Local {
    fn is_local(&self) -> bool {
        true
    }

    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        Ok(Resume::After(*self.0.lock().unwrap().entry(worker.shard()).or_default()))
    }

    async fn apply(&self, batch: Batch<Said>, _: &Worker) -> Result<(), SinkError> {
        self.0.lock().unwrap().insert(batch.shard, batch.through);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_names_the_node_that_is_down_instead_of_its_read_model() {
    let register = |node: duractor::NodeBuilder| {
        let query = EventQuery::of::<People>();
        node.register(People).project(ProjectionSpec::new("names", query, Local::default()))
    };
    let mut nodes = cluster(3, SETTINGS, register).await;
    nodes[0].node.entity::<People>(KEY).unwrap().ask(Say(MARKER.into())).await.unwrap();
    nodes.pop().unwrap().node.shutdown().await;
    assert_eq!(nodes[0].post(&format!("{ROUTE}/erase"), json!({})).await.status, 200);
    let names_node = |it: &Value| it["waiting_for"].to_string().contains("node 3 does not respond");
    let status = nodes[0].until(&format!("{ROUTE}/erasure"), names_node).await;
    assert_eq!(status["stage"], "preparing");
    assert!(!status.to_string().contains("projection"), "{status}");
    shut_down(nodes).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn erasure_includes_a_node_that_no_longer_hosts_the_shard() {
        let settings =
            [SETTINGS, &[("cluster.replication", "1"), ("cluster.shards", "5")]].concat();
        let nodes = cluster(2, &settings, |node| node.register(People)).await;
        let (control, shard) = (nodes[0].node.cluster().unwrap(), id(KEY).shard(5));
        assert_ne!(shard.0, 0, "every node follows that shard");
        let move_to = async |at: usize| {
            let affinity = Affinity::Nodes(vec![NodeId(at as u32 + 1)]);
            control.bind_shard(shard, Some(affinity), "a test").await.unwrap();
            let hosts = |at: usize| nodes[at].node.cluster().unwrap().groups().has_replica(shard);
            until(async || hosts(at) && !hosts(1 - at)).await;
        };
        move_to(0).await;
        plant(&nodes[0].node).await;
        move_to(1).await;
        assert_eq!(nodes[0].post(&format!("{ROUTE}/erase"), json!({})).await.status, 200);
        nodes[0].until(&format!("{ROUTE}/erasure"), |it| it["stage"] == "complete").await;
        for served in &nodes {
            assert_eq!(traces(served.dir.path()), [] as [PathBuf; 0]);
        }
        move_to(0).await;
        check(&nodes[0].node).await;
        assert_eq!(traces(nodes[0].dir.path()), [] as [PathBuf; 0]);
        shut_down(nodes).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn erasure_waits_for_a_node_that_is_down() {
        let settings = [SETTINGS, &[("erasure.deadline_ms", "1000")]].concat();
        let mut nodes = cluster(3, &settings, |node| node.register(People)).await;
        plant(&nodes[0].node).await;
        let stale = async |served: &Served| {
            served
                .node
                .entity::<People>(KEY)
                .unwrap()
                .ask(Count {})
                .stale()
                .await
                .map(|it| it.reply)
        };
        for served in &nodes {
            until(async || stale(served).await.is_ok_and(|count| count == 9)).await;
        }
        let down = nodes.pop().unwrap();
        let config = down.node.cluster().unwrap().config().clone();
        down.node.shutdown().await;

        assert_eq!(nodes[1].post(&format!("{ROUTE}/erase"), json!({})).await.status, 200);
        for served in &nodes {
            until(async || matches!(stale(served).await, Err(AskError::Erased { .. }))).await;
        }
        let waits = |it: &Value| {
            it["overdue"] == true
                && it["waiting_for"].to_string().contains("node 3 does not respond")
        };
        nodes[0].until(&format!("{ROUTE}/erasure"), waits).await;
        nodes[0].until("/api/v1/cluster/status", |it| it.to_string().contains("overdue: 1")).await;
        assert_eq!(nodes[1].get("/api/v1/erasures").await["erasures"][0]["stage"], "preparing");
        // The key stays for the read models that the node may have. The others purge the events.
        let events = |served: &Served| files_with(served.dir.path(), &format!("{MARKER} 7"));
        until(async || nodes.iter().all(|served| events(served).is_empty())).await;
        assert!(!events(&down).is_empty());

        // The others have purged their Raft entries, so the node catches up from a checkpoint.
        let builder = Node::clustered(config.clone()).register(People);
        nodes.push(Served::start(down.dir, config, builder).await);
        nodes[2].until(&format!("{ROUTE}/erasure"), |it| it["stage"] == "complete").await;
        for served in &nodes {
            assert_eq!(traces(served.dir.path()), [] as [PathBuf; 0]);
            check(&served.node).await;
        }
        shut_down(nodes).await;
    }
}
