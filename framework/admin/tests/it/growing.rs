//! Readiness, and changing the replication factor.

use crate::prelude::*;

const PATH: &str = "/api/v1/cluster/replication";

#[tokio::test]
async fn standalone_node_is_ready_and_has_no_replication_factor() {
    let served = standalone(&[], |node| node).await;
    assert_eq!(served.get_as(None, "/readyz").await.status, StatusCode::OK);
    assert_eq!(served.post(PATH, json!({ "factor": 3 })).await.status, StatusCode::CONFLICT);
    shut_down(vec![served]).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn replication_factor_changes_the_failures_survived() {
        let nodes = cluster(3, &[], |node| node).await;
        let survives = async |factor: u8, failures: u32| {
            let is_reached = |status: &serde_json::Value| {
                status["replication"] == factor && status["failures_survived"] == failures
            };
            nodes[2].until("/api/v1/cluster/status", is_reached).await;
        };
        survives(3, 1).await;
        for served in &nodes {
            served.until("/readyz", |body| body == "ok\n").await;
        }
        for factor in [json!(0), json!(10), json!(256), json!(-1), json!(null)] {
            let reply = nodes[1].post(PATH, json!({ "factor": factor })).await;
            assert_eq!(reply.status, StatusCode::BAD_REQUEST, "{factor}: {}", reply.body);
        }
        let body = json!({ "factor": 2, "reason": "less disk space" });
        let denied = nodes[1].post_as(Some("operator-token"), PATH, body.clone()).await;
        assert_eq!(denied.status, StatusCode::FORBIDDEN);
        let reply = nodes[1].post_as(Some("admin-token"), PATH, body).await;
        assert_eq!(reply.status, StatusCode::OK, "{}", reply.body);
        survives(2, 0).await;
        let history = nodes[2].get("/api/v1/cluster/history").await.to_string();
        assert!(history.contains("less disk space (admin)"), "{history}");
        shut_down(nodes).await;
    }
}
