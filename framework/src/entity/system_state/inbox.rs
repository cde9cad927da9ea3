//! Which deliveries of other entities were carried out: the highest number of each sender.
//!
//! A sender sends its deliveries to one receiver one after the other, so one number says it all. To
//! keep this bounded, those that were quiet longest are forgotten where there are too many. Then a
//! delivery of a sender that is not known may be new, or a repeat of one that was forgotten. Numbers rise
//! with time, for all senders alike: what was decided after all that is forgotten is new.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{Section, outbox::decided_at};
use crate::entity::settings::EntitySettings;

/// A sender is not forgotten before it was quiet for two hours: what another one decided before may still be on
/// its way, and would be given up. Two nodes' clocks may differ by as much.
const QUIET_MS: u64 = 2 * 60 * 60 * 1000;

/// The newest delivery of one sender. Stored: its fields stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Last {
    pub(crate) number: u64,
    /// When it was carried out.
    pub(crate) at: Timestamp,
    /// What was answered, where the sender wants to know.
    pub(crate) reply: Option<Bytes>,
}

/// What a delivery is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Judgement {
    New,
    /// It was carried out. The answer, where it was kept.
    Repeat(Option<Bytes>),
    /// Whether it was carried out is not known any more.
    TooLate,
    /// It is new, and there are too many senders.
    Full,
}

/// The senders that are known.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    senders: BTreeMap<EntityId, Last>,
    /// The same, the one that was quiet longest first: a full inbox is asked again and again.
    by_age: BTreeSet<(Timestamp, EntityId)>,
    /// What was decided up to this may belong to a sender that was forgotten. 0 where none was.
    forgotten: Timestamp,
}

impl Inbox {
    pub(super) fn new(senders: Vec<(EntityId, Last)>, forgotten: Timestamp) -> Self {
        let senders: BTreeMap<_, _> = senders.into_iter().collect();
        let by_age = senders.iter().map(|(id, last)| (last.at, id.clone())).collect();
        Self { senders, by_age, forgotten }
    }

    pub(super) fn section(&self) -> Section {
        let senders = self.senders.iter().map(|(id, last)| (id.clone(), last.clone())).collect();
        Section::Inbox { senders, forgotten: self.forgotten }
    }

    /// What a delivery is.
    pub(crate) fn judge(
        &self,
        from: &EntityId,
        number: u64,
        now: Timestamp,
        settings: &EntitySettings,
    ) -> Judgement {
        #[cfg(feature = "planted")]
        if crate::support::planted::is(crate::support::planted::Planted::DeliveryRepeated) {
            return Judgement::New;
        }
        let is_old = decided_at(number) <= self.forgotten && self.forgotten.0 > 0;
        match self.senders.get(from) {
            Some(last) if number == last.number => Judgement::Repeat(last.reply.clone()),
            Some(last) if number < last.number => Judgement::Repeat(None),
            Some(_) => Judgement::New,
            None if is_old => Judgement::TooLate,
            None if self.senders.len() < settings.senders || self.may_forget(now) => Judgement::New,
            None => Judgement::Full,
        }
    }

    /// Whether the sender that was quiet longest may be forgotten.
    fn may_forget(&self, now: Timestamp) -> bool {
        self.by_age.first().is_some_and(|(at, _)| at.0.saturating_add(QUIET_MS) < now.0)
    }

    pub(super) fn add(&mut self, from: EntityId, last: Last, settings: &EntitySettings) {
        if let Some(before) = self.senders.get(&from) {
            self.by_age.remove(&(before.at, from.clone()));
        } else {
            while self.senders.len() >= settings.senders && self.may_forget(last.at) {
                self.forget();
            }
        }
        self.by_age.insert((last.at, from.clone()));
        self.senders.insert(from, last);
    }

    /// Forgets the sender that was quiet longest.
    fn forget(&mut self) {
        let Some((at, id)) = self.by_age.pop_first() else { return };
        let Some(gone) = self.senders.remove(&id) else { return };
        // Where its clock was far ahead, all others would look late from now on.
        let latest = Timestamp(at.0.saturating_add(QUIET_MS));
        let decided = decided_at(gone.number).clamp(Timestamp(1), latest);
        self.forgotten = self.forgotten.max(decided);
    }
}
