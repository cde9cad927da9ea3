//! Tests that a wrapper which implements `Journal::inner` has every capability of the journal that
//! it wraps, and meets the contract.

use std::{
    collections::BTreeSet,
    panic::{catch_unwind, resume_unwind},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{
    __private::Inline, contract::Provider, disk::crash::CrashDisk, encryption::KeyUsage,
    follow::Filter, *,
};
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture};
use tokio::sync::Semaphore;

/// The defaulted methods that call the wrapper's own methods. The documentation of `Journal` lists
/// them too.
const DERIVED: [&str; 12] = [
    "append",
    "append_all",
    "backlog",
    "entities_with_last_event",
    "few_entities",
    "find_requests",
    "finds_requests_quickly",
    "follow",
    "head_from",
    "import",
    "submit",
    "submit_early",
];

const SHARD: ShardId = ShardId(3);

pub(crate) type Pending<T> = BoxFuture<'static, Result<T, JournalError>>;

fn entity() -> EntityId {
    EntityId::new("order", "1").unwrap()
}

/// Implements the required methods, none of which a capability may fall back to.
macro_rules! required_methods {
    () => {
        required_methods! {
            limits() -> Limits;
            shards() -> u16;
            claim(ShardId) -> Pending<Term>;
            submit_with(AppendBatch, Ack, AppendDone) -> ();
            submit_all(Vec<AppendBatch>, AtomicAppendCallback) -> ();
            replay(&EntityId, ReplayRange) -> RecordChunks;
            head(&EntityId) -> Pending<Head>;
            delete_to(&EntityId, Seq, Term) -> Pending<()>;
            deletions(ShardId) -> Deletions;
            entities(ShardId, Option<&EntityId>, usize) -> Pending<Vec<EntityId>>;
            tail(ShardId, Position) -> RecordChunks;
            shutdown() -> BoxFuture<'static, ()>;
        }
    };
    ($($name:ident($($type:ty),*) -> $result:ty;)+) => {$(
        fn $name(&self, $(_: $type),*) -> $result {
            unreachable!()
        }
    )+};
}

/// A journal that overrides every capability.
struct Capable;

struct Wrapper(Capable);

impl Journal for Wrapper {
    required_methods!();

    fn inner(&self) -> Option<&dyn Journal> {
        Some(&self.0)
    }
}

/// Implements each capability for [`Capable`] by unwinding with its name and arguments, and tests
/// that a call to the wrapper with the given values ends there.
macro_rules! capabilities {
    ($($name:ident($($argument:ident: $type:ty = $value:expr),*) $(-> $result:ty)?;)+) => {
        const CAPABILITIES: &[&str] = &[$(stringify!($name)),+];

        impl Journal for Capable {
            required_methods!();

            $(fn $name(&self, $($argument: $type),*) $(-> $result)? {
                resume_unwind(Box::new(format!("{}{:?}", stringify!($name), ($($argument,)*))))
            })+
        }

        #[test]
        fn every_capability_reaches_the_wrapped_journal() {$(
            let unwound = catch_unwind(|| {
                let _result = Wrapper(Capable).$name($($value),*);
            });
            let reached = unwound.err().and_then(|payload| payload.downcast::<String>().ok());
            let call = format!("{}{:?}", stringify!($name), ($($value,)*));
            assert_eq!(reached.as_deref(), Some(&call));
        )+}
    };
}

capabilities! {
    shard_map() -> SharedShardMap;
    shortage(shard: ShardId = SHARD) -> Option<Backpressure>;
    barrier(shard: ShardId = SHARD) -> Pending<Position>;
    confirm(shard: ShardId = SHARD, epoch: Term = Term(4)) -> Pending<()>;
    is_confirmed(shard: ShardId = SHARD, epoch: Term = Term(4)) -> bool;
    has_lease(shard: ShardId = SHARD) -> bool;
    overlap(shard: ShardId = SHARD) -> Duration;
    rest_after(worked: Duration = Duration::from_millis(7)) -> Duration;
    grace(shard: ShardId = SHARD, epoch: Term = Term(4)) -> Duration;
    enable_early_elections();
    has_replica(shard: ShardId = SHARD) -> bool;
    monotonic_read(entity: &EntityId = &entity()) -> Pending<()>;
    ownerships() -> Ownerships;
    stopped() -> BoxFuture<'static, JournalError>;
    key_usage() -> Vec<KeyUsage>;
    storage_id() -> Option<u64>;
    scrub_status() -> Option<ScrubStatus>;
    start_scrub() -> bool;
    purger() -> Option<&dyn Purger>;
    tier() -> Option<&dyn duractor_journal::tier::Tier>;
    directory() -> Option<std::sync::Arc<dyn duractor_journal::origin::Directory>>;
    stats() -> Option<JournalStats>;
    skip_to(entity: &EntityId = &entity(), to: Seq = Seq(5), epoch: Term = Term(4)) -> Pending<()>;
    on_all_voters(shard: ShardId = SHARD) -> Pending<()>;
    hold(shard: ShardId = SHARD) -> Result<Hold, JournalError>;
    changes(
        shard: ShardId = SHARD,
        after: Position = Position::new(6, 0),
        through: Position = Position::new(7, 0),
        max_bytes: usize = 8
    ) -> Pending<Changes>;
    deleted_since(
        shard: ShardId = SHARD,
        since: Position = Position::new(6, 0),
        after: Option<&EntityId> = Some(&entity()),
        max: usize = 8
    ) -> Pending<Vec<(EntityId, Seq)>>;
    end(shard: ShardId = SHARD) -> Pending<Position>;
}

