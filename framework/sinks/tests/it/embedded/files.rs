//! Files that must not be trusted, and what must not be in a file.

use std::{
    fs,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use duractor::{
    config::Config,
    encryption::{FileKeys, Keyring, MasterKey},
    erasure::ErasureStage,
};
use duractor_snapshot::{MemorySnapshots, redb_file::RedbFile};

use super::{faults::Faulty, *};

const BY_SUM: Index<Totals, i64> = Index::new("by-sum", |it| it.sum);

fn file(dir: &Path) -> PathBuf {
    dir.join("read-models/tallies/v1.redb")
}

fn contains(dir: &Path, text: &str) -> bool {
    fs::read(file(dir)).unwrap().windows(text.len()).any(|it| it == text.as_bytes())
}

/// Starts a node, adds to tallies and stops it. Returns the keys in the order of the index, and the
/// number of events that the handler saw.
async fn run(dir: &Path, index: Index<Totals, i64>, adds: &[(&str, i64)]) -> (String, u64) {
    let (model, handled, query) = (model(), Arc::new(AtomicU64::new(0)), index.query());
    let counter = handled.clone();
    let sink = model.sink(move |rows, event| {
        counter.fetch_add(1, SeqCst);
        count(rows, event)
    });
    let node = builder(dir, sink.index(index)).start().await.unwrap();
    for (key, amount) in adds {
        add(&node, key, *amount).await;
    }
    let page = model.find(query).await.unwrap();
    node.shutdown().await;
    (page.items.iter().map(|it| it.entity.key()).collect(), handled.load(SeqCst))
}

#[tokio::test]
async fn damaged_and_foreign_files_are_rebuilt() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (dir, other) = (dir.path(), other.path());
    assert_eq!(run(dir, BY_SUM, &[("x", 2), ("y", 1)]).await, ("yx".into(), 2));
    assert_eq!(run(dir, BY_SUM, &[]).await, ("yx".into(), 0));
    run(other, BY_SUM, &[("z", 1)]).await;

    let intact = fs::read(file(dir)).unwrap();
    let mut renamed = intact.clone();
    for at in (0..intact.len()).filter(|at| intact[*at..].starts_with(b"tally\0\0x")) {
        renamed[at + 7] = b'w';
    }
    assert_ne!(renamed, intact);
    let (foreign, truncated) = (fs::read(file(other)).unwrap(), intact[..5000].to_vec());
    // redb falls back to the commit before a damaged one, which may not have the table yet.
    let tableless = other.join("tableless.redb");
    let created = RedbFile::create(Env::production().disk.create(&tableless).unwrap(), None, 0);
    created.unwrap().sync().unwrap();
    let tableless = fs::read(tableless).unwrap();
    for bytes in [renamed, foreign, truncated, tableless, Vec::new(), vec![0xa5; 1 << 16]] {
        fs::write(file(dir), bytes).unwrap();
        assert_eq!(run(dir, BY_SUM, &[]).await, ("yx".into(), 2));
    }
}

#[tokio::test]
async fn changes_without_a_new_version_rebuild() {
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), BY_SUM, &[("x", 2), ("y", 1)]).await;
    let negated = Index::new("by-sum", |it: &Totals| -it.sum);
    assert_eq!(run(dir.path(), negated, &[]).await, ("xy".into(), 2));

    /// The old bytes would decode, with the fields swapped.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Swapped {
        sum: i64,
        events: i64,
    }
    let model = model();
    let sink = model.sink(|rows, it: Added| rows.put(Swapped { sum: it.amount, events: 1 }));
    let sink = sink.index(Index::new("by-sum", |it: &Swapped| -it.events));
    let node = builder(dir.path(), sink).start().await.unwrap();
    assert_eq!(model.get("tally", "x").await, Ok(Some(Swapped { sum: 2, events: 1 })));
    node.shutdown().await;
}

#[tokio::test]
async fn erased_entity_leaves_no_bytes() {
    const BY_NAME: Index<String, String> = Index::new("by-name", String::clone);
    const PER_NAME: Total<String, String> = Total::new("per-name", |it| Some((it.clone(), 1)));
    let (dir, model) = (tempfile::tempdir().unwrap(), model());
    let name = |rows: &mut Rows<'_>, _| rows.put(rows.entity().key().to_owned());
    let sink = model.sink(name).index(BY_NAME).total(PER_NAME).keep_deleted();
    let node = builder(dir.path(), sink).start().await.unwrap();
    add(&node, "someone-kept", 1).await;
    add(&node, "someone-erased", 1).await;
    eventually("the row is saved", async || contains(dir.path(), "someone-erased")).await;

    node.erase(&id("someone-erased")).await.unwrap();
    node.wait_erased(&id("someone-erased")).await.unwrap();
    assert!(!contains(dir.path(), "someone-erased") && contains(dir.path(), "someone-kept"));
    assert_eq!(model.count(PER_NAME.query()).await, Ok(1));
    node.shutdown().await;
}

