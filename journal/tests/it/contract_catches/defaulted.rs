//! Bugs in the methods of `Journal` that have a default. They are planted in a wrapper of the log,
//! which implements all of them.

use duractor_journal::{
    Backpressure, Changes, Hold, Imported, ListedEntity, Ownership, Ownerships, Purger,
    SharedShardMap, contract,
    follow::{Backlog, Filter, Page, Pages, TenantFilter},
};
use futures_util::{TryFutureExt, future::pending};

use crate::{
    wrapper::{Pending, forward_required, open_log},
    *,
};

struct Planted(Arc<dyn Journal>, Option<Bug>);

struct Planting(Option<Bug>);

impl Provider for Planting {
    async fn open(&self) -> Arc<dyn Journal> {
        Arc::new(Planted(open_log().await, self.0))
    }
}

fn ok<T: Send + 'static>(value: T) -> Pending<T> {
    Box::pin(ready(Ok(value)))
}

fn unavailable<T: Send + 'static>() -> Pending<T> {
    Box::pin(ready(Err(JournalError::Unavailable { shard: ShardId(0), reason: "planted".into() })))
}

/// Implements each method by forwarding it, except for the given bugs.
macro_rules! planted {
    ($self:ident; $(
        fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty {
            $($bug:ident => $wrong:expr,)+
        }
    )+) => {$(
        fn $name(&$self, $($argument: $type),*) -> $result {
            match $self.1 {
                $(Some(Bug::$bug) => $wrong,)+
                _ => $self.0.$name($($argument),*),
            }
        }
    )+};
}

impl Journal for Planted {
    forward_required!();

    planted! { self;
        fn tail(shard: ShardId, after: Position) -> RecordChunks {
            TailWaitsForever => stream::pending().boxed(),
        }
        fn end(shard: ShardId) -> Pending<Position> {
            NoEnd => unavailable(),
            EndLags => ok(Position::ZERO),
            EndIsAhead => self.0.end(shard).map_ok(|it| Position::new(it.index() + 1, 0)).boxed(),
        }
        fn follow(shard: ShardId, filter: Filter, after: Position) -> Pages {
            FollowStopsAtLastRecord => {
                let page = |records: Vec<EventRecord>| {
                    Page { through: records[records.len() - 1].position, records }
                };
                self.0.tail(shard, after).map_ok(page).boxed()
            },
            FollowIgnoresTenants => {
                let mut filter = filter;
                filter.tenant = TenantFilter::All;
                self.0.follow(shard, filter, after)
            },
        }
        fn backlog(shard: ShardId, filter: Filter, after: Position) -> Pending<Backlog> {
            BacklogIgnoresFilter => self.0.backlog(shard, Filter::default(), after),
        }
        fn head_from(entity: &EntityId, from: Seq) -> Pending<Head> {
            HeadFromMissesDeletion => {
                self.0.head(entity).map_ok(|it| Head { deleted_to: Seq::ZERO, ..it }).boxed()
            },
        }
        fn import(records: Vec<EventRecord>, epoch: Term)
            -> BoxFuture<'_, Result<Imported, JournalError>> {
            ImportDropsRequests => {
                let records = records.into_iter().map(|it| EventRecord { request: None, ..it });
                self.0.import(records.collect(), epoch)
            },
        }
        fn skip_to(entity: &EntityId, to: Seq, epoch: Term) -> Pending<()> {
            SkipOnlyDeletes => self.0.delete_to(entity, to, epoch),
        }
        fn submit_early(batch: AppendBatch, on_disk: Box<dyn FnOnce() + Send>, done: AppendDone)
            -> () {
            EarlySubmitHasNoResult => self.0.submit_early(batch, on_disk, Box::new(|_| ())),
        }
        fn storage_id() -> Option<u64> {
            StorageIdIsConstant => Some(1),
        }
        fn shard_map() -> SharedShardMap {
            MapHasOneShard => SharedShardMap::new(1),
        }
        fn ownerships() -> Ownerships {
            OwnershipOmitsShard => self.0.ownerships().skip(1).boxed(),
            ConfirmIgnoresEpoch => {
                stream::iter([(ShardId(1), Ownership::Mine { term: Term(1) })]).boxed()
            },
        }
        fn confirm(shard: ShardId, epoch: Term) -> Pending<()> {
            ConfirmIgnoresEpoch => ok(()),
        }
        fn is_confirmed(shard: ShardId, epoch: Term) -> bool {
            AlwaysConfirmed => true,
        }
        fn barrier(shard: ShardId) -> Pending<Position> {
            BarrierIsAhead => ok(Position::MAX),
        }
        fn monotonic_read(entity: &EntityId) -> Pending<()> {
            NoMonotonicRead => unavailable(),
        }
        fn on_all_voters(shard: ShardId) -> Pending<()> {
            VotersNeverAnswer => pending().boxed(),
        }
        fn has_replica(shard: ShardId) -> bool {
            NoReplica => false,
        }
        fn has_lease(shard: ShardId) -> bool {
            NoLease => false,
        }
        fn shortage(shard: ShardId) -> Option<Backpressure> {
            AlwaysBusy => {
                Some(Backpressure { bytes: 0, error: JournalError::Busy { queued_bytes: 0 } })
            },
        }
        fn stopped() -> BoxFuture<'static, JournalError> {
            StopsAtOnce => ready(JournalError::Closed).boxed(),
        }
        fn purger() -> Option<&dyn Purger> {
            RegisterLags => Some(self),
        }
        fn hold(shard: ShardId) -> Result<Hold, JournalError> {
            HoldLetsWritesPass => Ok(Hold::new((), self.0.end(shard))),
            HoldIsBehind => Ok(Hold::new(self.0.hold(shard)?, ok(Position::ZERO))),
        }
        fn changes(shard: ShardId, after: Position, through: Position, max: usize)
            -> Pending<Changes> {
            ChangesFromTheStart => self.0.changes(shard, Position::ZERO, through, usize::MAX),
            ChangesOmitDeletions => {
                let omit = |mut changes: Changes| {
                    changes.deleted.clear();
                    changes
                };
                self.0.changes(shard, after, through, max).map_ok(omit).boxed()
            },
        }
        fn deleted_since(shard: ShardId, since: Position, after: Option<&EntityId>, max: usize)
            -> Pending<Vec<(EntityId, Seq)>> {
            NothingDeletedSince => ok(Vec::new()),
        }
    }

    fn entities_with_last_event<'a>(
        &'a self,
        shard: ShardId,
        kind: &'a str,
        after: Option<&'a EntityId>,
        max: usize,
    ) -> BoxFuture<'a, Result<Vec<ListedEntity>, JournalError>> {
        let kind = if self.1 == Some(Bug::LastEventIsMissing) { "" } else { kind };
        self.0.entities_with_last_event(shard, kind, after, max)
    }
}

