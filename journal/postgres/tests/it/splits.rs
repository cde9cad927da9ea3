//! Splitting shards: entities keep their events, positions, deletions and erasures.

use std::{collections::BTreeSet, time::Duration};

use duractor::{config::backend::SharedStorage, query::EventQuery};
use duractor_journal::{
    AppendBatch, EntityId, EventRecord, Head, JournalError, Member, Position, ReplayRange, Seq,
    ShardId, ShardMap, Term, Timestamp,
    erasure::{self, Erasure, REGISTER, register_of},
};
use duractor_snapshot::{Criteria, Retention, Snapshot};
use futures_util::{
    StreamExt, TryStreamExt,
    future::{join_all, try_join_all},
};
use tokio::time::sleep;

use crate::{
    Add, Counter,
    common::{SHARD, batch, eventually, keys::keyring, nodes::*, store::Store},
};

on_both!(
    every_shard_reads_exactly_its_own_entities,
    deletions_and_erasures_apply_on_both_sides_of_a_split,
    a_node_learns_of_a_split_before_it_takes_the_shard,
    nodes_serve_commands_and_queries_across_splits,
);

fn entities() -> impl Iterator<Item = EntityId> {
    (0..32).map(|n| EntityId::new("order", &n.to_string()).unwrap())
}

/// The owner of all shards.
struct Owner {
    storage: SharedStorage,
    epochs: Vec<Term>,
}

impl Owner {
    async fn new(storage: SharedStorage) -> Self {
        let mut owner = Self { storage, epochs: Vec::new() };
        owner.claim().await;
        owner
    }

    async fn claim(&mut self) {
        self.epochs.clear();
        for shard in self.map().shards() {
            let claim = async || self.storage.journal.claim(shard).await.ok();
            let epoch = eventually("the shard is claimed", claim).await;
            self.epochs.push(epoch);
        }
    }

    fn map(&self) -> ShardMap {
        self.storage.journal.shard_map().get()
    }

    fn epoch(&self, entity: &EntityId) -> Term {
        self.epochs[usize::from(self.map().of(entity).0)]
    }

    async fn append(&self, after: u64) {
        let append = |entity| {
            let epoch = self.epoch(&entity);
            self.storage.journal.append(AppendBatch { entity, ..batch(epoch, after) })
        };
        try_join_all(entities().map(append)).await.unwrap();
    }

    async fn split(&mut self, shard: u16, pinned: Vec<EntityId>) {
        let epoch = self.epochs[usize::from(shard)];
        let moving: Vec<_> = entities().filter(|it| self.map().of(it).0 == shard).collect();
        self.storage.leases.split(ShardId(shard), epoch, pinned).await.unwrap();
        self.claim().await;
        for entity in moving {
            let stale =
                self.storage.journal.append(AppendBatch { entity, ..batch(epoch, 0) }).await;
            assert!(matches!(stale, Err(JournalError::StaleEpoch { .. })), "{stale:?}");
        }
    }
}

/// Returns a shard's events and deletions, and whether any may be missing.
async fn changes(of: &SharedStorage, shard: ShardId) -> (Vec<EventRecord>, Vec<EntityId>, bool) {
    let end = of.journal.end(shard).await.unwrap();
    let mut all = (Vec::new(), Vec::new(), false);
    let mut after = Position::ZERO;
    while after < end {
        let changes = of.journal.changes(shard, after, end, 8 << 10).await.unwrap();
        all.0.extend(changes.records.into_iter().filter(|it| it.entity.kind() != REGISTER));
        all.1.extend(changes.deleted.into_iter().map(|(entity, _)| entity));
        all.2 |= changes.compacted;
        after = changes.through;
    }
    all
}

