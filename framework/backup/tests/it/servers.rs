//! Tests against MinIO.
//!
//! A location takes its credentials from the environment, so each test starts MinIO and then runs
//! itself again in a process that has only the variables for that server.

use std::{net::SocketAddr, process::Stdio};

use duractor_backup::{Backup, Location};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    process::Command,
    time::{Instant, sleep},
};

use crate::{prelude::*, tier};

const USER: &str = "test-user";
const PASSWORD: &str = "test-password";
const ADDRESS: &str = "DURACTOR_TEST_MINIO";

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Sends a signed request, and returns the body of a successful response.
async fn curl(address: SocketAddr, path: &str, args: &[&str]) -> Option<String> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
    curl.args(["--user", &format!("{USER}:{PASSWORD}"), &format!("http://{address}/{path}")]);
    let output = curl.args(args).output().await.expect("curl must be on PATH");
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// Returns MinIO's address in the inner process. In the outer one, runs the test and returns `None`.
/// The bucket `locked` has versions, and locks each of them for a day.
async fn minio(test: &str) -> Option<SocketAddr> {
    if let Ok(address) = std::env::var(ADDRESS) {
        return Some(address.parse().unwrap());
    }
    let dir = tempfile::tempdir().unwrap();
    let address = listen().await.1;
    let mut minio = Command::new("minio")
        .args(["server", "--quiet", "--address", &address.to_string(), "--certs-dir"])
        .args([dir.path().join("certs"), dir.path().join("store")])
        .envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)])
        .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")])
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("minio must be on PATH");
    let create = ["-X", "PUT", "-H", "x-amz-bucket-object-lock-enabled: true"];
    eventually(async || curl(address, "locked", &create).await.is_some()).await;
    let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                <DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
                </ObjectLockConfiguration>";
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, rule.as_bytes());
    let digest = digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>();
    let digest = format!("x-amz-content-sha256: {}", digest.concat());
    let lock = ["-X", "PUT", "-H", &digest, "--data-binary", rule];
    curl(address, "locked?object-lock=", &lock).await.unwrap();

    // The URL's endpoint must win over this one, which never responds.
    let (_silent, other) = listen().await;
    let other = format!("http://{other}");
    let status = Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "--nocapture", &format!("servers::{test}")])
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .env(ADDRESS, address.to_string())
        .envs([("AWS_ACCESS_KEY_ID", USER), ("AWS_SECRET_ACCESS_KEY", PASSWORD)])
        .envs(["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"].map(|it| (it, &other)))
        .kill_on_drop(true)
        .status();
    assert!(status.await.unwrap().success());
    minio.kill().await.unwrap();
    None
}

fn open(path: &str, address: SocketAddr) -> Location {
    Location::open(&format!("s3://{path}?endpoint=http://{address}"), None, Env::production())
        .unwrap()
}

/// Forwards each connection at this rate. Returns its address and everything that clients send.
async fn proxy(to: SocketAddr, bytes_per_s: f64) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    async fn forward(
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        bytes_per_s: f64,
        seen: Arc<Mutex<Vec<u8>>>,
    ) {
        let mut buffer = [0; 8192];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            seen.lock().unwrap().extend(&buffer[..count]);
            sleep(Duration::from_secs_f64(count as f64 / bytes_per_s)).await;
            let _ = to.write_all(&buffer[..count]).await;
        }
    }
    let (listener, address) = listen().await;
    let sent = Arc::<Mutex<Vec<u8>>>::default();
    let seen = sent.clone();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (requests, to_client) = client.into_split();
            let (responses, to_server) = TcpStream::connect(to).await.unwrap().into_split();
            tokio::spawn(forward(requests, to_server, bytes_per_s, seen.clone()));
            tokio::spawn(forward(responses, to_client, bytes_per_s, Arc::default()));
        }
    });
    (address, sent)
}

