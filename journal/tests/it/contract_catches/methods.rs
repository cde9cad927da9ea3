//! A bug in each method of a journal and its parts, planted in a wrapper of the log.

use duractor_journal::{
    __private::Inline,
    Archive, Backpressure, Changes, Consensus, Hold, Indexes, JournalStats, ListedEntity,
    Maintenance, Ownership, Ownerships, Purger, RequestSearch, ScrubStatus, SharedShardMap,
    contract,
    disk::crash::CrashDisk,
    encryption::KeyUsage,
    follow::{Backlog, TenantFilter},
    origin::{Directory, FirstSeen, Origin},
    tier::{Tier, TierStatus, TierStore},
};
use futures_util::{TryFutureExt, future::pending};

use crate::*;

const SECOND: Duration = Duration::from_secs(1);

struct Planted(Arc<dyn Journal>, Option<Bug>);

struct Planting(Option<Bug>);

impl Provider for Planting {
    /// Opens a log in memory, which has every part and needs no threads.
    async fn open(&self) -> Arc<dyn Journal> {
        let disk = Arc::new(CrashDisk::default());
        let env = Env { disk, offload: Arc::new(Inline), ..Env::production() };
        let mut config = LogConfig::new("/log");
        (config.shards, config.segment_bytes) = (4, 1 << 20);
        Arc::new(Planted(LogJournal::open(config, env).await.unwrap(), self.0))
    }
}

fn ok<T: Send + 'static>(value: T) -> Pending<T> {
    Box::pin(ready(Ok(value)))
}

fn unavailable<T: Send + 'static>() -> Pending<T> {
    Box::pin(ready(Err(JournalError::Unavailable { shard: ShardId(0), reason: "planted".into() })))
}

fn altered<T: 'static>(read: Pending<T>, alter: fn(&mut T)) -> Pending<T> {
    Box::pin(read.map_ok(move |mut value| {
        alter(&mut value);
        value
    }))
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
    // The parent module has the bugs in these.
    forward_journal!(.0 => claim submit_all replay deletions entities shutdown);

    fn parts(&self) -> Parts<'_> {
        let log = self.0.parts();
        Parts {
            consensus: self,
            archive: Some(self),
            indexes: Some(self),
            purger: match self.1 {
                Some(Bug::RegisterLags | Bug::PurgeFails) => Some(self),
                _ => log.purger,
            },
            maintenance: Some(self),
            storage_id: if self.1 == Some(Bug::StorageIdIsConstant) {
                Some(1)
            } else {
                log.storage_id
            },
        }
    }

    planted! { self;
        fn limits() -> Limits {
            LimitIsTooHigh => {
                let limits = self.0.limits();
                Limits { max_batch_events: limits.max_batch_events + 1, ..limits }
            },
        }
        fn shard_map() -> SharedShardMap {
            MapLacksShards => SharedShardMap::new(2),
        }
        fn shortage(shard: ShardId) -> Option<Backpressure> {
            AlwaysBusy => {
                Some(Backpressure { bytes: 0, error: JournalError::Busy { queued_bytes: 0 } })
            },
        }
        fn submit_batch(batch: AppendBatch, ack: Ack, on_disk: Option<OnDisk>, done: AppendDone)
            -> () {
            EarlySubmitHasNoResult => {
                let done: AppendDone = if on_disk.is_some() { Box::new(|_| ()) } else { done };
                self.0.submit_batch(batch, ack, on_disk, done);
            },
        }
        fn delete(entity: &EntityId, to: Seq, epoch: Term, past_end: PastEnd) -> Pending<()> {
            SkipOnlyDeletes => self.0.delete_to(entity, to, epoch),
            DeleteSkips => self.0.skip_to(entity, to, epoch),
        }
        fn head_from(entity: &EntityId, from: Seq) -> Pending<Head> {
            HeadFromMissesDeletion => altered(self.0.head(entity), |it| it.deleted_to = Seq::ZERO),
        }
        fn follow(shard: ShardId, filter: Filter, after: Position) -> Pages {
            FollowWaitsForever => stream::pending().boxed(),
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
        fn end(shard: ShardId) -> Pending<Position> {
            NoEnd => unavailable(),
            EndLags => ok(Position::ZERO),
            EndIsAhead => altered(self.0.end(shard), |it| *it = Position::new(it.index() + 1, 0)),
        }
    }
}