impl Purger for Planted {
    fn registered(&self, _: ShardId) -> Pending<Seq> {
        ok(Seq::ZERO)
    }

    fn purge(&self, _: Vec<(EntityId, Seq)>) -> Pending<u64> {
        ok(0)
    }
}

/// Declares the bugs, and for each case a test that it passes without them and catches each one.
macro_rules! catches {
    ($($case:ident: $($bug:ident)+;)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        enum Bug { $($($bug,)+)+ }

        $(
            #[tokio::test(start_paused = true)]
            async fn $case() {
                for bug in [None, $(Some(Bug::$bug)),+] {
                    let case = async move { contract::$case(&Planting(bug)).await };
                    let result = tokio::spawn(contract::guard(stringify!($case), case)).await;
                    assert_eq!(result.is_err(), bug.is_some(), "{bug:?}");
                }
            }
        )+
    };
}

catches! {
    follow_reaches_the_end_without_further_writes: NoEnd EndLags EndIsAhead FollowStopsAtLastRecord;
    follow_agrees_with_a_filtered_tail: FollowIgnoresTenants BacklogIgnoresFilter TailWaitsForever;
    shortcuts_agree_with_head_and_replay: HeadFromMissesDeletion LastEventIsMissing;
    imports_keep_records_and_can_be_repeated: ImportDropsRequests;
    gaps_in_an_import_are_deleted_events: SkipOnlyDeletes;
    every_ack_level_commits: EarlySubmitHasNoResult;
    storage_id_identifies_the_data: StorageIdIsConstant;
    the_owner_may_read_and_write: MapHasOneShard OwnershipOmitsShard BarrierIsAhead NoMonotonicRead
        VotersNeverAnswer NoReplica NoLease AlwaysBusy StopsAtOnce;
    a_stale_epoch_is_not_confirmed: ConfirmIgnoresEpoch AlwaysConfirmed;
    an_erased_entity_is_gone: RegisterLags;
    a_hold_separates_earlier_from_later_writes: HoldLetsWritesPass HoldIsBehind;
    changes_have_every_event_and_deletion: ChangesFromTheStart ChangesOmitDeletions
        NothingDeletedSince;
}
