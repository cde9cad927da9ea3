//! Tests of what a cluster node's customers can reach, with the real binary.

use axum::http::Request;
use orders::{certs, web};

use crate::prelude::*;

#[tokio::test]
async fn customers_can_see_the_cluster_but_cannot_change_it() {
    let data_dir = tempfile::tempdir().unwrap();
    let dir = data_dir.path().to_owned();
    let options = certs::Options { dir, cluster: "one".into(), nodes: 1, first_port: 0 };
    let configs = certs::write(&options, &free_addresses(1).unwrap()).unwrap();
    let mut node = process::orders(&["serve", "--bootstrap", "--listen=127.0.0.1:0", "--config"]);
    let (mut node, url) = process::launch(node.arg(&configs[0]).env("RUST_LOG", "off")).await;
    for (method, path, expected) in [
        (Method::GET, "/cluster", StatusCode::OK),
        (Method::POST, "/cluster/pause", StatusCode::NOT_FOUND),
        (Method::POST, "/cluster/nodes/1/drain", StatusCode::NOT_FOUND),
    ] {
        let request = Request::builder().method(method).uri(format!("{url}{path}"));
        let request = request.header("content-type", "application/json");
        let request = request.body(r#"{"reason": "none"}"#.into()).unwrap();
        assert_eq!(web::exchange(&web::pool(), request).await.unwrap().0, expected, "{path}");
    }
    node.kill().await.unwrap();
}