impl Consensus for Planted {
    planted! { self;
        fn ownerships() -> Ownerships {
            OwnershipOmitsShard => self.0.ownerships().skip(1).boxed(),
            ConfirmIgnoresEpoch => {
                stream::iter([(ShardId(1), Ownership::Mine { term: Term(1) })]).boxed()
            },
        }
        fn barrier(shard: ShardId) -> Pending<Position> {
            BarrierIsAhead => ok(Position::MAX),
        }
        fn confirm(shard: ShardId, epoch: Term) -> Pending<()> {
            ConfirmIgnoresEpoch => ok(()),
        }
        fn is_confirmed(shard: ShardId, epoch: Term) -> bool {
            AlwaysConfirmed => true,
        }
        fn has_lease(shard: ShardId) -> bool {
            NoLease => false,
        }
        fn overlap(shard: ShardId) -> Duration {
            EndlessOverlap => SECOND,
        }
        fn grace(shard: ShardId, epoch: Term) -> Duration {
            GraceForAnyEpoch => SECOND,
        }
        fn enable_early_elections() -> () {
            EarlyElectionsStopWrites => drop(self.0.shutdown()),
        }
        fn has_replica(shard: ShardId) -> bool {
            NoReplica => false,
        }
        fn monotonic_read(entity: &EntityId) -> Pending<()> {
            NoMonotonicRead => unavailable(),
        }
        fn on_all_voters(shard: ShardId) -> Pending<()> {
            VotersNeverAnswer => pending().boxed(),
        }
    }
}

impl Archive for Planted {
    planted! { self;
        fn hold(shard: ShardId) -> Result<Hold, JournalError> {
            HoldLetsWritesPass => Ok(Hold::new((), self.0.end(shard))),
            HoldIsBehind => Ok(Hold::new(self.0.hold(shard)?, ok(Position::ZERO))),
        }
        fn changes(shard: ShardId, after: Position, through: Position, max: usize)
            -> Pending<Changes> {
            ChangesFromTheStart => self.0.changes(shard, Position::ZERO, through, usize::MAX),
            ChangesPassTheirRange => altered(self.0.changes(shard, after, through, 1 << 20), |it| {
                it.through = Position::MAX;
            }),
            ChangesOmitDeletions => {
                altered(self.0.changes(shard, after, through, max), |it| it.deleted.clear())
            },
            ChangesDropRequests => altered(self.0.changes(shard, after, through, max), |it| {
                it.records.iter_mut().for_each(|record| record.request = None);
            }),
            ChangesDropDigests => altered(self.0.changes(shard, after, through, max), |it| {
                let requests = it.records.iter_mut().flat_map(|record| &mut record.request);
                requests.for_each(|it| it.id = RequestId::new(it.id.as_str()).unwrap());
            }),
            ChangesDropMetadata => altered(self.0.changes(shard, after, through, max), |it| {
                it.records.iter_mut().for_each(|record| record.event.metadata.clear());
            }),
            ChangesDropTags => altered(self.0.changes(shard, after, through, max), |it| {
                it.records.iter_mut().for_each(|record| record.event.tags.clear());
            }),
        }
        fn deleted_since(shard: ShardId, since: Position, after: Option<&EntityId>, max: usize)
            -> Pending<Vec<(EntityId, Seq)>> {
            NothingDeletedSince => ok(Vec::new()),
            DeletedSinceStartsOver => self.0.deleted_since(shard, since, None, max),
            DeletedSinceHasOnePage => {
                self.0.deleted_since(shard, since, after, if after.is_some() { 0 } else { max })
            },
            DeletedSinceIsTooHigh => altered(self.0.deleted_since(shard, since, after, max), |it| {
                it.iter_mut().for_each(|(_, to)| *to = (*to).max(Seq(3)));
            }),
        }
    }
}

impl Indexes for Planted {
    planted! { self;
        fn find_requests(search: RequestSearch) -> Pending<Vec<EventRecord>> {
            SearchMissesRequest => altered(self.0.find_requests(search), |it| drop(it.pop())),
        }
        fn few_entities(shard: ShardId, filter: Filter) -> BoxFuture<'_, Option<Vec<EntityId>>> {
            FewEntitiesAreNone => ready(Some(Vec::new())).boxed(),
        }
    }

    fn entities_with_last_event<'a>(
        &'a self,
        shard: ShardId,
        kind: &'a str,
        after: Option<&'a EntityId>,
        max: usize,
    ) -> Option<BoxFuture<'a, Result<Vec<ListedEntity>, JournalError>>> {
        let kind = if self.1 == Some(Bug::LastEventIsMissing) { "" } else { kind };
        Some(self.0.entities_with_last_event(shard, kind, after, max))
    }

    fn backlog(&self, shard: ShardId, _: &Filter, after: Position) -> Option<Pending<Backlog>> {
        let is_planted = self.1 == Some(Bug::BacklogIgnoresFilter);
        is_planted.then(|| self.0.backlog(shard, Filter::default(), after))
    }
}

