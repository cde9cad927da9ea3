//! Safety settings in the environment. The test runs itself in a child process for each case.

use duractor::encryption::{FileKeys, Keyring};

use super::*;

/// The variable with the key that the child expects to be reported, or with `none`.
const EXPECTED: &str = "DURACTOR_TEST_EXPECTED";
const TEST: &str = "data_dir::environment::ignored_safety_setting_prevents_the_start";
const KEY: &str = "8f3a1c5e9b7d2046a1b2c3d4e5f60718293a4b5c6d7e8f90aabbccddeeff0123";

/// `Node::builder` does not read the environment, so it refuses to start if a variable such as
/// `DURACTOR_ENCRYPTION_KEY_FILE` would be ignored.
#[tokio::test]
async fn ignored_safety_setting_prevents_the_start() {
    if let Ok(expected) = std::env::var(EXPECTED) {
        return child(&expected).await;
    }
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("key"), KEY).unwrap();
    fs::write(home.path().join("node.toml"), "[encryption]\nkey_file = \"key\"").unwrap();
    for (variable, value, expected) in [
        ("DURACTOR_ENCRYPTION_KEY_FILE", "key", "encryption.key_file"),
        ("DURACTOR_CONFIG", "node.toml", "encryption.key_file"),
        ("DURACTOR_ENCRYPTION_KEY", KEY, "DURACTOR_ENCRYPTION_KEY"),
        ("DURACTOR_JOURNAL_URL", "postgres://127.0.0.1/orders", "journal.url"),
        ("DURACTOR_SITE_NAME", "east", "site.name"),
        ("DURACTOR_BACKUP_URL", "file:///backups", "backup.url"),
        ("DURACTOR_ENCRYPTION_KEY_FILE", "", "none"),
    ] {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", TEST]).current_dir(home.path());
        let output = command.envs([(EXPECTED, expected), (variable, value)]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("1 passed"), "{variable}: {text}");
    }
}

async fn child(expected: &str) {
    let dir = tempfile::tempdir().unwrap();
    if expected == "none" {
        return standalone(dir.path()).start().await.unwrap().shutdown().await;
    }
    // The application may still attach an archiver, so the node starts.
    if expected == "backup.url" {
        let node = Node::builder(dir.path()).start().await.unwrap();
        node.readiness().unwrap();
        tokio::time::pause();
        tokio::time::advance(secs(60)).await;
        tokio::time::resume();
        assert_err_contains(node.readiness(), expected);
        return node.shutdown().await;
    }
    let mut config = Config::default();
    config.node.data_dir = dir.path().into();
    for builder in [Node::builder(dir.path()), standalone(dir.path()), Node::clustered(config)] {
        let error = assert_err!(builder.start().await, NodeError::Cluster(ClusterError::Config(_)));
        assert_mentions(&error.to_string(), &[expected]);
        assert!(!error.to_string().contains(KEY));
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    if expected == "encryption.key_file" {
        let keyring = Keyring::new(FileKeys::new("key"), &Env::production()).unwrap();
        let loaded = Loader::new().environment().set("log.segment_bytes", "65536").load().unwrap();
        let builder = || standalone(dir.path());
        for builder in [builder().encryption(keyring), builder().storage(&loaded)] {
            let node = builder.start().await.unwrap();
            assert!(node.keyring().is_some());
            node.shutdown().await;
        }
    }
}
