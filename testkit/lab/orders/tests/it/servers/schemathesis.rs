//! Requests generated from the OpenAPI document, valid and invalid, against a real cluster.

use super::{Cluster, TOKEN, request};
use crate::prelude::*;

/// 503 and 504 are documented responses, which the generated drains and transfers can cause.
const SETTINGS: &str = r#"
[checks.not_a_server_error]
expected-statuses = ["2xx", "4xx", "503", "504"]

[parameters]
"path.kind" = "account"
"query.wait_ms" = 0
"#;

#[tokio::test]
#[ignore = "needs schemathesis; .ci/servers installs it"]
async fn no_request_causes_an_internal_error() {
    let variables = [
        ("DURACTOR_ADMIN_REQUESTS_PER_S", "100000"),
        ("DURACTOR_TIMING_OPERATION_TIMEOUT_MS", "1000"),
    ];
    let cluster = Cluster::start(3, &variables).await;
    let deposit = format!("http://{}/accounts/0/deposit", cluster.service[0]);
    assert_eq!(request(Method::POST, &deposit, &json!({ "cents": 5 })).await.unwrap().0, 200);
    std::fs::write(cluster.dir.path().join("schemathesis.toml"), SETTINGS).unwrap();
    let checks = "not_a_server_error,response_schema_conformance,content_type_conformance";
    // Removing nodes comes last, because most requests to a removed node wait for a timeout.
    let removals = "/(decommission|remove)$";
    for selection in ["--exclude-path-regex", "--include-path-regex"] {
        let status = Command::new("schemathesis")
            .current_dir(cluster.dir.path())
            .args(["run", &format!("http://{}/openapi.json", cluster.admin[0])])
            .args(["--header", &format!("Authorization: Bearer {TOKEN}"), "--checks", checks])
            .args(["--phases", "coverage,fuzzing", "--max-examples", "20", "--seed", "1"])
            .args(["--suppress-health-check", "all", "--request-timeout", "60"])
            // That response never ends.
            .args(["--exclude-path", "/api/v1/events"])
            // Schemathesis cannot generate JSON lines.
            .args(["--exclude-path", "/api/v1/import"])
            .args([selection, removals])
            .kill_on_drop(true)
            .status()
            .await
            .expect("schemathesis must be on PATH");
        assert!(status.success());
    }
    assert_eq!(cluster.ask_admin(Method::GET, "/livez").await.unwrap().0, 200);
}
