//! The simulated operations on events and entities.

use std::{
    ops::{
        Bound::{Excluded, Unbounded},
        RangeInclusive,
    },
    time::Duration,
};

use duractor_journal::{EntityId, Head, Position, Seq, ShardId, follow::Filter};
use tokio::time::Instant;

use super::{
    server::Connection,
    tables::{Deletion, Entity, Tables, rows_of},
};
use crate::{
    database::{
        Caller, Commit, DataKeyId, EventRow, Events, IndexedRequests, Listed, Reply, Rows, Seen,
        Span, Use,
    },
    row::{digest, end_of},
};

/// How long deleted events remain stored.
const RETENTION: Duration = Duration::from_secs(600);

impl Tables {
    /// Applies a commit, and returns whether its lease and index were as expected.
    fn commit(&mut self, session: i64, commit: Commit) -> bool {
        let shard = commit.shard;
        let row = self.shard_mut(shard);
        let expected = (Some(session), commit.term, commit.index_before);
        if !row.is_leased() || (row.session, row.term, row.progress.index) != expected {
            return false;
        }
        row.progress = commit.after;
        row.epoch = commit.epoch;
        let position = end_of(commit.after.index);
        commit.events.into_iter().for_each(|event| self.insert_event(shard, event));
        for (id, deleted_to) in commit.changed {
            let new = Entity { id: Some(id.clone()), ..Entity::default() };
            let entity = self.entities.entry((commit.root, digest(&id))).or_insert(new);
            if deleted_to > Seq::ZERO {
                entity.deleted_to = deleted_to;
                entity.deleted_position = position;
                let due_at = Some(Instant::now() + RETENTION);
                self.hide((id, deleted_to), Deletion { shard, position, due_at });
            }
        }
        for digest in commit.erased {
            let old = self.entities.insert((commit.root, digest.to_vec()), Entity::default());
            if let Some(id) = old.and_then(|it| it.id) {
                self.hide((id, Seq::MAX), Deletion { shard, position, due_at: None });
            }
        }
        true
    }

    fn hide(&mut self, up_to: (EntityId, Seq), deletion: Deletion) {
        self.shard_mut(deletion.shard).last_deletion = deletion.position;
        self.deletions.insert(up_to, deletion);
    }

    fn is_hidden(&self, entity: &EntityId, seq: Seq) -> bool {
        rows_of(&self.deletions, entity, seq).next().is_some()
    }

    fn head(&self, root: ShardId, id: &EntityId) -> Head {
        let entity = self.entities.get(&(root, digest(id)));
        let deleted_to =
            entity.map_or(Seq::ZERO, |it| if it.id.is_some() { it.deleted_to } else { Seq::MAX });
        let last = rows_of(&self.streams, id, Seq::ZERO).next_back();
        Head { last_seq: last.map_or(deleted_to, |(seq, _)| seq.max(deleted_to)), deleted_to }
    }

    fn events_after(&self, shard: ShardId, after: Position) -> impl Iterator<Item = &EventRow> {
        let later = self.events.range((Excluded((shard, after)), Unbounded));
        later.take_while(move |((of, _), _)| *of == shard).map(|(_, event)| event)
    }
}

/// Copies events until the budget is spent, but at least one.
fn within<'a>(mut budget: i64, events: impl Iterator<Item = &'a EventRow>) -> Vec<EventRow> {
    let mut taken = Vec::new();
    for event in events {
        taken.push(event.clone());
        budget -= event.size();
        if budget <= 0 {
            break;
        }
    }
    taken
}

