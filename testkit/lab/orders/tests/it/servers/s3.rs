//! Backups and tiered history in MinIO.

use crate::prelude::*;

pub(super) const USER: &str = "test-user";
pub(super) const PASSWORD: &str = "test-password";
/// Text in the drill's payloads, request ids and entity keys.
const MARKERS: [&str; 3] = ["customer-", "-step-", "buyer-"];

pub(super) async fn start_minio(dir: &Path, address: SocketAddr) -> Process {
    let mut minio = Command::new("minio");
    minio.args(["server", "--quiet", "--address", &address.to_string(), "--certs-dir"]);
    minio.args([dir.join("certs"), dir.join("store")]);
    minio.envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)]);
    let minio =
        Process::watch(minio.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")])).unwrap();
    let url = format!("http://{address}/minio/health/cluster");
    let is_ready = async || {
        let (status, _) = request(Method::GET, &url, &Value::Null).await?;
        status.is_success().then_some(())
    };
    eventually("MinIO is ready", is_ready).await;
    minio
}

/// Counts the files below `dir` that contain `text`.
fn files_with(dir: &Path, text: &str) -> usize {
    let count = |path: &Path| match path.is_dir() {
        true => files_with(path, text),
        false => String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text).into(),
    };
    dir.read_dir().unwrap().map(|entry| count(&entry.unwrap().path())).sum()
}

#[tokio::test]
#[ignore = "needs minio; .ci/servers installs it"]
async fn destroyed_cluster_is_restored_from_s3() {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_addresses(1).unwrap()[0]);
    let (bucket, key) = (dir.path().join("store/backups"), dir.path().join("key"));
    // MinIO takes a directory for a bucket.
    fs::create_dir_all(&bucket).unwrap();
    fs::write(&key, "0123456789abcdef".repeat(4)).unwrap();
    let mut minio = start_minio(dir.path(), address).await;

    let mut drill = demo(&dir, "--nodes 3 --clients 4 --disaster --key-file");
    drill
        .arg(&key)
        .arg(format!("--backup-url=s3://backups/orders?endpoint=http://{address}"))
        .envs([("AWS_ACCESS_KEY_ID", USER), ("AWS_SECRET_ACCESS_KEY", PASSWORD)])
        .env("DURACTOR_CLUSTER_SHARDS", "6")
        // No leadership may move during the load, even on a busy machine.
        .env("DURACTOR_TIMING_SETTLE_MS", "200")
        .env("DURACTOR_TIMING_HEARTBEAT_MS", "200")
        .env("DURACTOR_TIMING_ELECTION_MIN_MS", "800")
        .env("DURACTOR_TIMING_ELECTION_MAX_MS", "1600")
        .env("DURACTOR_TIMING_PEER_TIMEOUT_MS", "2500")
        .env("RUST_LOG", "error,openraft=off,ractor_cluster=off,duractor_backup=info");
    let drill = Process::watch(&mut drill).unwrap();

    // The drill goes on only once the backups have caught up. Its earlier restore point is a moment
    // during this outage.
    drill.output.next("backups are running").await.unwrap();
    minio.kill().await.unwrap();
    drill.log.next("backups are failing").await.unwrap();
    let early = drill.log.so_far().await;
    // A new cluster's second leader must recognize the first one's backups as its own.
    assert!(!early.contains("previous cluster"), "{early}");
    minio = start_minio(dir.path(), address).await;

    let (status, report) = (drill.ended(3 * PATIENCE).await.unwrap(), drill.output.all().await);
    assert!(status.success() && report.contains("the restored cluster continues"), "{report}");

    minio.kill().await.unwrap();
    assert!(files_with(&bucket, "DURABAK") > 10, "the search must see the objects' contents");
    for marker in MARKERS {
        assert_eq!(files_with(&bucket, marker), 0, "{marker}");
    }
}

async fn metric(cluster: &Cluster, name: &str) -> Option<u64> {
    let metrics = cluster[0].get("/metrics").await;
    metrics.as_str()?.lines().find(|it| it.starts_with(name))?.rsplit(' ').next()?.parse().ok()
}

async fn set_versioning(bucket_url: &str, status: &str) {
    let body =
        format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>");
    let curl = Command::new("curl")
        .args(["--silent", "--fail-with-body", "--noproxy", "*", "--request", "PUT"])
        .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{USER}:{PASSWORD}")])
        .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--data", &body])
        .arg(format!("{bucket_url}?versioning="))
        .status();
    assert!(curl.await.expect("curl must be on PATH").success());
}

#[tokio::test]
#[ignore = "needs minio; .ci/servers installs it"]
async fn redundant_tier_reports_versioning_and_survives_a_lost_bucket() {
    let (dir, address) = (tempfile::tempdir().unwrap(), free_addresses(1).unwrap()[0]);
    let buckets = ["one", "two", "three"];
    let path = |bucket: &str| dir.path().join("store").join(bucket);
    buckets.iter().for_each(|it| fs::create_dir_all(path(it)).unwrap());
    let minio = start_minio(dir.path(), address).await;
    let urls = buckets.map(|it| format!("s3://{it}/orders?endpoint=http://{address}"));
    let variables = [
        ("DURACTOR_TIER_URL", &*format!("{}, parity=1", urls.join(", "))),
        ("DURACTOR_TIER_AFTER_MS", "1"),
        ("DURACTOR_LOG_UNSEALED_SEGMENTS", "1"),
        ("DURACTOR_CLUSTER_BOOTSTRAP_EXPECT", "1"),
        ("DURACTOR_LOG_SEGMENT_BYTES", "16384"),
        ("AWS_ACCESS_KEY_ID", USER),
        ("AWS_SECRET_ACCESS_KEY", PASSWORD),
    ];
    let mut cluster = started(members(1, &variables)).await;
    let url = format!("http://{}/orders", cluster[0].service);

    let mut ids = Vec::new();
    for versioning in ["Enabled", "Suspended"] {
        set_versioning(&format!("http://{address}/two"), versioning).await;
        let is_reported = async || {
            let key = format!("customer-{}", ids.len());
            let (_, placed) = attempt(&Method::POST, &url, &key, &order_of(&key), PATIENCE).await?;
            ids.push(placed["id"].as_str()?.to_owned());
            let status = cluster[0].ask(Method::GET, STATUS, &Value::Null).await.ok()?;
            let is_named = status.to_string().contains("turn off its versioning");
            let has_moved = metric(&cluster, "duractor_tier_bytes{").await? > 20_000;
            (has_moved && is_named == (versioning == "Enabled")).then_some(())
        };
        eventually(&format!("versioning is {versioning}"), is_reported).await;
    }
    cluster[0].kill().await.unwrap();
    minio.kill().await.unwrap();
    assert!(path("one").join("orders").exists());
    fs::remove_dir_all(path("one")).unwrap();

    let _minio = start_minio(dir.path(), address).await;
    cluster[0].spawn().unwrap();
    for (n, id) in ids.iter().enumerate() {
        let read = async || {
            let reply = request(Method::GET, &format!("{url}/{id}"), &Value::Null).await;
            reply.filter(|it| !it.0.is_server_error())
        };
        let (_, order) = eventually("an order can be read", read).await;
        assert_eq!(order["customer"], format!("customer-{n}"));
    }
    assert!(metric(&cluster, "duractor_tier_downloaded").await > Some(0));
    let is_reported =
        async || metric(&cluster, "duractor_tier_problems").await.filter(|it| *it > 0);
    eventually("the lost bucket is reported", is_reported).await;
}
