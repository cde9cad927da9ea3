//! Turning a line into the bytes to store, and checking them with the application's decoders.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use duractor_journal::{AppendBatch, EntityId, Seq, Term, Timestamp, check::check_batch};
use serde_json::{Value, value::RawValue};

use super::{
    line::Line,
    wire::{Details, Given, Item},
};
use crate::{
    codec::{Schema, Shape, event::Event, shape::parse::shorten},
    entity::{
        erased_effect::panic_text,
        error::AskError,
        state_machine::image,
        system_state::{Reserved, imported::IMPORT_KEY, is_reserved},
    },
    runtime::{actor::detached, mailbox::EntityRegistry, node_context::NodeContext},
    services::schemas::StoredSchemas,
};

/// What the lines of a batch are prepared with.
pub(super) struct Preparer {
    shared: Arc<NodeContext>,
    schemas: StoredSchemas,
    /// The time of lines that have none.
    now: Timestamp,
    /// The kind of the previous line.
    kind: Option<Arc<EntityRegistry>>,
    /// The number of lines whose JSON could not be compared with their bytes.
    pub(super) unchecked: u64,
}

impl Preparer {
    pub(super) fn new(shared: Arc<NodeContext>, schemas: StoredSchemas) -> Self {
        Self { now: shared.env.clock.now(), shared, schemas, kind: None, unchecked: 0 }
    }

    /// Returns the item of a line, or the reason why the line is rejected.
    pub(super) fn prepare(&mut self, line: &Line<'_>, seq: Seq) -> Result<(Item, Given), String> {
        let kind = self.kind(line.entity.kind())?;
        check_kind(&kind, &line.entity).map_err(|error| error.to_string())?;
        let at = line.fields.at_ms()?.map(Timestamp);
        let mut given = Given { seq: line.seq.is_some(), at: at.is_some(), ..Given::default() };
        let place = (seq, at.unwrap_or(self.now));
        let item = catch_unwind(AssertUnwindSafe(|| match &line.name {
            Some(name) => self.event(&kind, line, name, place, &mut given),
            None => self.snapshot(&kind, line, place),
        }));
        let panicked = |panic: Box<dyn std::any::Any + Send>| {
            format!("the application panicked on it: {}", panic_text(panic.as_ref()))
        };
        Ok((item.map_err(panicked)??, given))
    }

    fn kind(&mut self, name: &str) -> Result<Arc<EntityRegistry>, String> {
        if is_reserved(name) {
            return Err(format!("the kind {name:?} belongs to Duractor, and cannot be imported"));
        }
        if self.kind.as_ref().is_none_or(|kind| kind.rules.entity.kind() != name) {
            self.kind = self.shared.registry(name);
        }
        self.kind.clone().ok_or_else(|| {
            let mut known = self.schemas.kinds();
            known.retain(|kind| self.shared.registry(kind).is_some());
            format!("unknown kind {name:?}; this node has registered {known:?}")
        })
    }

    fn event(
        &mut self,
        kind: &EntityRegistry,
        Line { entity, fields, .. }: &Line<'_>,
        name: &str,
        (seq, at): (Seq, Timestamp),
        given: &mut Given,
    ) -> Result<Item, String> {
        let application = &kind.rules.entity;
        let known =
            if is_reserved(name) { Reserved::schemas() } else { application.event_schemas() };
        let Some(newest) = known.iter().find(|schema| schema.name == name) else {
            let names: Vec<_> = application.event_schemas().iter().map(|it| it.name).collect();
            let name = shorten(name);
            let kind = entity.kind();
            return Err(format!("unknown event {name:?}; the kind {kind:?} has {names:?}"));
        };
        let version = fields.version()?.unwrap_or(newest.version);
        let shape = self.schemas.event_shape(entity.kind(), name, version);
        let stored = fields.payload_bytes()?;
        let is_stored = stored.is_some();
        let mut bytes = Bytes::from(match (stored, fields.payload, &shape) {
            (Some(bytes), Some(json), Ok(shape)) if !agree(shape, json, &bytes) => {
                return Err(disagreement("payload", "payload_hex"));
            }
            (Some(bytes), json, shape) => {
                self.unchecked += u64::from(json.is_some() && shape.is_err());
                bytes
            }
            (None, json, Ok(shape)) => shape
                .fields_from_json(json.map_or("{}", RawValue::get))
                .map_err(|mismatch| format!("event {name:?} version {version}: {mismatch}"))?,
            (None, _, Err(error)) => {
                return Err(format!("{error}, so `payload` cannot be encoded"));
            }
        });
        let mut tags = fields.tags()?;
        let mut metadata = fields.metadata()?;
        // A dump shows the number of an earlier import.
        metadata.as_mut().and_then(|it| it.remove(IMPORT_KEY));
        (given.tags, given.metadata) = (tags.is_some(), metadata.is_some());
        if is_reserved(name) {
            Reserved::decode(name, version, &bytes).map_err(|it| it.to_string())?;
        } else {
            let events = application.decode_event(name, version, &bytes);
            let mut events = events.map_err(|error| error.to_string())?;
            tags.get_or_insert_with(|| events.iter().flat_map(|it| application.tags(it)).collect());
            // The application's own encoding can differ in the order of a map's keys.
            if let (false, Ok(shape)) = (is_stored, &shape)
                && let Some(Ok((schema, own, _))) = events.store(0)
                && schema == (Schema { name: newest.name, version })
                && is_same_event(shape, &own, &bytes)
            {
                bytes = own;
            }
        }
        let event = Some(Details {
            name: name.into(),
            tags: tags.unwrap_or_default(),
            metadata: metadata.unwrap_or_default(),
            request: fields.request()?.map(|(id, reply)| (id, reply.into())),
        });
        let item = Item { seq, ahead: 0, at, version, bytes, event };
        if let Some(record) = item.clone().into_record(entity) {
            let batch = AppendBatch {
                entity: record.entity,
                epoch: Term(0),
                expected_seq: Seq::ZERO,
                timestamp: at,
                request: record.request,
                events: vec![record.event],
            };
            check_batch(&batch, &self.shared.limits).map_err(|error| error.to_string())?;
        }
        Ok(item)
    }

