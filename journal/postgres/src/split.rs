//! Splitting a shard, learning of splits, and finding a shard's rows.
//!
//! A split moves no rows. An event or a deletion is stored under the shard that wrote it, so a
//! shard reads its early positions from its ancestors' rows, and skips the entities of other
//! shards. The table of entities keeps each under its initial shard, the root.
//!
//! A node learns of a split before it learns of the parent's index that the split took. A read that
//! has seen that index therefore ends with the new map, and is repeated under it.

use duractor_journal::{
    EntityId, Journal, JournalError, Position, ShardId, ShardMap, Term,
    erasure::{prepare_split, register_of},
};

use crate::{
    database::{Failure, NewShard, Rows, SplitRow},
    session::Session,
};

/// Returns the rows that have a shard's next positions after `after`, and the last one in them.
pub(crate) fn rows_after(map: &ShardMap, shard: ShardId, after: Position) -> (Rows, Position) {
    let mut label = shard;
    let mut last = Position::MAX;
    while let Some(split) = map.origin(label).filter(|split| after < split.position()) {
        if planted!(InheritedEventsMissed) {
            break;
        }
        label = split.parent;
        last = split.position();
    }
    (Rows { shard, label }, last)
}

/// Returns the rows that have a shard's entities.
pub(crate) fn entity_rows(map: &ShardMap, shard: ShardId) -> Rows {
    Rows { shard, label: map.root(shard) }
}

/// Repeats a read until the map was the same before and after it.
pub(crate) async fn under_map<T, F: Future<Output = Result<T, Failure>>>(
    session: &Session,
    read: impl Fn(ShardMap) -> F,
) -> Result<T, Failure> {
    loop {
        let map = session.map.get();
        let count = map.count();
        let result = read(map).await?;
        if session.map.count() == count {
            return Ok(result);
        }
    }
}

/// Extends the map to `count` shards, whose splits must be replicated.
pub(crate) async fn learn(session: &Session, count: usize) -> Result<(), Failure> {
    if count <= session.map.count().into() {
        return Ok(());
    }
    let mut rows = session.database.splits().await?.into_iter();
    let invalid = |what| Failure::Invalid(format!("the table of splits is invalid: {what}"));
    let mut map = ShardMap::new(session.map.initial());
    while usize::from(map.count()) < count {
        let row = rows.next().ok_or_else(Failure::other_timeline)?;
        map = extended(map, row).map_err(invalid)?;
    }
    session.grow(&map);
    Ok(())
}

fn extended(map: ShardMap, row: SplitRow) -> Result<ShardMap, String> {
    let blank = map.split(row.parent, []).map_err(|error| error.to_string())?;
    let mut split = blank.splits()[map.splits().len()].clone();
    split.term = row.term;
    split.index = row.index;
    split.pinned = row.pinned;
    map.with(split).map_err(|error| error.to_string())
}

/// Does everything that precedes the commit of a split.
pub(crate) async fn prepare(
    (session, journal): (&Session, &dyn Journal),
    (parent, epoch): (ShardId, Term),
    pinned: Vec<EntityId>,
) -> Result<NewShard, JournalError> {
    let rejected = |reason| JournalError::Membership { shard: parent, reason };
    session.held(parent)?;
    let before = session.map.get();
    let pinned: Vec<_> = pinned.into_iter().chain([register_of(parent, &before)]).collect();
    let hashes = pinned.iter().map(EntityId::hash64).collect();
    let map = before.split(parent, pinned).map_err(|error| rejected(error.to_string()))?;
    prepare_split(journal, (parent, &map), (epoch, session.env.clock.now())).await?;
    let shard = ShardId(before.count());
    let registered = journal.head(&register_of(shard, &map)).await?.last_seq;
    Ok(NewShard { shard, registered, parent, epoch, pinned: hashes })
}
