//! `dump`: a stopped node's events as JSON lines.

use std::{collections::BTreeMap, path::PathBuf};

use clap::Args;
use data_encoding::HEXLOWER;
use duractor::{EntityId, StoredSchemas, storage::ShardId, tenant::Tenant};
use duractor_journal::{EventRecord, JournalError, LogReader};
use serde::Serialize;
use serde_json::Value;

use super::{
    data_dir::{DataDir, read_log},
    keys::KeyArgs,
};
use crate::{
    failure::{Exit, Result, problems},
    output::Output,
    text::count,
};

/// The prefix of the framework's own kinds and events.
const INTERNAL: &str = "duractor.";

#[derive(Args)]
pub(crate) struct Dump {
    /// The node's data directory
    dir: PathBuf,
    /// Only entities of this tenant [default: all tenants; with --key, the default tenant]
    #[arg(long, value_name = "NAME")]
    tenant: Option<Tenant>,
    /// Only entities of this kind
    #[arg(long)]
    kind: Option<String>,
    /// Only entities with this key
    // This hides the global flag of the same name, and must have its type.
    #[arg(long)]
    key: Option<String>,
    /// Include Duractor's own kinds, such as locks and the cluster's state
    #[arg(long)]
    internal: bool,
    #[command(flatten)]
    keys: KeyArgs,
}

/// One line of the output.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<&'a str>,
    kind: &'a str,
    key: &'a str,
    seq: u64,
    shard: u16,
    position: u64,
    at_ms: u64,
    name: &'a str,
    version: u16,
    request_id: Option<&'a str>,
    tags: &'a [String],
    metadata: &'a BTreeMap<String, String>,
    payload: Option<Value>,
    /// The stored bytes, if they cannot be shown as JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_hex: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unconfirmed: bool,
}

type Chunks<'a> =
    Box<dyn Iterator<Item = std::result::Result<Vec<EventRecord>, JournalError>> + 'a>;

impl Dump {
    pub(crate) fn run(&self, out: &Output) -> Result {
        let dir = DataDir::open(&self.dir)?;
        let log = read_log(&dir.log(), None, self.keys.keyring()?);
        let log = log.map_err(|error| match error {
            JournalError::Corrupt(_) => Exit::Problems.because(error),
            _ => Exit::Failed.because(error),
        })?;
        let schemas = StoredSchemas::read_directory(&self.dir, &log)
            .inspect_err(|error| out.note(format!("warning: cannot read the schemas: {error}")))
            .ok();
        let is_standalone = matches!(dir.owner(), Ok(None));
        let (mut events, mut raw, mut unconfirmed, mut failures) = (0, 0, 0, 0);
        for chunk in self.chunks(&log)?.take_while(|_| !out.is_closed()) {
            let records = chunk.unwrap_or_else(|error| {
                out.note(format!("warning: skipping the rest of a shard: {error}"));
                failures += 1;
                Vec::new()
            });
            out.values(records.iter().filter(|it| self.selects(&it.entity)).map(|record| {
                let mut line = line(record, &log.shard_map(), schemas.as_ref());
                line.unconfirmed = !is_standalone && !log.is_known_committed(record);
                events += 1;
                raw += usize::from(line.payload_hex.is_some());
                unconfirmed += usize::from(line.unconfirmed);
                line
            }));
        }
        if events == 0 {
            out.note("no matching events");
        }
        if raw > 0 {
            let raw = count(raw, "event");
            out.note(format!("warning: no stored schema fits {raw}; see payload_hex"));
        }
        if unconfirmed > 0 {
            out.note(format!(
                "warning: the node stopped before it recorded whether the cluster committed {}; \
                 see unconfirmed",
                count(unconfirmed, "event")
            ));
        }
        problems(failures)
    }

    fn chunks<'a>(&self, log: &'a LogReader) -> Result<Chunks<'a>> {
        Ok(match (&self.kind, &self.key) {
            (Some(kind), Some(key)) => {
                let entity = self.tenant.clone().unwrap_or_default().entity_id(kind, key);
                let entity = entity.map_err(|error| Exit::Usage.because(error))?;
                Box::new(log.entity(&entity))
            }
            _ => Box::new((0..log.shards()).flat_map(|shard| log.shard(ShardId(shard)))),
        })
    }

    fn selects(&self, entity: &EntityId) -> bool {
        let of_kind = match &self.kind {
            Some(kind) => kind == entity.kind(),
            None => self.internal || !entity.kind().starts_with(INTERNAL),
        };
        let of_tenant = match &self.tenant {
            Some(tenant) => tenant.owns(entity),
            None => self.key.is_none() || entity.tenant().is_none(),
        };
        of_kind && of_tenant && self.key.as_ref().is_none_or(|key| key == entity.local_key())
    }
}

fn line<'a>(
    record: &'a EventRecord,
    map: &duractor::storage::ShardMap,
    schemas: Option<&StoredSchemas>,
) -> Line<'a> {
    let (entity, event) = (&record.entity, &record.event);
    let payload = schemas.and_then(|schemas| schemas.event_json(record).ok());
    Line {
        tenant: entity.tenant(),
        kind: entity.kind(),
        key: entity.local_key(),
        seq: record.seq.0,
        shard: map.of(entity).0,
        position: record.position.to_u64(),
        at_ms: record.timestamp.0,
        name: &event.name,
        version: event.schema_version,
        request_id: record.request.as_ref().map(|request| request.id.as_str()),
        tags: &event.tags,
        metadata: &event.metadata,
        payload_hex: payload.is_none().then(|| HEXLOWER.encode(&event.payload)),
        payload,
        unconfirmed: false,
    }
}
