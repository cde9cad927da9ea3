//! The definition of a source: its topic, and how its records become commands.

use std::{
    any::TypeId,
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use duractor_journal::{EntityId, Tenant};
use parking_lot::Mutex;

use super::client::{Broker, Record};
use crate::{
    codec::{JsonForm, command::Command, nesting::MAX_DEPTH, shape::parse::Unknown},
    entity::{
        command_set::check_known,
        effect::Handle,
        erased_effect::{BoxError, panic_text},
        error::AskError,
        metadata::Metadata,
        system_state::{Call, inbox::SOURCE_KIND},
        trace::TraceContext,
    },
    runtime::{error::NodeError, kind::Kind},
    services::projection::mask_key,
};

/// Sites merge the events of such an entity, but not the offsets that it remembers.
pub(super) const MULTI_SITE: &str = "a multi-site entity cannot receive records exactly once";

type Map = dyn Fn(&Record) -> Result<Option<Route>, BoxError> + Send + Sync;

/// A subscription to a topic, whose records become commands. Register it on every node with
/// [`NodeBuilder::source`](crate::NodeBuilder::source).
///
/// Each record takes effect exactly once, and the records of one partition reach each entity in
/// order. Any reply completes a record, including one that is an `Err`. A record that cannot be
/// mapped, or on which the handler keeps panicking, becomes a dead letter.
///
/// # Examples
///
/// ```
/// # use duractor::prelude::*;
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/code/counter.rs"));
/// use duractor::broker::{Broker, Route, Source};
///
/// fn app(node: NodeBuilder, broker: impl Broker + Clone) -> NodeBuilder {
///     let bytes = Source::new(broker.clone(), "uploads", |record| {
///         let Some(value) = &record.value else { return Ok(None) };
///         let add = Add { by: value.len().try_into()? };
///         Ok(Some(Route::to::<Counter, _>(record.key_text()?, add)?))
///     });
///     node.register(Counter).source(Source::json::<Counter, Add>(broker, "visits")).source(bytes)
/// }
/// # fn main() {}
/// ```
#[must_use = "a source does not run until it is registered"]
pub struct Source {
    pub(super) name: String,
    pub(super) topic: String,
    pub(super) broker: Arc<dyn Broker>,
    pub(super) readers: u32,
    pub(super) starts_at_end: bool,
    max_record_bytes: usize,
    map: Box<Map>,
    /// The kind that must be registered if that is known, or why no record can be mapped.
    receiver: Result<Option<&'static str>, String>,
}

impl Source {
    /// Subscribes the entities of kind `E` to a topic. A record's key names the entity, and its
    /// value is the command `C` as [JSON](Route::json).
    pub fn json<E: Handle<C>, C: Command>(broker: impl Broker, topic: &str) -> Self {
        let map = |record: &Record| {
            let value = record.value.as_deref().ok_or("the record is a tombstone")?;
            Route::json::<E, C>(record.key_text()?, value).map(Some)
        };
        let known = check_known::<E, C>().map_err(|error| error.to_string());
        let receiver = known.and(form_of::<C>()).map(|_| Some(E::KIND));
        Self { receiver, ..Self::new(broker, topic, map) }
    }

    /// Subscribes to a topic with a function that maps each record to an entity and a command.
    ///
    /// The function returns `None` to skip a record on purpose. If it fails or panics, the record
    /// becomes a dead letter. It may see a record more than once, and must then choose the same
    /// entity.
    pub fn new(
        broker: impl Broker,
        topic: &str,
        map: impl Fn(&Record) -> Result<Option<Route>, BoxError> + Send + Sync + 'static,
    ) -> Self {
        Self {
            name: topic.to_owned(),
            topic: topic.to_owned(),
            broker: Arc::new(broker),
            readers: 3,
            starts_at_end: false,
            max_record_bytes: 1 << 20,
            map: Box::new(map),
            receiver: Ok(None),
        }
    }

    /// Sets the name under which the positions are stored. Defaults to the topic.
    ///
    /// A source with a new name starts from the beginning, so keep the name if the topic is renamed.
    pub fn name(self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self }
    }

    /// Sets the number of workers in the cluster that share the partitions, from 1 to 256. Defaults
    /// to 3.
    pub fn readers(self, readers: u32) -> Self {
        Self { readers: readers.clamp(1, 256), ..self }
    }

    /// Skips the records that the topic has when the source first reaches it.
    pub fn start_at_end(self) -> Self {
        Self { starts_at_end: true, ..self }
    }

    /// Sets the size of a value above which its record becomes a dead letter. Defaults to 1 MiB.
    pub fn max_record_bytes(self, max_record_bytes: usize) -> Self {
        Self { max_record_bytes, ..self }
    }

    /// Returns the entity that stores the source's progress.
    pub(super) fn id(&self) -> Result<EntityId, AskError> {
        Ok(EntityId::new(SOURCE_KIND, &self.name)?)
    }

    pub(super) fn check(&self, kinds: &[Kind]) -> Result<(), NodeError> {
        let reason = match (self.id(), &self.receiver) {
            (Err(error), _) => format!("its name is invalid: {error}"),
            (_, Err(reason)) => reason.clone(),
            (_, Ok(None)) => return Ok(()),
            (_, Ok(Some(kind))) => match kinds.iter().find(|it| it.name() == *kind) {
                None => AskError::NotRegistered { kind }.to_string(),
                Some(it) if it.entity.settings().multi_site => MULTI_SITE.to_owned(),
                Some(_) => return Ok(()),
            },
        };
        Err(NodeError::InvalidSource { name: self.name.clone(), reason })
    }

    /// Maps a record, or returns why it is a dead letter.
    pub(super) fn route(&self, record: &Record) -> Result<Option<Route>, String> {
        let (bytes, limit) =
            (record.value.as_ref().map_or(0, |it| it.len()), self.max_record_bytes);
        if bytes > limit {
            return Err(format!("the record has {bytes} bytes, but the limit is {limit}"));
        }
        let mapped = catch_unwind(AssertUnwindSafe(|| (self.map)(record)))
            .unwrap_or_else(|it| Err(format!("the mapping panicked: {}", panic_text(&*it)).into()));
        // An erasure does not reach the reason.
        let masked = |error: BoxError| match record.key_text() {
            Ok(key) if !key.is_empty() => mask_key(&error.to_string(), key, "KEY"),
            _ => error.to_string(),
        };
        Ok(mapped.map_err(masked)?.map(|route| route.in_trace_of(record)))
    }
}

