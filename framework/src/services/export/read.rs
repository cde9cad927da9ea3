//! Reading the entities of an export on their shard's owner.

use std::sync::Arc;

use duractor_journal::{EntityId, Head, ReplayRange, Seq, ShardId, Tenant, Timestamp, follow};
use duractor_snapshot::{Criteria, Snapshot};
use futures_util::{FutureExt, StreamExt, stream};

use super::{
    in_doubt::InDoubt,
    wire::{Filter, Item, Mark, Piece, malformed},
};
use crate::{
    codec::{event::Event, read_state},
    entity::{
        error::AskError,
        event_sourced::EventSourced,
        state_machine::image,
        system_state::is_reserved,
        txn_coordinator::{Coordinator, Decided, Decisions, Prepared},
    },
    runtime::{actor::detached, node_context::NodeContext},
    services::{inspect::newest_snapshot, query::listing::next_entities},
};

/// The bytes after which a scan ends, and those after which it leaves an entity's rest to a read.
const SCAN_BYTES: usize = 2 << 20;
const FIRST_PIECE_BYTES: usize = 64 << 10;
/// The number of entities that are read concurrently.
const CONCURRENCY: usize = 8;

/// The range of all sequence numbers.
pub(super) const WHOLE: (Seq, Seq) = (Seq(1), Seq::MAX);

impl Filter {
    /// Returns the conditions on entities.
    pub(super) fn entities(&self, tenant: Option<&Tenant>) -> follow::Filter {
        let mut filter = follow::Filter::default();
        (filter.kinds, filter.key) = (self.kinds.clone(), self.key.clone());
        filter.tenant = tenant.map(Into::into).unwrap_or_default();
        filter
    }

    fn has_time(&self, at: Timestamp) -> bool {
        self.since.is_none_or(|since| since <= at) && self.until.is_none_or(|until| at < until)
    }
}

/// Reads the first piece of each of the next entities. Also returns the entity after which to
/// continue, unless the shard has no more.
pub(super) async fn scan(
    shared: &Arc<NodeContext>,
    shard: ShardId,
    (filter, cut): (&Filter, &[Mark]),
    tenant: Option<Tenant>,
    after: Option<EntityId>,
) -> Result<(Vec<Piece>, Option<EntityId>), AskError> {
    let wanted = filter.entities(tenant.as_ref());
    let (listed, last) = next_entities(&*shared.journal, (shard, after.as_ref()), &wanted).await?;
    let mut reads = Vec::new();
    for entity in listed {
        reads.push(piece(shared, (filter, cut), entity, WHOLE, FIRST_PIECE_BYTES).boxed());
    }
    let mut reads = stream::iter(reads).buffered(CONCURRENCY).boxed();
    let mut pieces = Vec::new();
    let mut bytes = 0;
    while let Some(piece) = reads.next().await {
        let piece = piece?;
        let entity = piece.entity.clone();
        bytes += piece.items.iter().map(Item::size).sum::<usize>();
        pieces.push(piece);
        if bytes >= SCAN_BYTES {
            return Ok((pieces, Some(entity)));
        }
    }
    Ok((pieces, last))
}

