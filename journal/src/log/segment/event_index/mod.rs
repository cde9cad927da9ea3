//! The event index, which finds a shard's batches by [label](crate::log::format::label) or time.
//!
//! Each file numbers a shard's batches from 0 in commit order, and divides them into *blocks* of
//! consecutive batches. A block has a *posting* for each label and for the timestamp of each of its
//! batches. A query examines one block at a time, so it needs little memory and its results are in
//! commit order.
//!
//! | Module | Contents |
//! |---|---|
//! | `live` | the index of an unsealed segment, in memory |
//! | `stored` | the encoding of the index of a sealed file |
//! | `writer` | building that index with bounded memory |

pub(crate) mod live;
pub(crate) mod stored;
pub(crate) mod writer;

use std::ops::RangeInclusive;

use crate::{error::JournalError, log::format::label::Label};

/// The key of timestamp 0. Smaller keys are labels.
const FIRST_TIME_KEY: u64 = 1 << 32;

/// The key of one label, or a range of the keys of timestamps.
pub(crate) type Keys = RangeInclusive<u64>;

pub(crate) fn label_keys(label: Label) -> Keys {
    u64::from(label.0)..=u64::from(label.0)
}

pub(crate) fn time_key(timestamp: u64) -> u64 {
    timestamp.saturating_add(FIRST_TIME_KEY)
}

/// A batch that a query found, and an upper bound on the number of its matching events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Hit {
    pub batch: u64,
    pub events: u32,
}

/// The postings of one block.
pub(crate) trait Postings {
    /// Appends the postings that have these keys to `out`, in any order.
    fn find(&self, keys: &Keys, out: &mut Vec<Hit>) -> Result<(), JournalError>;

    /// Returns the number of events in those postings.
    fn count(&self, keys: &Keys) -> Result<u64, JournalError>;

    /// Returns the number of events in the block.
    fn events(&self) -> u64;

    /// Returns a range that contains the keys of all of the block's timestamps.
    fn times(&self) -> Keys;
}
