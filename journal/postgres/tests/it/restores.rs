//! Restoring a backup into the database.

use std::sync::Arc;

use duractor::{
    EntityId, Node, RequestId,
    config::BackupSection,
    query::EventQuery,
    restore::{RestoreError, RestorePlan, RestoreTarget},
};
use duractor_backup::{Backup, BackupError, Location, Target, store::MemoryStore};
use duractor_journal::{Head, Seq, ShardId, Timestamp};
use futures_util::{TryStreamExt, future::join_all};

use crate::{
    Add, Counter,
    common::{SHARD, batch, entity, keys::keyring, nodes::*, store::Store},
};

on_both!(
    a_backup_restores_to_a_time_with_its_splits_and_erasures,
    one_of_the_starting_nodes_restores_an_empty_database,
    an_unfinished_restore_keeps_nodes_out_until_it_is_resumed,
);

fn ann() -> EntityId {
    EntityId::new("compact", "ann").unwrap()
}

async fn add(node: &Node, id: &str) -> i64 {
    let id = RequestId::new(id).unwrap();
    node.entity::<Counter>("a").unwrap().ask(Add { by: 1 }).request_id(id).await.unwrap()
}

/// Backs up another database, with a split and an erasure. Returns the time of the first of two
/// rounds of commands.
async fn back_up(site: &mut Site) -> (Location, Timestamp) {
    site.config.encryption.set_keyring(keyring(1).unwrap());
    let mut source = Store::simulated().site();
    source.env = site.env.clone();
    source.config.encryption = site.config.encryption.clone();
    let node = source.start(1).await;
    let location =
        Location::new("memory", Arc::new(MemoryStore::default()), keyring(1), site.env.clone());
    let backup = Backup::start(&node, location.clone(), &BackupSection::default());
    count_to(&node, 1).await;
    add(&node, "secret-1").await;
    node.entity::<Compact>("ann").unwrap().ask(Add { by: 1 }).await.unwrap();
    node.cluster().unwrap().split(SHARD, "a test").await.unwrap();
    let time = backup.flush().await.unwrap();
    count_to(&node, 2).await;
    add(&node, "secret-2").await;
    node.erase(&ann()).await.unwrap();
    node.wait_erased(&ann()).await.unwrap();
    backup.flush().await.unwrap();
    stop(&node).await;
    (location, time)
}

async fn a_backup_restores_to_a_time_with_its_splits_and_erasures(store: &Store) {
    let mut site = store.site();
    let (location, time) = back_up(&mut site).await;
    let restore = || location.restore(Target::Time(time)).run_in_database(&site.config);
    let restored = restore().await.unwrap();
    assert!(restored.unrecoverable.is_empty() && !store.reveals("secret").await);
    let again = restore().await;
    assert!(
        matches!(again, Err(BackupError::Restore(RestoreError::DatabaseNotEmpty { .. }))),
        "{again:?}"
    );

    let nodes = join_all([2, 3].map(|number| site.start(number))).await;
    let node = &nodes[0];
    let journal = node.journal();
    assert_eq!((node.lineage(), journal.shards()), (restored.lineage, 7));
    // Cuts that find no change share the point of the first one.
    assert!(restored.point <= time);
    assert_eq!(node.lineage().restore_point(), Some(restored.point));
    assert!(journal.end(ShardId(6)).await.unwrap().index() >= restored.lineage.number() << 16);
    assert_eq!(journal.head(&ann()).await.unwrap(), Head::ERASED);
    count_to(node, 2).await;
    assert_eq!((add(node, "secret-1").await, add(node, "other").await), (1, 2));
    let events: Vec<_> = node.events_of(EventQuery::of::<Counter>()).try_collect().await.unwrap();
    assert_eq!(events.len(), 2);
    node.resume_work().await.unwrap();
    assert_eq!(node.cluster().unwrap().split(ShardId(6), "a test").await.unwrap(), ShardId(7));
    count_to(&nodes[1], 3).await;
    join_all(nodes.iter().map(stop)).await;
}

async fn one_of_the_starting_nodes_restores_an_empty_database(store: &Store) {
    let mut site = store.site();
    let (location, _) = back_up(&mut site).await;
    site.config.journal.timeout_ms = 30_000;
    let start =
        |number| site.start_or_restore(number, Some(Arc::new(location.restore(Target::Latest))));
    let nodes = join_all([1, 2].map(start)).await;
    count_to(&nodes[1], 3).await;
    let lineage = nodes[0].lineage();
    assert!(lineage.number() > 0 && lineage == nodes[1].lineage());
    join_all(nodes.iter().map(stop)).await;
    let node = start(1).await;
    count_to(&node, 4).await;
    assert_eq!(node.lineage(), lineage);
    stop(&node).await;
}

async fn an_unfinished_restore_keeps_nodes_out_until_it_is_resumed(store: &Store) {
    let site = store.site();
    let open =
        async |plan| RestoreTarget::open_database(&site.config, site.env.clone(), plan).await;
    let plan = |source| RestorePlan::new(source, 1, Timestamp(1));
    let assert_rejected = async |plan, cause: &str| {
        let error = open(plan).await.err().unwrap();
        assert!(matches!(error, RestoreError::DatabaseNotEmpty { .. }), "{error}");
        assert!(error.to_string().contains(cause), "{error}");
    };
    let target = open(plan("first")).await.unwrap();
    let position = target.journal().append(batch(target.epoch(SHARD), 0)).await.unwrap().position;
    target.set_progress(5).await.unwrap();
    assert_rejected(plan("first"), "another restore is writing").await;
    target.abandon().await;

    let error = store.open(store.loader(), None).await.err().unwrap();
    assert!(error.to_string().contains("unfinished restore of \"first\""), "{error}");
    assert_rejected(plan("second"), "repeat that restore").await;
    let mut overtaken = plan("first");
    overtaken.after_lineage = position.index() >> 16;
    assert_rejected(overtaken, "a later lineage").await;
    if let Store::Simulated(database) = store {
        database.promote_standby();
    }
    let target = open(plan("first")).await.unwrap();
    assert_eq!(target.progress(), 5);
    assert_eq!(target.finish().await.unwrap().number(), position.index() >> 16);
    let storage = store.join(1, None).await;
    assert_eq!(storage.journal.head(&entity()).await.unwrap().last_seq, Seq(1));
    assert!(storage.leases.lease(SHARD).term.0 > position.index() >> 16);
    assert_rejected(plan("first"), "it has a cluster").await;
}
