//! Model-based tests of random operations. The model is deliberately trivial: for each entity, a
//! list of records and a deletion point.

use super::*;

const SEEDS: u64 = 8;
const STEPS: usize = 200;
/// The environment variable that selects a single seed to run.
const SEED_VARIABLE: &str = "DURACTOR_MODEL_SEED";

/// Random sequences of appends, pipelined and rejected appends, deletes, claims, reopening (if the
/// journal is persistent) and all kinds of reads agree with the model.
pub async fn agrees_with_a_model<P: Provider>(provider: &P) {
    run_seeds(provider, false).await;
}

/// Random operations agree with the model when [maintenance](Provider::maintain) runs between
/// steps.
pub async fn agrees_with_a_model_under_maintenance<P: Provider>(provider: &P) {
    run_seeds(provider, true).await;
}

async fn run_seeds<P: Provider>(provider: &P, maintenance: bool) {
    let only: Option<u64> = std::env::var(SEED_VARIABLE).ok().and_then(|seed| seed.parse().ok());
    let seeds = only.map_or(0..SEEDS, |seed| seed..seed + 1);
    for seed in seeds {
        let replay = ReproHint(seed);
        let mut model = Model::open(provider, seed).await;
        for _ in 0..STEPS {
            if maintenance && model.random.one_in(10) {
                model.kit.maintain().await;
            }
            model.step().await;
        }
        model.check_everything().await;
        drop(replay);
    }
}

/// A guard that prints how to reproduce a failure.
struct ReproHint(u64);

impl Drop for ReproHint {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("to reproduce: {SEED_VARIABLE}={} cargo test agrees_with_a_model", self.0);
        }
    }
}

/// The expected contents of the journal.
struct Model<'p, P> {
    kit: Kit<'p, P>,
    random: Random,
    streams: BTreeMap<EntityId, Stream>,
    /// Each shard's records in commit order, including deleted ones.
    shards: Vec<Vec<EventRecord>>,
    /// A live tail of each shard.
    tails: Vec<Tail>,
}

#[derive(Default)]
struct Stream {
    /// All records, including deleted ones.
    records: Vec<EventRecord>,
    deleted_to: u64,
}

impl Stream {
    fn last(&self) -> u64 {
        self.records.len() as u64
    }

    fn head(&self) -> Head {
        Head { last_seq: Seq(self.last()), deleted_to: Seq(self.deleted_to) }
    }

    fn range(&self, range: ReplayRange) -> Vec<EventRecord> {
        let live = self.records.iter().filter(|record| record.seq.0 > self.deleted_to);
        let inside = live.filter(|record| range.from <= record.seq && record.seq <= range.to);
        inside.take(usize::try_from(range.max).unwrap_or(usize::MAX)).cloned().collect()
    }
}

impl<'p, P: Provider> Model<'p, P> {
    async fn open(provider: &'p P, seed: u64) -> Self {
        let kit = Kit::open(provider).await;
        let shards = kit.journal().shards();
        let tails = (0..shards).map(|shard| kit.tail(ShardId(shard), Position::ZERO)).collect();
        Self {
            kit,
            random: Random(seed),
            streams: (0..10).map(|n| (entity(&format!("m{n}")), Stream::default())).collect(),
            shards: vec![Vec::new(); usize::from(shards)],
            tails,
        }
    }

    async fn step(&mut self) {
        match self.random.below(100) {
            0..30 => self.append(1).await,
            30..35 => self.append_atomically().await,
            35..47 => {
                let n = 2 + self.random.below(8);
                self.append(n).await;
            }
            47..54 => self.append_rejected().await,
            54..66 => self.delete().await,
            66..78 => self.check_range().await,
            78..84 => self.check_tail().await,
            84..90 => self.follow_tails().await,
            90..94 => {
                let id = self.any_entity();
                self.kit.claim(self.kit.shard(&id)).await;
            }
            94..97 if P::PERSISTS => self.reopen().await,
            _ => {
                let id = self.any_entity();
                self.check_head(&id).await;
            }
        }
    }

    /// Pipelines batches for one entity. Sometimes one is too large, which also fails those after
    /// it.
    async fn append(&mut self, batches: u64) {
        let id = self.any_entity();
        let too_large = if self.random.one_in(6) { self.random.below(batches) } else { batches };
        let mut expected = self.streams[&id].last();
        let mut sent = Vec::new();
        let mut pending = Vec::new();
        for n in 0..batches {
            let mut batch = self.random_batch(&id, expected);
            if n == too_large {
                batch.events.push(sized_event(self.kit.journal().limits().max_payload_bytes + 1));
            }
            expected += batch.events.len() as u64;
            pending.push(self.kit.journal().append(batch.clone()));
            sent.push(batch);
        }
        for (n, (batch, result)) in (0..).zip(sent.into_iter().zip(join_all(pending).await)) {
            if n >= too_large {
                expect_rejected(result);
                continue;
            }
            let appended = result.unwrap_or_else(|error| panic!("batch {n}: {error}"));
            self.record_commit(batch, appended).await;
        }
        self.check_head(&id).await;
    }

