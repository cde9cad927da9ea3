//! Mutation tests for the contract suite: each planted bug is caught by the case meant for it.

use std::future::ready;

use duractor_snapshot::{Keep, Saved, contract};
use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};

use super::*;

type Pending<T> = BoxFuture<'static, Result<T, SnapshotError>>;

/// A store with the bug of this number.
#[derive(Clone)]
struct Broken<const BUG: u8>(Arc<MemorySnapshots>);

impl<const BUG: u8> Subject for Broken<BUG> {
    fn new() -> Self {
        Self(Arc::default())
    }

    async fn open(&self) -> Arc<dyn SnapshotStore> {
        self.0.reopen();
        Arc::new(self.clone())
    }
}

impl<const BUG: u8> Broken<BUG> {
    fn has(bug: Bug) -> bool {
        BUG == bug as u8
    }

    fn key(entity: &EntityId) -> EntityId {
        match Self::has(Bug::IgnoresTenants) {
            true => EntityId::new(entity.kind(), entity.local_key()).expect("a valid id"),
            false => entity.clone(),
        }
    }
}

impl<const BUG: u8> SnapshotStore for Broken<BUG> {
    fn save(&self, mut snapshots: Vec<Snapshot>, retention: Retention) -> Pending<Vec<Saved>> {
        for snapshot in &mut snapshots {
            snapshot.entity = Self::key(&snapshot.entity);
            if Self::has(Bug::DropsSchemaVersion) {
                snapshot.schema_version = 1;
            }
        }
        if Self::has(Bug::SaveIsLazy) {
            let store = self.0.clone();
            return async move { store.save(snapshots, retention).await }.boxed();
        }
        let newest = snapshots.iter().map(|it| Saved { oldest: it.seq }).collect();
        let retention = if Self::has(Bug::KeepsOnlyOne) { Retention::newest(1) } else { retention };
        let saved = self.0.save(snapshots, retention);
        saved.map_ok(|saved| if Self::has(Bug::ReportsNewest) { newest } else { saved }).boxed()
    }

    fn save_batched(&self, snapshots: Vec<Snapshot>, retention: Retention) -> Pending<Vec<Saved>> {
        if Self::has(Bug::BatchedSaveIsLazy) {
            let store = self.0.clone();
            return async move { store.save(snapshots, retention).await }.boxed();
        }
        self.save(snapshots, retention)
    }

    fn load(&self, entity: &EntityId, criteria: Criteria) -> Pending<Option<Snapshot>> {
        let criteria = if Self::has(Bug::LoadIgnoresCriteria) { Criteria::ALL } else { criteria };
        let (found, entity) = (self.0.load(&Self::key(entity), criteria), entity.clone());
        found.map_ok(|found| found.map(|it| Snapshot { entity, ..it })).boxed()
    }

    fn delete(&self, entity: &EntityId, criteria: Criteria) -> Pending<u64> {
        let any_time = Criteria::between(criteria.min_seq, criteria.max_seq);
        let criteria = if Self::has(Bug::DeleteIgnoresTime) { any_time } else { criteria };
        self.0.delete(&Self::key(entity), criteria)
    }

    fn purge(&self, keep: Keep) -> Pending<()> {
        if Self::has(Bug::PurgeDoesNothing) {
            return ready(Ok(())).boxed();
        }
        self.0.purge(Box::new(move |entity, seq| {
            keep(entity, if Self::has(Bug::PurgeIgnoresSeq) { Seq::MAX } else { seq })
        }))
    }

    fn damaged(&self) -> u64 {
        Self::has(Bug::InventsDamage).into()
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        if Self::has(Bug::ShutdownLosesAll) {
            drop(self.0.purge(Box::new(|_, _| false)));
        }
        if Self::has(Bug::StaysOpen) { ready(()).boxed() } else { self.0.shutdown() }
    }
}

/// Declares the bugs, and for each case a test that it passes without them and catches each one.
macro_rules! catches {
    ($($case:ident: $($bug:ident)+;)+) => {
        enum Bug { None, $($($bug,)+)+ }

        $(
            #[tokio::test]
            async fn $case() {
                contract::$case::<Broken<{ Bug::None as u8 }>>().await;
                $(
                    let case = contract::$case::<Broken<{ Bug::$bug as u8 }>>();
                    let result = panic::AssertUnwindSafe(case).catch_unwind().await;
                    assert!(result.is_err(), "{} is not caught", stringify!($bug));
                )+
            }
        )+
    };
}

catches! {
    tenants_are_separate: IgnoresTenants;
    everything_round_trips: DropsSchemaVersion;
    calls_take_effect_in_order: SaveIsLazy;
    retention_keeps_the_newest: KeepsOnlyOne;
    retention_reports_oldest_remaining: ReportsNewest;
    batched_saves_are_saves: BatchedSaveIsLazy;
    bounded_by_seq: LoadIgnoresCriteria;
    a_mismatched_timestamp_deletes_nothing: DeleteIgnoresTime;
    a_purge_removes_what_is_rejected: PurgeDoesNothing PurgeIgnoresSeq;
    reopened: InventsDamage ShutdownLosesAll;
    closed: StaysOpen;
}
