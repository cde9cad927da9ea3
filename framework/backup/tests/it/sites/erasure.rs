//! Erasure and encryption reach every site.

use std::collections::BTreeSet;

use duractor::{
    NodeBuilder, RequestId,
    config::{ErasureSection, SiteSection},
    encryption::{Keyring, MasterKey},
    projection::{Batch, ProjectionPhase, ProjectionSpec, Sink, SinkError, Worker},
    query::{Action, EventQuery},
    site::SiteRole,
};
use duractor_journal::Ownership;
use duractor_snapshot::{Retention, Snapshot};
use futures_util::StreamExt;

use super::{
    Network, caught_up, contains, has_problem, has_role, promote, settings, setup, stale, stop,
    until,
};
use crate::{prelude::*, support::Site as Disks};

const SECRET: &str = "Qz8secret7Xw";

fn builder(disks: &Disks, name: &str) -> NodeBuilder {
    let mut settings = ErasureSection::default();
    settings.interval_ms = 10;
    disks.builder(name).erasure(settings)
}

/// The settings of the only two sites.
fn one_of_two(name: &str, follow: &str) -> SiteSection {
    let mut settings = settings(name, follow);
    settings.peers.truncate(2);
    settings.compress = false;
    settings
}

async fn waits_for(node: &Node, entity: &EntityId, text: &str) {
    let waits = async || {
        let status = node.erasure_status(entity).await.unwrap().unwrap();
        assert_eq!(status.purged, None);
        status.waiting_for.is_some_and(|it| it.contains(text))
    };
    eventually(waits).await;
}

async fn completes(node: &Node, entity: &EntityId) {
    let is_complete =
        async || node.erasure_status(entity).await.unwrap().is_some_and(|it| it.purged.is_some());
    eventually(is_complete).await;
}

#[tokio::test(start_paused = true)]
async fn an_erasure_is_complete_once_the_standby_has_purged_it() {
    let (net, disks) = setup();
    let (a, _) = net.start_with(builder(&disks, "a"), one_of_two("a", ""), None).await;
    let (b, site) =
        net.start_with(builder(&disks, "b").shards(4), one_of_two("b", "a"), None).await;
    note::<KEPT>(&a, "k", SECRET).await;
    caught_up(&site).await;
    net.set_down(true);
    let entity = EntityId::new("kept", "k").unwrap();
    a.erase(&entity).await.unwrap();
    waits_for(&a, &entity, "the site b").await;
    assert!(contains(&disks.path("b"), SECRET));
    net.set_down(false);
    completes(&a, &entity).await;
    assert!(!contains(&disks.path("b"), SECRET));
    completes(&b, &entity).await;
    stop([a, b]).await;
}

/// A purge removes the tiered objects that are kept for snapshots of the volume.
#[tokio::test(start_paused = true)]
async fn a_promoted_standby_purges_its_inbox_only_for_an_erasure() {
    for keeps_settings in [true, false] {
        let (net, disks) = setup();
        let (a, _) = net.start_with(builder(&disks, "a"), one_of_two("a", ""), None).await;
        let mut delayed = one_of_two("b", "a");
        delayed.delay_ms = 2_000;
        let (mut b, site) = net.start_with(builder(&disks, "b"), delayed, None).await;
        until(&site, |status| status.lag.is_some()).await;
        note::<KEPT>(&a, "k", SECRET).await;
        // Seal the frame before it is applied, so that its file does not have the entity.
        eventually(async || contains(&disks.path("b"), SECRET)).await;
        b.journal().purger().unwrap().purge(Vec::new()).await.unwrap();
        site.switchover().await.unwrap();
        tokio::time::sleep(Duration::from_secs(30)).await;
        let purges = b.metrics().into_iter().find(|it| it.name == "duractor_erasure_purges_total");
        assert!(matches!(purges.unwrap().value, duractor::monitoring::Value::Counter(0)));

        if !keeps_settings {
            b.shutdown().await;
            b = builder(&disks, "b").start().await.unwrap();
        }
        erase(&b, "k").await;
        assert!(!contains(&disks.path("b"), SECRET));
        stop([a, b]).await;
    }
}

