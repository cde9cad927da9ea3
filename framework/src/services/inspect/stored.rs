//! Reading one entity's events, state and system state from this node's replica.

use std::collections::VecDeque;

use bytes::Bytes;
use duractor_journal::{EntityId, EventRecord, ReplayRange, Seq};
use duractor_snapshot::{Criteria, Snapshot};
use futures_util::StreamExt;

use super::{
    model::{Abandoned, EventRange},
    wire::{EventHeader, Reply, StoredEvents, StoredState},
};
use crate::{
    codec::event::Event,
    entity::{
        error::AskError,
        pending_work::PendingDelivery,
        settings::EntitySettings,
        state_machine::{StateMachine, image},
        system_state::{Reserved, SystemState, is_reserved},
    },
    runtime::{
        actor::detached::{self, Recovered},
        mailbox::EntityRegistry,
        node_context::NodeContext,
    },
    sharding::snapshot_replication::Fetched,
};

/// The most bytes of payloads and metadata in a page of several events.
const PAGE_BYTES: usize = 1 << 20;
/// The size of the largest encoded state that is shown.
const MAX_STATE_BYTES: usize = 8 << 20;

/// Reads one page of events.
pub(super) async fn events(
    shared: &NodeContext,
    entity: &EntityId,
    (range, limit): (EventRange, usize),
    contents: bool,
) -> Result<Reply, AskError> {
    let head = shared.journal.head(entity).await.map_err(AskError::journal)?;
    let max = limit as u64;
    let is_forward = matches!(range, EventRange::From(_));
    let (from, to) = match range {
        EventRange::From(from) => (from, head.last_seq),
        EventRange::Before(before) => {
            let to = head.last_seq.min(Seq(before.0.saturating_sub(1)));
            (Seq(to.0.saturating_sub(max)).next(), to)
        }
    };
    let from = from.max(head.deleted_to.next());
    let mut page = VecDeque::new();
    let mut bytes = 0;
    if from <= to {
        let mut chunks = shared.journal.replay(entity, ReplayRange { from, to, max });
        'read: while let Some(chunk) = chunks.next().await {
            // The events before a damaged one are still shown.
            if chunk.is_err() && is_forward && !page.is_empty() {
                break;
            }
            for record in chunk.map_err(AskError::journal)? {
                let event = split(record, contents);
                bytes += size(&event);
                if is_forward && bytes > PAGE_BYTES && !page.is_empty() {
                    break 'read;
                }
                page.push_back(event);
                while bytes > PAGE_BYTES && page.len() > 1 {
                    bytes -= page.pop_front().as_ref().map_or(0, size);
                }
            }
        }
    }
    let (events, payloads): (Vec<_>, Vec<_>) = page.into_iter().unzip();
    let events = StoredEvents { revision: head.last_seq, deleted_to: head.deleted_to, events };
    Ok(Reply::of(&events)?.attach(payloads.into_iter().flatten().collect()))
}

fn split(record: EventRecord, contents: bool) -> (EventHeader, Option<Bytes>) {
    let EventRecord { seq, timestamp, request, event, .. } = record;
    let header = EventHeader {
        seq,
        timestamp,
        name: event.name.to_string(),
        version: event.schema_version,
        request_id: request.map(|request| request.id),
        payload_bytes: event.payload.len() as u64,
        metadata: if contents { event.metadata } else { Default::default() },
    };
    (header, contents.then_some(event.payload))
}

fn size((header, payload): &(EventHeader, Option<Bytes>)) -> usize {
    let metadata = header.metadata.iter().map(|(key, value)| key.len() + value.len());
    metadata.sum::<usize>() + payload.as_ref().map_or(0, Bytes::len)
}

/// Reads the current state or, if that cannot be recovered, the last one that can. Replies with
/// `None` if nothing is stored.
pub(super) async fn state(shared: &NodeContext, entity: &EntityId) -> Result<Reply, AskError> {
    if shared.journal.head_from(entity, Seq::MAX).await.map_err(AskError::journal)?.last_seq
        == Seq::ZERO
    {
        return Reply::of(&None::<StoredState>);
    }
    let (found, mut error) = match shared.registry(entity.kind()) {
        None => (None, Some(format!("the kind {:?} is not registered", entity.kind()))),
        Some(kind) => {
            let (core, error) = match detached::recover(&kind, entity).await? {
                Recovered::Complete(core) if core.is_deleted() => {
                    (Some(core), Some("the entity is deleted; this is the default state".into()))
                }
                Recovered::Complete(core) => (Some(core), None),
                Recovered::Failed { reason, last } => (last, Some(reason)),
            };
            match core.map(|core| encode(&kind, &core)).transpose() {
                Ok(found) => (found, error),
                Err(reason) => (None, Some(format!("cannot encode the state: {reason}"))),
            }
        }
    };
    let found = match found {
        None => snapshot(shared, entity, Seq::ZERO).await.map(without_extras),
        found => found,
    };
    let (revision, version, mut image) = match found {
        Some((revision, version, image)) => (revision, version, vec![image]),
        None => (Seq::ZERO, 0, Vec::new()),
    };
    if let Some(bytes) = image.first().map(Bytes::len).filter(|bytes| *bytes > MAX_STATE_BYTES) {
        image.clear();
        error = Some(format!("the state has {bytes} bytes; at most {MAX_STATE_BYTES} are shown"));
    }
    Ok(Reply::of(&Some(StoredState { revision, version, error }))?.attach(image))
}

