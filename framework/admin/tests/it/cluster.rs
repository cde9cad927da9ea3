//! Status and operations on a cluster.

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn any_node_reports_on_and_changes_the_whole_cluster() {
    let mut nodes = cluster(4, &[("node.version", "1.2.0")], |node| node).await;
    for served in &nodes {
        // With four nodes and three replicas, a node lacks some of the shards.
        let is_safe = |it: &Value| is_healthy(it) && it["failures_survived"] == 1;
        let status = served.until(STATUS, is_safe).await;
        assert_eq!(column(&status["nodes"], "node"), json!([1, 2, 3, 4]));
        assert_eq!(column(&status["nodes"], "duractor"), json!(vec![env!("CARGO_PKG_VERSION"); 4]));
        assert!(column(&status["shards"], "leader").as_array().unwrap().iter().all(Value::is_u64));
        assert_eq!((&status["replication"], &status["failures_survived"]), (&json!(3), &json!(1)));
    }
    let versions = nodes[2].get("/api/v1/cluster/versions").await;
    assert_eq!(column(&versions["nodes"], "application"), json!(vec!["1.2.0"; 4]));
    let config = nodes[2].get("/api/v1/cluster/config").await;
    assert!(config["nodes"][3].to_string().contains("admin.token"));
    assert!(!config.to_string().contains(ROOT));

    let reason = json!({ "reason": "new kernel" });
    let drained = nodes[0].post("/api/v1/cluster/nodes/2/drain", reason.clone()).await;
    assert_eq!((&drained.body["done"], &drained.body["leads"]), (&json!(true), &json!([])));
    let progress = nodes[3].get("/api/v1/cluster/nodes/2/drain").await;
    assert_eq!(progress["reason"], "new kernel (admin-token)");
    nodes[2].until("/api/v1/cluster/nodes", |all| all[1]["drain"] == "leaderships").await;
    let history = nodes[2].get("/api/v1/cluster/history?limit=1").await;
    assert_eq!(history["changes"][0]["what"], "node 2.1 was drained of its leaderships");
    assert_eq!(nodes[2].get("/api/v1/cluster/history?from=1&limit=1").await["next"], 2);
    let audit = nodes[3].get("/api/v1/audit").await;
    assert_eq!(column(&audit["nodes"][0]["entries"], "reason"), json!(vec!["new kernel"; 2]));
    assert_eq!(nodes[1].post("/api/v1/cluster/nodes/2/resume", reason).await.status, 200);
    assert_eq!(nodes[1].post("/api/v1/cluster/nodes/9/drain", json!({})).await.status, 404);
    assert_eq!(nodes[1].post("/api/v1/cluster/nodes/3/remove", json!({})).await.status, 409);

    assert_eq!(nodes[0].post("/api/v1/cluster/rebalance/pause", json!({})).await.status, 200);
    let plan = nodes[1].get("/api/v1/cluster/rebalance/plan?without=3").await;
    assert!(plan["suspended"].is_string(), "{plan}");
    assert!(column(&plan["moves"], "from").as_array().unwrap().contains(&json!([3])), "{plan}");
    let is_idle = |it: &Value| is_healthy(it) && it["rebalance"]["moves"] == json!([]);
    let status = nodes[0].until(STATUS, is_idle).await;
    let shard = &status["shards"][1];
    let is_follower = |it: &&Value| it["voter"] == true && it["node"] != shard["leader"];
    let follower = &shard["replicas"].as_array().unwrap().iter().find(is_follower).unwrap()["node"];
    let moved =
        nodes[3].post("/api/v1/cluster/shards/1/transfer", json!({ "node": follower })).await;
    assert_eq!(moved.status, 200, "{moved:?}");
    nodes[1].until("/api/v1/cluster/shards", |shards| shards[1]["leader"] == *follower).await;

    // The last node still answers when the quorum is gone.
    shut_down(nodes.split_off(1)).await;
    let is_alone = |it: &Value| column(&it["nodes"], "up") == json!([true, false, false, false]);
    let status = nodes[0].until(STATUS, |it| it["health"] == "unavailable" && is_alone(it)).await;
    assert_eq!(status["failures_survived"], 0);
    let is_outage = |it: &&Value| it["message"].to_string().contains("node 3.1: unreachable");
    let outage = status["problems"].as_array().unwrap().iter().find(is_outage).unwrap();
    assert_eq!(outage["node"], 3, "{status}");
    assert!(outage["message"].as_str().unwrap().ends_with("(reported by node 1)"), "{status}");
    let versions = nodes[0].get("/api/v1/cluster/versions").await;
    assert_eq!(column(&versions["unreachable"], "node"), json!([2, 3, 4]));
    shut_down(nodes).await;
}