/// The source hides an erased entity's events even from a cut that precedes the erasure.
#[tokio::test(start_paused = true)]
async fn a_standby_applies_no_cut_without_the_erasure_that_hid_its_events() {
    let (net, disks) = setup();
    let (a, _) = net.start_with(builder(&disks, "a").shards(1), one_of_two("a", ""), None).await;
    let mut slow = one_of_two("b", "a");
    slow.bytes_per_s = 512 << 10;
    let (b, site) = net.start_with(builder(&disks, "b"), slow, None).await;
    note::<KEPT>(&a, "k", "old").await;
    caught_up(&site).await;
    net.set_down(true);
    has_problem(&site, "unreachable").await;
    note::<KEPT>(&a, "large", &"first frame".repeat(50_000)).await;
    note::<KEPT>(&a, "k", "cause").await;
    note::<KEPT>(&a, "other", "effect").await;

    net.deliver("first frame").await;
    a.erase(&EntityId::new("kept", "k").unwrap()).await.unwrap();
    net.deliver("effect").await;
    promote(&site).await;
    assert_eq!(note::<KEPT>(&b, "k", "").await, ["old"]);
    assert_eq!(note::<KEPT>(&b, "other", "").await, [""; 0]);
    stop([a, b]).await;
}

/// An erasure destroys the entity's key, also for backups that a standby has yet to read.
#[tokio::test(start_paused = true)]
async fn a_standby_applies_no_backup_without_the_erasure_that_destroyed_a_key() {
    let (net, disks) = setup();
    let (a, _) = net.start_with(builder(&disks, "a"), one_of_two("a", ""), None).await;
    let backup = disks.back_up(&a);
    note::<PRIVATE>(&a, "k", "old").await;
    backup.create().await.unwrap();
    let mut far = Disks::paused();
    far.store = disks.store.clone();
    let (b, site) =
        net.start_with(builder(&far, "b"), one_of_two("b", "a"), Some(far.location())).await;
    until(&site, |status| status.lag.is_some()).await;

    far.link.lock().unwrap().is_down = true;
    has_problem(&site, "503").await;
    note::<PRIVATE>(&a, "k", "cause").await;
    note::<KEPT>(&a, "other", "effect").await;
    backup.create().await.unwrap();
    let earlier = disks.store.objects().clone();
    a.erase(&EntityId::new("private", "k").unwrap()).await.unwrap();
    backup.create().await.unwrap();
    stop([a]).await;
    net.set_down(true);

    // The standby gets as far as the erasure.
    disks
        .store
        .objects()
        .retain(|name, _| earlier.contains_key(name) || !name.starts_with("data/"));
    far.link.lock().unwrap().is_down = false;
    has_problem(&site, "is missing").await;
    promote(&site).await;
    assert_eq!(note::<PRIVATE>(&b, "k", "").await, ["old"]);
    assert_eq!(note::<KEPT>(&b, "other", "").await, [""; 0]);
    stop([b]).await;
}

#[tokio::test(start_paused = true)]
async fn an_erasure_stops_waiting_for_a_site_that_is_removed_from_the_peers() {
    let (net, disks) = setup();
    let (a, _) = net.start_with(builder(&disks, "a"), one_of_two("a", ""), None).await;
    note::<KEPT>(&a, "k", SECRET).await;
    let entity = EntityId::new("kept", "k").unwrap();
    a.erase(&entity).await.unwrap();
    waits_for(&a, &entity, "remove it from site.peers").await;
    a.shutdown().await;
    let mut alone = settings("a", "");
    alone.peers.clear();
    let (a, _) = net.start_with(builder(&disks, "a"), alone, None).await;
    completes(&a, &entity).await;
    stop([a]).await;
}

#[tokio::test(start_paused = true)]
async fn an_erasure_reaches_a_fenced_primary_and_its_backups() {
    let (net, disks) = setup();
    let (a, _) = net.start_with(builder(&disks, "a"), one_of_two("a", ""), None).await;
    let (b, site) = net.start_with(builder(&disks, "b"), one_of_two("b", "a"), None).await;
    note::<PRIVATE>(&a, "k", SECRET).await;
    note::<PRIVATE>(&a, "other", "stays").await;
    let backup = disks.back_up(&a);
    eventually(async || backup.flush().await.is_ok()).await;
    caught_up(&site).await;
    net.set_down(true);
    promote(&site).await;
    net.set_down(false);
    has_role(&a, SiteRole::Fenced).await;

    let entity = EntityId::new("private", "k").unwrap();
    b.erase(&entity).await.unwrap();
    completes(&b, &entity).await;
    assert!(!contains(&disks.path("a"), SECRET) && !contains(&disks.path("b"), SECRET));
    let restored = disks.restored(Target::Latest, "restored").await;
    assert_erased::<PRIVATE>(&restored, "k").await;
    assert_eq!(note::<PRIVATE>(&restored, "other", "").await, ["stays"]);
    stop([a, b, restored]).await;
}