/// The revision, the schema version and the image of a state.
type Image = (Seq, u16, Bytes);

fn encode(kind: &EntityRegistry, core: &StateMachine) -> Result<Image, String> {
    Ok((core.seq(), kind.settings().state_version, core.bare_image(&kind.rules)?))
}

/// Removes the replies and the system state from a snapshot, because they can be large.
fn without_extras(snapshot: Snapshot) -> Image {
    let (generation, whole) = image::generation(&snapshot.state);
    let image = image::split(whole)
        .and_then(|parts| image::encode(generation, parts.state, &[], &SystemState::default()));
    (snapshot.seq, snapshot.schema_version, image.unwrap_or_else(|_| snapshot.state.clone()))
}

/// Returns the newest snapshot. If `least` is not zero and this node has none that recent, asks the
/// other nodes.
pub(crate) async fn snapshot(
    shared: &NodeContext,
    entity: &EntityId,
    least: Seq,
) -> Option<Snapshot> {
    let local = shared.snapshots.load(entity, Criteria::ALL).await.ok().flatten();
    if local.as_ref().map_or(Seq::ZERO, |snapshot| snapshot.seq) >= least {
        return local;
    }
    let shard = shared.map.of(entity);
    // The kind's retention is unknown here, and 0 keeps every snapshot.
    match shared.replicator.as_ref()?.fetch(shard, entity, least, 0).await {
        Fetched::Found(found) => Some(found),
        Fetched::Nothing | Fetched::Unknown => None,
    }
}

/// Rebuilds the system state. This runs none of the application's code, so it also works for a
/// quarantined entity and for a kind that is not registered.
pub(crate) async fn system_state(
    shared: &NodeContext,
    entity: &EntityId,
) -> Result<SystemState, String> {
    let settings = EntitySettings::default();
    let mut least = Seq::ZERO;
    'load: loop {
        let unpack = |snapshot: Snapshot| {
            let parts = image::split(image::generation(&snapshot.state).1).ok()?;
            Some((snapshot.seq, SystemState::unpack(parts.system).ok()?))
        };
        let loaded = snapshot(shared, entity, least).await.and_then(unpack);
        let (base, mut state) = loaded.unwrap_or_default();
        if base < least {
            return Err(format!(
                "the events up to {least} are deleted, and no snapshot covers them"
            ));
        }
        let mut chunks = shared.journal.replay(entity, ReplayRange::from(base.next()));
        let mut seq = base;
        while let Some(chunk) = chunks.next().await {
            for record in chunk.map_err(|error| error.to_string())? {
                if record.seq != seq.next() {
                    least = Seq(record.seq.0.saturating_sub(1)).max(least.next());
                    continue 'load;
                }
                seq = record.seq;
                let event = record.event;
                if is_reserved(&event.name) {
                    let events =
                        Reserved::decode(&event.name, event.schema_version, &event.payload);
                    let metadata = event.metadata;
                    for event in events.map_err(|error| format!("event {seq}: {error}"))? {
                        state.inherit(&event, &metadata);
                        state.apply(event, record.timestamp, &settings);
                    }
                }
            }
        }
        if seq == base {
            let head = shared.journal.head(entity).await.map_err(|error| error.to_string())?;
            if head.deleted_to > base {
                least = head.deleted_to;
                continue;
            }
        }
        return Ok(state);
    }
}

/// Lists an entity's abandoned deliveries by number.
pub(super) fn abandoned(entity: &EntityId, state: &SystemState) -> Vec<Abandoned> {
    let letters = state.outbox().into_iter().flat_map(|outbox| outbox.letters());
    let mut all: Vec<_> = letters
        .map(|letter| Abandoned {
            from: entity.clone(),
            delivery: PendingDelivery::of(letter.number, &letter.pending),
            reason: letter.reason.clone(),
            risk: letter.retry_risk(),
        })
        .collect();
    all.sort_by_key(|it| it.delivery.number);
    all
}
