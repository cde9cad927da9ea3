//! Consistency tokens, with which a reader waits until a projection has applied a write.

use std::{fmt, str::FromStr, sync::Arc, time::Duration};

use duractor_journal::{EntityId, Position, ShardId, ShardMap, SharedShardMap};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    error::ProjectionError,
    owner,
    parked::{digest, fingerprint},
    wire::{Request, Response},
};
use crate::{entity::error::AskError, runtime::node_context::NodeContext};

/// The most writes that the text of a token may cover.
const MAX_WRITES: usize = 256;
/// The delay before a failed request is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A reference to committed writes. Pass it to [`Projections::wait_for`](super::Projections::wait_for)
/// before reading a read model, in order to read your own writes.
///
/// Its text is short and safe in URLs and HTTP headers, and is valid on every node. The default
/// token covers no write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ConsistencyToken {
    writes: Vec<Write>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Write {
    shard: ShardId,
    /// The fingerprint of the entity.
    entity: u64,
    /// The lineage and a position at or after the write. If that could not be read, a reader waits
    /// for the shard's current end instead.
    at: Option<(u64, Position)>,
}

/// The error for text that is not a [`ConsistencyToken`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the text is not a consistency token, or covers more than {MAX_WRITES} entities")]
#[non_exhaustive]
pub struct InvalidToken;

impl ConsistencyToken {
    /// Returns a token that covers the writes of both.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        for write in other.writes {
            let is_same = |it: &&mut Write| (it.shard, it.entity) == (write.shard, write.entity);
            match self.writes.iter_mut().find(is_same) {
                Some(known) => known.at = known.at.zip(write.at).map(|(a, b)| a.max(b)),
                None => self.writes.push(write),
            }
        }
        self
    }
}

impl fmt::Display for ConsistencyToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("t1")?;
        for Write { shard, entity, at } in &self.writes {
            write!(f, "_{:x}-{entity:x}", shard.0)?;
            if let Some((lineage, position)) = at {
                write!(f, "-{lineage:x}-{:x}", position.to_u64())?;
            }
        }
        Ok(())
    }
}

impl FromStr for ConsistencyToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let write = |text: &str| {
            let numbers = text.split('-').take(5).map(|it| u64::from_str_radix(it, 16).ok());
            let (shard, entity, at) = match numbers.collect::<Option<Vec<_>>>()?[..] {
                [shard, entity] => (shard, entity, None),
                [shard, entity, lineage, at] => {
                    (shard, entity, Some((lineage, Position::from_u64(at))))
                }
                _ => return None,
            };
            Some(Write { shard: ShardId(shard.try_into().ok()?), entity, at })
        };
        let mut parts = text.trim().split('_');
        parts.next().filter(|format| *format == "t1").ok_or(InvalidToken)?;
        let writes: Option<Vec<_>> = parts.take(MAX_WRITES + 1).map(write).collect();
        Ok(Self { writes: writes.filter(|it| it.len() <= MAX_WRITES).ok_or(InvalidToken)? })
    }
}

impl TryFrom<String> for ConsistencyToken {
    type Error = InvalidToken;

    fn try_from(text: String) -> Result<Self, InvalidToken> {
        text.parse()
    }
}

impl From<ConsistencyToken> for String {
    fn from(token: ConsistencyToken) -> Self {
        token.to_string()
    }
}

/// A node or a client, through which the owners of shards are reached.
pub(crate) trait Owners: Send + Sync {
    fn map(&self) -> &SharedShardMap;

    fn ask<'a>(
        &'a self,
        shard: (ShardId, &'a ShardMap),
        request: Request,
    ) -> BoxFuture<'a, Result<Response, AskError>>;

    /// Returns the lineage, if it is known without a request.
    fn lineage(&self) -> Option<u64> {
        None
    }
}

impl Owners for Arc<NodeContext> {
    fn map(&self) -> &SharedShardMap {
        &self.map
    }

    fn ask<'a>(
        &'a self,
        (shard, map): (ShardId, &'a ShardMap),
        request: Request,
    ) -> BoxFuture<'a, Result<Response, AskError>> {
        Box::pin(async move {
            let readers = &self.observed.readers;
            match request {
                Request::End => {
                    let (position, lineage) = owner::end_in(self, (shard, map)).await?;
                    Ok(Response::End { position, lineage })
                }
                Request::Wait { name, position, entity }
                    if readers.versions(&name).iter().any(|reader| reader.is_local) =>
                {
                    self.status.check_open()?;
                    Ok(owner::wait_here(readers, &name, (shard, position), entity).await)
                }
                request => owner::ask(self, (shard, map), request).await,
            }
        })
    }

    fn lineage(&self) -> Option<u64> {
        self.lineage.is_known().then(|| self.current_lineage().number())
    }
}