/// Returns all events, and checks that each shard lists and streams exactly its own.
async fn read(storage: &SharedStorage) -> Vec<EventRecord> {
    let journal = &storage.journal;
    let mut all = Vec::new();
    for entity in entities() {
        all.extend(journal.replay(&entity, ReplayRange::ALL).try_concat().await.unwrap());
    }
    let map = journal.shard_map().get();
    for shard in map.shards() {
        let mut own: Vec<_> =
            all.iter().filter(|it| map.of(&it.entity) == shard).cloned().collect();
        own.sort_by_key(|record| record.position);
        assert_eq!(changes(storage, shard).await.0, own, "{shard}");
        let mut chunks = journal.tail(shard, Position::ZERO);
        let mut tail = Vec::new();
        while tail.len() < own.len() {
            tail.extend(chunks.try_next().await.unwrap().unwrap());
        }
        assert!(!own.is_empty() && tail == own, "{shard}");
        let mut listed = Vec::new();
        while listed.len().is_multiple_of(3) {
            let page = journal.entities(shard, listed.last(), 3).await.unwrap();
            if page.is_empty() {
                break;
            }
            listed.extend(page);
        }
        let expected: BTreeSet<_> =
            own.into_iter().map(|it| (it.entity.hash64(), it.entity)).collect();
        assert_eq!(listed, Vec::from_iter(expected.into_iter().map(|(_, it)| it)), "{shard}");
    }
    all
}

async fn every_shard_reads_exactly_its_own_entities(store: &Store) {
    let two = || store.loader().set("cluster.shards", "2");
    let mut owner = Owner::new(store.try_join(two(), 1, keyring(1)).await.unwrap()).await;
    // This node never polls, so only its reads tell it of a split.
    let unaware = store.open(two(), keyring(1)).await.unwrap();
    for (after, shard) in (0..).zip([1, 0, 2]) {
        owner.append(after).await;
        let before = read(&owner.storage).await;
        assert_eq!(before.len() as u64, 32 * (after + 1));
        // The highest hash would move.
        let own = entities().filter(|it| owner.map().of(it).0 == shard);
        let pinned = own.max_by_key(EntityId::hash64).unwrap();
        owner.split(shard, vec![pinned.clone()]).await;
        assert_eq!(owner.map().of(&pinned).0, shard);
        let listed = unaware.journal.entities(ShardId(shard), None, 100).await.unwrap();
        assert!(listed.iter().all(|it| owner.map().of(it).0 == shard), "{listed:?}");
        for storage in [&owner.storage, &unaware] {
            assert_eq!(read(storage).await, before);
        }
    }
    owner.append(3).await;
    let stale = owner.storage.leases.split(SHARD, Term(1), Vec::new()).await;
    assert!(matches!(stale, Err(JournalError::Membership { .. })), "{stale:?}");
    let restarted = store.open(two(), keyring(1)).await.unwrap();
    assert_eq!((restarted.journal.shard_map().get(), owner.map().count()), (owner.map(), 5));
    assert_eq!(read(&restarted).await.len(), 32 * 4);
}

async fn deletions_and_erasures_apply_on_both_sides_of_a_split(store: &Store) {
    let mut owner = Owner::new(store.join(1, None).await).await;
    let SharedStorage { journal, snapshots, .. } = owner.storage.clone();
    let purger = journal.purger().unwrap();
    let child = ShardId(1);
    let map = owner.map().split(SHARD, []).unwrap();
    let moved: Vec<_> = entities().filter(|it| map.of(it) == child).collect();
    let stays = entities().find(|it| map.of(it) == SHARD).unwrap();
    let erase = async |owner: &Owner, entity: &EntityId| {
        let erasure = Erasure::of(entity, 1);
        erasure::record(&*journal, erasure, owner.epoch(entity), Timestamp(8)).await.unwrap();
    };
    owner.append(0).await;
    for entity in [&moved[0], &moved[1]] {
        erase(&owner, entity).await;
    }
    for entity in [&moved[2], &stays] {
        journal.delete_to(entity, Seq(1), owner.epoch(entity)).await.unwrap();
    }
    let ahead = entities().filter(|it| map.of(it) == SHARD).nth(1).unwrap();
    erase(&owner, &ahead).await;
    owner.split(0, Vec::new()).await;
    assert_eq!(purger.registered(SHARD).await.unwrap(), Seq(3));
    assert_eq!(purger.registered(child).await.unwrap(), Seq(2));
    assert_eq!(journal.head(&register_of(child, &map)).await.unwrap().last_seq, Seq(2));

    journal.delete_to(&moved[3], Seq(1), owner.epoch(&moved[3])).await.unwrap();
    erase(&owner, &moved[4]).await;
    let (records, deleted, is_compacted) = changes(&owner.storage, child).await;
    assert_eq!((records.len(), &deleted[..], is_compacted), (moved.len() - 3, &moved[2..4], false));
    assert_eq!(changes(&owner.storage, SHARD).await.1, [stays]);
    assert_eq!(journal.deletions(child).try_concat().await.unwrap().len(), 2);
    for entity in [&moved[0], &moved[4]] {
        assert_eq!(journal.head(entity).await.unwrap(), Head::ERASED);
        let entity = entity.clone();
        let timestamp = Timestamp(9);
        let state = vec![1].into();
        let late =
            Snapshot { entity: entity.clone(), seq: Seq(1), timestamp, schema_version: 1, state };
        snapshots.save(vec![late], Retention::All).await.unwrap();
        assert_eq!(snapshots.load(&entity, Criteria::ALL).await, Ok(None));
    }
    // The removed event is among the parent's rows, and its deletion among the child's.
    purger.purge(vec![(moved[3].clone(), Seq(1))]).await.unwrap();
    let (records, _, is_compacted) = changes(&owner.storage, child).await;
    assert_eq!((records.len(), is_compacted), (moved.len() - 4, true));
}