impl Maintenance for Planted {
    planted! { self;
        fn stopped() -> BoxFuture<'static, JournalError> {
            StopsAtOnce => ready(JournalError::Closed).boxed(),
        }
        fn stats() -> Option<JournalStats> {
            StatsStandStill => Some(JournalStats::default()),
        }
        fn key_usage() -> Vec<KeyUsage> {
            NoKeyIsUsed => Vec::new(),
            KeyIsListedTwice => self.0.key_usage().repeat(2),
        }
        fn rest_after(worked: Duration) -> Duration {
            AlwaysRests => SECOND,
        }
        fn scrub_status() -> Option<ScrubStatus> {
            ScrubHasNoStatus => None,
            FalseAlarm => {
                let mut status = ScrubStatus::default();
                status.found = 1;
                Some(status)
            },
        }
        fn start_scrub() -> bool {
            ScrubHasNoStatus => true,
        }
        fn tier() -> Option<&dyn Tier> {
            TierHasLeftovers => Some(&Inherited),
        }
        fn directory() -> Option<Arc<dyn Directory>> {
            AlwaysACopy => Some(Arc::new(Inherited)),
        }
    }
}

impl Purger for Planted {
    fn registered(&self, _: ShardId) -> Pending<Seq> {
        ok(Seq(u64::from(self.1 != Some(Bug::RegisterLags))))
    }

    fn purge(&self, _: Vec<(EntityId, Seq)>) -> Pending<u64> {
        if self.1 == Some(Bug::PurgeFails) { unavailable() } else { ok(0) }
    }
}

/// The tier and the directory of another journal.
struct Inherited;

impl Tier for Inherited {
    fn status(&self) -> TierStatus {
        let mut status = TierStatus::default();
        status.has_leftovers = true;
        status
    }

    fn attach(&self, _: Arc<dyn TierStore>) {}
}

impl Directory for Inherited {
    fn origin(&self) -> Option<(Origin, Timestamp)> {
        Some((Origin::Copy, Timestamp(0)))
    }

    fn track(&self) -> io::Result<FirstSeen> {
        Ok(FirstSeen::default())
    }

    fn confirm(&self, _: Origin) -> io::Result<()> {
        Ok(())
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
    the_fullest_batch_fits_and_no_fuller: LimitIsTooHigh;
    deleting_beyond_the_end_deletes_what_is_there: DeleteSkips;
    gaps_in_an_import_are_deleted_events: SkipOnlyDeletes;
    follow_reaches_the_end_without_further_writes: NoEnd EndLags EndIsAhead FollowStopsAtLastRecord;
    follow_agrees_with_a_filtered_tail: FollowIgnoresTenants BacklogIgnoresFilter FollowWaitsForever
        FewEntitiesAreNone;
    shortcuts_agree_with_head_and_replay: HeadFromMissesDeletion LastEventIsMissing;
    requests_are_found: SearchMissesRequest;
    every_ack_level_commits: EarlySubmitHasNoResult;
    storage_id_identifies_the_data: StorageIdIsConstant;
    unknown_shard_is_rejected: MapLacksShards;
    the_owner_may_read_and_write: OwnershipOmitsShard BarrierIsAhead NoMonotonicRead
        VotersNeverAnswer NoReplica NoLease AlwaysBusy StopsAtOnce;
    a_stale_epoch_is_not_confirmed: ConfirmIgnoresEpoch AlwaysConfirmed;
    the_previous_owner_gives_way: EndlessOverlap GraceForAnyEpoch EarlyElectionsStopWrites;
    an_erased_entity_is_gone: RegisterLags PurgeFails;
    a_hold_separates_earlier_from_later_writes: HoldLetsWritesPass HoldIsBehind;
    changes_have_every_event_and_deletion: ChangesFromTheStart ChangesPassTheirRange
        ChangesOmitDeletions ChangesDropRequests ChangesDropDigests ChangesDropMetadata
        ChangesDropTags;
    deletions_since_a_position_are_listed_in_pages: NothingDeletedSince DeletedSinceStartsOver
        DeletedSinceHasOnePage DeletedSinceIsTooHigh;
    reports_agree_with_what_happened: StatsStandStill NoKeyIsUsed KeyIsListedTwice AlwaysRests
        ScrubHasNoStatus FalseAlarm TierHasLeftovers AlwaysACopy;
}