async fn end(
    owners: &dyn Owners,
    (shard, map): (ShardId, &ShardMap),
) -> Result<(u64, Position), AskError> {
    match owners.ask((shard, map), Request::End).await? {
        Response::End { position, lineage } => Ok((lineage.number(), position)),
        _ => Err(owner::unexpected(shard)),
    }
}

/// Returns a token for everything that an entity has committed. It cannot fail, because the write
/// has succeeded.
pub(crate) async fn token_of(owners: &dyn Owners, entity: &EntityId) -> ConsistencyToken {
    let map = owners.map().get();
    let shard = map.of(entity);
    let end = owners.map().unless_split(shard, &map, end(owners, (shard, &map))).await;
    let at = end.and_then(Result::ok);
    ConsistencyToken { writes: vec![Write { shard, entity: fingerprint(&digest(entity)), at }] }
}

/// Waits until readers of a projection see a token's writes.
pub(crate) async fn wait_for(
    owners: &dyn Owners,
    name: &str,
    token: &ConsistencyToken,
    limit: Duration,
) -> Result<(), ProjectionError> {
    let mut cause = None;
    let all = async {
        for write in &token.writes {
            let mut write = *write;
            loop {
                let map = owners.map().get();
                // A split may have moved the entity. Its events have kept their positions.
                let shard = map.of_hash(write.entity.swap_bytes());
                let polled = poll(owners, name, (shard, &map), &mut write);
                let polled = owners.map().unless_split(shard, &map, polled);
                let Some(polled) = polled.await else { continue };
                match polled {
                    Ok(Response::Behind(error)) => cause = error,
                    Ok(_) => break,
                    Err(ProjectionError::Ask(error)) if is_retryable(&error) => {
                        cause = Some(error.to_string());
                        sleep(RETRY_INTERVAL).await;
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    };
    let waited = timeout(limit, all).await;
    waited.unwrap_or_else(|_| Err(ProjectionError::Timeout { name: name.to_owned(), cause }))
}

fn is_retryable(error: &AskError) -> bool {
    !matches!(error, AskError::ShuttingDown | AskError::NodeFailed { .. })
}

/// Returns [`Response::Reached`] or [`Response::Behind`].
async fn poll(
    owners: &dyn Owners,
    name: &str,
    (shard, map): (ShardId, &ShardMap),
    write: &mut Write,
) -> Result<Response, ProjectionError> {
    let Write { entity, at, .. } = *write;
    if write.shard.0 >= map.count() {
        // The token's node may have learned of a split first. The owner would then reject this map.
        end(owners, (shard, map)).await?;
        return Err(ProjectionError::ForeignToken);
    }
    let (current, (lineage, position)) = match owners.lineage().zip(at) {
        Some(known) => known,
        None => {
            let end = end(owners, (shard, map)).await?;
            (end.0, *write.at.get_or_insert(end))
        }
    };
    if lineage != current {
        return Err(ProjectionError::ForeignToken);
    }
    let name = name.to_owned();
    match owners.ask((shard, map), Request::Wait { name: name.clone(), position, entity }).await? {
        response @ (Response::Reached | Response::Behind(_)) => Ok(response),
        Response::Parked => Err(ProjectionError::Parked { name }),
        Response::Unknown => Err(ProjectionError::Unknown { name, version: None }),
        Response::End { .. } | Response::Backlog(_) => Err(owner::unexpected(shard).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_stable_and_checked() {
        let token: ConsistencyToken = "t1_b-ff-0-10000_2-7".parse().unwrap();
        let at = Some((0, Position::new(1, 0)));
        assert_eq!(token.writes[0], Write { shard: ShardId(11), entity: 255, at });
        let merged = token.merge("t1_b-ff-0-20000_3-1".parse().unwrap());
        assert_eq!(merged.to_string(), "t1_b-ff-0-20000_2-7_3-1");
        let long = format!("t1{}", "_1-1".repeat(MAX_WRITES + 1));
        for text in ["", "t2", "t1_", "t1_1", "t1_1-2-3", "t1_10000-1", "t1_1-x", &long] {
            assert_eq!(text.parse::<ConsistencyToken>(), Err(InvalidToken), "{text}");
        }
    }
}
