//! An application with its own recorder.

use std::{env, process::Command};

use axum::{body::Body, http::Request};
use duractor::{Node, config::Loader};
use duractor_admin::{
    Admin,
    http::{ClientTls, client},
};
use http_body_util::BodyExt;
use metrics_exporter_prometheus::PrometheusBuilder;

/// Set in the test's own process, which it needs because the recorder is process-wide.
const IS_ALONE: &str = "OWN_RECORDER_TEST";

#[tokio::test]
async fn both_the_route_and_the_recorder_have_the_metrics() {
    if env::var_os(IS_ALONE).is_none() {
        let mut alone = Command::new(env::current_exe().unwrap());
        let output = alone.arg("own_recorder::").env(IS_ALONE, "1").output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        return assert!(text.contains("ok. 1 passed"), "{text}");
    }
    let recorder = PrometheusBuilder::new().install_recorder().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let loader = Loader::new().set("node.data_dir", dir.path().display().to_string());
    let loader = loader.set("admin.listen", "127.0.0.1:0").set("admin.open_metrics", "true");
    let admin = Admin::new(loader.load().unwrap()).unwrap();
    let address = admin.listen().await.unwrap().unwrap();
    let node = Node::builder(dir.path()).start().await.unwrap();
    admin.attach(&node);
    metrics::counter!("shop_orders_total").increment(1);
    // This publishes the final values.
    node.shutdown().await;

    let request = Request::get(format!("http://{address}/metrics")).body(Body::empty()).unwrap();
    let response = client(&ClientTls::default()).unwrap().request(request).await.unwrap();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let (served, recorded) = (String::from_utf8_lossy(&body), recorder.render());
    let fsyncs = served.lines().filter(|line| line.starts_with("duractor_fsync_duration_seconds"));
    assert!(fsyncs.clone().count() > 10 && served.contains("has its own recorder"), "{served}");
    for line in fsyncs.chain(["shop_orders_total 1"]) {
        assert!(recorded.lines().any(|it| it == line), "{line} is not in {recorded}");
    }
}
