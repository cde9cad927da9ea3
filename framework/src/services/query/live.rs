//! Following a shard at no cost to the commits that do not match.
//!
//! One task per shard, its *scout*, reads each commit for all live readers of this node. It wakes
//! those whose filters match, which then read the journal themselves. The others look only
//! occasionally how far the scout has got, and skip to there.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use duractor_journal::{
    Journal, JournalError, Position, ShardId,
    erasure::ERASED,
    follow::{Filter, Page, Pages},
};
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use super::matcher::Matcher;
use crate::{
    entity::system_state::deletion::DELETED, runtime::node_context::NodeContext,
    support::task::AbortOnDrop,
};

/// If its readers select more kinds than this, a scout reads all records.
const MAX_KINDS: usize = 16;

/// A node's scouts. Each lasts as long as it has readers.
#[derive(Default)]
pub(super) struct Scouts(Mutex<BTreeMap<ShardId, Weak<Mutex<Scout>>>>);

#[derive(Default)]
struct Scout {
    /// The kinds that the task reads. It reads all if there are none.
    kinds: Vec<String>,
    /// `None` before the start and after a failure.
    task: Option<AbortOnDrop>,
    /// Every record up to here has been compared with the filters.
    through: Position,
    matcher: Matcher,
    readers: BTreeMap<u64, Waiting>,
    /// The last number given to a reader.
    number: u64,
}

struct Waiting {
    /// No record between this position and [`Scout::through`] matches.
    matched: Position,
    wake: Arc<Notify>,
}

/// A reader's registration with a scout.
struct Subscription {
    scout: Arc<Mutex<Scout>>,
    number: u64,
    wake: Arc<Notify>,
}

struct Reader {
    shared: Arc<NodeContext>,
    shard: ShardId,
    filter: Filter,
    after: Position,
    patience: Duration,
    subscription: Option<Subscription>,
    /// The journal's pages from `after`.
    pages: Option<Pages>,
}

/// Streams pages like [`Journal::follow`], but reports commits that do not match only after up to
/// `patience`. The deletions of entities that the filter does not select may be omitted.
pub(super) fn follow(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    (filter, after): (Filter, Position),
    patience: Duration,
) -> Pages {
    if patience.is_zero() || filter.always.iter().any(|name| name != DELETED && name != ERASED) {
        return shared.journal.follow(shard, filter, after);
    }
    let shared = shared.clone();
    let reader = Reader { shared, shard, filter, after, patience, subscription: None, pages: None };
    let next = |mut reader: Reader| async move {
        let Some(page) = reader.next().await? else { return Ok(None) };
        reader.after = page.through;
        Ok::<_, JournalError>(Some((page, reader)))
    };
    stream::try_unfold(reader, next).boxed()
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Page>, JournalError> {
        let subscription = match self.subscription.take() {
            Some(subscription) => subscription,
            None => self.subscribe().await?,
        };
        let mut is_due = false;
        loop {
            let (matched, through, has_failed) = {
                let scout = subscription.scout.lock();
                (scout.readers[&subscription.number].matched, scout.through, scout.task.is_none())
            };
            if has_failed || matched > self.after {
                self.subscription = (!has_failed).then_some(subscription);
                let follow =
                    || self.shared.journal.follow(self.shard, self.filter.clone(), self.after);
                return self.pages.get_or_insert_with(follow).try_next().await;
            }
            if is_due && through > self.after {
                (self.subscription, self.pages) = (Some(subscription), None);
                return Ok(Some(Page { records: Vec::new(), through }));
            }
            is_due = timeout(self.patience, subscription.wake.notified()).await.is_err();
        }
    }

    /// Registers with the shard's scout, and starts or restarts that if it does not read the
    /// filter's kinds.
    async fn subscribe(&mut self) -> Result<Subscription, JournalError> {
        let end = self.shared.journal.end(self.shard).await?;
        let mut scouts = self.shared.state::<Scouts>().0.lock();
        let running = scouts.get(&self.shard).and_then(Weak::upgrade);
        let handle = running.filter(|scout| scout.lock().task.is_some()).unwrap_or_default();
        scouts.insert(self.shard, Arc::downgrade(&handle));
        let mut scout = handle.lock();
        if scout.number == 0 {
            scout.through = end;
        }
        if let Some(kinds) = scout.widened(&self.filter.kinds) {
            scout.kinds.clone_from(&kinds);
            let journal = self.shared.journal.clone();
            let task = run(Arc::downgrade(&handle), journal, self.shard, (kinds, scout.through));
            scout.task = Some(AbortOnDrop::new(&self.shared.runtime.spawn(Box::pin(task))));
        }
        scout.number += 1;
        let (number, matched, wake) = (scout.number, scout.through, Arc::new(Notify::new()));
        scout.matcher.insert(number, self.filter.clone());
        scout.readers.insert(number, Waiting { matched, wake: wake.clone() });
        Ok(Subscription { scout: handle.clone(), number, wake })
    }
}

impl Scout {
    /// Returns the kinds that a new task must read, or `None` if the current one covers `wanted`.
    fn widened(&self, wanted: &[String]) -> Option<Vec<String>> {
        let all: BTreeSet<_> = self.kinds.iter().chain(wanted).cloned().collect();
        let is_all = wanted.is_empty() || all.len() > MAX_KINDS;
        let kinds = if is_all { Vec::new() } else { Vec::from_iter(all) };
        let is_too_narrow = self.task.is_some() && !self.kinds.is_empty() && kinds != self.kinds;
        (self.number == 0 || is_too_narrow).then_some(kinds)
    }

    fn wake_matching(&mut self, page: &Page) {
        let mut found = BTreeSet::new();
        page.records.iter().for_each(|record| self.matcher.find(record, &mut found));
        for number in found {
            self.readers.entry(number).and_modify(|reader| {
                reader.matched = page.through;
                reader.wake.notify_one();
            });
        }
        self.through = page.through;
    }
}

/// Follows a shard for a scout. After a failure, its readers find the cause in their own reads.
async fn run(
    scout: Weak<Mutex<Scout>>,
    journal: Arc<dyn Journal>,
    shard: ShardId,
    (kinds, after): (Vec<String>, Position),
) {
    let mut filter = Filter::default();
    (filter.kinds, filter.always) = (kinds.clone(), vec![ERASED.to_owned()]);
    let mut pages = journal.follow(shard, filter, after);
    loop {
        // The replica may have been dropped during the read.
        let page = pages.next().await.and_then(Result::ok).filter(|_| journal.has_replica(shard));
        let Some(scout) = scout.upgrade() else { return };
        let mut scout = scout.lock();
        if scout.kinds != kinds {
            // Another task has replaced this one.
            return;
        }
        let Some(page) = page else {
            scout.task = None;
            return scout.readers.values().for_each(|reader| reader.wake.notify_one());
        };
        scout.wake_matching(&page);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut scout = self.scout.lock();
        scout.matcher.remove(self.number);
        scout.readers.remove(&self.number);
    }
}