    /// Appends atomically to several entities of a shard. Sometimes one of the batches is invalid.
    async fn append_atomically(&mut self) {
        let first = self.any_entity();
        let shard = self.kit.shard(&first);
        let ids: Vec<_> =
            self.streams.keys().filter(|id| self.kit.shard(id) == shard).cloned().collect();
        let mut batches = Vec::new();
        for id in ids {
            if id == first || self.random.one_in(2) {
                let last = self.streams[&id].last();
                batches.push(self.random_batch(&id, last));
            }
        }
        if self.random.one_in(3) {
            let n = self.random.below(batches.len() as u64) as usize;
            match self.random.below(3) {
                0 => batches[n].expected_seq = batches[n].expected_seq.next(),
                1 => batches[n].epoch = Term(batches[n].epoch.0 - 1),
                _ => batches[n].events.clear(),
            }
            let ids: Vec<_> = batches.iter().map(|batch| batch.entity.clone()).collect();
            expect_rejected(self.kit.journal().append_all(batches).await);
            for id in ids {
                self.check_head(&id).await;
            }
            return;
        }
        let appended = self.kit.journal().append_all(batches.clone()).await;
        let appended = appended.unwrap_or_else(|error| panic!("atomic append: {error}"));
        assert_eq!(appended.len(), batches.len());
        for (batch, appended) in batches.into_iter().zip(appended) {
            self.record_commit(batch, appended).await;
        }
    }

    /// Adds a committed batch to the model. Only the positions are taken from the journal.
    async fn record_commit(&mut self, batch: AppendBatch, appended: Appended) {
        let id = &batch.entity;
        let first = batch.expected_seq.next();
        let count = batch.events.len();
        let range = ReplayRange { from: first, to: appended.last_seq, max: u64::MAX };
        let read = self.kit.read(id, range).await;
        assert_eq!(read.len(), count, "event count of an acknowledged batch");
        let shard = &mut self.shards[usize::from(self.kit.shard(id).0)];
        for (n, (event, read)) in batch.events.into_iter().zip(read).enumerate() {
            let record = EventRecord {
                entity: id.clone(),
                seq: first.plus(n as u64),
                position: read.position,
                epoch: batch.epoch,
                timestamp: batch.timestamp,
                request: batch.request.clone().filter(|_| n + 1 == count),
                event,
            };
            assert_eq!(read, record);
            let before = shard.last().map_or(Position::ZERO, |record| record.position);
            assert!(record.position > before, "positions must increase");
            shard.push(record.clone());
            self.streams.entry(id.clone()).or_default().records.push(record);
        }
        assert_eq!(shard.last().map(|record| record.position), Some(appended.position));
    }

    /// Appends a batch that is invalid for a randomly chosen reason.
    async fn append_rejected(&mut self) {
        let id = self.any_entity();
        let last = self.streams[&id].last();
        let mut batch = self.random_batch(&id, last);
        match self.random.below(4) {
            0 => batch.expected_seq = Seq(last + 1 + self.random.below(3)),
            1 if last > 0 => batch.expected_seq = Seq(self.random.below(last)),
            2 => batch.epoch = Term(batch.epoch.0 - 1),
            _ => batch.events.clear(),
        }
        expect_rejected(self.kit.journal().append(batch).await);
        self.check_head(&id).await;
    }

    async fn delete(&mut self) {
        let id = self.any_entity();
        let last = self.streams[&id].last();
        let to = match self.random.below(6) {
            0 => u64::MAX,
            1 => last,
            _ => self.random.below(last + 2),
        };
        if self.random.one_in(5) {
            let stale = Term(self.kit.term(&id).0 - 1);
            let error = expect_rejected(self.kit.journal().delete_to(&id, Seq(to), stale).await);
            assert_error!(error, JournalError::StaleEpoch { .. });
        } else {
            self.kit.delete(&id, Seq(to)).await;
            let stream = self.streams.entry(id.clone()).or_default();
            stream.deleted_to = stream.deleted_to.max(to.min(last));
        }
        self.check_head(&id).await;
    }

    async fn reopen(&mut self) {
        self.follow_tails().await;
        let positions: Vec<_> = self.tails.drain(..).map(|tail| tail.position()).collect();
        self.kit.reopen().await;
        let tails = (0..).zip(positions).map(|(shard, after)| self.kit.tail(ShardId(shard), after));
        self.tails = tails.collect();
        self.check_streams().await;
    }

