//! The origin and version vector of a multi-site event, which are stored in its metadata.
//!
//! ```text
//! duractor.origin    = "SITE ID TIME"    the writer's name and hexadecimal id, and the logical time
//! duractor.seen.ID   = "COUNT"           that writer's events up to and including this event
//! ```

use std::collections::BTreeMap;

use duractor_journal::{NewEvent, Timestamp};
use serde::{Deserialize, Serialize};

use crate::entity::metadata::Metadata;

/// The tag of every event of a multi-site entity.
pub const MULTI_SITE_TAG: &str = "duractor.multi-site";
const ORIGIN: &str = "duractor.origin";
const SEEN: &str = "duractor.seen.";

/// A cluster as a writer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Replica {
    /// The site's name.
    pub site: String,
    /// A number that no other cluster has.
    pub id: u64,
}

/// The number of an entity's events from each [writer](EventOrigin::writer).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionVector(BTreeMap<u64, u64>);

impl VersionVector {
    /// Returns the number of events from a writer.
    #[must_use]
    pub fn get(&self, writer: u64) -> u64 {
        self.0.get(&writer).copied().unwrap_or(0)
    }

    /// Returns whether this vector counts every event that `other` does.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|(writer, count)| self.get(*writer) >= *count)
    }
}

/// What an event's metadata says about its writing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The writer.
    pub replica: Replica,
    time: Timestamp,
    vector: VersionVector,
}

impl Stamp {
    /// Returns an event's stamp, if it has a valid one.
    #[must_use]
    pub fn of(event: &NewEvent) -> Option<Self> {
        Self::read(&event.metadata)
    }

    fn read(metadata: &BTreeMap<String, String>) -> Option<Self> {
        let id = |text| u64::from_str_radix(text, 16).ok();
        let mut words = metadata.get(ORIGIN)?.rsplitn(3, ' ');
        let time = Timestamp(words.next()?.parse().ok()?);
        let replica = Replica { id: id(words.next()?)?, site: words.next()?.to_owned() };
        let seen = metadata.iter().filter_map(|(key, n)| Some((key.strip_prefix(SEEN)?, n)));
        let vector = seen.map(|(writer, count)| Some((id(writer)?, count.parse().ok()?)));
        Some(Self { replica, time, vector: VersionVector(vector.collect::<Option<_>>()?) })
    }

    /// Tags an event and sets its stamp. A caller may have passed on another event's metadata.
    pub(crate) fn write(stamp: Option<&Self>, event: &mut NewEvent) {
        event.tags.push(MULTI_SITE_TAG.to_owned());
        event.metadata.retain(|key, _| key != ORIGIN && !key.starts_with(SEEN));
        let Some(Self { replica: Replica { site, id }, time, vector }) = stamp else { return };
        event.metadata.insert(ORIGIN.to_owned(), format!("{site} {id:x} {}", time.0));
        let seen = vector.0.iter().map(|(id, count)| (format!("{SEEN}{id:x}"), count.to_string()));
        event.metadata.extend(seen);
    }

    /// Returns the event's place in an order that all sites agree on.
    pub(crate) fn rank(&self) -> (Timestamp, u64) {
        (self.time, self.replica.id)
    }
}

/// The events that an entity has applied. Stored, so the field order must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    vector: VersionVector,
    /// The highest [rank](Stamp::rank).
    latest: (Timestamp, u64),
}

impl Clock {
    /// Returns the stamp of an event that follows all of these.
    #[must_use]
    pub fn next(&self, replica: Replica, now: Timestamp) -> Stamp {
        let mut vector = self.vector.clone();
        vector.0.insert(replica.id, vector.get(replica.id).saturating_add(1));
        Stamp { replica, time: now.max(Timestamp(self.latest.0.0.saturating_add(1))), vector }
    }

    /// Returns whether an event has been applied.
    #[must_use]
    pub fn has(&self, stamp: &Stamp) -> bool {
        self.vector.includes(&stamp.vector)
    }

    /// Returns whether every event that an event's writer had seen has been applied.
    #[must_use]
    pub fn has_causes(&self, Stamp { replica, vector, .. }: &Stamp) -> bool {
        let causes = |id: u64, count: u64| count.saturating_sub(u64::from(id == replica.id));
        vector.0.iter().all(|(id, count)| self.vector.get(*id) >= causes(*id, *count))
    }

    /// Returns whether an event is the last write.
    pub(crate) fn is_before(&self, stamp: &Stamp) -> bool {
        self.latest < stamp.rank()
    }

    /// Records an event.
    pub fn advance(&mut self, stamp: Stamp) -> EventOrigin {
        let is_concurrent = !stamp.vector.includes(&self.vector);
        for (id, count) in &stamp.vector.0 {
            self.vector.0.insert(*id, self.vector.get(*id).max(*count));
        }
        self.latest = self.latest.max(stamp.rank());
        EventOrigin { stamp, is_concurrent }
    }
}

/// Where and when an event of a multi-site entity was written. See
/// [`EventSourced::apply_from`](crate::EventSourced::apply_from).
///
/// Events that all have the default origin behave as if one site had written them in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventOrigin {
    pub(crate) stamp: Stamp,
    is_concurrent: bool,
}

impl EventOrigin {
    /// Returns the origin in the metadata of a stored event, as a query or a projection receives it.
    /// [`is_concurrent`](Self::is_concurrent) is then `false`; compare the versions instead.
    #[must_use]
    pub fn of(metadata: &Metadata) -> Option<Self> {
        Some(Self { stamp: Stamp::read(metadata.entries())?, is_concurrent: false })
    }

    /// Returns the name of the site that wrote the event.
    #[must_use]
    pub fn site(&self) -> &str {
        &self.stamp.replica.site
    }

    /// Returns the id of the cluster that wrote the event. A site that is rebuilt gets a new one.
    #[must_use]
    pub fn writer(&self) -> u64 {
        self.stamp.replica.id
    }

    /// Returns the time by that site's clock, raised above that of every event that it had seen.
    #[must_use]
    pub fn time(&self) -> Timestamp {
        self.stamp.time
    }

    /// Returns the events that the writer had seen, including this one.
    #[must_use]
    pub fn version(&self) -> &VersionVector {
        &self.stamp.vector
    }

    /// Returns whether the state has an event that the writer had not seen. Of two concurrent
    /// events, this is true for the one that is applied second, so it differs between sites.
    #[must_use]
    pub fn is_concurrent(&self) -> bool {
        self.is_concurrent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let replica = |site: &str, id| Replica { site: site.into(), id };
        let mut clock = Clock::default();
        clock.advance(clock.next(replica("", 0), Timestamp(9)));
        let stamp = clock.next(replica("east", 0xab), Timestamp(5));
        let mut event = NewEvent::new("added", 1, "");
        event.metadata.insert("duractor.seen.ff".into(), "3".into());
        Stamp::write(Some(&stamp), &mut event);
        let stored: Vec<_> = event.metadata.iter().map(|(k, v)| format!("{k}={v}")).collect();
        assert_eq!(
            stored,
            ["duractor.origin=east ab 10", "duractor.seen.0=1", "duractor.seen.ab=1"]
        );
        assert_eq!(Stamp::of(&event), Some(stamp));
        assert_eq!(postcard::to_stdvec(&clock).unwrap(), [1, 0, 1, 9, 0]);
    }
}
