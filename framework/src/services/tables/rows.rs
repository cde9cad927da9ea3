//! Reading the rows of a table as JSON lines.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, ShardId, Tenant, Timestamp, follow::Filter};
use futures_util::{StreamExt, stream::BoxStream};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};

use super::catalog::{Origin, Table, TableContents};
use crate::{
    codec::{Schema, catalog::Subject as ShapeSubject},
    entity::{erased::DynEntity, error::AskError},
    services::{
        export::{Lines, Marker, metered, unreadable},
        inspect::{FoundEvent, Inspector, Search},
        query::{error::QueryError, gaps::deleting_after},
        scan::{EntityState, Item, Items, Scanner, Subject, Work, render},
        schemas::StoredSchemas,
    },
};

/// The most events that are read at a time.
const PAGE_EVENTS: usize = 4_096;
const DELETED_EVENTS: &str = "some of the kind's events have been deleted, and have no rows";

/// The rows to read from a table. The default is all of them.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RowFilter {
    /// Only the rows of this tenant.
    pub tenant: Option<Tenant>,
    /// Only the rows with this key, in any of the selected tenants.
    pub key: Option<String>,
    /// In a table of events, only those at or after this time.
    pub since: Option<Timestamp>,
    /// In a table of events, only those before this time.
    pub until: Option<Timestamp>,
    /// Whether an entity or event that cannot be read gives a [`TableWarning`] instead of an error.
    pub skips_unreadable: bool,
}

/// A line among a table's rows which says that some are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TableWarning {
    /// What is missing, and why.
    pub warning: String,
}

/// The position in a table, or `None` after its last row.
enum Position {
    Scan(Box<Scanner>),
    Events(Option<Box<Search>>),
    Sink(Option<Vec<u8>>),
}

/// Rows as they were read.
enum Page {
    Items(Items),
    /// Some events, and whether to say that others are deleted.
    Events(Vec<FoundEvent>, bool),
    Sink(Vec<(EntityId, Vec<u8>)>),
}

struct Reader {
    inspector: Inspector,
    format: Arc<Format>,
    position: Position,
    /// The number of rows so far, or `None` after the end marker.
    rows: Option<u64>,
}

/// What turns a page into lines.
struct Format {
    table: Table,
    filter: RowFilter,
    schemas: StoredSchemas,
    /// The running release's definition of the table's kind, which upcasts its events.
    kind: Option<Arc<crate::runtime::mailbox::EntityRegistry>>,
}

/// The values of a row's fixed columns after the tenant and the key, and those of its fields.
type Cells = (Vec<Value>, Map<String, Value>);

impl Inspector {
    /// Streams a table's rows, in an arbitrary order and without activating any entity.
    ///
    /// Each line is a JSON array with one value for each column, or a [`TableWarning`]. The last line
    /// is [`Marker::End`]. Different entities are read at different times.
    ///
    /// # Errors
    ///
    /// The stream fails with [`AskError::Unavailable`] if a shard or a read model cannot be read, and
    /// with [`AskError::Quarantined`] if an entity or an event cannot.
    pub async fn rows(
        &self,
        table: Table,
        filter: RowFilter,
    ) -> Result<BoxStream<'static, Result<Bytes, AskError>>, AskError> {
        let schemas = StoredSchemas::of(&self.shared).await?;
        let mut wanted = Filter::default();
        (wanted.kinds, wanted.key) = (Vec::from_iter(table.of.clone()), filter.key.clone());
        wanted.tenant = filter.tenant.as_ref().map(Into::into).unwrap_or_default();
        let scan = |subject, wanted| Box::new(Scanner::new(self.shared.clone(), subject, wanted));
        let position = match table.contents {
            TableContents::States => Position::Scan(scan(Subject::State, wanted)),
            TableContents::PendingWork => Position::Scan(scan(Subject::Work, wanted)),
            TableContents::Workflows if schemas.workflows().is_empty() => Position::Sink(None),
            TableContents::Workflows => {
                wanted.kinds = schemas.workflows().into_iter().map(str::to_owned).collect();
                Position::Scan(scan(Subject::Run, wanted))
            }
            TableContents::Events => {
                (wanted.since, wanted.until) = (filter.since, filter.until);
                let (limit, contents) = (PAGE_EVENTS, true);
                let search = Search { filter: wanted, limit, contents, ..Search::default() };
                Position::Events(Some(Box::new(search)))
            }
            TableContents::ReadModel => Position::Sink(Some(Vec::new())),
        };
        let kind = table.of.as_ref().and_then(|kind| self.shared.registry(kind));
        let format = Arc::new(Format { table, filter, schemas, kind });
        let reader = Reader { inspector: self.clone(), format, position, rows: Some(0) };
        Ok(metered(self.shared.capacity.memory.streams.clone(), reader).boxed())
    }
}