    async fn check_head(&mut self, id: &EntityId) {
        assert_eq!(self.kit.head(id).await, self.streams[id].head(), "{id}");
    }

    async fn check_range(&mut self) {
        let id = self.any_entity();
        let last = self.streams[&id].last();
        let range = ReplayRange {
            from: Seq(self.random.below(last + 3)),
            to: Seq(if self.random.one_in(3) { u64::MAX } else { self.random.below(last + 3) }),
            max: if self.random.one_in(3) { self.random.below(10) } else { u64::MAX },
        };
        let expected = self.streams[&id].range(range);
        assert_eq!(self.kit.read(&id, range).await, expected, "{id}: {range:?}");
    }

    /// Checks a tail that starts at the beginning or after a random record.
    async fn check_tail(&mut self) {
        let shard = self.random.below(self.shards.len() as u64) as usize;
        let records = &self.shards[shard];
        let n = self.random.below(records.len() as u64 + 1) as usize;
        let after = n.checked_sub(1).map_or(Position::ZERO, |n| records[n].position);
        let mut tail = self.kit.tail(ShardId(shard as u16), after);
        let is_live =
            |record: &&EventRecord| record.seq.0 > self.streams[&record.entity].deleted_to;
        let expected: Vec<_> = records[n..].iter().filter(is_live).cloned().collect();
        assert_eq!(tail.take(expected.len()).await, expected, "the tail after {after}");
    }

    async fn follow_tails(&mut self) {
        for (tail, records) in self.tails.iter_mut().zip(&self.shards) {
            follow(tail, records, &self.streams).await;
        }
    }

    async fn check_streams(&mut self) {
        for (id, stream) in &self.streams {
            assert_eq!(self.kit.head(id).await, stream.head(), "{id}");
            let expected = stream.range(ReplayRange::ALL);
            assert_eq!(self.kit.read(id, ReplayRange::ALL).await, expected, "{id}");
        }
    }

    async fn check_everything(&mut self) {
        self.check_streams().await;
        self.follow_tails().await;
        for (shard, records) in (0..).zip(&self.shards) {
            let mut tail = self.kit.tail(ShardId(shard), Position::ZERO);
            follow(&mut tail, records, &self.streams).await;
            let live = &mut self.tails[usize::from(shard)];
            let deleted = |record: &EventRecord| {
                let stream = self.streams.get(&record.entity);
                stream.is_some_and(|stream| record.seq.0 <= stream.deleted_to)
                    && records.contains(record)
            };
            self.kit.assert_drained_except(live, ShardId(shard), "model", deleted).await;
        }
    }

    fn any_entity(&mut self) -> EntityId {
        let n = self.random.below(self.streams.len() as u64) as usize;
        self.streams.keys().nth(n).expect("the index is in range").clone()
    }

    fn random_batch(&mut self, id: &EntityId, expected: u64) -> AppendBatch {
        let n = 1 + self.random.below(4);
        let max_bytes = self.kit.journal().limits().max_payload_bytes.min(8 * 1024);
        let events = (0..n).map(|_| self.random.event(max_bytes)).collect();
        let mut batch = self.kit.batch(id, expected, events);
        if self.random.one_in(3) {
            let id = RequestId::new(&format!("r{}", self.random.next())).expect("valid");
            let reply = Bytes::from(vec![7; self.random.below(40) as usize]);
            batch.request = Some(Request { id, reply });
        }
        batch
    }
}

/// Reads a tail up to the last live record, and checks that it yields the committed records in
/// order. Only deleted events may be missing.
async fn follow(tail: &mut Tail, records: &[EventRecord], streams: &BTreeMap<EntityId, Stream>) {
    let is_live = |record: &EventRecord| record.seq.0 > streams[&record.entity].deleted_to;
    let start = records.partition_point(|record| record.position <= tail.position());
    let end = records.iter().rposition(is_live).map_or(0, |last| last + 1);
    let mut expected = records[start.min(end)..end].iter();
    while expected.len() > 0 {
        let given = tail.next().await.expect("a live tail");
        loop {
            let next = expected.next().expect("nothing else was committed");
            if *next == given {
                break;
            }
            assert!(!is_live(next), "the tail returned {given:?} instead of {next:?}");
        }
    }
}

/// SplitMix64, a small generator that produces the same sequence on every platform.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.next() % n.max(1)
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn event(&mut self, max_bytes: usize) -> NewEvent {
        let bytes = match self.below(10) {
            0 => 0,
            1 => self.below(max_bytes as u64 + 1),
            _ => self.below(120),
        };
        let mut event = sized_event(bytes as usize);
        event.schema_version = self.next() as u16;
        for _ in 0..self.below(3) {
            event.tags.push(format!("tag {}", self.below(5)));
            event.metadata.insert(format!("key {}", self.below(5)), self.next().to_string());
        }
        event
    }
}
