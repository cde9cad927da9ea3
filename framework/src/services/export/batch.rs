//! Importing one batch: preparing its lines, and sending them to the owners of their shards.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{EntityId, Seq, ShardId, ShardMap};
use futures_util::{FutureExt, StreamExt, stream};

use super::{
    import::{ImportBatch, ImportStep},
    input::{Lines, Next, too_long},
    line::{Parsed, parse},
    prepare::Preparer,
    report::ImportReport,
    wire::{Entry, Query, Stream, ask, malformed},
};
use crate::{
    codec::nesting::{MAX_DEPTH, with_max_depth},
    entity::error::AskError,
    runtime::{imported_work, node_context::NodeContext},
    services::schemas::StoredSchemas,
};

/// How long a shard has to answer one query, which includes time for an election.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The limits of one query. Its entities get no commands while it is written.
const QUERY_BYTES: usize = 4 << 20;
const QUERY_ENTITIES: usize = 1_024;
const QUERY_SNAPSHOTS: usize = 128;
/// The number of shards that are asked concurrently.
const CONCURRENCY: usize = 12;

/// The streams of one query.
#[derive(Default)]
struct Part {
    streams: Vec<Stream>,
    bytes: usize,
    snapshots: usize,
}

/// The queries of each shard, in order.
type Parts = BTreeMap<ShardId, Vec<Part>>;

/// Runs one step on a batch. See [`Node::import_batch`](crate::Node::import_batch).
pub(crate) async fn import_batch(
    shared: &Arc<NodeContext>,
    batch: ImportBatch,
) -> Result<ImportReport, AskError> {
    let preparer = Preparer::new(shared.clone(), StoredSchemas::of(shared).await?);
    let step = batch.step;
    let shards = shared.map.get();
    let prepared = shared.env.offload(move || split(&batch, preparer, shards));
    let (parts, mut report) = prepared.await.ok_or(AskError::ShuttingDown)?;
    if step != ImportStep::Check && !report.bad_lines.is_empty() {
        return Ok(report);
    }
    if parts.values().flatten().flat_map(|part| &part.streams).any(Stream::may_have_work) {
        shared.releases.check_level(imported_work::LEVEL)?;
    }
    let send = |(shard, parts)| send(shared, step, parts).map(move |sent| (shard, sent)).boxed();
    let asks: Vec<_> = parts.into_iter().map(send).collect();
    // Wait for all shards even if one fails, so that nothing is in flight when the caller retries.
    let replies: Vec<_> = stream::iter(asks).buffered(CONCURRENCY).boxed().collect().await;
    for (shard, reply) in replies {
        report.add(reply.map_err(|error| match step {
            ImportStep::Check => error,
            _ => AskError::outcome_unknown(shard, error),
        })?);
    }
    Ok(report)
}

/// Sends the queries of one shard in order, and divides them if the shard is split.
async fn send(
    shared: &Arc<NodeContext>,
    step: ImportStep,
    parts: Vec<Part>,
) -> Result<ImportReport, AskError> {
    let mut report = ImportReport::default();
    let mut pending: VecDeque<_> = parts.into_iter().map(|part| part.streams).collect();
    while let Some(streams) = pending.pop_front() {
        let map = shared.map.get();
        let Some(shard) = streams.first().map(|it| map.of(&it.entity)) else { continue };
        let (streams, moved) = streams.into_iter().partition(|it| map.of(&it.entity) == shard);
        pending.push_front(moved);
        let (query, kept) = match step {
            ImportStep::Check => (Query::Check(streams), Vec::new()),
            _ if !report.bad_lines.is_empty() => break,
            ImportStep::Write => (Query::Write(streams), Vec::new()),
            ImportStep::Wake => {
                (Query::Wake(streams.iter().map(|it| it.entity.clone()).collect()), streams)
            }
        };
        match (ask(shared, (shard, &map), &query, TIMEOUT).await?, query) {
            (Some(reply), _) => report.add(serde_json::from_slice(&reply).map_err(malformed)?),
            (None, Query::Check(streams) | Query::Write(streams)) => pending.push_front(streams),
            (None, _) => pending.push_front(kept),
        }
    }
    Ok(report)
}

/// Prepares the lines of a batch, and divides them into queries.
fn split(batch: &ImportBatch, preparer: Preparer, shards: ShardMap) -> (Parts, ImportReport) {
    let mut splitter = Splitter { preparer, shards, parts: Parts::new(), previous: None };
    let mut report = ImportReport::default();
    let mut lines = match Lines::new(&batch.text[..]) {
        Ok(lines) => lines,
        Err(error) => {
            report.reject(1, error);
            return (splitter.parts, report);
        }
    };
    while !report.is_full() {
        let line = lines.number + 1;
        let added = match lines.read() {
            Ok(Next::End) => break,
            Ok(Next::Blank) => Ok(()),
            Ok(Next::Text(text)) => splitter.add(batch, line, text),
            Ok(Next::Invalid(reason)) => Err(reason.to_owned()),
            Ok(Next::TooLong) => Err(too_long()),
            Err(error) => Err(error.to_string()),
        };
        added.unwrap_or_else(|reason| report.reject(line, reason));
    }
    report.unchecked = splitter.preparer.unchecked;
    (splitter.parts, report)
}

struct Splitter {
    preparer: Preparer,
    shards: ShardMap,
    parts: Parts,
    /// The previous line's entity and sequence number, and whether it is a snapshot.
    previous: Option<(EntityId, u64, bool)>,
}

impl Splitter {
    fn add(&mut self, batch: &ImportBatch, number: u64, text: &str) -> Result<(), String> {
        let Parsed::Line(line) = parse(text, batch.tenant.as_ref())? else { return Ok(()) };
        let after = match &self.previous {
            None => batch.after,
            Some((entity, seq, _)) if *entity == line.entity => *seq,
            Some(_) => 0,
        };
        let seq = line.seq.unwrap_or(after.saturating_add(1));
        let is_snapshot = line.name.is_none();
        let place = Some((line.entity.clone(), seq, is_snapshot));
        if place <= self.previous || seq < after {
            return Err("the lines of a batch must be sorted by entity and `seq`".to_owned());
        }
        self.previous = place;
        let entry = match batch.step {
            ImportStep::Wake => None,
            _ => Some(with_max_depth(MAX_DEPTH, || self.preparer.prepare(&line, Seq(seq)))?),
        };
        let parts = self.parts.entry(self.shards.of(&line.entity)).or_default();
        let has_space = |part: &mut Part| {
            part.bytes < QUERY_BYTES
                && part.streams.len() < QUERY_ENTITIES
                && part.snapshots < QUERY_SNAPSHOTS
        };
        let mut part = parts.pop_if(has_space).unwrap_or_default();
        // A new stream starts after a bad line, which would otherwise be reported as a gap too.
        let continues = |stream: &mut Stream| {
            stream.entity == line.entity
                && stream.entries.last().is_none_or(|last| last.item.seq == Seq(after))
        };
        let mut stream = part.streams.pop_if(continues).unwrap_or_else(|| Stream {
            entity: line.entity.clone(),
            after: Seq(after),
            entries: Vec::new(),
        });
        if let Some((item, given)) = entry {
            part.bytes += item.size();
            part.snapshots += usize::from(is_snapshot);
            stream.entries.push(Entry { line: number, item, given });
        }
        part.streams.push(stream);
        parts.push(part);
        Ok(())
    }
}
