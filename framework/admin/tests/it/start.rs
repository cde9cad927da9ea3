//! Starting a node with one call, and changing its log filter.

use duractor::link::dev::free_addresses;
use duractor_admin::WithAdmin;
use tokio::time::sleep;

use crate::prelude::*;

#[tokio::test(flavor = "multi_thread")]
async fn probes_answer_from_before_the_start_until_the_shutdown() {
    let addresses: Vec<_> = free_addresses(4).unwrap().iter().map(ToString::to_string).collect();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let start = |at: usize| {
        let settings = [
            ("node.number", &*(at + 1).to_string()),
            ("cluster.bootstrap_expect", "2"),
            ("net.insecure", "true"),
            ("net.listen", &addresses[at]),
            ("discovery.seeds", &addresses[..2].join(",")),
            ("admin.listen", &addresses[2 + at]),
        ];
        tokio::spawn(Node::clustered(config(&dirs[at], &settings)).start_with_admin())
    };
    let client = client(&ClientTls::default()).unwrap();
    let until = async |path: &str, expected: Option<u16>| {
        let url = format!("http://{}{path}", addresses[2]);
        let status = async || {
            let response = client.request(Request::get(&url).body(Body::empty()).unwrap()).await;
            response.ok().map(|response| response.status().as_u16())
        };
        let reached = async {
            while status().await != expected {
                sleep(std::time::Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, reached).await.unwrap_or_else(|_| panic!("{path} is not {expected:?}"));
    };

    let first = start(0);
    until("/livez", Some(200)).await;
    until("/readyz", Some(503)).await;
    let second = start(1);
    until("/readyz", Some(200)).await;
    let nodes = [first.await.unwrap().unwrap(), second.await.unwrap().unwrap()];
    for node in &nodes {
        node.kill().await;
    }
    until("/livez", None).await;
    for node in nodes {
        node.cluster().unwrap().shutdown().await;
    }
}

#[tokio::test]
async fn log_filter_changes_unless_it_is_misspelled() {
    use tracing_subscriber::{filter::LevelFilter, fmt, layer::Identity, prelude::*, registry};

    let (served, path) = (standalone(&[], |node| node).await, "/api/v1/cluster/log-level");
    let set = async |filter: &str| served.post(path, json!({ "filter": filter })).await;
    assert!(set("debug").await.body["message"].as_str().unwrap().contains("log_filter"));
    let log = tempfile::NamedTempFile::new().unwrap();
    let logged = fmt::layer().with_writer(Arc::new(log.reopen().unwrap()));
    let logged = logged.with_filter(duractor_admin::log_filter("info"));
    let exported = Identity::new().with_filter(LevelFilter::INFO);
    let subscriber = tracing::Dispatch::new(registry().with(logged).with(exported));
    assert_eq!(set("warn, duractor=debug").await.status, 200);
    assert_eq!(set("degub").await.status, 400);
    assert_eq!(served.get(path).await["nodes"][0]["filter"], "duractor=debug,warn");
    // The new filter applies to the log, and not to the layer beside it.
    tracing::dispatcher::with_default(&subscriber, || {
        tracing::info!(target: "app", "hidden");
        tracing::debug!(target: "duractor", "shown");
        assert!(!tracing::info_span!(target: "app", "exported").is_disabled());
    });
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert!(log.contains("shown") && !log.contains("hidden"), "{log}");
    served.node.shutdown().await;
}

#[tokio::test]
async fn port_beyond_loopback_needs_tls_or_a_declaration() {
    let dir = tempfile::tempdir().unwrap();
    let new = |listen, allows| {
        let settings = [("admin.listen", listen), ("admin.allow_plaintext", allows)];
        duractor_admin::Admin::new(config(&dir, &settings)).map(drop).map_err(|it| it.to_string())
    };
    for listen in ["0.0.0.0:9400", "[::]:9400", "shop.example:9400"] {
        assert!(new(listen, "false").unwrap_err().contains("admin.tls_cert"), "{listen}");
        assert_eq!(new(listen, "true"), Ok(()));
    }
    for listen in ["127.0.0.1:9400", "[::1]:9400", "localhost:9400", ""] {
        assert_eq!(new(listen, "false"), Ok(()));
    }
}
