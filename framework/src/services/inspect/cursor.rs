//! The position of a scan of all entities.

use std::{fmt, str::FromStr};

use duractor_journal::{EntityId, ShardId, ShardMap, Tenant};
use serde::{Deserialize, Serialize};

/// The longest text that is parsed. An entity id has less than half of it.
const MAX_TEXT_BYTES: usize = 1024;

/// The position of a scan. The default is its start. It converts to and from text, and is valid on
/// every node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub(crate) shard: ShardId,
    /// The last entity visited.
    pub(crate) entity: Option<EntityId>,
    /// The first of that entity's items that has not been returned, if any.
    pub(crate) item: Option<u64>,
}

/// The error for text that is not a [`Cursor`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a position that an earlier page returned")]
#[non_exhaustive]
pub struct InvalidCursor;

impl Cursor {
    /// Returns the position after an entity, in a scan of [states](super::Inspector::states).
    #[must_use]
    pub fn after(entity: EntityId) -> Self {
        Self { entity: Some(entity), ..Self::default() }
    }

    /// Returns whether the position's text has the key of an entity outside a tenant.
    #[must_use]
    pub fn reveals_others(&self, tenant: &Tenant) -> bool {
        self.entity.as_ref().is_some_and(|entity| !tenant.owns(entity))
    }

    /// Returns the start of the shard after this one, if there is one.
    pub(crate) fn after_shard(shard: ShardId, map: &ShardMap) -> Option<Self> {
        Some(Self { shard: map.next(shard)?, ..Self::default() })
    }

    fn parse(text: &str) -> Option<Self> {
        if text.len() > MAX_TEXT_BYTES {
            return None;
        }
        let (numbers, entity) = match text.split_once('/') {
            None => (text, None),
            Some((numbers, entity)) => (numbers, Some(entity.parse().ok()?)),
        };
        let (shard, item) = match numbers.split_once('.') {
            None => (numbers, None),
            Some((shard, item)) => (shard, Some(item.parse().ok()?)),
        };
        Some(Self { shard: ShardId(shard.parse().ok()?), entity, item })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.shard.0)?;
        self.item.iter().try_for_each(|item| write!(f, ".{item}"))?;
        self.entity.iter().try_for_each(|entity| write!(f, "/{entity}"))
    }
}

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        Self::parse(text).ok_or(InvalidCursor)
    }
}
