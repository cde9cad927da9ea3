//! Comparing imported lines with what is stored, and deciding what to write.

use duractor_journal::{EntityId, EventRecord, Head, ReplayRange, Seq};
use duractor_snapshot::{Criteria, Snapshot};
use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::OnceCell;

use super::{
    prepare::is_same_event,
    report::ImportReport,
    wire::{Entry, Item, Stream},
};
use crate::{
    entity::{error::AskError, state_machine::image},
    runtime::node_context::NodeContext,
    services::schemas::StoredSchemas,
};

/// The number of entities that are compared concurrently.
const CONCURRENCY: usize = 16;

/// What to write: first the snapshots, then the events.
#[derive(Default)]
pub(super) struct Plan {
    /// Each snapshot, with the last of the deleted events that it replaces.
    pub(super) snapshots: Vec<(Snapshot, Seq)>,
    pub(super) records: Vec<EventRecord>,
    pub(super) report: ImportReport,
}

/// Plans the streams of one shard. In a `check`, their earlier lines count as written.
pub(super) async fn all(
    shared: &NodeContext,
    streams: Vec<Stream>,
    check: bool,
) -> Result<Plan, AskError> {
    let planner = Planner { shared, check, schemas: OnceCell::new() };
    let plans: Vec<_> = streams.into_iter().map(|stream| planner.plan(stream).boxed()).collect();
    let mut plans = stream::iter(plans).buffered(CONCURRENCY).boxed();
    let mut all = Plan::default();
    while let Some(plan) = plans.next().await {
        let Plan { snapshots, records, report } = plan?;
        all.snapshots.extend(snapshots);
        all.records.extend(records);
        all.report.add(report);
    }
    Ok(all)
}

struct Planner<'a> {
    shared: &'a NodeContext,
    check: bool,
    /// Needed only if bytes differ.
    schemas: OnceCell<StoredSchemas>,
}

