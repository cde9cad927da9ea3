//! Requests generated from the OpenAPI document, valid and invalid, against a real cluster.

use crate::prelude::*;

/// 503 and 504 are documented responses, which the generated drains and transfers can cause.
const SETTINGS: &str = r#"
[checks.not_a_server_error]
expected-statuses = ["2xx", "4xx", "503", "504"]

[parameters]
"path.kind" = "account"
"query.wait_ms" = 0
"#;

/// Runs Schemathesis on the API that the document at `url` describes.
pub(super) async fn fuzz(url: &str, settings: &str, more: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("schemathesis.toml"), settings).unwrap();
    let checks = "not_a_server_error,response_schema_conformance,content_type_conformance";
    let mut command = Command::new("schemathesis");
    command.current_dir(&dir).args(["run", url, "--checks", checks]).args(more);
    command.args(["--phases", "coverage,fuzzing", "--max-examples", "20", "--seed", "1"]);
    command.args(["--suppress-health-check", "all", "--request-timeout", "60"]);
    Process::spawn(&mut command).unwrap().succeeded(20 * PATIENCE).await.unwrap();
}

#[tokio::test]
#[ignore = "needs schemathesis; .ci/servers installs it"]
async fn no_request_causes_an_internal_error() {
    let variables = [
        ("DURACTOR_ADMIN_REQUESTS_PER_S", "100000"),
        ("DURACTOR_TIMING_OPERATION_TIMEOUT_MS", "1000"),
    ];
    let cluster = started(members(3, &variables)).await;
    cluster.client().post("/accounts/0/deposit", "key", &json!({ "cents": 5 })).await.unwrap();
    let url = format!("http://{}/openapi.json", cluster[0].admin);
    let header = format!("--header=Authorization: Bearer {TOKEN}");
    // The first never ends, and Schemathesis cannot generate the JSON lines of the others.
    let excluded = ["events", "import", "rollback-check"];
    let [events, import, rollback] = excluded.map(|it| format!("--exclude-path=/api/v1/{it}"));
    // Removing nodes comes last, because most requests to a removed node wait for a timeout.
    for selection in ["--exclude-path-regex", "--include-path-regex"] {
        let more = [&*header, &events, &import, &rollback, selection, "/(decommission|remove)$"];
        fuzz(&url, SETTINGS, &more).await;
    }
    cluster[0].ask(Method::GET, "/livez", &Value::Null).await.unwrap();
}
