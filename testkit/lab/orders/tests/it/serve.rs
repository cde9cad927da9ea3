//! Tests of how a real `orders serve` starts and stops, and of what it lets customers reach.

use crate::prelude::*;

#[tokio::test]
async fn server_stops_on_sigterm_and_holds_port_and_directory_exclusively() {
    let dir = tempfile::tempdir().unwrap();
    let [mut first, mut same_dir] = [(); 2].map(|()| server(dir.path(), &[], &[]));
    first.start().await.unwrap();
    let log = same_dir.refusal().await.unwrap();
    assert!(log.contains("is in use by another process"), "{log}");

    // This server exits after its journal has elected itself in every shard.
    let mut same_port = server(dir.path(), &["--data=other"], &[("RUST_LOG", "duractor=debug")]);
    same_port.args[1] = format!("--listen={}", first.service);
    let log = same_port.refusal().await.unwrap();
    assert!(log.contains(&format!("cannot listen on {}", first.service)), "{log}");
    assert!(log.contains("the node is shut down"), "{log}");
    // A piped log has bare identifiers and no color codes.
    assert!(log.contains("shard=0 ") && !log.contains("shard=shard"), "{log}");
    assert!(!log.contains('\x1b'), "{log}");

    first.terminate().await.unwrap();
}

#[tokio::test]
async fn server_waiting_for_cluster_stops_on_sigterm() {
    let mut cluster = members(2, &[("RUST_LOG", "info")]);
    cluster[1].spawn().unwrap();
    // By its first log line, the handlers are installed. The other node never starts.
    cluster[1].log.next("").await.unwrap();
    cluster[1].terminate().await.unwrap();
}

#[tokio::test]
async fn customers_can_see_the_cluster_but_cannot_change_it() {
    let mut cluster = members(1, &[]);
    cluster[0].start().await.unwrap();
    for (method, path, expected) in [
        (Method::GET, "/cluster", 200),
        (Method::POST, "/cluster/pause", 404),
        (Method::POST, "/cluster/nodes/1/drain", 404),
    ] {
        let (client, body) = (cluster.client(), json!({ "reason": "none" }));
        assert_eq!(
            client.ask(&method, path, None, &body).await.unwrap().status,
            expected,
            "{path}"
        );
    }
}
