//! The commands for a stopped node's directory.

use std::{collections::BTreeMap, path::PathBuf};

use crate::prelude::*;

/// Unpacks the directories that the released version wrote.
fn released() -> TempDir {
    let archive = include_bytes!("../../../tests/it/stored_data/b8b50e1.bin");
    let bytes = lz4_flex::decompress_size_prepended(archive).unwrap();
    let root = tempfile::tempdir().unwrap();
    for (name, contents) in postcard::from_bytes::<BTreeMap<&str, &[u8]>>(&bytes).unwrap() {
        let path = root.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }
    root
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = [dir, &dir.join("log")].map(|dir| fs::read_dir(dir).unwrap());
    let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path());
    let files = paths.filter(|path| path.is_file());
    files.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

/// Returns the report of `verify` for the first file that is in a state.
fn first_in(state: &str, report: &Value) -> Value {
    let found = report.as_array().unwrap().iter().find(|file| file["state"] == state);
    found.unwrap_or_else(|| panic!("nothing is {state}: {report}")).clone()
}

#[tokio::test]
async fn released_directories_are_verified_and_dumped() {
    let root = released();
    for name in ["standalone", "node-2"] {
        let before = contents(&root.path().join(name));
        let verified = run(root.path(), &format!("verify {name}")).await;
        verified.exits(0).says(".sealed").says("snapshots");
        let dump = run(root.path(), &format!("dump {name} --kind account")).await.exits(0);
        let events = dump.json_lines();
        assert!(events.len() >= 100 && (1..).zip(&events).all(|(seq, it)| it["seq"] == seq));
        // That release stored no schemas.
        assert!(events[0]["payload_hex"].is_string(), "{}", events[0]);
        assert!(before == contents(&root.path().join(name)));
    }
    run(root.path(), "verify .").await.exits(1).says("not a data directory");
    run(root.path(), "dump missing").await.exits(1).says("missing");
    run(root.path(), "force-new-cluster standalone --yes").await.exits(5).says("standalone");
    assert!(!root.path().join("missing").exists() && !root.path().join("log").exists());
}

