//! Which directories a restore accepts, and how it resumes.

use duractor::cluster::ADMIN_AUDIT_FILE;
use duractor_journal::{
    disk::crash::{CrashDisk, Fault, Keep},
    encryption::{FileKeys, Keyring},
    transport::NoPeers,
};

use super::*;

async fn open(dir: &Path, plan: RestorePlan) -> Result<RestoreTarget, RestoreError> {
    RestoreTarget::open(dir, Env::production(), plan).await
}

fn entity() -> EntityId {
    EntityId::new("counter", "a").unwrap()
}

/// Appends one event, unless it exists.
async fn write(target: &RestoreTarget) -> Result<(), BoxError> {
    let (entity, journal) = (entity(), target.journal());
    if journal.head(&entity).await?.last_seq == Seq::ZERO {
        let epoch = target.epoch(entity.shard(SHARDS));
        journal.append(batch(&entity, epoch, Seq::ZERO, NewEvent::new("a", 1, ""))).await?;
    }
    Ok(())
}

#[tokio::test]
async fn only_an_empty_directory_is_accepted() {
    for file in ["notes.txt", "log/META", "other/file", "identity"] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "mine").unwrap();
        assert_err!(open(dir.path(), plan(SHARDS)).await, RestoreError::NotEmpty { .. });
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{file}");
    }
    let dir = tempfile::tempdir().unwrap();
    assert_err!(open(&dir.path().join("new"), plan(0)).await, RestoreError::InvalidPlan { .. });
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    fs::write(dir.path().join(ADMIN_AUDIT_FILE), "").unwrap();
    open(dir.path(), plan(SHARDS)).await.unwrap().finish().await.unwrap();
    assert_err!(open(dir.path(), plan(SHARDS)).await, RestoreError::NotEmpty { .. });
}

#[tokio::test]
async fn unfinished_restore_is_resumed_only_by_the_same_plan() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let target = open(dir, plan(SHARDS)).await.unwrap();
    write(&target).await.unwrap();
    target.set_progress(7).await.unwrap();
    assert!(matches!(open(dir, plan(SHARDS)).await.err(), Some(RestoreError::InUse { .. })));
    target.abandon().await;

    let unfinished = RestoreTarget::unfinished(dir, &Env::production()).await.unwrap();
    assert_eq!(unfinished.as_deref(), Some("test"));
    let error = Node::builder(dir).start().await.err().unwrap();
    assert!(matches!(error, NodeError::Restore(RestoreError::Unfinished { .. })), "{error}");
    let error = open(dir, RestorePlan::new("other", SHARDS, Timestamp(0))).await.err().unwrap();
    assert!(matches!(error, RestoreError::OtherRestore { .. }), "{error}");

    let target = open(dir, plan(SHARDS)).await.unwrap();
    let head = target.journal().head(&entity()).await.unwrap();
    assert_eq!((target.progress(), head.last_seq), (7, Seq(1)));
    // Another restore of the same data has begun a later lineage meanwhile.
    let mut later = plan(SHARDS);
    later.after_lineage = target.epoch(entity().shard(SHARDS)).0 + 100_000;
    target.abandon().await;
    let target = open(dir, later.clone()).await.unwrap();
    let head = target.journal().head(&entity()).await.unwrap();
    assert_eq!((target.progress(), head.last_seq), (0, Seq::ZERO));
    assert!(target.finish().await.unwrap().number() > later.after_lineage);
}

async fn restore(env: &Env) -> Result<(), BoxError> {
    let target = RestoreTarget::open(Path::new("/data"), env.clone(), plan(SHARDS)).await?;
    let written = async {
        // The event is not written again once the progress says that it is there.
        if target.progress() == 0 {
            write(&target).await?;
        }
        Ok::<_, BoxError>(target.set_progress(1).await?)
    };
    if let Err(error) = written.await {
        target.abandon().await;
        return Err(error);
    }
    Ok(target.finish().await.map(drop)?)
}