impl Planner<'_> {
    /// Plans one stream, up to its first bad line.
    async fn plan(&self, Stream { entity, after, mut entries }: Stream) -> Result<Plan, AskError> {
        let journal = &*self.shared.journal;
        let mut plan = Plan::default();
        let head = journal.head(&entity).await.map_err(AskError::journal)?;
        if head == Head::ERASED
            || self.shared.is_in_erased_tenant(&entity).await.map_err(AskError::journal)?
        {
            plan.report.erased = entries.len() as u64;
            return Ok(plan);
        }
        let new = entries.split_off(entries.partition_point(|it| it.item.seq <= head.last_seq));
        self.compare(&entity, head, &entries, &mut plan.report).await?;
        let mut previous = entries.last().map_or(after, |last| last.item.seq);
        let mut reached = if self.check { head.last_seq.max(after) } else { head.last_seq };
        for Entry { line, item, .. } in new {
            let seq = item.seq;
            if !plan.report.bad_lines.is_empty() {
                break;
            } else if item.event.is_some() && seq == reached.next() {
                plan.records.extend(item.into_record(&entity));
            } else if item.event.is_some() {
                plan.report.reject(line, gap(&entity, reached, seq));
            } else if seq == reached {
                // The file has the events that the snapshot replaces.
                plan.report.skipped += 1;
            } else if previous < head.last_seq {
                let reason = format!(
                    "conflict: {entity} has events up to {}, which cannot be compared with this \
                     snapshot and would be replaced by it",
                    head.last_seq
                );
                plan.report.reject(line, reason);
            } else {
                // The snapshot replaces whatever precedes it.
                plan.report.skipped += (plan.records.len() + plan.snapshots.len()) as u64;
                (plan.snapshots, plan.records) =
                    (vec![(item.to_snapshot(&entity), seq)], Vec::new());
            }
            (previous, reached) = (seq, seq);
        }
        plan.report.events = plan.records.len() as u64;
        plan.report.snapshots = plan.snapshots.len() as u64;
        Ok(plan)
    }

    /// Compares the lines up to the entity's head with what is stored, until one differs.
    async fn compare(
        &self,
        entity: &EntityId,
        head: Head,
        entries: &[Entry],
        report: &mut ImportReport,
    ) -> Result<(), AskError> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(()) };
        let range = ReplayRange { to: last.item.seq, ..ReplayRange::from(first.item.seq) };
        let mut chunks = self.shared.journal.replay(entity, range);
        let mut chunk = Vec::new();
        for entry in entries {
            let seq = entry.item.seq;
            let stored = if entry.item.event.is_none() {
                let exact = Criteria::at(seq.plus(entry.item.ahead));
                let stored = self.shared.snapshots.load(entity, exact).await;
                let stored = stored.ok().flatten().map(|stored| Item::of_snapshot(stored, seq));
                stored.filter(|stored| stored.version == entry.item.version)
            } else {
                // The chunk is reversed, so that its next record is its last.
                while chunk.last().is_none_or(|record: &EventRecord| record.seq < seq) {
                    if chunk.pop().is_none() {
                        let Some(next) = chunks.next().await else { break };
                        chunk = next.map_err(AskError::journal)?;
                        chunk.reverse();
                    }
                }
                chunk.pop_if(|record| record.seq == seq).map(Item::of_record)
            };
            match stored {
                None => report.uncompared += 1,
                Some(stored) => {
                    if let Some(part) = self.difference(entity, entry, &stored).await? {
                        report.reject(entry.line, conflict(entity, head, entry, part));
                        return Ok(());
                    }
                }
            }
            report.skipped += 1;
        }
        Ok(())
    }

    /// Returns the name of a part in which a line differs from the stored item.
    async fn difference(
        &self,
        entity: &EntityId,
        Entry { item, given, .. }: &Entry,
        stored: &Item,
    ) -> Result<Option<&'static str>, AskError> {
        let (Some(new), Some(old)) = (&item.event, &stored.event) else {
            let state = |item: &Item| {
                image::split(image::generation(&item.bytes).1).ok().map(|it| it.state.to_vec())
            };
            if state(item) == state(stored) {
                return Ok(None);
            }
            let schemas = self.schemas().await?;
            let [new, old] = [item, stored].map(|it| schemas.state_json(&it.to_snapshot(entity)));
            return Ok((new.is_err() || new != old).then_some("state"));
        };
        let [new_id, old_id] = [new, old].map(|it| it.request.as_ref().map(|(id, _)| id));
        let parts = [
            (new.name != old.name, "name"),
            (item.version != stored.version, "version"),
            (given.at && item.at != stored.at, "time"),
            (given.tags && new.tags != old.tags, "list of tags"),
            (given.metadata && new.metadata != old.metadata, "set of metadata"),
            (new_id.is_some() && new_id != old_id, "request id"),
        ];
        let part = parts.into_iter().find_map(|(differs, part)| differs.then_some(part));
        if part.is_some() || item.bytes == stored.bytes {
            return Ok(part);
        }
        let shape = self.schemas().await?.event_shape(entity.kind(), &new.name, item.version);
        let is_same = shape.is_ok_and(|shape| is_same_event(shape, &item.bytes, &stored.bytes));
        Ok((!is_same).then_some("payload"))
    }

    async fn schemas(&self) -> Result<&StoredSchemas, AskError> {
        self.schemas.get_or_try_init(|| StoredSchemas::of(self.shared)).await
    }
}

fn gap(entity: &EntityId, reached: Seq, seq: Seq) -> String {
    let missing = reached.next();
    format!(
        "gap: this is event {seq} of {entity}, but neither the file nor the cluster has event {missing}"
    )
}

fn conflict(entity: &EntityId, head: Head, entry: &Entry, part: &str) -> String {
    let what = if entry.item.event.is_some() { "event" } else { "snapshot" };
    let mut reason =
        format!("conflict: the stored {what} {} of {entity} has another {part}", entry.item.seq);
    if !entry.given.seq {
        reason += &format!(
            "; lines without `seq` are an entity's history from its start, so to append, give the \
             first new line \"seq\": {}",
            head.last_seq.next()
        );
    }
    reason
}
