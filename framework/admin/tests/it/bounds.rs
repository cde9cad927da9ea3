//! What clients without credentials, and rejected requests, can cost the server.

use axum::routing::post;
use duractor::cluster::ADMIN_AUDIT_FILE;
use duractor_admin::{
    api::AuditOutcome,
    audit::{parse, verify},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{prelude::*, tls::issue};

/// Far less than the 30 seconds after which the server closes an idle connection anyway.
const PROMPT: Duration = Duration::from_secs(15);

/// Opens more connections than the server takes. Each sends one of the texts, and then nothing.
async fn crowd(served: &Served, texts: &[&[u8]]) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for text in texts.iter().cycle().take(300) {
        let mut stream = TcpStream::connect(served.address).await.unwrap();
        stream.write_all(text).await.unwrap();
        streams.push(stream);
    }
    streams
}

/// A new connection displaces one that has shown no credentials.
#[tokio::test]
async fn idle_and_slow_clients_block_neither_probes_nor_users() {
    let served = standalone(&[], |node| node).await;
    let mut user = TcpStream::connect(served.address).await.unwrap();
    let whoami = format!("HEAD /api/v1/whoami HTTP/1.1\r\nauthorization: Bearer {ROOT}\r\n\r\n");
    let mut ask = async || {
        user.write_all(whoami.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(user.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 200"));
    };
    ask().await;
    let texts: [&[u8]; 4] = [
        b"",
        b"GET /livez HTTP/1.1\r\nhost:",
        b"GET /livez HTTP/1.1\r\n\r\n",
        b"GET /livez HTTP/1.1\r\ncontent-length: 9\r\n\r\n",
    ];
    let checks = async {
        let mut crowds = [crowd(&served, &texts[..2]).await];
        assert_eq!(served.get_as(None, "/livez").await.status, 200);
        crowds[0] = crowd(&served, &texts[2..]).await;
        let other = client(&ClientTls::default()).unwrap();
        let request = served.request(Method::GET, STATUS, Some(ROOT));
        assert_eq!(send(&other, request.body(Body::empty()).unwrap()).await.status, 200);
        // The oldest connection of all was not closed.
        ask().await;
    };
    timeout(PROMPT, checks).await.unwrap();
    served.node.shutdown().await;
}

#[tokio::test]
async fn unfinished_tls_handshakes_do_not_block_probes() {
    let dir = tempfile::tempdir().unwrap();
    let files = issue(dir.path());
    let path = |name| dir.path().join(name).display().to_string();
    let settings =
        [("admin.tls_cert", &*path("server.pem")), ("admin.tls_key", &path("server.key"))];
    let served = standalone(&settings, |node| node).await;
    let client = client(&ClientTls { ca: Some(files("ca").0), identity: None }).unwrap();
    let probe = async {
        let _crowd = crowd(&served, &[&[0x16, 3, 1, 1, 0]]).await;
        let request = Request::get(format!("https://{}/livez", served.address));
        send(&client, request.body(Body::empty()).unwrap()).await.status
    };
    assert_eq!(timeout(PROMPT, probe).await.unwrap(), 200);
    served.node.shutdown().await;
}

/// The texts of rejected requests are truncated, and repeated rejections are only counted.
#[tokio::test]
async fn rejected_requests_add_little_to_the_audit_log() {
    let served = standalone(&[], |node| node).await;
    let reject = post(async || StatusCode::BAD_REQUEST);
    let application =
        serve(served.admin.audit("anonymous", Router::new().route("/", reject))).await;
    let padding = "é".repeat(30_000);
    let body = json!({ "x": padding });
    let scrub = "/api/v1/cluster/scrub";
    for _ in 0..100 {
        assert_eq!(served.post(scrub, body.clone()).await.status, 400);
        let request = Request::post(format!("http://{application}/?{}", "x".repeat(9_000)));
        let reply = send(&served.client, request.body(Body::empty()).unwrap()).await;
        assert_eq!(reply.status, 400);
    }
    assert_eq!(served.post(scrub, json!({ "reason": "real" })).await.status, 200);

    let bytes = std::fs::read(served.dir.path().join("data").join(ADMIN_AUDIT_FILE)).unwrap();
    assert!(bytes.len() < 100_000, "{} bytes", bytes.len());
    let log = [parse(&bytes)];
    let last = verify(&log).unwrap().unwrap();
    assert_eq!((&*last.reason, last.outcome), ("real", AuditOutcome::Succeeded));
    let failed = log[0].entries.iter().filter(|it| it.outcome == AuditOutcome::Failed);
    let counts = failed.filter(|it| it.action.ends_with(scrub)).map(|entry| {
        serde_json::from_str::<Value>(&entry.parameters)
            .map_or(1, |it| it["count"].as_u64().unwrap())
    });
    assert_eq!(counts.sum::<u64>(), 100, "every rejection is recorded or counted");
    served.node.shutdown().await;
}