/// Cuts the power at every `STEP`th disk operation, from a random first one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_can_be_repeated_after_a_crash_at_any_step() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let step = number("STEP").unwrap_or(7);
    let first = number("SEED").unwrap_or_else(|| Env::production().entropy.next_u64()) % step;
    println!("replay with SEED={first}");
    let on = |disk: &CrashDisk| Env { disk: Arc::new(disk.clone()), ..Env::production() };
    for at in (first + 1..).step_by(step as usize) {
        let disk = CrashDisk::default();
        disk.set_fault(Fault::TearAt(at));
        let _ = restore(&on(&disk)).await;
        if !disk.is_down() {
            assert!(at > 50, "the restore took only {at} operations");
            return;
        }
        let keep = [Keep::Nothing, Keep::Everything, Keep::Sectors][at as usize % 3];
        let env = on(&disk.after_crash(keep));
        if let Err(error) = restore(&env).await {
            let is_finished = matches!(error.downcast_ref(), Some(RestoreError::NotEmpty { .. }));
            assert!(is_finished, "step {at}: {error}");
        }
        let mut config = LogConfig::new("/data/log");
        (config.shards, config.segment_bytes) = (SHARDS, 64 << 10);
        let journal = LogJournal::open(config, env.clone()).await.unwrap();
        assert_eq!(journal.head(&entity()).await.unwrap().last_seq, Seq(1), "step {at}");
        let node = Node::builder("/data").env(env).journal(journal).start().await.unwrap();
        assert!(node.lineage().number() > 0, "step {at}");
        node.shutdown().await;
    }
}

#[tokio::test]
async fn directory_is_encrypted_from_the_first_write() {
    let home = tempfile::tempdir().unwrap();
    let (key_file, mut backup) = (home.path().join("key"), Backup::of_counters().await);
    fs::write(&key_file, (1..=32).map(|n| format!("{:02x}", n * n * 7 % 251)).collect::<String>())
        .unwrap();
    let keyring = Keyring::new(FileKeys::new(key_file), &Env::production()).unwrap();
    for (name, keyring) in [("plain", None), ("encrypted", Some(keyring.clone()))] {
        let dir = home.path().join(name);
        backup.plan.keyring = keyring;
        backup.restore_into(&dir).await.unwrap();
        for sub in ["", "log"] {
            let files = fs::read_dir(dir.join(sub)).unwrap();
            let mut contents = files.filter_map(|file| fs::read(file.unwrap().path()).ok());
            let is_readable = contents.any(|bytes| bytes.windows(7).any(|it| it == b"counter"));
            assert_eq!(is_readable, name == "plain", "{name}/{sub}");
        }
    }
    let builder = with_kinds(Node::builder(home.path().join("encrypted")));
    let node = builder.encryption(keyring).start().await.unwrap();
    check_counters(&node).await;
    node.shutdown().await;
}

/// A forced node may have no replica of a shard, whose tokens must not start over.
#[tokio::test]
async fn terms_are_raised_in_groups_with_and_without_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (me, env, mut config) = (Member::new(1, 1), Env::production(), LogConfig::new(dir.path()));
    (config.shards, config.segment_bytes) = (SHARDS, 64 << 10);
    let alone = Replication::new(Arc::new(NoPeers(me)));
    let journal = LogJournal::open_replicated(config.clone(), env.clone(), alone).await.unwrap();
    journal.initialize(ShardId(0), [me].into()).await.unwrap();
    until("the claim", async || journal.claim(ShardId(0)).await.is_ok()).await;
    journal.shutdown().await;

    let raise = || LogJournal::raise_terms(config.clone(), env.clone(), me, Term(5_000_000));
    assert_eq!([raise().await.unwrap(), raise().await.unwrap()], [5_000_000, 5_000_001].map(Term));
    let journal = LogJournal::open(config, env).await.unwrap();
    for shard in (0..SHARDS).map(ShardId) {
        assert!(journal.claim(shard).await.unwrap() > Term(5_000_001), "{shard}");
        assert_eq!(journal.group(shard).last_index > Some(1 << 32), shard == ShardId(1));
    }
    journal.shutdown().await;
}