impl Reader {
    /// Returns whether the table's kind has ever deleted an event.
    async fn lacks_events(&mut self) -> Result<bool, AskError> {
        let (shared, kinds) =
            (&self.inspector.shared, Vec::from_iter(self.format.table.of.as_deref()));
        for shard in (0..shared.map.count()).map(ShardId) {
            if !deleting_after(shared, &kinds, shard, duractor_journal::Position::ZERO)
                .await?
                .is_empty()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn page(&mut self) -> Result<Option<Page>, AskError> {
        let began = Instant::now();
        let page = match (&mut self.position, &self.format.table.sink) {
            // The owners pace a scan.
            (Position::Scan(scanner), _) => return Ok(scanner.step().await?.map(Page::Items)),
            (Position::Events(next), _) => {
                let Some(mut search) = next.take() else { return Ok(None) };
                let page = self.inspector.search(&search).await.map_err(unreadable)?;
                search.after = page.cursor;
                *next = page.has_more.then_some(search);
                Page::Events(page.events, !page.has_more && self.lacks_events().await?)
            }
            (Position::Sink(next), sink) => {
                let Some((after, sink)) = next.take().zip(sink.as_ref()) else { return Ok(None) };
                let page = sink.rows(self.format.filter.tenant.clone(), after).await;
                let page = page.map_err(|it| AskError::unavailable(ShardId(0), it.to_string()))?;
                *next = page.next;
                Page::Sink(page.rows)
            }
        };
        sleep(self.inspector.shared.journal.rest_after(began.elapsed())).await;
        Ok(Some(page))
    }
}

impl Lines for Reader {
    async fn next(&mut self) -> Result<Option<Bytes>, AskError> {
        let Some(lines) = self.rows.take() else { return Ok(None) };
        let Some(page) = self.page().await? else {
            return Ok(Some(Marker::End { lines }.to_line().into()));
        };
        let format = self.format.clone();
        let text = self.inspector.shared.env.offload(move || format.lines(page)).await;
        let (text, rows) = text.ok_or(AskError::ShuttingDown)??;
        self.rows = Some(lines + rows);
        Ok(Some(text.into()))
    }
}

impl Format {
    /// Returns the lines of a page, and the number of its rows.
    fn lines(&self, page: Page) -> Result<(Vec<u8>, u64), AskError> {
        let (mut text, mut count) = (Vec::new(), 0);
        let warn = |text: &mut Vec<u8>, warning| write_line(text, &TableWarning { warning });
        if let Page::Events(_, true) = page {
            warn(&mut text, DELETED_EVENTS.to_owned());
        }
        let mut add = |entity: EntityId, rows: Result<Vec<Cells>, String>| {
            match rows {
                Ok(rows) => {
                    count += rows.len() as u64;
                    rows.into_iter().for_each(|it| write_line(&mut text, &self.row(&entity, it)));
                }
                Err(reason) if self.filter.skips_unreadable => {
                    warn(&mut text, format!("skipped {entity}: {reason}"));
                }
                Err(reason) => return Err(AskError::Quarantined { entity, reason: reason.into() }),
            }
            Ok(())
        };
        match page {
            Page::Items(items) => {
                items.into_iter().try_for_each(|it| add(it.0.clone(), self.item(it)))?;
            }
            Page::Events(events, _) => {
                events.into_iter().try_for_each(|it| add(it.entity.clone(), self.event(it)))?;
            }
            Page::Sink(rows) => {
                let key = self.filter.key.as_deref();
                for (entity, row) in rows {
                    if key.is_none_or(|key| key == entity.local_key()) {
                        let row = self.sink_row(&entity, &row);
                        add(entity, row)?;
                    }
                }
            }
        }
        Ok((text, count))
    }

    fn row(&self, entity: &EntityId, (mut fixed, mut fields): Cells) -> Vec<Value> {
        let cell = |origin: &Origin| match origin {
            Origin::Fixed(0) => Tenant::of(entity).as_str().into(),
            Origin::Fixed(1) => entity.local_key().into(),
            Origin::Fixed(index) => fixed[index - 2].take(),
            Origin::Field(name) => fields.remove(name).unwrap_or_default(),
        };
        self.table.columns.iter().map(|column| &column.origin).map(cell).collect()
    }

    fn item(&self, (entity, item): (EntityId, Item)) -> Result<Vec<Cells>, String> {
        let kind = || Value::from(entity.kind());
        match item {
            Item::Unreadable(reason) => Err(reason),
            Item::Run(run, progress) => {
                let progress = progress.map(|it| serde_json::from_str::<Value>(&it)).transpose();
                let progress = json!(progress.map_err(|error| error.to_string())?);
                let (status, updated) = (json!(run.status), run.updated.0.into());
                Ok(vec![(
                    vec![kind(), status, progress, updated, run.quarantine.into()],
                    Map::new(),
                )])
            }
            Item::Work(all) => {
                let row = |Work { what, number, name, to, since, due, failures, error }| {
                    let mut row = vec![kind(), json!(what), number.into(), name.into()];
                    row.extend(
                        [EntityId::kind, EntityId::local_key].map(|of| to.as_ref().map(of).into()),
                    );
                    row.extend([since, due].map(|time| time.map(|it| it.0).into()));
                    row.extend([failures.into(), error.into()]);
                    (row, Map::new())
                };
                Ok(all.into_iter().map(row).collect())
            }
            Item::State(ref image) => {
                let subject = ShapeSubject::State { version: image.version };
                let shape = self.schemas.shape(entity.kind(), subject);
                let shape = shape.map_err(|error| error.to_string())?;
                let EntityState { revision, updated, state, .. } =
                    render(&self.schemas, (entity, item)).map_err(|error| match error {
                        QueryError::UnreadableState { reason, .. } => reason,
                        error => error.to_string(),
                    })?;
                let fields = shape.cells(state);
                let lacks =
                    |it: &Origin| matches!(it, Origin::Field(it) if !fields.contains_key(it));
                if self.table.columns.iter().any(|column| lacks(&column.origin)) {
                    return Err("its owner runs a release whose state has other fields; repeat \
                                the query when the deployment is complete"
                        .to_owned());
                }
                Ok(vec![(vec![revision.0.into(), updated.0.into()], fields)])
            }
        }
    }

    fn event(&self, FoundEvent { entity, tags, event }: FoundEvent) -> Result<Vec<Cells>, String> {
        let failed = |error: &dyn std::fmt::Display| format!("event {}: {error}", event.seq);
        let contents = event.contents.as_ref().ok_or_else(|| failed(&"it has no payload"))?;
        let cells = |name: &str, version, json: Result<Value, _>| {
            let shape = self.schemas.event_shape(entity.kind(), name, version);
            let fields = shape.and_then(|it| Ok(it.unwrapped().cells(it.unwrap_value(json?))));
            let fixed = vec![
                event.seq.0.into(),
                event.timestamp.0.into(),
                name.into(),
                event.request_id.as_ref().map(|id| id.as_str()).into(),
                json!(contents.metadata),
                json!(tags),
            ];
            Ok((fixed, fields.map_err(|error| failed(&error))?))
        };
        let (name, version) = (&*event.name, event.version);
        let kind = self.kind.as_ref().filter(|_| !event.is_system).map(|it| &*it.rules.entity);
        let upcast = kind.map(|kind| upcast(kind, (name, version), &contents.payload));
        match upcast.transpose().map_err(|error| failed(&error))?.flatten() {
            None => Ok(vec![cells(name, version, contents.json.clone())?]),
            Some(newest) => {
                let row = |(Schema { name, version }, payload): (Schema, Bytes)| {
                    let json =
                        self.schemas.readable_event(entity.kind(), (name, version), &payload);
                    cells(name, version, json)
                };
                newest.into_iter().map(row).collect()
            }
        }
    }

    fn sink_row(&self, entity: &EntityId, row: &[u8]) -> Result<Vec<Cells>, String> {
        let shape = self.table.sink.as_ref().ok_or("the table has no rows")?.shape();
        let json = shape.to_json(row).map_err(|error| error.to_string())?;
        Ok(vec![(vec![entity.kind().into()], shape.cells(json))])
    }
}

/// Returns what the application makes of an event, or `None` if that is the event as it is stored.
fn upcast(
    kind: &dyn DynEntity,
    (name, version): (&str, u16),
    payload: &[u8],
) -> Result<Option<Vec<(Schema, Bytes)>>, crate::codec::CodecError> {
    let events = kind.decode_event(name, version, payload)?;
    let newest = events.encode()?;
    let is_same = matches!(newest[..], [(it, _)] if (it.name, it.version) == (name, version));
    Ok((!is_same).then_some(newest))
}

fn write_line(text: &mut Vec<u8>, line: &impl Serialize) {
    // JSON values and strings cannot fail to serialize.
    let _ = serde_json::to_writer(&mut *text, line);
    text.push(b'\n');
}
