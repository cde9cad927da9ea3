//! Stamping the events of a multi-site entity, and merging those of other sites.
//!
//! Each site's stream has an entity's events in a causal order, and is read in that order. A site
//! therefore only has to skip the events that it already has.

use duractor_journal::{JournalError, NewEvent, Timestamp};

use super::{Halt, Outcome, PendingBatch, Rules, StateMachine, codec, crash, reject};
use crate::{
    codec::event::Event,
    entity::{
        erased_effect::ErasedEffect,
        error::AskError,
        multi_site::stamp::{EventOrigin, Stamp},
        system_state::{Reserved, deletion::DELETED, is_reserved},
    },
};

impl StateMachine {
    /// Rejects an effect that cannot be merged with those of other sites.
    pub(super) fn check_multi_site(
        &self,
        rules: &Rules,
        effect: &ErasedEffect,
    ) -> Result<(), Halt> {
        let what = if !effect.requests.is_empty() {
            match rules.entity.renumber_event() {
                Some(_) => "store a value of more than 256 KiB",
                None => "use deliveries, reminders or activities",
            }
        } else if effect.delete && !rules.entity.last_write_wins() {
            "be deleted"
        } else {
            return Ok(());
        };
        Err(self.not_multi_site(what))
    }

    pub(super) fn not_multi_site(&self, what: &'static str) -> Halt {
        Halt::Refuse(AskError::MultiSite { entity: self.context.entity.clone(), what })
    }

    /// Stamps the events of a batch, without recording them.
    pub(super) fn stamp<'a>(&self, rules: &Rules, events: impl Iterator<Item = &'a mut NewEvent>) {
        let mut clock = self.meta.clock().cloned().unwrap_or_default();
        let replica = (rules.replica)();
        for event in events {
            let is_shared = !is_reserved(&event.name) || &*event.name == DELETED;
            let origin =
                is_shared.then(|| clock.advance(clock.next(replica.clone(), self.context.now)));
            Stamp::write(origin.as_ref().map(|origin| &origin.stamp), event);
        }
    }

    /// Records an event that is about to be applied. Returns its origin if the kind is multi-site.
    pub(super) fn observe(&mut self, rules: &Rules, event: &NewEvent) -> Option<EventOrigin> {
        let stamp = rules.settings.multi_site.then(|| Stamp::of(event))??;
        Some(self.meta.clock_mut().advance(stamp))
    }

    /// Applies and writes another site's event, unless it is known or superseded.
    pub(super) fn merge(
        &mut self,
        rules: &Rules,
        now: Timestamp,
        mut event: NewEvent,
    ) -> Result<Outcome, Halt> {
        let clock = self.meta.clock().cloned().unwrap_or_default();
        let last_wins = rules.entity.last_write_wins();
        let is_new = |stamp: &Stamp| match last_wins {
            true if !planted!(LastArrivalWins) => clock.is_before(stamp),
            _ => !clock.has(stamp),
        };
        let Some(stamp) = Stamp::of(&event).filter(is_new) else {
            return Ok(Outcome::new(None, ErasedEffect::default(), None));
        };
        if !last_wins && !clock.has_causes(&stamp) {
            return Err(self.not_multi_site("apply an event before those that it follows"));
        }
        let expected = self.seq();
        let last = self.seq().next();
        let deletes = &*event.name == DELETED;
        if let Some(renumber) = rules.entity.renumber_event().filter(|_| !deletes) {
            event.payload = renumber(&event.payload, last).unwrap_or(event.payload);
        }
        // Another site may allow larger events, and a rejected batch would end the incarnation.
        let (bytes, limit) = (event.payload.len(), rules.limits.max_payload_bytes);
        if bytes > limit {
            let (entity, what) = (self.context.entity.clone(), "event payload");
            return Err(reject(JournalError::TooLarge { entity, what, bytes, limit }));
        }
        let bytes = self.check_capacity(rules, [&event])?;
        let NewEvent { name, schema_version, payload, .. } = &event;
        if deletes {
            let events = Reserved::decode(name, *schema_version, payload).map_err(codec)?;
            self.replay_reserved((events, &event), last, now, rules);
        } else {
            rules.entity.decode_event(name, *schema_version, payload).map_err(codec)?;
            self.replay(rules, &event, last).map_err(crash)?;
        }
        let effect = self.transaction_effect(deletes);
        let is_due = self.takes_snapshot(false, &rules.settings);
        let snapshot = if is_due { self.snapshot(rules) } else { None };
        let draft = PendingBatch::new(expected, last, now, vec![event]);
        Ok(Outcome::new(Some((draft, bytes)), effect, snapshot))
    }
}