/// The entity and the command for one record.
#[derive(Debug, Clone)]
#[must_use]
pub struct Route {
    pub(super) to: EntityId,
    pub(super) call: Call,
    pub(super) metadata: Metadata,
}

impl Route {
    /// Sends a command to the entity of kind `E` with this key. For a workflow, `E` is its
    /// [`Run`](crate::workflow::Run), and the command is a `Start` or a `Signal`.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid, `E` does not list the command, or it cannot be encoded.
    pub fn to<E: Handle<C>, C: Command>(key: &str, command: C) -> Result<Self, AskError> {
        check_known::<E, C>()?;
        let call = Call::for_storage(&command).map_err(AskError::Codec)?;
        Ok(Self { to: EntityId::new(E::KIND, key)?, call, metadata: Metadata::new() })
    }

    /// Like [`to`](Self::to), for a command in the JSON form that the gateway accepts. Unknown
    /// fields are ignored, so that a producer can add some.
    ///
    /// # Errors
    ///
    /// Also fails if `json` is not such a command.
    pub fn json<E: Handle<C>, C: Command>(key: &str, json: &[u8]) -> Result<Self, BoxError> {
        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        Ok(Self::to::<E, C>(key, form_of::<C>()?.parse_with(json, MAX_DEPTH, Unknown::Ignored)?)?)
    }

    /// Addresses the entity of a tenant.
    ///
    /// # Errors
    ///
    /// Fails if the key is too long for that tenant.
    pub fn tenant(self, tenant: &Tenant) -> Result<Self, AskError> {
        Ok(Self { to: tenant.entity_id(self.to.kind(), self.to.local_key())?, ..self })
    }

    /// Sets the command's metadata. Unless it has a trace context, it gets that of the record.
    pub fn metadata(self, metadata: Metadata) -> Self {
        Self { metadata, ..self }
    }

    fn in_trace_of(mut self, record: &Record) -> Self {
        let trace = ["traceparent", "ce_traceparent", "ce-traceparent"]
            .into_iter()
            .find_map(|name| TraceContext::parse(record.header(name)?));
        if let Some(trace) = trace.filter(|_| self.metadata.trace().is_none()) {
            let state = record.header("tracestate").unwrap_or_default();
            self.metadata = self.metadata.with_trace(trace.with_state(state));
        }
        self
    }
}

/// Returns the JSON form of a command, which is traced only once.
fn form_of<C: Command>() -> Result<Arc<JsonForm>, String> {
    static FORMS: Mutex<BTreeMap<TypeId, Option<Arc<JsonForm>>>> = Mutex::new(BTreeMap::new());
    let trace = || JsonForm::of_command::<C>().map(Arc::new);
    let form = FORMS.lock().entry(TypeId::of::<C>()).or_insert_with(trace).clone();
    form.ok_or_else(|| {
        format!("the command {:?} has no JSON form; map it with a function", C::NAME)
    })
}