#[tokio::test]
#[ignore = "needs minio; .ci/servers installs it"]
async fn locked_bucket_gets_checksums_and_few_versions() {
    let Some(minio) = minio("locked_bucket_gets_checksums_and_few_versions").await else { return };
    let site = Site::new();
    let missing = open("missing/orders", minio).restore(Target::Latest);
    let started = site.builder("empty").restore_if_empty(Arc::new(missing)).start().await;
    let error = started.err().unwrap().to_string();
    assert!(error.contains("NoSuchBucket"), "{error}");

    let (address, sent) = proxy(minio, 1e9).await;
    let location = open("locked/orders", address);
    let began = Instant::now();
    let node = site.node("source").await;
    let backup = Backup::start(&node, location.clone(), &site.settings);
    for _ in 0..20 {
        note::<KEPT>(&node, "a", "text").await;
        backup.flush().await.unwrap();
    }
    node.shutdown().await;
    let versions = curl(minio, "locked?prefix=orders%2Fhead&versions=", &[]).await.unwrap();
    // The start, the shutdown's flush and its end each write the head.
    let versions = versions.matches("<Version>").count() as u64;
    assert!((1..=3 + began.elapsed().as_secs() / 5).contains(&versions), "{versions}");
    // Amazon S3 requires this header, and MinIO only checks its value.
    let sent = String::from_utf8_lossy(&sent.lock().unwrap()).into_owned();
    let puts: Vec<_> = sent.split("PUT /locked/").skip(1).collect();
    let has_checksum =
        |put: &&str| put.split("\r\n\r\n").next().unwrap().contains("x-amz-checksum-sha256: ");
    assert!(puts.len() > 20 && puts.iter().all(has_checksum));
    let verified = location.verify().deep(site.path("deep")).run().await.unwrap();
    assert!(verified.problems.is_empty() && verified.compared >= Some(20), "{verified:?}");
}

#[tokio::test]
#[ignore = "needs minio; .ci/servers installs it"]
async fn slow_transfer_succeeds_and_a_stalled_one_fails() {
    let Some(minio) = minio("slow_transfer_succeeds_and_a_stalled_one_fails").await else { return };
    let site = Site::new();
    let node = site.node("source").await;
    // The full backup has these 800 KB, which do not compress, in one object.
    let random = |n: u64| format!("{:016x}", xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()));
    for key in 0..20 {
        let text = (0..2500).map(|n| random(key << 16 | n)).collect::<Vec<_>>().concat();
        note::<KEPT>(&node, &key.to_string(), &text).await;
    }
    let slow = open("locked/slow", proxy(minio, 22_000.0).await.0);
    let transfers = async {
        let began = Instant::now();
        Backup::start(&node, slow.clone(), &site.settings).flush().await.unwrap();
        let uploaded = began.elapsed();
        node.shutdown().await;
        assert!(slow.verify().run().await.unwrap().problems.is_empty());
        assert!(uploaded.min(began.elapsed() - uploaded) > Duration::from_secs(30));
    };
    let (_silent, address) = listen().await;
    let stalled = open("locked/stalled", address);
    let all = async { tokio::join!(transfers, stalled.catalog(), stalled.init()) };
    let ((), read, written) = tokio::time::timeout(Duration::from_secs(180), all).await.unwrap();
    for error in [read.unwrap_err(), written.unwrap_err()] {
        assert!(error.to_string().contains("has stalled"), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs minio; .ci/servers installs it"]
async fn tiered_history_is_read_back() {
    let Some(address) = minio("tiered_history_is_read_back").await else { return };
    let site = Site::new();
    // A tier reports a bucket with versions as a problem.
    curl(address, "plain", &["-X", "PUT"]).await.unwrap();
    let url = format!("s3://plain/tier?endpoint=http://{address}");
    let node = tier::start_at(&site, &url).await;
    tier::fill(&node, 15).await;
    node.shutdown().await;
    let node = tier::start_at(&site, "").await;
    tier::check(&node, 15).await;
    let location = Location::open(&url, None, Env::production()).unwrap();
    assert_eq!(location.clean_tier(&node, false).await.unwrap().claims.len(), 1);
    eventually(async || node.journal().tier().is_none()).await;
    node.shutdown().await;
    assert!(!curl(address, "plain?list-type=2", &[]).await.unwrap().contains("<Key>"));
}
