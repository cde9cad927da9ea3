//! Encryption at rest, as an operator uses it.

use duractor::config::Loader;

use crate::prelude::*;

async fn start(dir: TempDir, settings: &[(&str, &str)]) -> Served {
    let config = config(&dir, settings);
    let builder = Node::builder(&config.node.data_dir).storage(&config);
    Served::start(dir, config, builder).await
}

async fn stop(served: Served) -> TempDir {
    served.node.shutdown().await;
    served.dir
}

/// Returns the names of the files that contain the planted key or payload.
fn with_plaintext(data: &Path) -> Vec<String> {
    let entries = [data, &data.join("log")].map(|dir| fs::read_dir(dir).unwrap());
    let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path());
    let has_text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains("planted");
    let paths = paths.filter(|path| fs::read(path).is_ok_and(has_text));
    paths.map(|path| path.file_name().unwrap().to_string_lossy().into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_node_is_encrypted_and_rotated() {
    let served = start(tempfile::tempdir().unwrap(), &[]).await;
    served.note(KEY, PAYLOAD).await;
    served.run("quarantine clear notes KEY --reason planted-reason").await.exits(0);
    served.run("encryption").await.exits(0).says("off");
    served.run("encryption wait").await.exits(5).says("encryption is off");
    let (data, dir) = (served.data(), stop(served).await);
    assert!(with_plaintext(&data).len() >= 2, "the log and the audit log");

    let key_file = dir.path().join("key");
    let first = run(dir.path(), "encryption generate-key key --json").await.exits(0).json();
    let first = first["keys"][0].as_str().unwrap();
    run(dir.path(), "encryption generate-key key").await.exits(5).says("already exists");
    let settings = [("encryption.key_file", key_file.to_str().unwrap())];
    let served = start(dir, &settings).await;
    served.run("encryption wait").await.exits(0).says(first);
    assert_eq!(served.note(KEY, PAYLOAD).await, 2);
    served.run("quarantine clear notes KEY --reason planted-reason").await.exits(0);
    fs::copy(&key_file, served.dir.path().join("old")).unwrap();
    served.run("encryption add-key key").await.exits(0);
    served.run("encryption wait").await.exits(0).says(&format!("No node needs key {first}"));
    served.run("audit verify").await.exits(0).says("intact");
    served.run("metrics").await.says("duractor_encryption_enabled 1");
    let dir = stop(served).await;
    assert_eq!(with_plaintext(&data), Vec::<String>::new());

    let newest = fs::read_to_string(&key_file).unwrap().lines().next().unwrap().to_owned();
    fs::write(&key_file, newest).unwrap();
    for command in ["verify data", "dump data", "audit list data"] {
        run(dir.path(), command).await.exits(1).says("no encryption key is configured");
        let with = async |file| run(dir.path(), &format!("{command} --key-file {file}")).await;
        with("old").await.exits(1).says("wrong encryption key");
        let expected = if command == "verify data" { "intact" } else { "planted" };
        with("key").await.exits(0).says(expected);
    }
    let served = start(dir, &settings).await;
    assert_eq!(served.note(KEY, PAYLOAD).await, 3);
    stop(served).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_member_with_the_wrong_key_keeps_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    let commands = ["right", "wrong"].map(|name| format!("cat {}/{name}", dir.path().display()));
    let [right, wrong] = commands.map(|it| config(&dir, &[("encryption.key_command", &it)]));
    run(dir.path(), "encryption generate-key right").await.exits(0);
    run(dir.path(), "encryption generate-key wrong").await.exits(0);
    let served = Served::start(dir, right.clone(), Node::clustered(right.clone()).bootstrap(true));
    let served = served.await;
    served.note(KEY, PAYLOAD).await;
    served.run("config show").await.exits(0).says("<secret>");
    let (data, dir) = (served.data(), stop(served).await);
    assert_eq!(with_plaintext(&data), Vec::<String>::new());

    let identity = fs::read(data.join("identity")).unwrap();
    let error = Node::clustered(wrong).start().await.err().unwrap();
    assert!(error.to_string().contains("wrong encryption key"), "{error}");
    run(dir.path(), "force-new-cluster data --yes").await.exits(1).says("no encryption key");
    assert_eq!(fs::read(data.join("identity")).unwrap(), identity);
    run(dir.path(), "force-new-cluster data --yes --key-file right").await.exits(0);
    let served = Served::start(dir, right.clone(), Node::clustered(right)).await;
    assert_eq!(served.note(KEY, PAYLOAD).await, 2);
    stop(served).await;
}

#[test]
fn misplaced_keys_are_rejected_without_being_shown() {
    let key = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
    let variable = || Loader::new().variables([("DURACTOR_ENCRYPTION_KEY", key)]);
    let loaders = [
        Loader::new().set("encryption.key_file", key),
        Loader::new().set("encryption.key_env", key),
        Loader::new().text("node.toml", format!("[encryption]\nkey_file = {key}")),
        Loader::new().text("node.toml", format!("[encryption]\nkey = \"{key}\"")),
        Loader::new().set("encryption.key_file", "a").set("encryption.key_command", key),
        variable(),
    ];
    for loader in loaders {
        let error = loader.load().unwrap_err().to_string();
        assert!(!error.contains(&key[..32]), "{error}");
    }
    let config = variable().set("encryption.key_env", "DURACTOR_ENCRYPTION_KEY").load().unwrap();
    assert!(config.warnings().is_empty() && !format!("{config:?}").contains(key));
}
