//! Opening a log in a directory, and the events to write to it.

use duractor_journal::{Journal, Term};

use crate::prelude::*;

/// The log has settled once its files are unchanged for `SETTLED_TICKS` of these intervals.
const SETTLE_TICK: Duration = Duration::from_millis(50);
const SETTLED_TICKS: u32 = 10;
/// How long to wait for a leader to accept claims.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// An open log in which this process is the writer of all shards.
#[derive(Clone)]
pub(crate) struct Log {
    pub journal: Arc<LogJournal>,
    epochs: Arc<[Term]>,
}

impl Log {
    pub(crate) async fn open(dir: &Path) -> Result<Self> {
        Self::claim(LogJournal::open(LogConfig::new(dir), Env::production()).await?).await
    }

    /// Claims all shards of an open log. This process must lead all of them.
    pub(crate) async fn claim(journal: Arc<LogJournal>) -> Result<Self> {
        let mut epochs = Vec::new();
        for shard in 0..journal.shards() {
            epochs.push(claim(&journal, ShardId(shard)).await?);
        }
        Ok(Self { journal, epochs: epochs.into() })
    }

    /// Wraps a log for reading only.
    pub(crate) fn reading(journal: Arc<LogJournal>) -> Self {
        Self { journal, epochs: Arc::default() }
    }

    /// Builds a batch of identical events that follows `expected_seq`.
    pub(crate) fn batch(
        &self,
        entity: &EntityId,
        expected_seq: Seq,
        events: &Events,
    ) -> AppendBatch {
        let shard = entity.shard(self.epochs.len() as u16);
        AppendBatch {
            entity: entity.clone(),
            epoch: self.epochs[usize::from(shard.0)],
            expected_seq,
            timestamp: Timestamp(1),
            request: None,
            events: vec![events.event.clone(); events.batch],
        }
    }
}

/// The batch contents that are appended repeatedly.
#[derive(Clone)]
pub(crate) struct Events {
    pub event: NewEvent,
    /// Events per batch.
    pub batch: usize,
}

impl Events {
    /// Creates events with a random payload of `bytes` bytes.
    pub(crate) fn new(bytes: usize, batch: usize) -> Self {
        Self { event: NewEvent::new("noted", 1, payload(bytes)), batch }
    }
}

/// Returns random bytes, which no layer can compress.
pub(crate) fn payload(bytes: usize) -> Bytes {
    let mut data = vec![0; bytes];
    Rng::new(bytes as u64).fill(&mut data);
    data.into()
}

/// Random payloads that do not repeat often enough to be compressed.
#[derive(Clone)]
pub(crate) struct Payloads {
    pool: Bytes,
    bytes: usize,
}

impl Payloads {
    const POOL_BYTES: usize = 16 << 20;

    pub(crate) fn new(bytes: usize) -> Self {
        Self { pool: payload(Self::POOL_BYTES + bytes), bytes }
    }

    pub(crate) fn next(&self, rng: &mut Rng) -> Bytes {
        let at = rng.index(Self::POOL_BYTES);
        self.pool.slice(at..at + self.bytes)
    }
}

/// Returns the ids of entities `0..n` of a kind.
pub(crate) fn entities(kind: &str, n: usize) -> Result<Vec<EntityId>> {
    (0..n).map(|i| Ok(EntityId::new(kind, &i.to_string())?)).collect()
}

/// Waits until background maintenance has finished.
pub(crate) async fn settle(log: &Log) {
    let (mut quiet, mut before) = (0, log.journal.usage());
    while quiet < SETTLED_TICKS {
        sleep(SETTLE_TICK).await;
        let now = log.journal.usage();
        quiet = if now == before { quiet + 1 } else { 0 };
        before = now;
    }
}

/// Claims a shard with retries, because a newly elected leader briefly rejects claims.
async fn claim(journal: &LogJournal, shard: ShardId) -> Result<Term, JournalError> {
    let end = Instant::now() + CLAIM_TIMEOUT;
    loop {
        match journal.claim(shard).await {
            Err(JournalError::NotLeader { .. }) if Instant::now() < end => {
                sleep(Duration::from_millis(5)).await;
            }
            claimed => return claimed,
        }
    }
}