/// Commits a transaction across the shards. Its coordinator names the entity `kept/{key}`.
async fn transact(node: &Node, key: &str, id: Option<&str>) {
    let mut transaction = node.transaction();
    if let Some(id) = id {
        transaction = transaction.request_id(RequestId::new(id).unwrap());
    }
    for key in ["0", "1", "2", "3", "4", "5", key] {
        transaction.ask(&node.entity::<Notes<KEPT>>(key).unwrap(), Note("joined".into()));
    }
    transaction.run().await.unwrap();
}

async fn erase(node: &Node, key: &str) {
    let entity = EntityId::new("kept", key).unwrap();
    node.erase(&entity).await.unwrap();
    completes(node, &entity).await;
}

/// A fenced site accepts no commands, and does not receive the primary's redaction.
#[tokio::test(start_paused = true)]
async fn an_erasure_reaches_the_coordinators_of_a_fenced_site() {
    let (net, disks) = setup();
    let (a, _) = net.start_with(builder(&disks, "a"), one_of_two("a", ""), None).await;
    let (b, site) = net.start_with(builder(&disks, "b"), one_of_two("b", "a"), None).await;
    transact(&a, SECRET, Some("first")).await;
    transact(&a, "Jx4later9Kv", Some("second")).await;
    caught_up(&site).await;
    net.set_down(true);
    promote(&site).await;
    net.set_down(false);
    has_role(&a, SiteRole::Fenced).await;

    for key in [SECRET, "Jx4later9Kv"] {
        assert!(contains(&disks.path("a"), key));
        erase(&b, key).await;
        assert!(!contains(&disks.path("a"), key));
    }
    stop([a, b]).await;
}

/// A first copy has the events of an entity before the snapshot that they follow.
#[tokio::test(start_paused = true)]
async fn an_erasure_reaches_a_standby_that_was_fenced_during_its_first_copy() {
    let (net, disks) = setup();
    let (a, _) = net.start_with(builder(&disks, "a"), one_of_two("a", ""), None).await;
    let (b, site) = net.start(builder(&disks, "b"), "b", "a").await;
    // An erasure deletes the events that the shared coordinators have so far.
    for _ in 0..32 {
        transact(&a, "earlier", None).await;
    }
    erase(&a, "earlier").await;
    transact(&a, SECRET, None).await;
    for key in 0..6 {
        note::<KEPT>(&a, &key.to_string(), &"large".repeat(100_000)).await;
    }
    caught_up(&site).await;

    let mut slow = settings("c", "a");
    (slow.bytes_per_s, slow.compress) = (512 << 10, false);
    let (c, copy) = net.start_with(builder(&disks, "c"), slow, None).await;
    eventually(async || contains(&disks.path("c"), SECRET)).await;
    net.set_down(true);
    assert_eq!(copy.status().await.unwrap().lag, None, "the first copy must be incomplete");
    promote(&site).await;
    net.set_down(false);
    has_role(&c, SiteRole::Fenced).await;

    assert!(contains(&disks.path("c"), SECRET));
    erase(&b, SECRET).await;
    assert!(!contains(&disks.path("c"), SECRET));
    erase(&b, "0").await;
    stop([a, b, c]).await;
}

/// An external database with one entity. It holds the versions of the read model that have its row.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<BTreeSet<u32>>>);

impl Database {
    fn versions(&self) -> Vec<u32> {
        self.0.lock().unwrap().iter().copied().collect()
    }
}

impl Sink<Noted> for Database {
    async fn apply(&self, batch: Batch<Noted>, worker: &Worker) -> Result<(), SinkError> {
        let mut rows = self.0.lock().unwrap();
        for change in batch.changes {
            match change.action {
                Action::Event(_) => rows.insert(worker.version()),
                _ => rows.remove(&worker.version()),
            };
        }
        Ok(())
    }
}

