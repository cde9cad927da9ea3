//! Tests that the service opens what the release `9d77486b` stored, and gives the same answers.
//!
//! `write.py` made the archive with the `orders` binary of that commit. Never regenerate it: add an
//! archive for a later release.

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

use crate::servers::{PATIENCE, TOKEN, eventually, request};

pub(crate) fn unpack() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    let archive = GzDecoder::new(&include_bytes!("9d77486b.tar.gz")[..]);
    tar::Archive::new(archive).unpack(root.path()).unwrap();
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

/// A standalone node in a process of its own.
struct Standalone {
    process: Child,
    service: String,
    admin: String,
}

impl Standalone {
    async fn start(root: &Path, data: &str, variables: &[(&str, &str)]) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_orders"))
            .args(["serve", "--listen=127.0.0.1:0", "--admin=127.0.0.1:0", "--data", data])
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

    /// Compares the answers, and checks that no file was replaced because it was unreadable.
    async fn assert_matches(mut self, answers: &Path) {
        assert_same_answers(&self.service, answers).await;
        self.process.start_kill().unwrap();
        let log = String::from_utf8(self.process.wait_with_output().await.unwrap().stderr).unwrap();
        assert!(!log.contains("duractor_sinks") && !log.contains("duractor_snapshot"), "{log}");
    }
}

const KEY: (&str, &str) = ("DURACTOR_ENCRYPTION_KEY_FILE", "key");

/// Each directory has sealed files, segments, a snapshot store and a read model.
#[tokio::test]
async fn data_directories_open() {
    let root = unpack();
    for (name, variables) in [("plain", &[][..]), ("compressed", &[]), ("encrypted", &[KEY])] {
        let node = Standalone::start(root.path(), name, variables).await;
        node.assert_matches(&root.path().join(format!("{name}.json"))).await;
    }
}

#[tokio::test]
async fn encrypted_backup_restores() {
    let root = unpack();
    let url = format!("file://{}/backup", root.path().display());
    let restore = ("DURACTOR_BACKUP_RESTORE_IF_EMPTY", "true");
    let variables = [KEY, ("DURACTOR_BACKUP_URL", &url), restore];
    let node = Standalone::start(root.path(), "restored", &variables).await;
    node.assert_matches(&root.path().join("encrypted.json")).await;
}

#[tokio::test]
async fn export_imports() {
    let root = unpack();
    let node = Standalone::start(root.path(), "imported", &[]).await;
    let import = Request::post(format!("{}/api/v1/import", node.admin))
        .header("authorization", format!("Bearer {TOKEN}"))
        .body(fs::read(root.path().join("export.jsonl")).unwrap().into())
        .unwrap();
    let (status, body) = web::exchange_within(PATIENCE, &web::pool(), import).await.unwrap();
    assert_eq!(status, StatusCode::OK, "{body:?}");
    node.assert_matches(&root.path().join("plain.json")).await;
}