impl Events for Connection {
    fn commit(
        &self,
        caller: Caller,
        key: DataKeyId,
        commits: Vec<Commit>,
    ) -> Reply<'_, Vec<ShardId>> {
        self.write_as(Use::Commit, caller, move |tables| {
            tables.use_key(key)?;
            let apply = |commit: Commit| {
                let shard = commit.shard;
                tables.commit(caller.session, commit).then_some(shard)
            };
            Ok(commits.into_iter().filter_map(apply).collect())
        })
    }

    fn compact(&self, urgent: Vec<EntityId>) -> Reply<'_, bool> {
        self.write(Use::Read, move |tables, _| {
            let mut due = tables.deletions.clone();
            due.retain(|(id, _), it| it.due_at <= Some(Instant::now()) || urgent.contains(id));
            for ((id, to), Deletion { shard, position, .. }) in due {
                let compacted = &mut tables.shard_mut(shard).compacted;
                *compacted = position.max(*compacted);
                let stream = rows_of(&tables.streams, &id, Seq::ZERO).take_while(|it| it.0 <= to);
                for (seq, key) in stream.map(|(seq, key)| (seq, *key)).collect::<Vec<_>>() {
                    tables.streams.remove(&(id.clone(), seq));
                    tables.requests.remove(&(id.clone(), seq));
                    tables.events.remove(&key);
                }
                tables.deletions.retain(|(of, seq), _| *of != id || *seq > to);
            }
            false
        })
    }

    fn end(&self, shard: ShardId) -> Reply<'_, u64> {
        self.read(Use::Read, move |tables, _| tables.shard(shard).progress.index)
    }

    fn heads(&self, purpose: Use, of: Vec<(Rows, EntityId)>) -> Reply<'_, Vec<Seen<Head>>> {
        self.read(purpose, |tables, _| {
            let head = |(Rows { shard, label }, id)| {
                (tables.head(label, &id), tables.shard(shard).progress.index)
            };
            of.into_iter().map(head).collect()
        })
    }

    fn events(&self, of: EntityId, after: Seq, to: Seq, budget: i64) -> Reply<'_, Vec<EventRow>> {
        self.read(Use::Read, move |tables, _| {
            let stream = rows_of(&tables.streams, &of, after.next()).take_while(|it| it.0 <= to);
            within(budget, stream.map(|(_, key)| &tables.events[key]))
        })
    }

    fn find_requests(&self, of: EntityId, fingerprints: Vec<u64>) -> Reply<'_, IndexedRequests> {
        self.read(Use::Read, move |tables, _| {
            let rows = || rows_of(&tables.requests, &of, Seq::ZERO);
            let covered = rows().next().zip(rows().next_back()).map(|(a, b)| (a.0, b.0));
            let found = rows().filter(|(_, hash)| fingerprints.contains(hash));
            IndexedRequests { covered, found: found.map(|(seq, _)| seq).collect() }
        })
    }

    fn index_requests(&self, of: EntityId, requests: Vec<(Seq, u64)>) -> Reply<'_, ()> {
        self.write(Use::Read, move |tables, _| {
            let rows = requests.into_iter().map(|(seq, hash)| ((of.clone(), seq), hash));
            tables.requests.extend(rows.filter(|(key, _)| tables.streams.contains_key(key)));
        })
    }

    fn page<'a>(
        &'a self,
        Rows { shard, label }: Rows,
        (after, through): Span,
        _: &'a Filter,
        with_deleted: bool,
        budget: i64,
    ) -> Reply<'a, Seen<Vec<EventRow>>> {
        let hiding = if with_deleted { Seq::MAX } else { Seq::ZERO };
        self.read(Use::Read, move |tables, _| {
            let events = tables.events_after(label, after).take_while(|it| it.position <= through);
            let events = events.filter(|it| !tables.is_hidden(&it.entity, it.seq.max(hiding)));
            (within(budget, events), tables.shard(shard).last_deletion.index())
        })
    }

    fn next_event(
        &self,
        Rows { shard, label }: Rows,
        after: Position,
    ) -> Reply<'_, Seen<Option<Position>>> {
        self.read(Use::Read, move |tables, _| {
            let next = tables.events_after(label, after).next();
            (next.map(|it| it.position), tables.shard(shard).last_deletion.index())
        })
    }

    fn deletions(
        &self,
        Rows { shard, label }: Rows,
        (after, through): Span,
    ) -> Reply<'_, Seen<Listed>> {
        self.read(Use::Read, move |tables, _| {
            let mut found: Vec<_> = tables.deletions.iter().collect();
            found.retain(|((id, _), it)| {
                let is_in_span = it.shard == label && after < it.position && it.position <= through;
                is_in_span && !tables.is_hidden(id, Seq::MAX)
            });
            found.sort_by_key(|(_, it)| it.position);
            let found = found.into_iter().map(|(up_to, _)| up_to.clone());
            (found.collect(), tables.shard(shard).last_deletion.index())
        })
    }

    fn is_compacted(&self, Rows { shard, label }: Rows, after: Position) -> Reply<'_, Seen<bool>> {
        self.read(Use::Read, move |tables, _| {
            let is_skip = |(last, it): (&(EntityId, Seq), &Deletion)| {
                let is_later = it.shard == label && it.position > after;
                is_later && last.1 != Seq::MAX && !tables.streams.contains_key(last)
            };
            let is_compacted =
                tables.shard(label).compacted > after || tables.deletions.iter().any(is_skip);
            (is_compacted, tables.shard(shard).last_deletion.index())
        })
    }

    fn entities(
        &self,
        (Rows { shard, label }, hashes): (Rows, Vec<RangeInclusive<u64>>),
        deleted_since: Option<Position>,
        after: Option<EntityId>,
        max: usize,
    ) -> Reply<'_, Seen<Listed>> {
        let after = (label, after.as_ref().map(digest).unwrap_or_default());
        self.read(Use::Read, move |tables, _| {
            let later = tables.entities.range((Excluded(after), Unbounded));
            let listed = later.take_while(|((of, _), _)| *of == label).filter_map(|(_, it)| {
                let id = it.id.clone().filter(|_| Some(it.deleted_position) > deleted_since)?;
                hashes
                    .iter()
                    .any(|range| range.contains(&id.hash64()))
                    .then_some((id, it.deleted_to))
            });
            (listed.take(max).collect(), tables.shard(shard).progress.index)
        })
    }
}
