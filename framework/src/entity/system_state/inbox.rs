//! Deduplication of deliveries from other entities, by the highest executed number of each sender.
//!
//! A sender sends its deliveries to one receiver in order, so one number per sender suffices. To
//! bound the table, the senders that have been quiet longest are evicted when there are too many. A
//! delivery from an unknown sender may then be new, or a duplicate from an evicted sender. Delivery
//! numbers increase with time for all senders alike, so a delivery created after everything that
//! was evicted is new. If no sender can be evicted yet, the table grows, because a delivery must
//! not wait for capacity.
//!
//! The partitions of a broker are senders too. They are few, and their numbers say nothing about
//! time, so they are never evicted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Section, outbox::decided_at};
use crate::entity::settings::EntitySettings;

/// A sender is evicted only after two hours of silence. An earlier delivery from another sender may
/// still be in flight, and would otherwise be abandoned. Two nodes' clocks may differ by up to this
/// much.
const QUIET_MS: u64 = 2 * 60 * 60 * 1000;
/// How long a reply is kept. The receiver never learns that the sender has handled it, and a later
/// duplicate finds it in the journal.
const REPLY_AGE_MS: u64 = 24 * 60 * 60 * 1000;

/// The kind of the entities that store the positions of sources, and of their partitions' ids.
pub(crate) const SOURCE_KIND: &str = "duractor.source";

/// A broker's partition as a sender. It has a reply only if its newest record was abandoned.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionId(EntityId);

impl PartitionId {
    /// Returns the id for a partition's random number.
    pub(crate) fn new(number: u64) -> Self {
        Self(EntityId::new(SOURCE_KIND, &format!("{number:x}")).expect("the key is short"))
    }

    /// Returns the form in which the id is stored and sent.
    pub(crate) fn as_stored(&self) -> &EntityId {
        &self.0
    }
}

/// The sender of a delivery or a record. Both are stored and sent as an entity's id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "EntityId", into = "EntityId")]
pub(crate) enum SenderId {
    Entity(EntityId),
    Partition(PartitionId),
}

impl From<EntityId> for SenderId {
    fn from(stored: EntityId) -> Self {
        match stored.kind() {
            SOURCE_KIND => Self::Partition(PartitionId(stored)),
            _ => Self::Entity(stored),
        }
    }
}

impl From<SenderId> for EntityId {
    fn from((SenderId::Entity(id) | SenderId::Partition(PartitionId(id))): SenderId) -> Self {
        id
    }
}

/// The newest delivery from one sender. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastDelivery {
    pub(crate) number: u64,
    /// When the delivery was executed.
    pub(crate) at: Timestamp,
    /// The reply, if the sender wants it and it has not expired.
    pub(crate) reply: Option<Bytes>,
}

/// The classification of an incoming delivery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DedupResult {
    New,
    /// The delivery was already executed. Contains the reply if it is kept.
    Repeat(Option<Bytes>),
    /// It is no longer known whether the delivery was executed.
    TooLate,
    /// The record must wait for its predecessor.
    TooEarly,
}

/// The known senders.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    senders: BTreeMap<EntityId, LastDelivery>,
    partitions: BTreeMap<PartitionId, LastDelivery>,
    /// The senders ordered by last activity, oldest first.
    by_age: BTreeSet<(Timestamp, EntityId)>,
    /// Like `by_age`, for the senders whose replies are kept.
    replied: BTreeSet<(Timestamp, EntityId)>,
    /// Deliveries created up to this time may be from an evicted sender. 0 if none was evicted.
    forgotten: Timestamp,
}

impl Inbox {
    pub(super) fn new(senders: Vec<(SenderId, LastDelivery)>, forgotten: Timestamp) -> Self {
        let mut inbox = Self { forgotten, ..Self::default() };
        senders.into_iter().for_each(|(from, last)| inbox.insert(from, last));
        inbox
    }

