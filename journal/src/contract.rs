//! The contract test suite that every implementation of [`Journal`] must pass.
//!
//! A test file implements [`Provider`] and generates one test per case:
//!
//! ```
//! use std::sync::Arc;
//! use duractor_journal::{Journal, Limits, MemoryJournal, contract::Provider};
//!
//! struct Memory;
//!
//! impl Provider for Memory {
//!     async fn open(&self) -> Arc<dyn Journal> {
//!         MemoryJournal::new(4, Limits::default())
//!     }
//! }
//!
//! duractor_journal::journal_contract!(Memory);
//! # fn main() {}
//! ```
//!
//! A case panics if the implementation violates a guarantee. Cases wait for commits and records,
//! never for a fixed time. A case that hangs fails after [`GIVE_UP_AFTER`].
//!
//! | Module | Guarantees |
//! |---|---|
//! | `kit` | none; helpers for the cases |
//! | `append` | ordering, atomicity, expected sequence numbers, epochs |
//! | `together` | atomic appends to several entities |
//! | `import` | writing records with their own sequence numbers |
//! | `limits` | batch limits |
//! | `read` | replay, head, delete, and that records are read back as written |
//! | `tail` | live, exactly-once delivery in commit order; shutdown |
//! | `follow` | filtered reads and backlogs agree with the tail, and reach the shard's end |
//! | `owner` | ownership, confirmed reads and acknowledgement levels, as one node sees them |
//! | `erasure` | erased entities are gone (skipped if the journal has no purger) |
//! | `changes` | holds and changes for backups (skipped if the journal has no archive) |
//! | `maintenance` | what the journal reports about its upkeep |
//! | `restart` | durability across reopening (skipped if the journal is not persistent) |
//! | `model` | random operations checked against a model |
//!
//! The suite runs one node, so it cannot check that an [`overlap`](crate::Consensus::overlap) is
//! long enough, or other promises about other nodes.

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all, try_join_all},
};
use parking_lot::Mutex;

use self::{
    kit::{
        Kit, Tail, assert_error, entity, expect_rejected, expect_unwritten, numbered_event,
        sized_event,
    },
    read::rich_event,
};
use crate::{
    check::batch_bytes,
    error::JournalError,
    follow::{Backlog, Filter, Pages, TenantFilter},
    id::{EntityId, Position, Seq, ShardId, Term, Timestamp},
    journal::{Appended, Head, Journal, ReplayRange},
    record::{
        AppendBatch, EventRecord, MAX_NAME_BYTES, MAX_TOGETHER, NewEvent, Request, RequestId,
    },
};

mod append;
mod changes;
mod erasure;
mod follow;
mod import;
mod kit;
mod limits;
mod maintenance;
mod model;
mod owner;
mod read;
mod requests;
mod restart;
mod tail;
mod together;

pub use append::*;
pub use changes::*;
pub use erasure::*;
pub use follow::*;
pub use import::*;
pub use limits::*;
pub use maintenance::*;
pub use model::*;
pub use owner::*;
pub use read::*;
pub use requests::*;
pub use restart::*;
pub use tail::*;
pub use together::*;

/// The timeout after which a case is considered hung, measured on Tokio's clock.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(180);

/// A factory for the journals under test.
///
/// A journal needs at least 2 shards, and its limits must allow at least 1 KiB per payload and 8
/// events per batch. A maximum-size payload must fit in a batch, and the write queue must hold
/// 1 MiB. Small limits make the suite run faster.
pub trait Provider: Send + Sync {
    /// Whether written data survives [`reopen`](Provider::reopen). If not, the restart cases are
    /// skipped with a message.
    const PERSISTS: bool = false;

    /// Opens a new, empty journal.
    fn open(&self) -> impl Future<Output = Arc<dyn Journal>> + Send;

    /// Stops a journal, with [`shutdown`](Journal::shutdown) or abruptly, and reopens its data.
    /// `old` is the most recently opened journal, and the suite holds no other handle or stream for
    /// it. All acknowledged writes must survive.
    fn reopen(&self, old: Arc<dyn Journal>) -> impl Future<Output = Arc<dyn Journal>> + Send {
        async { old }
    }

    /// Immediately runs the journal's background maintenance, such as sealing, clustering and
    /// compacting files. This must not change anything that readers see.
    fn maintain(&self, journal: &Arc<dyn Journal>) -> impl Future<Output = ()> + Send {
        let _ = journal;
        async {}
    }
}

/// One case of the suite, for test files that use their own runner.
pub struct Case<P> {
    /// The name of the case's function.
    pub name: &'static str,
    run: for<'p> fn(&'p P) -> BoxFuture<'p, ()>,
}

impl<P: Provider> Case<P> {
    /// Runs the case against the implementation.
    ///
    /// # Panics
    ///
    /// Panics if the implementation violates the guarantee.
    pub async fn run(&self, provider: &P) {
        guard(self.name, (self.run)(provider)).await;
    }
}

/// Runs a case with a timeout.
///
/// # Panics
///
/// Panics if the case has not finished after [`GIVE_UP_AFTER`].
pub async fn guard(name: &str, case: impl Future<Output = ()>) {
    let in_time = tokio::time::timeout(GIVE_UP_AFTER, case).await;
    assert!(in_time.is_ok(), "{name} timed out");
}

