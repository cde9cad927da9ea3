//! The caller's side of an export.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use data_encoding::HEXLOWER;
use duractor_journal::{EntityId, ShardId, Tenant, Timestamp, id::check_kind};
use futures_util::{StreamExt, stream, stream::BoxStream};

use super::{
    Transfers,
    cut::Cut,
    input::MAX_LINE_BYTES,
    line::{Exported, FORMAT, Marker},
    metered::{Lines, metered},
    read::WHOLE,
    states::StateLines,
    wire::{Filter, Item, Piece, Query, TIMEOUT, ask, decode, malformed},
};
use crate::{
    entity::{error::AskError, system_state::is_reserved},
    runtime::node_context::NodeContext,
    services::schemas::StoredSchemas,
};

/// The events to export. The default is all events of the application's kinds, in all tenants.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Selection {
    filter: Filter,
    tenant: Option<Tenant>,
    has_states: bool,
}

impl Selection {
    /// Selects the entities of this kind, in addition to other selected kinds.
    pub fn kind(mut self, kind: impl Into<String>) -> Self {
        self.filter.kinds.push(kind.into());
        self
    }

    /// Selects only the entities of this tenant.
    pub fn tenant(mut self, tenant: Tenant) -> Self {
        self.tenant = Some(tenant);
        self
    }

    /// Selects only the entities with this key in the selected [`tenant`](Self::tenant), or else in
    /// the default tenant.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.filter.key = Some(key.into());
        self
    }

    /// Selects only the events at or after this time.
    pub fn since(mut self, time: Timestamp) -> Self {
        self.filter.since = Some(time);
        self
    }

    /// Selects only the events before this time.
    pub fn until(mut self, time: Timestamp) -> Self {
        self.filter.until = Some(time);
        self
    }

    /// Exports the current states instead of the events, like [`Node::states`](crate::Node::states).
    /// Workflows have none, and [`since`](Self::since) and [`until`](Self::until) have no effect. Such
    /// an export cannot be imported.
    pub fn states(self) -> Self {
        Self { has_states: true, ..self }
    }
}

struct Exporter {
    shared: Arc<NodeContext>,
    schemas: Arc<StoredSchemas>,
    filter: Filter,
    tenant: Option<Tenant>,
    /// Whether several entities may be selected, and the cut at which they are read.
    needs_cut: bool,
    cut: Option<Cut>,
    /// The shard to scan next, and the entity after which to continue.
    scan: Option<(ShardId, Option<EntityId>)>,
    /// The last entity that a scan has returned.
    scanned: Option<EntityId>,
    /// The pieces that have been read but not yet returned.
    pieces: VecDeque<Piece>,
    /// The number of lines so far, or `None` after the end marker.
    lines: Option<u64>,
}

/// Starts an export. See [`Node::export`](crate::Node::export).
pub(crate) async fn export(
    shared: Arc<NodeContext>,
    Selection { mut filter, tenant, has_states }: Selection,
) -> Result<BoxStream<'static, Result<Bytes, AskError>>, AskError> {
    let schemas = Arc::new(StoredSchemas::of(&shared).await?);
    let tenant = tenant.or_else(|| filter.key.as_ref().map(|_| Tenant::DEFAULT));
    filter.kinds.sort();
    filter.kinds.dedup();
    let mut pieces = VecDeque::new();
    for kind in &filter.kinds {
        check_kind(kind)?;
        let is_known = shared.registry(kind).is_some() || schemas.kinds().contains(&&**kind);
        if is_reserved(kind) || !is_known {
            return Err(AskError::unknown_command(kind, "(export)"));
        }
        if let (Some(tenant), Some(key)) = (&tenant, &filter.key) {
            let entity = tenant.entity_id(kind, key)?;
            pieces.push_back(Piece { entity, items: Vec::new(), rest: Some(WHOLE) });
        }
    }
    let start = first_line(&shared);
    let budget = shared.capacity.memory.streams.clone();
    if has_states {
        let mut wanted = filter.entities(tenant.as_ref());
        if wanted.kinds.is_empty() {
            let kinds = schemas.kinds().into_iter().filter(|it| shared.registry(it).is_some());
            wanted.kinds = kinds.map(str::to_owned).collect();
        }
        let workflows = schemas.workflows();
        wanted.kinds.retain(|kind| !workflows.contains(&&**kind));
        if wanted.kinds.is_empty() {
            return Err(AskError::unknown_command(&filter.kinds.join(", "), "(export)"));
        }
        let lines = StateLines::new(shared, schemas, wanted);
        return Ok(stream::iter([Ok(start)]).chain(metered(budget, lines)).boxed());
    }
    let scan = pieces.is_empty().then_some((ShardId(0), None));
    let exporter = Exporter {
        shared,
        schemas,
        filter,
        tenant,
        needs_cut: pieces.len() != 1,
        cut: None,
        scan,
        scanned: None,
        pieces,
        lines: Some(0),
    };
    Ok(stream::iter([Ok(start)]).chain(metered(budget, exporter)).boxed())
}

