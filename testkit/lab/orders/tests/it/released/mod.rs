//! Tests that the service opens what the releases stored, and gives the same answers.
//!
//! `write.py` made each archive with the `orders` binary of its commit. Never regenerate one: add an
//! archive for a later release.

pub(crate) mod settings;

use std::{collections::BTreeMap, fs, path::Path, process::Stdio};

use axum::http::{Method, Request, StatusCode};
use flate2::read::GzDecoder;
use orders::web;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

use crate::servers::{PATIENCE, TOKEN, eventually, request, until};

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
pub(crate) async fn assert_same_answers(service: &str, file: &Path) {
    let answers: BTreeMap<String, Value> =
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    assert!(answers.len() > 10);
    for (path, then) in answers {
        // The list of orders is eventually consistent.
        let is_same = async || {
            let (_, now) = request(Method::GET, &format!("{service}{path}"), &Value::Null).await?;
            assert!(path == "/orders" || contains(&now, &then), "{path}: {now} was {then}");
            contains(&now, &then).then_some(())
        };
        eventually(&format!("{path} is {then}"), is_same).await;
    }
}

/// A node in a process of its own.
struct Running {
    process: Child,
    service: String,
    admin: String,
}

impl Running {
    async fn standalone(root: &Path, data: &str, variables: &[(&str, &str)]) -> Self {
        Self::start(root, &["--data", data], variables).await
    }

    async fn start(root: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_orders"))
            .args(["serve", "--listen=127.0.0.1:0", "--admin=127.0.0.1:0"])
            .args(arguments)
            .envs([("DURACTOR_ADMIN_TOKEN", TOKEN), ("RUST_LOG", "warn")])
            .envs(variables.iter().copied())
            .current_dir(root)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut url =
            async || Some(lines.next_line().await.unwrap()?.rsplit_once(' ')?.1.to_owned());
        match (url().await, url().await) {
            (Some(service), Some(admin)) => Self { process, service, admin },
            _ => panic!("the node did not start: {:?}", process.wait_with_output().await),
        }
    }

    /// Kills the node, and returns its log.
    async fn kill(mut self) -> String {
        self.process.start_kill().unwrap();
        String::from_utf8(self.process.wait_with_output().await.unwrap().stderr).unwrap()
    }

    /// Compares the answers, and checks that no file was replaced because it was unreadable.
    async fn assert_matches(self, answers: &Path) {
        assert_same_answers(&self.service, answers).await;
        let log = self.kill().await;
        let warnings = ["duractor_sinks", "duractor_snapshot", "TIER file"];
        assert!(!warnings.iter().any(|it| log.contains(it)), "{log}");
    }
}

const KEY: (&str, &str) = ("DURACTOR_ENCRYPTION_KEY_FILE", "key");

/// Each directory has sealed files, segments, a snapshot store and a read model.
#[tokio::test]
async fn data_directories_open() {
    let root = unpack(OF_9D77486B);
    for (name, variables) in [("plain", &[][..]), ("compressed", &[]), ("encrypted", &[KEY])] {
        let node = Running::standalone(root.path(), name, variables).await;
        node.assert_matches(&root.path().join(format!("{name}.json"))).await;
    }
}

#[tokio::test]
async fn encrypted_backup_restores() {
    let root = unpack(OF_9D77486B);
    let url = format!("file://{}/backup", root.path().display());
    let restore = ("DURACTOR_BACKUP_RESTORE_IF_EMPTY", "true");
    let variables = [KEY, ("DURACTOR_BACKUP_URL", &url), restore];
    let node = Running::standalone(root.path(), "restored", &variables).await;
    node.assert_matches(&root.path().join("encrypted.json")).await;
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
        let node = Running::standalone(root.path(), "tiered", &variables).await;
        node.assert_matches(&root.path().join("tiered.json")).await;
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
    let node = Running::standalone(root.path(), "tiered", &variables).await;
    let url = format!("{}/api/v1/backup", node.admin);
    let status = async || request(Method::GET, &url, &Value::Null).await.unwrap().1;
    let refusal = async || Some(status().await.to_string()).filter(|it| it.contains("take-over"));
    let refusal = eventually("the backups are refused", refusal).await;
    assert!(refusal.contains("this cluster runs from a copy"), "{refusal}");

    request(Method::POST, &format!("{url}/take-over"), &Value::Null).await.unwrap();
    until("the backups continue", async || status().await["active"] == true).await;
    node.assert_matches(&root.path().join("tiered.json")).await;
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
        let node = Running::standalone(root.path(), "restored", &variables).await;
        node.assert_matches(&root.path().join("tiered.json")).await;
    }
}

#[tokio::test]
async fn export_imports() {
    let root = unpack(OF_9D77486B);
    let node = Running::standalone(root.path(), "imported", &[]).await;
    let import = Request::post(format!("{}/api/v1/import", node.admin))
        .header("authorization", format!("Bearer {TOKEN}"))
        .body(fs::read(root.path().join("export.jsonl")).unwrap().into())
        .unwrap();
    let (status, body) = web::exchange_within(PATIENCE, &web::pool(), import).await.unwrap();
    assert_eq!(status, StatusCode::OK, "{body:?}");
    node.assert_matches(&root.path().join("plain.json")).await;
}