/// A site's list of read models is lost with its disks, but their database is not.
#[tokio::test(start_paused = true)]
async fn a_rebuilt_site_waits_for_an_earlier_read_model_only_if_it_registers_that_version() {
    for registered in [&[1, 2][..], &[2]] {
        let ((net, disks), database) = (setup(), Database::default());
        let with = |dir, versions: &[u32]| {
            let query = EventQuery::of::<Notes<KEPT>>;
            let spec =
                |it: &u32| ProjectionSpec::new("notes", query(), database.clone()).version(*it);
            versions.iter().map(spec).fold(builder(&disks, dir), NodeBuilder::project)
        };
        let (a, _) = net.start_with(with("a", &[1]), one_of_two("a", ""), None).await;
        let (b, site) = net.start_with(with("b", &[]), one_of_two("b", "a"), None).await;
        note::<KEPT>(&a, "k", SECRET).await;
        eventually(async || database.versions() == [1]).await;
        caught_up(&site).await;
        site.switchover().await.unwrap();
        a.shutdown().await;

        let (a, site) = net.start_with(with("empty", registered), one_of_two("a", "b"), None).await;
        caught_up(&site).await;
        site.switchover().await.unwrap();
        let has_taken_over = async || {
            let all = a.projections().status().await;
            all.iter().any(|it| it.version == 2 && it.phase == ProjectionPhase::Active)
        };
        eventually(has_taken_over).await;
        eventually(async || database.versions() == [1, 2]).await;
        let entity = EntityId::new("kept", "k").unwrap();
        a.erase(&entity).await.unwrap();
        if registered.contains(&1) {
            waits_for(&a, &entity, "forget notes --version 1").await;
            a.projections().forget("notes", 1).await.unwrap();
        }
        completes(&a, &entity).await;
        assert!(!database.versions().contains(&2));
        stop([a, b]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_without_a_key_refuses_encrypted_data() {
    let (net, plain) = setup();
    let mut encrypted = Disks::paused();
    let key: Vec<u8> = (0..32).map(|n: u8| n.wrapping_mul(37)).collect();
    let keyring = Keyring::new(MasterKey::from_bytes(&key).unwrap(), &Env::production());
    encrypted.keyring = Some(keyring.unwrap());
    let (a, _) = net.start(encrypted.builder("a"), "a", "").await;
    note::<KEPT>(&a, "k", SECRET).await;
    let backup = encrypted.back_up(&a);
    eventually(async || backup.flush().await.is_ok()).await;
    let refuses = async |source: &str, backups| {
        let (c, site) = net.start_with(plain.builder("c"), settings("c", source), backups).await;
        has_problem(&site, "this site has no key").await;
        assert!(stale::<KEPT>(&c, "k").await.is_empty());
        c.shutdown().await;
        fs::remove_dir_all(plain.path("c")).unwrap();
    };
    refuses("a", None).await;
    refuses("a", Some(encrypted.location())).await;

    // The permission of one site does not extend to its standbys.
    let mut allowed = settings("b", "a");
    allowed.allow_plaintext = true;
    let (b, site) = net.start_with(plain.builder("b"), allowed, None).await;
    caught_up(&site).await;
    assert_eq!(stale::<KEPT>(&b, "k").await, [SECRET]);
    refuses("b", None).await;

    let (c, site) = net.start(encrypted.builder("c"), "c", "b").await;
    caught_up(&site).await;
    stop([a, b, c]).await;
}

mod slow {
    use super::*;

    /// A failed attempt of an earlier owner can leave a snapshot that the present owner lacks.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow; .ci/full runs it"]
    async fn a_fenced_cluster_purges_the_snapshots_of_an_earlier_attempt() {
        let (net, disks) = (Arc::<Network>::default(), Disks::new());
        let addresses = addresses(3);
        let start = async |at: usize| {
            let config = member(&addresses, at, &disks.path(format!("a/{at}")))
                .set("cluster.shards", "3")
                .set("erasure.interval_ms", "10");
            let builder = Node::clustered(config.load().unwrap()).register(Notes::<KEPT>);
            let builder = builder.register(Notes::<DELETING>).register(Notes::<PRIVATE>);
            let (node, _) = net.start_with(builder, one_of_two("a", ""), None).await;
            eventually(async || node.readiness().is_ok()).await;
            node
        };
        let nodes: [Node; 3] = tokio::join!(start(0), start(1), start(2)).into();
        let (b, site) = net.start_with(builder(&disks, "b"), one_of_two("b", "a"), None).await;
        transact(&nodes[0], SECRET, Some("first")).await;
        caught_up(&site).await;
        net.set_down(true);
        promote(&site).await;
        net.set_down(false);

        let mut left = 0;
        for node in &nodes {
            has_role(node, SiteRole::Fenced).await;
            let journal = node.journal();
            let mut owners = journal.ownerships().take(3);
            while let Some((shard, owner)) = owners.next().await {
                let mut entities = journal.entities(shard, None, 100).await.unwrap();
                let is_other = matches!(owner, Ownership::Other { .. });
                entities.retain(|it| is_other && it.kind() == "duractor.transaction");
                for entity in entities {
                    let (seq, timestamp, state) = (Seq(9), Timestamp(1), SECRET.into());
                    let snapshot = Snapshot { entity, seq, timestamp, schema_version: 1, state };
                    node.snapshots().save(vec![snapshot], Retention::newest(1)).await.unwrap();
                    left += 1;
                }
            }
        }
        assert!(left > 0);
        erase(&b, SECRET).await;
        assert!(!contains(&disks.path("a"), SECRET));
        tokio::join!(stop(nodes), stop([b]));
    }
}
