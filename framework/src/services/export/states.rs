//! An export of states instead of events.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::follow::Filter;

use super::{
    line::{Exported, Marker},
    metered::Lines,
    wire::malformed,
};
use crate::{
    entity::error::AskError,
    runtime::node_context::NodeContext,
    services::{
        query::error::QueryError,
        scan::{EntityState, Scanner, Subject, render},
        schemas::StoredSchemas,
    },
};

pub(super) struct StateLines {
    shared: Arc<NodeContext>,
    schemas: Arc<StoredSchemas>,
    scanner: Scanner,
    /// The number of lines so far, or `None` after the end marker.
    lines: Option<u64>,
}

impl StateLines {
    pub(super) fn new(shared: Arc<NodeContext>, schemas: Arc<StoredSchemas>, of: Filter) -> Self {
        let scanner = Scanner::new(shared.clone(), Subject::State, of);
        Self { shared, schemas, scanner, lines: Some(0) }
    }
}

impl Lines for StateLines {
    async fn next(&mut self) -> Result<Option<Bytes>, AskError> {
        let Some(lines) = self.lines.take() else { return Ok(None) };
        let Some(items) = self.scanner.step().await? else {
            return Ok(Some(Marker::End { lines }.to_line().into()));
        };
        self.lines = Some(lines + items.len() as u64);
        let schemas = self.schemas.clone();
        let text = self.shared.env.offload(move || {
            let mut text = Vec::new();
            for item in items {
                let EntityState { entity, revision, updated, state } =
                    render(&schemas, item).map_err(unreadable)?;
                let (tenant, kind, key) = (entity.tenant(), entity.kind(), entity.local_key());
                let (seq, at_ms, state) = (revision.0, updated.0, Some(state));
                let line = Exported { tenant, kind, key, seq, at_ms, state, ..Exported::default() };
                serde_json::to_writer(&mut text, &line).map_err(malformed)?;
                text.push(b'\n');
            }
            Ok(Some(text.into()))
        });
        text.await.unwrap_or(Err(AskError::ShuttingDown))
    }
}

/// Converts the error of an entity that a scan cannot read.
pub(crate) fn unreadable(error: QueryError) -> AskError {
    match error {
        QueryError::UnreadableState { entity, reason } => {
            AskError::Quarantined { entity, reason: reason.into() }
        }
        QueryError::Failed(error) => error,
        QueryError::Unavailable { shard, reason } => AskError::Unavailable { shard, reason },
        error => malformed(error),
    }
}