#[tokio::test]
async fn erasures_share_a_copy_and_wait_for_it_across_a_crash() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), Faulty::default());
    let dir = dir.path();
    let start = async |interval_ms| {
        let (model, mut config) = (model(), Config::default());
        (config.erasure.interval_ms, config.log.segment_bytes) = (interval_ms, 1 << 20);
        let env = Env { disk: Arc::new(disk.clone()), ..Env::production() };
        let builder = builder(dir, model.sink(count).table::<Totals>()).storage(&config);
        let builder = builder.snapshots(Arc::new(MemorySnapshots::default()));
        (builder.shards(3).env(env).start().await.unwrap(), model)
    };
    let keys = Vec::from_iter((0..20).map(|n| format!("someone-erased-{n}")));
    let (node, model) = start(3_600_000).await;
    for key in keys.iter().map(String::as_str).chain(["first", "kept"]) {
        add(&node, key, 1).await;
    }
    disk.take_copies();
    node.erase(&id("first")).await.unwrap();
    node.wait_erased(&id("first")).await.unwrap();
    assert_eq!(disk.take_copies(), 1);

    // The rows disappear and new events arrive, while the next copy is not yet due.
    for key in &keys {
        node.erase(&id(key)).await.unwrap();
        settle(&node, &id(key)).await;
        assert_eq!(model.get::<Totals>("tally", key).await, Ok(None));
        add(&node, "kept", 1).await;
    }
    assert_eq!(disk.take_copies(), 0);
    for key in &keys {
        let is_waiting = async || {
            let status = node.erasure_status(&id(key)).await.unwrap().unwrap();
            assert_eq!(status.stage, ErasureStage::Preparing);
            status.waiting_for.is_some_and(|it| it.contains("next rewrite"))
        };
        eventually("the erasure waits for the copy", is_waiting).await;
    }
    assert!(contains(dir, "someone-erased"));
    node.kill().await;
    node.journal().shutdown().await;
    drop((node, model));

    let (node, model) = start(0).await;
    for key in &keys {
        node.wait_erased(&id(key)).await.unwrap();
    }
    assert!(!contains(dir, "someone-erased"));
    assert!((1..=3).contains(&disk.take_copies()), "each shard needs at most one");
    settle(&node, &id("kept")).await;
    assert_eq!(model.get("tally", "kept").await, Ok(Some(Totals { events: 21, sum: 21 })));
    node.shutdown().await;
}

#[tokio::test]
async fn erasure_removes_the_file_of_a_projection_that_is_not_registered() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    run(dir, BY_SUM, &[("someone-erased", 1), ("kept", 2)]).await;
    let node = Node::builder(dir).shards(3).register(Tally).start().await.unwrap();
    assert!(contains(dir, "someone-erased"));
    node.erase(&id("someone-erased")).await.unwrap();
    node.wait_erased(&id("someone-erased")).await.unwrap().unwrap();
    assert!(!file(dir).exists());
    node.shutdown().await;
    assert_eq!(run(dir, BY_SUM, &[]).await, ("kept".into(), 1));
}

#[tokio::test]
async fn file_follows_the_nodes_keys() {
    let (home, env) = (tempfile::tempdir().unwrap(), Env::production());
    let (dir, keys) = (home.path().join("data"), home.path().join("keys"));
    run(&dir, BY_SUM, &[("a-secret", 1)]).await;
    assert!(contains(&dir, "a-secret"));

    let [old, new] = [(); 2].map(|()| MasterKey::generate(&env).unwrap().expose_hex());
    fs::write(&keys, &old).unwrap();
    let (keyring, model) = (Keyring::new(FileKeys::new(&keys), &env).unwrap(), model());
    let builder = builder(&dir, model.sink(count).index(BY_SUM));
    let node = builder.encryption(keyring.clone()).start().await.unwrap();
    add(&node, "b-secret", 2).await;
    eventually("the file is encrypted", async || !contains(&dir, "-secret")).await;

    fs::write(&keys, format!("{new}\n{old}")).unwrap();
    keyring.reload().unwrap();
    add(&node, "c-secret", 3).await;
    eventually("all files have the new key", async || node.encryption_status().is_complete()).await;
    assert_eq!(model.count(all_rows::<Totals>()).await, Ok(3));
    node.shutdown().await;
    assert!(!contains(&dir, "-secret"));
    let stored = Env::production().disk.open(&file(&dir)).unwrap();
    let stored = RedbFile::open(stored, Some(&keyring), 1 << 20);
    assert_eq!(stored.unwrap().master(), Some(keyring.current()));
}
