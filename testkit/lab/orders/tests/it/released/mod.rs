//! Tests that the service opens what the releases stored, and gives the same answers.
//!
//! `write.py` made each archive with the `orders` binary of its commit. Never regenerate one: add an
//! archive for a later release.

pub(crate) mod settings;

use std::collections::BTreeMap;

use axum::http::Request;
use flate2::read::GzDecoder;

use crate::prelude::*;

pub(crate) const OF_9D77486B: &[u8] = include_bytes!("9d77486b.tar.gz");
pub(crate) const OF_8E684BAF: &[u8] = include_bytes!("8e684baf.tar.gz");
pub(crate) const OF_98F1B5A0: &[u8] = include_bytes!("98f1b5a0.tar.gz");
pub(crate) const OF_32276F8A: &[u8] = include_bytes!("32276f8a.tar.gz");

pub(crate) fn unpack(archive: &[u8]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    tar::Archive::new(GzDecoder::new(archive)).unpack(root.path()).unwrap();
    root
}

/// Returns whether `now` has everything that `then` had. A later release may add fields.
fn contains(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (_, Value::Object(then)) => then.iter().all(|(key, then)| contains(&now[key], then)),
        (Value::Array(now), Value::Array(then)) => {
            now.len() == then.len() && now.iter().zip(then).all(|(now, then)| contains(now, then))
        }
        _ => now == then,
    }
}

/// Compares the service's answers with those in a file of the archive.
pub(crate) async fn assert_same_answers(server: &Server, file: &Path) {
    let answers: BTreeMap<String, Value> =
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    assert!(answers.len() > 10);
    for (path, then) in answers {
        // The list of orders is eventually consistent.
        let is_same = async || {
            let (_, now) =
                request(Method::GET, &format!("http://{}{path}", server.service), &Value::Null)
                    .await?;
            assert!(path == "/orders" || contains(&now, &then), "{path}: {now} was {then}");
            contains(&now, &then).then_some(())
        };
        eventually(&format!("{path} is {then}"), is_same).await;
    }
}

/// Starts a standalone node on a directory of an unpacked archive.
async fn open(root: &TempDir, data: &str, variables: &[(&str, &str)]) -> Server {
    let mut node = server(root.path(), &["--data", data], variables);
    node.start().await.unwrap();
    node
}

/// Compares the answers, and checks that no file was replaced because it was unreadable.
async fn assert_matches(node: Server, answers: &str) {
    assert_same_answers(&node, &node.cwd.join(answers)).await;
    node.kill().await.unwrap();
    let log = node.log.all().await;
    let warnings = ["duractor_sinks", "duractor_snapshot", "TIER file"];
    assert!(!warnings.iter().any(|it| log.contains(it)), "{log}");
}

const KEY: (&str, &str) = ("DURACTOR_ENCRYPTION_KEY_FILE", "key");

/// Each directory has sealed files, segments, a snapshot store and a read model.
#[tokio::test]
async fn data_directories_open() {
    let root = unpack(OF_9D77486B);
    for (name, variables) in [("plain", &[][..]), ("compressed", &[]), ("encrypted", &[KEY])] {
        let node = open(&root, name, variables).await;
        assert_matches(node, &format!("{name}.json")).await;
    }
}

#[tokio::test]
async fn encrypted_backup_restores() {
    let root = unpack(OF_9D77486B);
    let url = format!("file://{}/backup", root.path().display());
    let restore = ("DURACTOR_BACKUP_RESTORE_IF_EMPTY", "true");
    let variables = [KEY, ("DURACTOR_BACKUP_URL", &url), restore];
    let node = open(&root, "restored", &variables).await;
    assert_matches(node, "encrypted.json").await;
}

#[tokio::test]
async fn tiered_log_opens() {
    for (archive, key, version) in
        [(OF_8E684BAF, &[KEY][..], 1), (OF_98F1B5A0, &[], 2), (OF_32276F8A, &[], 2)]
    {
        let root = unpack(archive);
        assert_eq!(fs::read(root.path().join("tiered/log/TIER")).unwrap()[0], version);
        let url = format!("file://{}/tier", root.path().display());
        let variables = [key, &[("DURACTOR_TIER_URL", &url)]].concat();
        let node = open(&root, "tiered", &variables).await;
        assert_matches(node, "tiered.json").await;
    }
}

fn redundant_backup_url(root: &Path) -> String {
    let place = |n| format!("file://{}/backup-{n}", root.display());
    format!("{},parity=1", [1, 2, 3].map(place).join(","))
}

/// Returns the JSON line of a file, which must have format 1.
pub(crate) fn read_format_1(file: &Path) -> Value {
    let text = fs::read_to_string(file).unwrap();
    let record: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    assert_eq!(record["format"], 1);
    record
}

/// An unpacked directory is a copy of the one that its `log/BACKUP` names.
#[tokio::test]
async fn copied_directory_continues_its_backups_only_after_a_take_over() {
    let root = unpack(OF_98F1B5A0);
    read_format_1(&root.path().join("tiered/log/BACKUP"));
    let tier = format!("file://{}/tier", root.path().display());
    let backup = redundant_backup_url(root.path());
    let variables = [("DURACTOR_TIER_URL", tier.as_str()), ("DURACTOR_BACKUP_URL", &backup)];
    let node = open(&root, "tiered", &variables).await;
    let status = async || node.get("/api/v1/backup").await;
    let refusal = async || Some(status().await.to_string()).filter(|it| it.contains("take-over"));
    let refusal = eventually("the backups are refused", refusal).await;
    assert!(refusal.contains("this cluster runs from a copy"), "{refusal}");

    node.ask(Method::POST, "/api/v1/backup/take-over", &Value::Null).await.unwrap();
    until("the backups continue", async || status().await["active"] == true).await;
    assert_matches(node, "tiered.json").await;
}

/// The first of the three locations has data, which must then be computed from the parity.
#[tokio::test]
async fn redundant_backup_restores_without_one_location() {
    for (archive, key) in [(OF_8E684BAF, &[KEY][..]), (OF_98F1B5A0, &[]), (OF_32276F8A, &[])] {
        let root = unpack(archive);
        fs::remove_dir_all(root.path().join("backup-1")).unwrap();
        let url = redundant_backup_url(root.path());
        let restore = ("DURACTOR_BACKUP_RESTORE_IF_EMPTY", "true");
        let variables = [key, &[("DURACTOR_BACKUP_URL", &url), restore]].concat();
        let node = open(&root, "restored", &variables).await;
        assert_matches(node, "tiered.json").await;
    }
}

#[tokio::test]
async fn export_imports() {
    let root = unpack(OF_9D77486B);
    let node = open(&root, "imported", &[]).await;
    let import = Request::post(format!("http://{}/api/v1/import", node.admin))
        .header("authorization", format!("Bearer {TOKEN}"))
        .body(fs::read(root.path().join("export.jsonl")).unwrap().into())
        .unwrap();
    let response = orders::web::pool().request(import).await.unwrap();
    let status = response.status();
    let body = axum::body::to_bytes(axum::body::Body::new(response.into_body()), usize::MAX).await;
    assert_eq!(status, StatusCode::OK, "{body:?}");
    assert_matches(node, "plain.json").await;
}
