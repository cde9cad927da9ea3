//! Splitting the shards of a log: entities keep their events and positions, whichever files hold
//! them.

use super::*;

struct Log {
    journal: Arc<LogJournal>,
    epochs: Vec<Term>,
}

fn entities() -> impl Iterator<Item = EntityId> {
    (0..24).map(|n| EntityId::new("order", &n.to_string()).unwrap())
}

fn batch(entity: EntityId, expected: u64, epoch: Term) -> AppendBatch {
    let payload = format!("{entity} {expected:>300}").into_bytes();
    AppendBatch {
        epoch,
        ..new_batch(entity, expected, 1, vec![NewEvent::new("placed", 1, payload)])
    }
}

impl Log {
    async fn open(dir: &Path) -> Self {
        let mut config = LogConfig::new(dir);
        (config.shards, config.segment_bytes) = (2, 16 << 10);
        let journal = LogJournal::open(config, Env::production()).await.unwrap();
        let mut log = Self { journal, epochs: Vec::new() };
        log.claim().await;
        log
    }

    async fn claim(&mut self) {
        self.epochs.clear();
        for shard in self.journal.shard_map().get().shards() {
            self.epochs.push(self.journal.claim(shard).await.unwrap());
        }
    }

    async fn append(&self, seqs: std::ops::Range<u64>) {
        for (expected, entity) in seqs.flat_map(|seq| entities().map(move |it| (seq, it))) {
            let epoch = self.epochs[usize::from(self.journal.shard_map().of(&entity).0)];
            self.journal.append(batch(entity, expected, epoch)).await.unwrap();
        }
    }

    async fn split(&mut self, shard: u16) {
        let epoch = self.epochs[usize::from(shard)];
        self.journal.split(ShardId(shard), epoch, Vec::new()).await.unwrap();
        let is_here = |it: &EntityId| self.journal.shard_map().of(it) == ShardId(shard);
        let stale = self.journal.append(batch(entities().find(is_here).unwrap(), 0, epoch)).await;
        assert!(matches!(stale, Err(JournalError::StaleEpoch { .. })), "{stale:?}");
        self.claim().await;
    }

    /// Returns all events, and checks that each shard lists and streams exactly its own.
    async fn read(&self) -> Vec<EventRecord> {
        let (map, mut all) = (self.journal.shard_map().get(), Vec::new());
        for entity in entities() {
            all.extend(self.journal.replay(&entity, ReplayRange::ALL).try_concat().await.unwrap());
        }
        for shard in map.shards() {
            let mut own: Vec<_> = all.iter().filter(|it| map.of(&it.entity) == shard).collect();
            assert!(!own.is_empty(), "{shard} is empty");
            own.sort_by_key(|record| record.position);
            let (mut chunks, mut tail) = (self.journal.tail(shard, Position::ZERO), Vec::new());
            while tail.len() < own.len() {
                tail.extend(chunks.next().await.unwrap().unwrap());
            }
            assert_eq!(tail.iter().collect::<Vec<_>>(), own, "{shard}");
            let listed = self.journal.entities(shard, None, 100).await.unwrap();
            let expected: BTreeSet<_> = own.iter().map(|record| &record.entity).collect();
            assert_eq!(listed.iter().collect::<BTreeSet<_>>(), expected, "{shard}");
        }
        all
    }
}

#[tokio::test]
async fn events_keep_their_positions_through_splits_restarts_and_merges() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = Log::open(dir.path()).await;
    log.append(0..4).await;
    log.journal.maintain().await.unwrap();
    for (round, shard) in (1..).zip([1, 0, 2]) {
        log.append(4 * round..4 * (round + 1)).await;
        let before = log.read().await;
        assert_eq!(before.len() as u64, 24 * 4 * (round + 1));
        log.split(shard).await;
        assert_eq!(log.read().await, before);
        for _ in 0..2 {
            log.journal.shutdown().await;
            log = Log::open(dir.path()).await;
            assert_eq!(log.read().await, before);
            log.journal.maintain().await.unwrap();
            assert_eq!(log.read().await, before);
        }
    }
    assert_eq!(log.journal.shards(), 5);
    log.journal.shutdown().await;
}

#[tokio::test]
async fn deletions_apply_to_inherited_events() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = Log::open(dir.path()).await;
    log.append(0..5).await;
    log.journal.maintain().await.unwrap();
    for through in [1, 3] {
        for entity in entities() {
            let epoch = log.epochs[usize::from(log.journal.shard_map().of(&entity).0)];
            log.journal.delete_to(&entity, Seq(through), epoch).await.unwrap();
        }
        log.split(through as u16 / 2).await;
        log.journal.maintain().await.unwrap();
        assert_eq!(log.read().await.len() as u64, 24 * (5 - through));
    }
    log.journal.shutdown().await;
}