    fn snapshot(
        &mut self,
        kind: &Arc<EntityRegistry>,
        Line { entity, ahead, fields, .. }: &Line<'_>,
        (seq, at): (Seq, Timestamp),
    ) -> Result<Item, String> {
        let version = fields.version()?.unwrap_or(kind.settings().state_version);
        // A generation has a meaning only in the cluster that recorded it. The comparison with
        // `state` shows instead that the shape has not changed.
        let generation = kind.rules.generations.get(&version).copied();
        let bytes =
            image::with_generation(generation, &fields.snapshot_bytes()?.unwrap_or_default());
        let item = Item { seq, ahead: *ahead, at, version, bytes, event: None };
        let snapshot = item.to_snapshot(entity);
        detached::check(kind, &snapshot).map_err(|why| format!("unusable snapshot: {why}"))?;
        match (fields.state, self.schemas.state_json(&snapshot)) {
            (Some(json), Ok(state)) if !is_rendering(json, &state) => {
                return Err(disagreement("state", "snapshot_hex"));
            }
            (Some(_), Err(_)) => self.unchecked += 1,
            _ => {}
        }
        Ok(item)
    }
}

/// Checks that the entities of a kind can be imported.
pub(super) fn check_kind(kind: &EntityRegistry, entity: &EntityId) -> Result<(), AskError> {
    match kind.settings().multi_site {
        true => Err(AskError::MultiSite { entity: entity.clone(), what: "be imported" }),
        false => Ok(()),
    }
}

fn disagreement(json: &str, bytes: &str) -> String {
    let remedy = match json {
        "payload" => "remove `payload_hex` to import the JSON, or `payload` to import the bytes",
        _ => "a snapshot cannot be edited; remove `state` to import the bytes",
    };
    format!("`{json}` and `{bytes}` disagree; {remedy}")
}

/// Returns whether two payloads differ at most in the order of keys and in whitespace.
pub(super) fn is_same_event(shape: &Shape, one: &[u8], other: &[u8]) -> bool {
    one == other || shape.fields_to_json(one).is_ok_and(|it| Ok(it) == shape.fields_to_json(other))
}

fn agree(shape: &Shape, json: &RawValue, bytes: &[u8]) -> bool {
    shape.fields_from_json(json.get()).is_ok_and(|encoded| is_same_event(shape, &encoded, bytes))
        // Some values have no JSON of their own, such as `Some(None)`.
        || shape.fields_to_json(bytes).is_ok_and(|value| is_rendering(json, &value))
}

fn is_rendering(json: &RawValue, value: &Value) -> bool {
    serde_json::to_string(value).is_ok_and(|text| text == json.get())
        || serde_json::from_str(json.get()).is_ok_and(|given| is_same_json(&given, value))
}

/// Compares like `==`, except that `1` equals `1.0`, because tools such as `jq` write it so.
fn is_same_json(given: &Value, value: &Value) -> bool {
    match (given, value) {
        (Value::Number(given), Value::Number(value)) if value.is_f64() => {
            given.as_f64() == value.as_f64()
        }
        (Value::Array(given), Value::Array(values)) => {
            given.len() == values.len() && given.iter().zip(values).all(|(a, b)| is_same_json(a, b))
        }
        (Value::Object(given), Value::Object(values)) => {
            let has = |(name, b)| given.get::<String>(name).is_some_and(|a| is_same_json(a, b));
            given.len() == values.len() && values.iter().all(has)
        }
        _ => given == value,
    }
}