/// Runs all cases sequentially, each on its own journal.
///
/// # Panics
///
/// Panics at the first violated guarantee.
pub async fn run_all<P: Provider>(provider: &P) {
    for case in cases::<P>() {
        case.run(provider).await;
    }
}

/// Invokes a macro with the given arguments followed by the names of all cases. This is the only
/// list of cases.
#[doc(hidden)]
#[macro_export]
macro_rules! journal_contract_cases {
    ($then:path, $($given:tt)*) => {
        $then! { $($given)*;
            events_are_numbered_without_gaps
            a_batch_is_written_whole_or_not_at_all
            readers_never_see_part_of_a_batch
            wrong_expected_seq_is_rejected
            batches_of_one_entity_are_pipelined
            an_append_is_taken_up_by_the_call
            completions_come_in_commit_order
            rejected_batch_fails_later_batches
            a_stale_epoch_cannot_append
            a_claim_settles_what_came_before
            a_stale_epoch_cannot_delete
            claims_give_growing_terms
            shards_are_claimed_apart
            unknown_shard_is_rejected
            concurrent_appenders_on_many_entities
            concurrent_appenders_on_one_entity
            batches_go_together_or_not_at_all
            batches_that_go_together_are_one_entry
            batches_that_go_together_are_pipelined
            a_stale_epoch_cannot_append_together
            malformed_batches_do_not_go_together
            the_largest_payload_fits_and_no_larger
            an_event_may_have_no_payload
            the_fullest_batch_fits_and_no_fuller
            oversized_batch_is_rejected
            malformed_batches_are_rejected
            replay_gives_the_range_asked_for
            an_unknown_entity_has_nothing
            ten_thousand_events_in_order
            deleting_everything_keeps_the_head
            deleted_events_are_not_replayed
            deleting_beyond_the_end_deletes_what_is_there
            deleting_leaves_other_entities_alone
            deletions_are_listed_per_shard
            entities_are_listed_in_order
            records_come_back_as_written
            any_key_has_its_own_stream
            requests_are_found
            an_acknowledged_event_is_read_at_once
            maintenance_changes_nothing
            tail_gives_each_record_once_in_order
            tail_starts_after_any_position
            tail_waits_for_what_comes
            tail_keeps_to_its_shard
            tail_under_concurrent_writers
            a_slow_tail_misses_nothing
            tail_misses_only_deleted_events
            tail_never_gives_deleted_events
            a_lagging_tail_skips_events_deleted_meanwhile
            shutdown_finishes_what_was_taken
            after_shutdown_everything_is_closed
            everything_is_there_after_reopening
            what_went_together_is_there_after_reopening
            deletes_outlast_reopening
            terms_grow_across_reopening
            tail_goes_on_across_reopening
            writes_taken_before_shutdown_outlast_it
            an_empty_journal_reopens
            agrees_with_a_model
            agrees_with_a_model_under_maintenance
            imports_keep_records_and_can_be_repeated
            gaps_in_an_import_are_deleted_events
            follow_agrees_with_a_filtered_tail
            follow_advances_and_wakes_without_matches
            follow_reaches_the_end_without_further_writes
            shortcuts_agree_with_head_and_replay
            storage_id_identifies_the_data
            the_owner_may_read_and_write
            a_stale_epoch_is_not_confirmed
            the_previous_owner_gives_way
            every_ack_level_commits
            an_erased_entity_is_gone
            a_hold_separates_earlier_from_later_writes
            changes_have_every_event_and_deletion
            deletions_since_a_position_are_listed_in_pages
            reports_agree_with_what_happened
        }
    };
}

/// Generates one test per case of the [suite](crate::contract) in the current module.
///
/// The argument is an expression that yields a [`Provider`](crate::contract::Provider), and is
/// evaluated once per test. Attributes placed before it replace `#[tokio::test]`.
#[macro_export]
macro_rules! journal_contract {
    ($(#[$attribute:meta])+ $provider:expr) => {
        $crate::journal_contract_cases!(
            $crate::journal_contract_tests, [$(#[$attribute])+] $provider
        );
    };
    ($provider:expr) => {
        $crate::journal_contract!(#[tokio::test] $provider);
    };
}

/// Generates the tests of [`journal_contract`].
#[doc(hidden)]
#[macro_export]
macro_rules! journal_contract_tests {
    ([$($attributes:tt)+] $provider:expr; $($case:ident)+) => {
        $crate::journal_contract_tests!(@each [$($attributes)+] [$provider] $($case)+);
    };
    (@each $attributes:tt $provider:tt $($case:ident)+) => {
        $($crate::journal_contract_tests!(@one $attributes $provider $case);)+
    };
    (@one [$($attributes:tt)+] [$provider:expr] $case:ident) => {
        $($attributes)+
        async fn $case() {
            let provider = $provider;
            $crate::contract::guard(
                stringify!($case),
                $crate::contract::$case(&provider),
            )
            .await;
        }
    };
}

macro_rules! case_values {
    (; $($case:ident)+) => {
        /// Returns all cases in the order in which they should run.
        #[must_use]
        pub fn cases<P: Provider>() -> Vec<Case<P>> {
            vec![$(Case { name: stringify!($case), run: |provider| Box::pin($case(provider)) }),+]
        }
    };
}

journal_contract_cases!(case_values,);