#[tokio::test]
async fn damage_is_located_and_left_alone() {
    let root = released();
    let dir = root.path().join("node-1");
    let intact = contents(&dir);
    let damage = async |suffix: &str, locate: &dyn Fn(&[u8]) -> Vec<usize>| {
        let (path, bytes) =
            intact.iter().find(|it| it.0.to_string_lossy().ends_with(suffix)).unwrap();
        let (mut damaged, places) = (bytes.clone(), locate(bytes));
        places.iter().for_each(|at| damaged[*at] ^= 1);
        fs::write(path, &damaged).unwrap();
        let before = contents(&dir);
        let found =
            first_in("damaged", &run(root.path(), "verify node-1 --json").await.exits(7).json());
        assert!(path.ends_with(found["file"].as_str().unwrap()), "{found}");
        assert!(before == contents(&dir));
        fs::write(path, bytes).unwrap();
        let is_near =
            |offset| places.iter().any(|at| (offset..offset + 4096).contains(&(*at as u64)));
        found["offset"].as_u64().is_some_and(is_near)
    };
    assert!(damage(".sealed", &|_| vec![200]).await);
    assert!(damage(".log", &|_| vec![100]).await);
    // Free pages can have old copies of a key.
    let keys =
        |bytes: &[u8]| (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"alice")).collect();
    assert!(damage(".redb", &keys).await);
    damage("identity", &|_| vec![20]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_after_a_crash_has_every_acknowledged_event() {
    let served = standalone(&[]).await;
    for command in ["verify data", "dump data", "force-new-cluster data --yes"] {
        served.run(command).await.exits(5).says("running node");
    }
    served.note("other", "first").await;
    served.note(KEY, PAYLOAD).await;
    // A copy of a running node's files is what a crash leaves.
    let crashed = served.dir.path().join("crashed");
    fs::create_dir_all(crashed.join("log")).unwrap();
    let is_log =
        |name: &PathBuf| name.extension().is_some_and(|it| it == "log") || name.ends_with("META");
    let names = fs::read_dir(served.data().join("log")).unwrap().map(|it| it.unwrap().path());
    for path in names.filter(is_log) {
        let mut bytes = fs::read(&path).unwrap();
        // Tear whatever follows the last event, such as the record that it was applied.
        let payload = PAYLOAD.as_bytes();
        if let Some(at) = bytes.windows(payload.len()).position(|it| it == payload) {
            bytes[at + payload.len()..].fill(0);
            bytes[at + 1000..at + 1100].fill(7);
        }
        fs::write(crashed.join("log").join(path.file_name().unwrap()), bytes).unwrap();
    }
    let before = contents(&crashed);
    first_in("torn", &served.run("verify crashed --json").await.exits(0).json());
    assert_eq!(served.run("dump crashed").await.exits(0).json_lines().len(), 2);
    for filter in ["--key KEY", "--kind notes --key KEY"] {
        let event = served.run(&format!("dump crashed {filter}")).await.exits(0).json();
        assert_eq!((&event["key"], &event["payload"]), (&json!(KEY), &json!({ "text": PAYLOAD })));
        assert_eq!(event.get("unconfirmed"), None);
    }
    served.run("dump crashed --internal").await.exits(0).says("duractor.schemas");
    assert!(before == contents(&crashed));
    served.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn tiered_events_are_verified_and_dumped() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}/tier", store.path().display());
    let settings = [("tier.url", &*url), ("tier.after_ms", "1"), ("log.segment_bytes", "16384")];
    let served = standalone(&settings).await;
    let mut notes = 0;
    while served.node.journal().tier().unwrap().status().bytes == 0 {
        assert!(notes < 20_000, "no event has moved");
        notes += served.note(&notes.to_string(), PAYLOAD).await;
    }
    served.node.shutdown().await;
    served.run("verify data").await.exits(0);
    assert_eq!(served.run("dump data").await.exits(0).json_lines().len(), notes);

    fs::rename(store.path().join("tier"), store.path().join("elsewhere")).unwrap();
    served.run("dump data").await.exits(7).says("check tier.url");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn forced_cluster_continues_with_one_nodes_data() {
        let certs = tempfile::tempdir().unwrap();
        let nodes = cluster(certs.path(), &[]).await;
        nodes[0].note("a", "before").await;
        let has_no_lag = |status: &Value| {
            let shards = status["shards"].as_array().unwrap().iter();
            shards
                .flat_map(|it| it["replicas"].as_array().unwrap())
                .all(|it| it["lag_entries"] == 0)
        };
        nodes[0].until(has_no_lag).await;
        join_all(nodes.iter().map(Served::kill)).await;

        // A killed node's snapshot store stays locked by this process, so continue with a copy.
        let dir = tempfile::tempdir().unwrap();
        let (original, data) = (nodes[0].data(), dir.path().join("data"));
        fs::create_dir_all(data.join("log")).unwrap();
        for (path, bytes) in contents(&original) {
            fs::write(data.join(path.strip_prefix(&original).unwrap()), bytes).unwrap();
        }
        run(dir.path(), "dump data").await.exits(0).says("before");
        let before = contents(&data);
        run(dir.path(), "force-new-cluster data").await.exits(2).says("--yes");
        assert!(before == contents(&data));
        run(dir.path(), "force-new-cluster data --yes").await.exits(0).says("only member of shop");

        let mut config = nodes[0].config.clone();
        config.node.data_dir = data;
        let alone = Served::start(dir, config.clone(), Node::clustered(config)).await;
        alone
            .until(|status| status["shards"].as_array().unwrap().iter().all(|it| it["leader"] == 1))
            .await;
        assert_eq!(alone.note("a", "after").await, 2);
        alone.kill().await;
    }
}
