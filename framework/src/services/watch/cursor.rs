//! The position of a watch in its entity's stream.
//!
//! Its text is `[LINEAGE-]SEQ[.PART]`, with a hexadecimal lineage. Applications store it, so it
//! must stay readable.

use std::{fmt, str::FromStr};

use duractor_journal::Seq;

use crate::services::query::error::QueryError;

/// How far a [`Watch`](super::Watch) has come. Any node or client of the same cluster can resume
/// from it.
///
/// `Display` and `FromStr` use a short string, which is safe in a URL or an HTTP header. A [`Seq`]
/// converts into a cursor, and its number parses as one. Such a cursor has no
/// [lineage](crate::cluster::Lineage), so it cannot tell whether a restore has replaced the events before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchCursor {
    pub(super) lineage: Option<u64>,
    pub(super) seq: Seq,
    /// How many of the events that the next record upcasts to have been yielded.
    pub(super) part: usize,
}

impl WatchCursor {
    /// Returns the sequence number up to which everything has been yielded.
    #[must_use]
    pub fn seq(self) -> Seq {
        self.seq
    }
}

impl From<Seq> for WatchCursor {
    fn from(seq: Seq) -> Self {
        Self { lineage: None, seq, part: 0 }
    }
}

impl fmt::Display for WatchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(lineage) = self.lineage {
            write!(f, "{lineage:x}-")?;
        }
        match self.part {
            0 => write!(f, "{}", self.seq),
            part => write!(f, "{}.{part}", self.seq),
        }
    }
}

impl FromStr for WatchCursor {
    type Err = QueryError;

    fn from_str(text: &str) -> Result<Self, QueryError> {
        parse(text.trim()).ok_or(QueryError::InvalidCursor)
    }
}

fn parse(text: &str) -> Option<WatchCursor> {
    let (lineage, text) = match text.split_once('-') {
        Some((lineage, text)) => (Some(u64::from_str_radix(lineage, 16).ok()?), text),
        None => (None, text),
    };
    let (seq, part) = text.split_once('.').unwrap_or((text, "0"));
    Some(WatchCursor { lineage, seq: Seq(seq.parse().ok()?), part: part.parse().ok()? })
}