    pub(super) fn section(&self) -> Section {
        let entities = self.senders.iter().map(|(id, it)| (SenderId::Entity(id.clone()), it));
        let partitions =
            self.partitions.iter().map(|(id, it)| (SenderId::Partition(id.clone()), it));
        let senders = entities.chain(partitions).map(|(id, last)| (id, last.clone())).collect();
        Section::Inbox { senders, forgotten: self.forgotten }
    }

    /// Returns the number of senders.
    pub(crate) fn len(&self) -> usize {
        self.senders.len() + self.partitions.len()
    }

    /// Returns the number of a sender's newest delivery.
    pub(super) fn last_from(&self, sender: &EntityId) -> Option<u64> {
        self.senders.get(sender).map(|last| last.number)
    }

    /// Classifies a delivery.
    pub(crate) fn classify(&self, from: &EntityId, number: u64) -> DedupResult {
        if planted!(DeliveryRepeated) {
            return DedupResult::New;
        }
        let is_old = decided_at(number) <= self.forgotten && self.forgotten.0 > 0;
        match self.senders.get(from) {
            Some(last) if number == last.number => DedupResult::Repeat(last.reply.clone()),
            Some(last) if number < last.number => DedupResult::Repeat(None),
            Some(_) => DedupResult::New,
            None if is_old => DedupResult::TooLate,
            None => DedupResult::New,
        }
    }

    /// Classifies a broker's record, which must follow the one numbered `after` unless that is 0.
    pub(crate) fn classify_record(
        &self,
        from: &PartitionId,
        number: u64,
        after: u64,
    ) -> DedupResult {
        match self.partitions.get(from).filter(|_| !planted!(RecordRepeated)) {
            Some(last) if number == last.number => DedupResult::Repeat(last.reply.clone()),
            Some(last) if number < last.number => DedupResult::Repeat(None),
            Some(last) if last.number >= after && last.reply.is_none() => DedupResult::New,
            _ if after == 0 || planted!(RecordOvertakes) => DedupResult::New,
            _ => DedupResult::TooEarly,
        }
    }

    /// Returns whether the sender that has been quiet longest may be evicted.
    fn can_evict(&self, now: Timestamp) -> bool {
        self.by_age.first().is_some_and(|(at, _)| at.0.saturating_add(QUIET_MS) < now.0)
    }

    pub(super) fn add(&mut self, from: SenderId, last: LastDelivery, settings: &EntitySettings) {
        if matches!(&from, SenderId::Entity(id) if !self.senders.contains_key(id)) {
            while self.len() >= settings.senders && self.can_evict(last.at) {
                self.forget();
            }
        }
        self.insert(from, last);
    }

    fn insert(&mut self, from: SenderId, last: LastDelivery) {
        let from = match from {
            SenderId::Entity(id) => id,
            SenderId::Partition(id) => return drop(self.partitions.insert(id, last)),
        };
        let (at, has_reply) = (last.at, last.reply.is_some());
        if let Some(before) = self.senders.insert(from.clone(), last) {
            let key = (before.at, from.clone());
            self.by_age.remove(&key);
            self.replied.remove(&key);
        }
        self.replied.extend(has_reply.then(|| (at, from.clone())));
        self.by_age.insert((at, from));
    }

    /// Drops the old replies. Their deliveries are still recognized as duplicates.
    pub(super) fn expire_replies(&mut self, now: Timestamp) {
        while self.replied.first().is_some_and(|(at, _)| at.0.saturating_add(REPLY_AGE_MS) < now.0)
            && let Some((_, sender)) = self.replied.pop_first()
        {
            self.senders.entry(sender).and_modify(|last| last.reply = None);
        }
    }

    /// Evicts the sender that has been quiet longest.
    fn forget(&mut self) {
        let Some((at, id)) = self.by_age.pop_first() else { return };
        let Some(evicted) = self.senders.remove(&id) else { return };
        self.replied.remove(&(at, id));
        // If this sender's clock was far ahead, all other senders' deliveries would otherwise look
        // too old.
        let latest = Timestamp(at.0.saturating_add(QUIET_MS));
        let decided = decided_at(evicted.number).clamp(Timestamp(1), latest);
        self.forgotten = self.forgotten.max(decided);
    }
}