/// Reads about `max_bytes` from the start of a range. A snapshot stands in for deleted events.
///
/// The rest of the range ends at the cut or, if that is empty, at the entity's current head. So an
/// export of a busy entity ends, and has all events of each command or none.
pub(super) async fn piece(
    shared: &Arc<NodeContext>,
    (filter, cut): (&Filter, &[Mark]),
    entity: EntityId,
    (mut from, to): (Seq, Seq),
    max_bytes: usize,
) -> Result<Piece, AskError> {
    let journal = &*shared.journal;
    let mut items = Vec::new();
    let head = journal.head(&entity).await.map_err(AskError::journal)?;
    if head == Head::ERASED {
        return Ok(Piece { entity, items, rest: None });
    }
    let mut marks = cut.to_vec();
    let map = shared.map.get();
    map.inherit(&mut marks);
    let shard = map.of(&entity);
    let mark = marks.get(usize::from(shard.0)).copied();
    let overtaken = |entity: &EntityId| {
        let reason = format!(
            "a snapshot has replaced events of {entity} since the export began, probably after a \
             failover; repeat the export"
        );
        AskError::unavailable(shard, reason)
    };
    let (mut to, mut covered, mut in_doubt) = (to.min(head.last_seq), Seq::ZERO, None);
    if from <= head.deleted_to {
        let snapshot = covering_snapshot(shared, &entity, head.deleted_to).await?;
        // A time in the future is that of an earlier clock step or import.
        let taken = snapshot.timestamp;
        if mark.is_some_and(|mark| mark.at < taken && taken <= shared.env.clock.now()) {
            return Err(overtaken(&entity));
        }
        (from, covered) = (head.deleted_to.next(), snapshot.seq);
        to = to.max(covered);
        in_doubt = InDoubt::in_snapshot(&snapshot);
        let item = Item::of_snapshot(snapshot, head.deleted_to);
        items.extend(filter.has_time(item.at).then_some(item));
    }
    if from <= to {
        let mut bytes = items.iter().map(Item::size).sum::<usize>();
        let mut chunks = journal.replay(&entity, ReplayRange { to, ..ReplayRange::from(from) });
        'read: while let Some(chunk) = chunks.next().await {
            for record in chunk.map_err(AskError::journal)? {
                // If events have just been deleted, the next read finds their snapshot. A
                // piece does not end within a preparation, of which the next would not know.
                if record.seq != from || (bytes >= max_bytes && in_doubt.is_none()) {
                    break 'read;
                }
                if mark.is_some_and(|mark| record.position > mark.position) {
                    if record.seq <= covered {
                        return Err(overtaken(&entity));
                    }
                    to = Seq(from.0 - 1);
                    break 'read;
                }
                from = from.next();
                InDoubt::follow(&mut in_doubt, &record.event);
                let item = Item::of_record(record);
                bytes += item.size();
                items.extend(filter.has_time(item.at).then_some(item));
            }
        }
    }
    if let Some(in_doubt) = in_doubt.filter(|_| mark.is_some() && from > to) {
        let commit = in_doubt.commit(shared, (&entity, from), cut).await?;
        items.extend(commit.into_iter().filter(|item| filter.has_time(item.at)));
    }
    Ok(Piece { entity, items, rest: (from <= to).then_some((from, to)) })
}

/// Prefers the snapshot at the deletion point, which needs no event to be imported with it.
async fn covering_snapshot(
    shared: &NodeContext,
    entity: &EntityId,
    deleted_to: Seq,
) -> Result<Snapshot, AskError> {
    let kind = shared.registry(entity.kind());
    let is_usable =
        |it: &Snapshot| kind.as_ref().is_none_or(|kind| detached::check(kind, it).is_ok());
    let exact = shared.snapshots.load(entity, Criteria::at(deleted_to)).await.ok().flatten();
    if let Some(exact) = exact.filter(is_usable) {
        return Ok(exact);
    }
    newest_snapshot(shared, entity, deleted_to).await.ok_or_else(|| AskError::Unavailable {
        shard: shared.map.of(entity),
        reason: format!(
            "the events of {entity} up to {deleted_to} are deleted, and no snapshot that covers \
             them can be read"
        ),
    })
}

/// Returns whether a coordinator had committed a preparation at the cut.
pub(super) async fn was_committed(
    shared: &Arc<NodeContext>,
    coordinator: EntityId,
    prepared: &Prepared,
    cut: &[Mark],
) -> Result<bool, AskError> {
    let (filter, mut state, mut rest) = (Filter::default(), Decisions::default(), Some(WHOLE));
    while let Some(range) = rest {
        let read = piece(shared, (&filter, cut), coordinator.clone(), range, usize::MAX).await?;
        for Item { event, version, bytes, .. } in read.items {
            match event {
                None => {
                    let parts = image::split(image::generation(&bytes).1).map_err(malformed)?;
                    state = read_state(parts.state).map_err(malformed)?.0;
                }
                Some(event) if is_reserved(&event.name) => {}
                Some(event) => {
                    for event in Decided::decode(&event.name, version, &bytes).map_err(malformed)? {
                        Coordinator::apply(&mut state, &event);
                    }
                }
            }
        }
        rest = read.rest;
    }
    Ok(state.commits().any(|it| it == prepared))
}