async fn a_node_learns_of_a_split_before_it_takes_the_shard(store: &Store) {
    let mut owner = Owner::new(store.join(1, None).await).await;
    let next = store.open(store.loader(), None).await.unwrap();
    owner.split(0, Vec::new()).await;
    owner.storage.journal.shutdown().await;
    let me = Member::new(2, 1);
    let mut changes = next.leases.changes();
    let shards_as_owner = async {
        while next.leases.lease(SHARD).owner != Some(me) {
            changes.next().await;
        }
        next.journal.shards()
    };
    let (joined, shards) = tokio::join!(next.leases.join(me, String::new()), shards_as_owner);
    joined.unwrap();
    assert_eq!(shards, 2);
}

async fn nodes_serve_commands_and_queries_across_splits(store: &Store) {
    let site = store.site();
    let nodes = site.start_three().await;
    let mut events = nodes[2].events_of(EventQuery::of::<Counter>()).live();
    let add = async || {
        for key in 0..16 {
            let counter = nodes[key % 3].entity::<Counter>(&key.to_string()).unwrap();
            counter.ask(Add { by: 1 }).with_generated_request_id().await.unwrap();
        }
    };
    for (total, shard) in (1..).zip([0, 6, 3]) {
        count_to(&nodes[0], total).await;
        let cluster = nodes[1].cluster().unwrap();
        let (child, ()) = tokio::join!(cluster.split(ShardId(shard), "a test"), add());
        assert_eq!(child.unwrap().0, 5 + total as u16);
    }
    wait_owned(&nodes, &[3, 3, 3]).await;
    let mut seen = BTreeSet::new();
    for _ in 0..3 * 16 {
        let event = events.try_next().await.unwrap().unwrap();
        assert!(seen.insert((event.entity, event.seq)));
    }
    join_all(nodes.iter().map(stop)).await;

    let node = site.start(1).await;
    count_to(&node, 4).await;
    let all: Vec<_> = node.events_of(EventQuery::of::<Counter>()).try_collect().await.unwrap();
    assert_eq!((all.len(), node.cluster().unwrap().shard_map().count()), (3 * 16, 9));
    stop(&node).await;
}

#[tokio::test(start_paused = true)]
async fn a_split_whose_reply_is_lost_is_known_before_the_next_write() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..40 {
        let store = Store::Simulated(duractor_postgres::simulated::SimulatedDatabase::new(seed));
        let mut owner = Owner::new(store.join(1, None).await).await;
        owner.append(0).await;
        store.as_simulated().set_loss(250);
        let result = owner.storage.leases.split(SHARD, owner.epochs[0], Vec::new()).await;
        store.as_simulated().set_loss(0);
        // The first claim fences a statement that is still on its way.
        owner.claim().await;
        owner.claim().await;
        owner.append(1).await;
        sleep(Duration::from_secs(3)).await;
        let other = store.open(store.loader(), None).await.unwrap();
        assert_eq!((read(&other).await.len(), other.journal.shards()), (64, owner.map().count()));
        outcomes.insert((result.is_ok(), other.journal.shards()));
    }
    assert_eq!(outcomes, [(false, 1), (false, 2), (true, 2)].into());
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_loses_a_split_stops_the_nodes() {
    let store = Store::simulated();
    let mut owner = Owner::new(store.join(1, None).await).await;
    let image = store.as_simulated().dump();
    owner.split(0, Vec::new()).await;
    store.as_simulated().restore(&image);
    let reason = owner.storage.journal.stopped().await;
    assert!(reason.to_string().contains("a split is missing"), "{reason}");
}
