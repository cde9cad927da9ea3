//! The version of `log/META`. Release 0.1.0 opens only version 2, and later releases also 3.

use duractor::site::internal::MULTI_SITE_TAG;
use duractor_journal::probe::Probe;

use super::*;

const SHARD: ShardId = ShardId(0);

fn version(log: &Path) -> u8 {
    fs::read(log.join("META")).unwrap()[8]
}

fn log_config(dir: &Path) -> LogConfig {
    let mut config = LogConfig::new(dir);
    config.shards = 1;
    config.segment_bytes = 16 << 10;
    config
}

/// Runs `work` on a new node. Returns the version afterwards, and the directory.
async fn version_after(work: impl AsyncFnOnce(&Node)) -> (u8, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let node = standalone(dir.path()).start().await.unwrap();
    for _ in 0..5 {
        account(&node, "one").ask(Add { by: 1 }).await.unwrap();
    }
    work(&node).await;
    let version = version(&dir.path().join("log"));
    node.shutdown().await;
    (version, dir)
}

/// A directory's version is raised before erasures or tenants are written, because release 0.1.0
/// would ignore them.
#[tokio::test]
async fn only_later_features_raise_the_version() {
    assert_eq!(version_after(async |_| {}).await.0, 2);
    let erase = async |node: &Node| drop(node.erase(account(node, "one").id()).await.unwrap());
    let in_tenant = async |node: &Node| {
        let one = node.tenant(Tenant::new("acme").unwrap()).entity::<Account>("one").unwrap();
        one.ask(Add { by: 1 }).await.unwrap();
    };
    let delete = async |node: &Node| {
        account(node, "one").delete().await.unwrap();
    };
    let results =
        [version_after(erase).await, version_after(in_tenant).await, version_after(delete).await];
    for (raised, dir) in results {
        assert_eq!(raised, 3);
        standalone(dir.path()).start().await.unwrap().shutdown().await;
        assert_eq!(version(&dir.path().join("log")), 3);
    }
}

#[tokio::test]
async fn log_of_a_later_lineage_has_the_raised_version() {
    let dir = tempfile::tempdir().unwrap();
    let config = log_config(dir.path());
    let me = Member::new(1, 1);
    LogJournal::raise_terms(config, Env::production(), me, Term(1 << 20)).await.unwrap();
    assert_eq!(version(dir.path()), 3);
}

/// Returns the versions of a log that has an event as an entry, and of one that has received it in
/// a checkpoint.
async fn versions_with(kind: &str, event: NewEvent) -> [u8; 2] {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let source = Probe::open(log_config(dirs[0].path()), Env::production()).await.unwrap();
    let target = Probe::open(log_config(dirs[1].path()), Env::production()).await.unwrap();
    let epoch = source.claim(SHARD).await.unwrap();
    let entity = EntityId::new(kind, "one").unwrap();
    source.write(&batch(&entity, epoch, Seq::ZERO, event)).await.unwrap();
    let cut = source.applied(SHARD).unwrap();
    let mut image = source.image(SHARD, cut).await.unwrap();
    let mut intake = target.intake(SHARD, cut).unwrap();
    while let Some(chunk) = image.next_chunk(4096).unwrap() {
        intake.take(&chunk).unwrap();
    }
    target.install(intake.finish(b"members"[..].into()).unwrap()).await.unwrap();
    source.shutdown().await;
    target.shutdown().await;
    dirs.map(|dir| version(dir.path()))
}

#[tokio::test]
async fn every_replica_raises_its_version() {
    for (kind, name, expected) in [
        ("order", "placed", 2),
        ("duractor.schemas", "recorded", 2),
        ("duractor.projections", "activated", 2),
        ("duractor.projections", "paused", 3),
        ("duractor.cluster", "joined", 2),
        ("duractor.cluster", "split-started", 3),
        ("duractor.site", "role", 3),
    ] {
        let versions = versions_with(kind, NewEvent::new(name, 1, "")).await;
        assert_eq!(versions, [expected; 2], "{kind} {name}");
    }
    let event = NewEvent { tags: vec![MULTI_SITE_TAG.into()], ..NewEvent::new("placed", 1, "") };
    assert_eq!(versions_with("order", event).await, [3; 2]);
}

/// Release 9d77486b stores erasures without raising the version.
#[tokio::test]
async fn erasure_by_an_earlier_release_raises_the_version_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let meta = dir.path().join("log/META");
    let node = standalone(dir.path()).start().await.unwrap();
    let original = fs::read(&meta).unwrap();
    account(&node, "one").ask(Add { by: 1 }).await.unwrap();
    node.erase(account(&node, "one").id()).await.unwrap();
    node.shutdown().await;
    let mut config = log_config(&dir.path().join("log"));
    config.shards = 2;
    let log = LogJournal::open(config.clone(), Env::production()).await.unwrap();
    log.maintain().await.unwrap();
    log.shutdown().await;
    fs::write(&meta, original).unwrap();
    LogJournal::open(config, Env::production()).await.unwrap().shutdown().await;
    assert_eq!(version(&dir.path().join("log")), 3);
}