impl Lines for Exporter {
    fn held_bytes(&self) -> usize {
        self.pieces.iter().flat_map(|it| &it.items).map(Item::size).sum()
    }

    /// Makes at most one query, and returns the lines that are ready after it. A query that a split
    /// interrupts is repeated by the next call.
    async fn next(&mut self) -> Result<Option<Bytes>, AskError> {
        let Some(lines) = self.lines else { return Ok(None) };
        let filter = self.filter.clone();
        if self.needs_cut && self.cut.is_none() {
            self.cut = Some(Cut::take(&self.shared).await?);
        }
        let map = self.shared.map.get();
        let cut = self.cut.as_mut().map(|cut| cut.marks(&map));
        match (self.pieces.front_mut(), self.scan.clone()) {
            (Some(piece), _) => {
                if let (true, Some(range)) = (piece.items.is_empty(), piece.rest) {
                    let entity = piece.entity.clone();
                    let shard = map.of(&piece.entity);
                    let query = match cut {
                        Some(cut) => Query::ReadAt { filter, entity, range, cut },
                        None => Query::Read { filter, entity, range },
                    };
                    if let Some(reply) = ask(&self.shared, (shard, &map), &query, TIMEOUT).await? {
                        *piece = decode(&reply)?;
                    }
                }
            }
            (None, Some((shard, after))) => {
                // A split may have moved the rest of the shard.
                let last = after.as_ref().filter(|it| !is_reserved(it.kind()));
                let shard = last.map_or(shard, |it| map.of(it));
                let (tenant, cut) = (self.tenant.clone(), cut.unwrap_or_default());
                let query = Query::ScanAt { filter, after, tenant, cut };
                let Some(reply) = ask(&self.shared, (shard, &map), &query, TIMEOUT).await? else {
                    return Ok(Some(Bytes::new()));
                };
                let (pieces, after): (Vec<Piece>, Option<EntityId>) = decode(&reply)?;
                let next = if after.is_some() { Some(shard) } else { map.next(shard) };
                self.scan = next.map(|shard| (shard, after));
                self.pieces = pieces.into();
                // A shard that was split off is scanned from its start, which may have been read.
                if let Some(last) = &self.scanned {
                    self.pieces.retain(|Piece { entity, .. }| {
                        entity.shard(map.initial()) != last.shard(map.initial())
                            || (entity.hash64(), entity) > (last.hash64(), last)
                    });
                }
                self.scanned =
                    self.pieces.back().map(|it| it.entity.clone()).or(self.scanned.take());
                if let Some(tenant) = &self.tenant {
                    self.pieces.retain(|piece| tenant.owns(&piece.entity));
                }
            }
            (None, None) => {
                (self.lines, self.cut) = (None, None);
                return Ok(Some(Marker::End { lines }.to_line().into()));
            }
        }
        let ready = self.take_ready();
        let count: u64 = ready.iter().map(|(_, items)| items.len() as u64).sum();
        self.lines = Some(lines + count);
        self.shared.state::<Transfers>().exported.fetch_add(count, Relaxed);
        let schemas = self.schemas.clone();
        let text = self.shared.env.offload(move || {
            let mut text = Vec::new();
            for (entity, items) in &ready {
                items.iter().try_for_each(|item| format(&schemas, entity, item, &mut text))?;
            }
            Ok(Some(Bytes::from(text)))
        });
        text.await.unwrap_or(Err(AskError::ShuttingDown))
    }
}

