//! What a shard's owner knows about the deliveries, outcomes and reminders that are being retried.
//!
//! Nothing here is stored, but it outlives an entity's incarnation. An entity can therefore be
//! passivated between two attempts without losing its backoff or its place in the node's status.

use std::{collections::BTreeMap, fmt, sync::Arc};

use duractor_journal::{EntityId, Timestamp};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::Instant};

use crate::{
    entity::system_state::SystemState,
    support::listing::{Listed, Listing},
};

/// The name of one of an entity's deliveries or reminders.
// Exchanged between releases as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkName {
    /// The delivery with this number, or its outcome.
    Delivery(u64),
    /// The reminder with this name.
    Reminder(String),
}

impl fmt::Display for WorkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Delivery(number) => write!(f, "delivery {number}"),
            Self::Reminder(name) => write!(f, "reminder {name:?}"),
        }
    }
}

/// A delivery, an outcome or a reminder whose command was rejected, and is being retried.
// Exchanged between releases as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailingWork {
    /// The entity that made the delivery or set the reminder.
    pub entity: EntityId,
    /// The delivery or reminder.
    pub work: WorkName,
    /// The entity that rejects the command. For an outcome or a reminder, it is `entity`.
    pub to: EntityId,
    /// The command's name.
    pub command: String,
    /// When the shard's current owner saw the first rejection.
    pub since: Timestamp,
    /// The number of rejections since then.
    pub rejections: u32,
    /// The last error. It can quote a payload; see [`redact`](crate::inspect::redact).
    pub error: String,
}

/// The identity of one of an entity's commands that is retried until it has been executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorkKey {
    Delivery(u64),
    /// The outcome of the delivery with this number.
    Outcome(u64),
    /// The reminder with this id.
    Reminder(u64),
}

impl WorkKey {
    pub(crate) fn is_pending(self, meta: &SystemState) -> bool {
        match self {
            Self::Delivery(number) | Self::Outcome(number) => {
                meta.outbox().is_some_and(|outbox| outbox.pending().contains_key(&number))
            }
            Self::Reminder(id) => meta.reminders().is_some_and(|all| all.get(id).is_some()),
        }
    }

    /// Returns the key that an operator's order has. An outcome ends with its delivery.
    fn ordered(self) -> Self {
        match self {
            Self::Outcome(number) => Self::Delivery(number),
            key => key,
        }
    }
}

/// The failed attempts of one command.
pub(crate) struct Failure {
    /// It has no rejections while all errors were transient.
    pub(crate) work: FailingWork,
    pub(crate) first_rejection: Option<Instant>,
    pub(crate) retry_at: Instant,
}

type Failures = BTreeMap<(EntityId, WorkKey), Failure>;

/// The failing work of one shard.
#[derive(Default)]
pub(crate) struct ShardFailures {
    failures: Mutex<Failures>,
    /// The work that operators are ending, with their reasons.
    orders: Arc<Listing<(EntityId, WorkKey), String>>,
    ordered: Notify,
}

impl ShardFailures {
    /// Returns the first of an entity's work with these keys that is failing.
    pub(crate) fn find(&self, entity: &EntityId, keys: &[WorkKey]) -> Option<FailingWork> {
        let failures = self.lock();
        keys.iter().find_map(|key| Some(failures.get(&(entity.clone(), *key))?.work.clone()))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock()
    }

    /// Forgets an entity's failures, except those that `keep` selects.
    pub(crate) fn retain(&self, entity: &EntityId, keep: impl Fn(WorkKey) -> bool) {
        let all =
            (entity.clone(), WorkKey::Delivery(0))..=(entity.clone(), WorkKey::Reminder(u64::MAX));
        self.lock().extract_if(all, |(_, key), _| !keep(*key)).for_each(drop);
    }

    /// Returns the last error of a delivery or its outcome, if that was rejected.
    pub(crate) fn rejection(&self, entity: &EntityId, delivery: u64) -> Option<String> {
        let failures = self.lock();
        let keys = [WorkKey::Delivery(delivery), WorkKey::Outcome(delivery)];
        let mut all = keys.into_iter().filter_map(|key| failures.get(&(entity.clone(), key)));
        all.find(|it| it.work.rejections > 0).map(|it| it.work.error.clone())
    }

    /// Returns the number of commands that were rejected, and the oldest `limit` of them.
    pub(crate) fn rejected(&self, limit: usize) -> (Vec<FailingWork>, usize) {
        let failures = self.lock();
        let all = failures.values().map(|it| &it.work).filter(|it| it.rejections > 0);
        if limit == 0 {
            return (Vec::new(), all.count());
        }
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|it| it.since);
        (all.iter().take(limit).map(|it| (*it).clone()).collect(), all.len())
    }

    /// Orders work to be abandoned at its next rejection, until the guard is dropped.
    pub(crate) fn order_end(
        &self,
        entity: &EntityId,
        key: WorkKey,
        reason: String,
    ) -> Listed<(EntityId, WorkKey), String> {
        self.orders.add((entity.clone(), key.ordered()), reason)
    }

    /// Has the work that operators are ending attempted at once, if it is backing off.
    pub(crate) fn announce_orders(&self) {
        self.ordered.notify_waiters();
    }

    /// Returns the reason of an operator who is ending this work.
    pub(crate) fn order(&self, entity: &EntityId, key: WorkKey) -> Option<String> {
        let matches = |(id, ordered): &(EntityId, WorkKey), reason: &String| {
            (id == entity && *ordered == key.ordered()).then(|| reason.clone())
        };
        self.orders.select(matches).pop()
    }

    /// Waits until an order for this work is announced.
    pub(crate) async fn announced(&self, entity: &EntityId, key: WorkKey) {
        loop {
            self.ordered.notified().await;
            if self.order(entity, key).is_some() {
                return;
            }
        }
    }
}