/// Reads the trait's source, so that a new defaulted method fails this test until it is listed.
#[test]
fn every_defaulted_method_is_a_capability_or_derived() {
    let source = include_str!("../../src/journal.rs");
    let (_, methods) = source.split_once("\npub trait Journal").unwrap();
    let (methods, _) = methods.split_once("\n}\n").unwrap();
    let mut listed: BTreeSet<_> = CAPABILITIES.iter().chain(&DERIVED).chain(&["inner"]).collect();
    for method in methods.split("\n    fn ").skip(1) {
        let name = &method[..method.find(['(', '<']).unwrap()];
        let is_required = method[method.find([';', '{']).unwrap()..].starts_with(';');
        assert!(
            is_required || listed.remove(&name),
            "make `{name}` delegate to `inner` and list it as a capability, or list it as derived"
        );
        // `follow` takes only positions from the wrapped journal.
        let bypasses = DERIVED.contains(&name) && name != "follow" && method.contains(".inner()");
        assert!(!bypasses, "`{name}` is derived, so it must call the wrapper's own methods");
    }
    assert!(listed.is_empty(), "these are not defaulted methods: {listed:?}");
}

/// Forwards the required methods except `tail` to the first field, and returns it from `inner`.
macro_rules! forward_required {
    () => {
        fn inner(&self) -> Option<&dyn Journal> {
            Some(&*self.0)
        }

        forward_required! {
            limits() -> Limits;
            shards() -> u16;
            claim(shard: ShardId) -> Pending<Term>;
            submit_with(batch: AppendBatch, ack: Ack, done: AppendDone) -> ();
            submit_all(batches: Vec<AppendBatch>, done: AtomicAppendCallback) -> ();
            replay(entity: &EntityId, range: ReplayRange) -> RecordChunks;
            head(entity: &EntityId) -> Pending<Head>;
            delete_to(entity: &EntityId, to: Seq, epoch: Term) -> Pending<()>;
            deletions(shard: ShardId) -> Deletions;
            entities(shard: ShardId, after: Option<&EntityId>, max: usize)
                -> Pending<Vec<EntityId>>;
            shutdown() -> BoxFuture<'static, ()>;
        }
    };
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)+) => {$(
        fn $name(&self, $($argument: $type),*) -> $result {
            self.0.$name($($argument),*)
        }
    )+};
}
pub(crate) use forward_required;

/// Opens an empty log in memory, which has every capability and needs no threads.
pub(crate) async fn open_log() -> Arc<dyn Journal> {
    let disk = Arc::new(CrashDisk::default());
    let env = Env { disk, offload: Arc::new(Inline), ..Env::production() };
    let mut config = LogConfig::new("/log");
    (config.shards, config.segment_bytes) = (4, 1 << 20);
    LogJournal::open(config, env).await.unwrap()
}

/// A wrapper with only the required methods and `inner`.
struct Minimal(Arc<dyn Journal>);

impl Journal for Minimal {
    forward_required!();

    fn tail(&self, shard: ShardId, after: Position) -> RecordChunks {
        self.0.tail(shard, after)
    }
}

struct MinimalLog;

impl Provider for MinimalLog {
    const SKIPS: bool = true;

    async fn open(&self) -> Arc<dyn Journal> {
        Arc::new(Minimal(open_log().await))
    }
}

/// The default `follow` advances past the last record to the wrapped journal's `end`.
mod minimal {
    duractor_journal::journal_contract!(super::MinimalLog);
}

/// A wrapper whose tail renames the events, and needs a permit for each chunk.
struct Renaming(Arc<dyn Journal>, Arc<Semaphore>);

impl Journal for Renaming {
    forward_required!();

    fn tail(&self, shard: ShardId, after: Position) -> RecordChunks {
        let permits = self.1.clone();
        let rename = move |mut records: Vec<EventRecord>| {
            records.iter_mut().for_each(|record| record.event.name = "renamed".into());
            permits.clone().acquire_owned().map(|_| Ok(records))
        };
        self.0.tail(shard, after).and_then(rename).boxed()
    }
}

#[tokio::test]
async fn default_follow_waits_for_the_records_of_the_wrapper() {
    let journal = Renaming(MemoryJournal::new(1, Limits::default()), Arc::new(Semaphore::new(0)));
    journal
        .append(crate::new_batch(entity(), 0, 0, vec![NewEvent::new("a", 1, "")]))
        .await
        .unwrap();
    let mut pages = journal.follow(ShardId(0), Filter::default(), Position::ZERO);
    assert!(pages.next().now_or_never().is_none());
    journal.1.add_permits(1);
    assert_eq!(&*pages.next().await.unwrap().unwrap().records[0].event.name, "renamed");
    let end = journal.end(ShardId(0)).await.unwrap();
    assert_eq!(pages.next().await.unwrap().unwrap().through, end);
}
