//! Tests that a wrapper which implements `Journal::inner` has every capability of the journal that
//! it wraps.

use std::{
    collections::BTreeSet,
    panic::{catch_unwind, resume_unwind},
    time::Duration,
};

use duractor_journal::{encryption::KeyUsage, *};
use futures_util::future::BoxFuture;

/// The defaulted methods that call the wrapper's own methods. The documentation of `Journal` lists
/// them too.
const DERIVED: [&str; 9] = [
    "append",
    "append_all",
    "backlog",
    "entities_with_last_event",
    "follow",
    "head_from",
    "import",
    "submit",
    "submit_early",
];

const SHARD: ShardId = ShardId(3);

type Pending<T> = BoxFuture<'static, Result<T, JournalError>>;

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
        let bypasses = DERIVED.contains(&name) && method.contains(".inner()");
        assert!(!bypasses, "`{name}` is derived, so it must call the wrapper's own methods");
    }
    assert!(listed.is_empty(), "these are not defaulted methods: {listed:?}");
}
