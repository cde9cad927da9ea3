//! Lineages: their numbers, and the events that record them in an entity of shard 0.

use duractor_journal::{EntityId, InvalidId, Position, Term, Timestamp};
use serde::{Deserialize, Serialize};

use crate::Event;

/// The kind of the entity that records the lineage.
pub(crate) const LINEAGE_KIND: &str = "duractor.lineage";

/// The lowest number of a lineage other than the original, whose terms stay below it.
const FIRST_NUMBER: u64 = 1 << 20;
/// The highest number. It leaves 2^24 terms before a singleton's token reaches 2^63.
const LAST_NUMBER: u64 = (1 << 31) - (1 << 24);
/// How far a number is ahead of the clock and of its predecessor. This covers clock differences,
/// and shards that changed their owner more than once per second.
pub(super) const MARGIN: u64 = 1024;
/// 2020-01-01T00:00:00Z in seconds since the Unix epoch.
const ORIGIN_S: u64 = 1_577_836_800;

/// One history of a cluster's data. A restore or `force_new_cluster` starts a new lineage, because
/// events that were once committed may be gone and their sequence numbers used again.
///
/// Fencing tokens of a lineage are higher than those of earlier ones. Positions are meaningful
/// only within one lineage. The default value is the original lineage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    number: u64,
    began: Option<Timestamp>,
    restore_point: Option<Timestamp>,
}

impl Lineage {
    pub(super) fn new(number: u64, began: Timestamp) -> Self {
        Self { number, began: Some(began), restore_point: None }
    }

    /// Returns the lineage's number, which is 0 if the data was never restored or forced into a
    /// new cluster. Later lineages have higher numbers, with gaps. It is always below 2^31.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns when the lineage began, or `None` for the original one.
    #[must_use]
    pub fn began(&self) -> Option<Timestamp> {
        self.began
    }

    /// Returns the time to which the data was restored, or `None` unless a restore began the
    /// lineage.
    #[must_use]
    pub fn restore_point(&self) -> Option<Timestamp> {
        self.restore_point
    }

    /// Returns the number, plus one for each second since the lineage began.
    pub(crate) fn reached(&self, now: Timestamp) -> u64 {
        self.number + self.began.map_or(0, |began| now.since(began).as_secs())
    }

    /// Returns whether a position certainly belongs to an earlier lineage.
    pub(crate) fn is_after(&self, position: Position) -> bool {
        // A restored shard's first log index is the number times 2^16. Index 0 is in every lineage.
        self.restore_point.is_some() && position.index() > 0 && position.index() < self.number << 16
    }
}

/// Returns whether a term or writer epoch belongs to a lineage other than the original.
pub(crate) fn is_of_later_lineage(term: Term) -> bool {
    term.0 >= FIRST_NUMBER
}

/// Returns the number of a lineage that begins `now`, and follows the lineage `after`, which still
/// ran at `latest`. Returns `None` if one of them is decades in the future.
///
/// The number is the seconds since 2020 plus a multiple of the margin, so that restores of the same
/// backup at different times get different numbers.
pub(crate) fn next_number(now: Timestamp, after: u64, latest: Timestamp) -> Option<u64> {
    let seconds = |time: Timestamp| (time.0 / 1000).saturating_sub(ORIGIN_S);
    let least = after.checked_add(MARGIN)?.max(seconds(latest) + 1).max(FIRST_NUMBER);
    let margins = least.saturating_sub(seconds(now)).div_ceil(MARGIN).max(1);
    seconds(now).checked_add(margins.checked_mul(MARGIN)?).filter(|number| *number <= LAST_NUMBER)
}

/// Returns the id of the entity that records the lineage, given the number of shards.
pub(crate) fn lineage_entity(shards: u16) -> Result<EntityId, InvalidId> {
    super::event::in_shard_0(LINEAGE_KIND, "", shards)
}

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum LineageEvent {
    #[event(name = "began")]
    Began { number: u64, at: Timestamp, restore_point: Option<Timestamp>, paused: bool },
    /// An operator resumed the work that a restore had paused.
    #[event(name = "resumed")]
    Resumed,
}

/// The current lineage, and whether its deliveries, reminders and schedules are paused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LineageState {
    pub(crate) lineage: Lineage,
    pub(crate) paused: bool,
}

impl LineageState {
    pub(crate) fn apply(&mut self, event: &LineageEvent) {
        match *event {
            LineageEvent::Began { number, at, restore_point, paused } => {
                let lineage = Lineage { number, began: Some(at), restore_point };
                *self = Self { lineage, paused };
            }
            LineageEvent::Resumed => self.paused = false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn numbers_increase_whatever_the_clock_says() {
        let at = |seconds: u64| Timestamp((ORIGIN_S + seconds) * 1000);
        let (now, never) = (200_000_000, Timestamp(0));
        let first = next_number(at(now), 0, at(now + 1)).unwrap();
        assert_eq!(first, now + MARGIN);
        // Restores of one backup differ, also if its lineage is still ahead of the clock.
        for after in [0, first] {
            let [one, other] = [1, 2].map(|later| next_number(at(now + later), after, at(now)));
            assert!(one >= Some(after + MARGIN) && other > one, "{one:?}, {other:?}");
        }
        assert!(next_number(never, first, never) >= Some(first + MARGIN));
        assert!(next_number(never, 0, at(now)) > Some(now));
        assert_eq!(next_number(never, 0, never), Some(FIRST_NUMBER));
        assert_eq!(next_number(at(LAST_NUMBER), 0, never), None);
        assert_eq!(next_number(at(now), u64::MAX, Timestamp(u64::MAX)), None);
    }

    #[test]
    fn event_encoding_and_key_are_stable() {
        let (at, restore_point) = (Timestamp(2), Some(Timestamp(1)));
        let began = LineageEvent::Began { number: 300, at, restore_point, paused: true };
        golden::<LineageEvent>(&[
            (&[began], "began", 1, "02ac02010101"),
            (&[LineageEvent::Resumed], "resumed", 1, ""),
        ]);
        assert_eq!(lineage_entity(1).unwrap().to_string(), "duractor.lineage/0-0");
    }
}
