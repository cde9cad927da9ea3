//! The tables of a cluster, and their columns.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        Shape,
        catalog::Subject,
        shape::columns::ColumnType::{self, Integer, Json, Text, Time},
    },
    entity::error::AskError,
    runtime::node_context::NodeContext,
    services::{
        inspect::{Inspector, ShapeOf},
        projection::{SinkTable, SinkTables},
        schemas::StoredSchemas,
    },
};

/// The columns that precede those of a shape. `rows` produces their values in this order.
type Fixed = &'static [(&'static str, ColumnType)];

const STATES: Fixed = &[("tenant", Text), ("key", Text), ("revision", Integer), ("updated", Time)];
const EVENTS: Fixed = &[
    ("tenant", Text),
    ("key", Text),
    ("seq", Integer),
    ("time", Time),
    ("name", Text),
    ("request_id", Text),
    ("metadata", Json),
    ("tags", Json),
];
const WORKFLOWS: Fixed = &[
    ("tenant", Text),
    ("key", Text),
    ("kind", Text),
    ("status", Text),
    ("progress", Json),
    ("updated", Time),
    ("quarantine", Text),
];
const PENDING_WORK: Fixed = &[
    ("tenant", Text),
    ("key", Text),
    ("kind", Text),
    ("type", Text),
    ("number", Integer),
    ("name", Text),
    ("to_kind", Text),
    ("to_key", Text),
    ("since", Time),
    ("due", Time),
    ("failures", Integer),
    ("error", Text),
];
const READ_MODEL: Fixed = &[("tenant", Text), ("key", Text), ("kind", Text)];

/// A table. See [`Inspector::tables`].
#[derive(Clone)]
#[non_exhaustive]
pub struct Table {
    /// The name, which consists of lowercase letters, digits and underscores.
    pub name: String,
    /// What the rows are.
    pub contents: TableContents,
    /// The kind or the projection that the rows belong to, if there is one.
    pub of: Option<String>,
    /// The columns. Remove those that you do not need before you read the [rows](Inspector::rows).
    pub columns: Vec<Column>,
    pub(super) sink: Option<Arc<dyn SinkTable>>,
}

/// What a [`Table`] has a row for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TableContents {
    /// Each entity of a kind, with its current state.
    States,
    /// Each stored event of a kind.
    Events,
    /// Each run of any workflow.
    Workflows,
    /// Each delivery, abandoned delivery, reminder and call.
    PendingWork,
    /// Each row of one type in this node's copy of an embedded read model.
    ReadModel,
}

/// A column of a [`Table`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Column {
    /// The name. That of a field gets a trailing underscore if it is taken.
    pub name: String,
    /// The type of the values.
    pub ty: ColumnType,
    pub(super) origin: Origin,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    /// The fixed column at this index.
    Fixed(usize),
    Field(String),
}

impl Table {
    fn new(name: &str, contents: TableContents, of: Option<&str>, fixed: Fixed) -> Self {
        let column = |(index, (name, ty)): (usize, &(&str, ColumnType))| Column {
            name: (*name).to_owned(),
            ty: *ty,
            origin: Origin::Fixed(index),
        };
        let columns = fixed.iter().enumerate().map(column).collect();
        Self { name: identifier(name), contents, of: of.map(str::to_owned), columns, sink: None }
    }

    /// Adds a shape's columns. Fields with the same name share one.
    fn with(mut self, shape: &Shape) -> Self {
        for (field, ty) in shape.columns() {
            let origin = Origin::Field(field.to_owned());
            match self.columns.iter_mut().find(|column| column.origin == origin) {
                Some(column) if column.ty != ty => column.ty = Json,
                Some(_) => {}
                None => {
                    let name = unused(field.to_owned(), self.columns.iter().map(|it| &it.name));
                    self.columns.push(Column { name, ty, origin });
                }
            }
        }
        self
    }
}

/// Converts a name such as `bank-account` or `OrderRow` to snake case.
fn identifier(name: &str) -> String {
    let (mut text, mut follows_lowercase) = (String::new(), false);
    for next in name.chars() {
        if follows_lowercase && next.is_uppercase() {
            text.push('_');
        }
        follows_lowercase = next.is_lowercase();
        text.extend(if next.is_alphanumeric() { next } else { '_' }.to_lowercase());
    }
    text
}

/// Appends underscores until a name differs from the others, whatever their case.
fn unused<'a>(mut name: String, taken: impl Iterator<Item = &'a String> + Clone) -> String {
    while taken.clone().any(|other| other.eq_ignore_ascii_case(&name)) {
        name.push('_');
    }
    name
}

/// Returns the shapes in which a kind's events appear: the running release's versions, or else all.
fn event_shapes(shared: &NodeContext, schemas: &StoredSchemas, kind: &str) -> Vec<Shape> {
    let current = shared.registry(kind).map(|it| it.rules.entity.event_schemas());
    let shapes = schemas.shapes(kind).into_iter().filter(|stored| {
        let ShapeOf::Event(name) = &stored.of else { return false };
        let current = current.and_then(|all| all.iter().find(|it| it.name == name));
        current.is_none_or(|current| current.version == stored.version)
    });
    shapes.map(|stored| stored.shape.unwrapped()).collect()
}

/// Tables.
impl Inspector {
    /// Lists the tables that `duractor sql` can query. Their columns come from the stored shapes.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Journal`] if those cannot be read.
    pub async fn tables(&self) -> Result<Vec<Table>, AskError> {
        use TableContents::{Events, PendingWork, ReadModel, States, Workflows};
        let schemas = StoredSchemas::of(&self.shared).await?;
        let (mut kinds, workflows) = (schemas.kinds(), schemas.workflows());
        kinds.retain(|kind| !workflows.contains(kind));
        let mut tables = vec![
            Table::new("workflows", Workflows, None, WORKFLOWS),
            Table::new("pending_work", PendingWork, None, PENDING_WORK),
        ];
        for kind in &kinds {
            let Some(registered) = self.shared.registry(kind) else { continue };
            let version = registered.settings().state_version;
            let shape = schemas.shape(kind, Subject::State { version });
            tables.extend(shape.map(|it| Table::new(kind, States, Some(kind), STATES).with(it)));
        }
        for kind in &kinds {
            let table = Table::new(&format!("{kind}_events"), Events, Some(kind), EVENTS);
            tables.push(event_shapes(&self.shared, &schemas, kind).iter().fold(table, Table::with));
        }
        for (projection, sink) in self.shared.state::<SinkTables>().list() {
            let name = format!("{projection}_{}", sink.name());
            let table = Table::new(&name, ReadModel, Some(projection), READ_MODEL);
            tables.push(Table { sink: Some(sink.clone()), ..table.with(sink.shape()) });
        }
        for at in 0..tables.len() {
            let name = std::mem::take(&mut tables[at].name);
            tables[at].name = unused(name, tables[..at].iter().map(|it| &it.name));
        }
        tables.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(tables)
    }
}