impl Exporter {
    /// Takes the items up to the first entity that has more to read, to keep its lines together.
    fn take_ready(&mut self) -> Vec<(EntityId, Vec<Item>)> {
        let mut ready = Vec::new();
        while let Some(piece) = self.pieces.front_mut() {
            ready.push((piece.entity.clone(), std::mem::take(&mut piece.items)));
            if piece.rest.is_some() {
                break;
            }
            self.pieces.pop_front();
        }
        ready
    }
}

/// Returns an export of those records that belong to application entities.
pub(crate) async fn export_records(
    shared: &NodeContext,
    records: BoxStream<'static, Result<Vec<duractor_journal::EventRecord>, AskError>>,
) -> Result<BoxStream<'static, Result<Bytes, AskError>>, AskError> {
    let schemas = StoredSchemas::of(shared).await?;
    let mut lines = 0;
    let rest = records.map(Some).chain(stream::iter([None])).map(move |records| {
        let Some(records) = records else { return Ok(Marker::End { lines }.to_line().into()) };
        let mut text = Vec::new();
        for record in records?.into_iter().filter(|record| !is_reserved(record.entity.kind())) {
            format(&schemas, &record.entity.clone(), &Item::of_record(record), &mut text)?;
            lines += 1;
        }
        Ok(text.into())
    });
    Ok(stream::iter([Ok(first_line(shared))]).chain(rest).boxed())
}

fn first_line(shared: &NodeContext) -> Bytes {
    let at_ms = shared.env.clock.now().0;
    let shards = shared.map.initial();
    Marker::Start { format: FORMAT, at_ms, shards }.to_line().into()
}

/// Appends the line of an item. The readable form is left out if no stored schema fits, or if it
/// would make the line too long to import.
fn format(
    schemas: &StoredSchemas,
    entity: &EntityId,
    item: &Item,
    out: &mut Vec<u8>,
) -> Result<(), AskError> {
    let kind = entity.kind();
    let key = entity.local_key();
    let version = item.version;
    let mut line = Exported { kind, key, seq: item.seq.0, at_ms: item.at.0, ..Exported::default() };
    (line.tenant, line.version) = (entity.tenant(), Some(version));
    if let Some(event) = &item.event {
        let shape = schemas.event_shape(kind, &event.name, version);
        line.name = Some(&event.name);
        line.payload = shape.and_then(|shape| shape.fields_to_json(&item.bytes)).ok();
        line.payload_hex = Some(HEXLOWER.encode(&item.bytes));
        (line.tags, line.metadata) = (Some(&event.tags[..]), Some(&event.metadata));
        line.request_id =
            event.request.as_ref().map(|(id, _)| crate::entity::request::exported(id));
        line.reply_hex = event.request.as_ref().map(|(_, reply)| HEXLOWER.encode(reply));
    } else {
        (line.seq, line.deleted_to) = (item.seq.plus(item.ahead).0, Some(item.seq.0));
        line.state = schemas.state_json(&item.to_snapshot(entity)).ok();
        line.snapshot_hex = Some(HEXLOWER.encode(&item.bytes));
    }
    let start = out.len();
    for _ in 0..2 {
        serde_json::to_writer(&mut *out, &line).map_err(malformed)?;
        if out.len() - start <= MAX_LINE_BYTES {
            out.push(b'\n');
            return Ok(());
        }
        out.truncate(start);
        (line.payload, line.state) = (None, None);
    }
    let reason = format!("its line would be longer than {} MiB", MAX_LINE_BYTES >> 20);
    Err(AskError::unencodable(&format!("{entity} at {}", item.seq), reason))
}
