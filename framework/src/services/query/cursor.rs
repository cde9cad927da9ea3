//! The position of an event query in all shards.
//!
//! Its text is `start`, `now`, or hexadecimal numbers: `LINEAGE-MARK-MARK-...-CHECKSUM`, with one
//! `POSITION` or `POSITION.PART` per shard. Applications store it, so it must stay readable.

use std::{
    fmt::{self, Write},
    str::FromStr,
};

use duractor_journal::Position;
use serde::{Deserialize, Serialize};

use super::error::QueryError;

/// The longest text that is parsed. A cursor for the most shards has about half of it.
const MAX_TEXT_BYTES: usize = 64 << 10;

/// How far a stream of [`Events`](crate::query::Events) has come. Any node or client of the same cluster
/// can resume from it.
///
/// `Display`, `FromStr` and serde all use one string, which is safe in a URL. The default is the
/// beginning of any cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EventCursor(pub(super) Place);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Place {
    #[default]
    Start,
    /// The end of each shard, once that is looked up.
    Now,
    At {
        lineage: u64,
        marks: Vec<Mark>,
    },
}

/// The progress in one shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) position: Position,
    /// Set if `position` itself is incomplete: the number of changes that its record has yielded
    /// or, among [stored states](super::states), the hash of the last entity.
    pub(super) part: Option<u64>,
}

impl Mark {
    pub(super) fn after(position: Position) -> Self {
        Self { position, part: None }
    }

    /// Returns the position after which to read.
    pub(super) fn complete(self) -> Position {
        Position::from_u64(self.position.to_u64().saturating_sub(self.part.is_some().into()))
    }
}

impl EventCursor {
    /// Returns whether this cursor is at or after `other` in every shard.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let (Place::At { lineage, marks }, Place::At { lineage: of_other, marks: ends }) =
            (&self.0, &other.0)
        else {
            return false;
        };
        lineage == of_other
            && marks.len() >= ends.len()
            && marks.iter().zip(ends).all(|(it, end)| it.complete() >= end.complete())
    }

    /// Returns the number of the cursor's [lineage](crate::cluster::Lineage), or `None` if its stream had
    /// not started.
    #[must_use]
    pub fn lineage(&self) -> Option<u64> {
        match self.0 {
            Place::At { lineage, .. } => Some(lineage),
            Place::Start | Place::Now => None,
        }
    }
}

impl fmt::Display for EventCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (lineage, marks) = match &self.0 {
            Place::Start => return f.write_str("start"),
            Place::Now => return f.write_str("now"),
            Place::At { lineage, marks } => (lineage, marks),
        };
        let mut text = format!("{lineage:x}");
        for Mark { position, part } in marks {
            write!(text, "-{:x}", position.to_u64())?;
            part.map_or(Ok(()), |part| write!(text, ".{part:x}"))?;
        }
        write!(f, "{text}-{}", checksum(&text))
    }
}

fn checksum(text: &str) -> String {
    format!("{:08x}", crc32c::crc32c(text.as_bytes()))
}

impl FromStr for EventCursor {
    type Err = QueryError;

    fn from_str(text: &str) -> Result<Self, QueryError> {
        match text.trim() {
            "start" => Ok(Self(Place::Start)),
            "now" => Ok(Self(Place::Now)),
            text if text.len() > MAX_TEXT_BYTES => Err(QueryError::InvalidCursor),
            text => parse(text).map(Self).ok_or(QueryError::InvalidCursor),
        }
    }
}

fn parse(text: &str) -> Option<Place> {
    let (text, _) = text.rsplit_once('-').filter(|(text, sum)| checksum(text) == *sum)?;
    let (lineage, marks) = text.split_once('-')?;
    let number = |text: &str| u64::from_str_radix(text, 16).ok();
    let mark = |text: &str| {
        let (position, part) = match text.split_once('.') {
            Some((position, part)) => (position, Some(number(part)?)),
            None => (text, None),
        };
        Some(Mark { position: Position::from_u64(number(position)?), part })
    };
    let marks = marks.split('-').map(mark).collect::<Option<_>>()?;
    Some(Place::At { lineage: number(lineage)?, marks })
}

impl TryFrom<String> for EventCursor {
    type Error = QueryError;

    fn try_from(text: String) -> Result<Self, QueryError> {
        text.parse()
    }
}

impl From<EventCursor> for String {
    fn from(cursor: EventCursor) -> Self {
        cursor.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applications store this text. Never change the expected value.
    #[test]
    fn text_is_stable_and_any_damage_is_detected() {
        let partial = Mark { position: Position::new(3, 1), part: Some(2) };
        let cursor = EventCursor(Place::At { lineage: 26, marks: vec![Mark::default(), partial] });
        let text = "1a-0-30001.2-feec157f";
        assert_eq!(cursor.to_string(), text);
        assert_eq!(text.parse::<EventCursor>().unwrap(), cursor);
        for at in 0..text.len() {
            assert!(text[..at].parse::<EventCursor>().is_err());
            assert!(format!("{}{}", &text[..at], &text[at + 1..]).parse::<EventCursor>().is_err());
        }
    }
}
