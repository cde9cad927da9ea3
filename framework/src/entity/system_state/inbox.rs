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

/// The kind of the senders that stand for a broker's partitions. Such a sender has a reply only if
/// its newest record was abandoned.
pub(crate) const SOURCE_KIND: &str = "duractor.source";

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
    /// The senders ordered by last activity, oldest first.
    by_age: BTreeSet<(Timestamp, EntityId)>,
    /// Like `by_age`, for the senders whose replies are kept.
    replied: BTreeSet<(Timestamp, EntityId)>,
    /// Deliveries created up to this time may be from an evicted sender. 0 if none was evicted.
    forgotten: Timestamp,
}

impl Inbox {
    pub(super) fn new(senders: Vec<(EntityId, LastDelivery)>, forgotten: Timestamp) -> Self {
        let senders: BTreeMap<_, _> = senders.into_iter().collect();
        let entities = || senders.iter().filter(|(id, _)| id.kind() != SOURCE_KIND);
        let by_age = entities().map(|(id, last)| (last.at, id.clone())).collect();
        let replied = entities().filter(|(_, last)| last.reply.is_some());
        let replied = replied.map(|(id, last)| (last.at, id.clone())).collect();
        Self { senders, by_age, replied, forgotten }
    }

    pub(super) fn section(&self) -> Section {
        let senders = self.senders.iter().map(|(id, last)| (id.clone(), last.clone())).collect();
        Section::Inbox { senders, forgotten: self.forgotten }
    }

    /// Returns the number of senders.
    pub(crate) fn len(&self) -> usize {
        self.senders.len()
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
    pub(crate) fn classify_record(&self, from: &EntityId, number: u64, after: u64) -> DedupResult {
        match self.senders.get(from).filter(|_| !planted!(RecordRepeated)) {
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

    pub(super) fn add(&mut self, from: EntityId, last: LastDelivery, settings: &EntitySettings) {
        if from.kind() == SOURCE_KIND {
            return drop(self.senders.insert(from, last));
        }
        if let Some(before) = self.senders.get(&from) {
            let key = (before.at, from.clone());
            self.by_age.remove(&key);
            self.replied.remove(&key);
        } else {
            while self.senders.len() >= settings.senders && self.can_evict(last.at) {
                self.forget();
            }
        }
        self.by_age.insert((last.at, from.clone()));
        self.replied.extend(last.reply.is_some().then(|| (last.at, from.clone())));
        self.senders.insert(from, last);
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
