//! The metadata of a command, and its stored form.
//!
//! Metadata is stored as it is in the journal's `NewEvent::metadata`, a map from text to text. The
//! trace context takes the keys `traceparent` and `tracestate`, with the values of those headers.

use std::{collections::BTreeMap, sync::Arc};

use aws_lc_rs::digest::{SHA256, digest};
use duractor_journal::record::MAX_NAME_BYTES;
use tracing::Span;

use crate::entity::trace::{TraceContext, Tracer};

const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";
const RESERVED_PREFIX: &str = "duractor.";
/// The key under which a request's digest reaches the entity's owner. No event is stored with it.
const REQUEST_DIGEST: &str = "duractor.request";
/// The length of a request's digest, which is hexadecimal.
const DIGEST_BYTES: usize = duractor_journal::RequestId::DIGEST_BYTES;

/// The stored form of metadata.
pub(crate) type Entries = BTreeMap<String, String>;

/// Text that travels with a command, such as a correlation id and a trace context. Cheap to clone.
///
/// Attach it with [`Ask::metadata`](crate::entities::Ask::metadata). The handler finds it in its
/// [`Context`](crate::Context), it is stored with each of the command's events, and the command's
/// deliveries and calls inherit it.
///
/// # Examples
///
/// ```
/// use duractor::{Metadata, TraceContext};
///
/// # fn example(header: &str) -> Result<(), duractor::entities::MetadataError> {
/// let metadata = Metadata::new().with("correlation_id", "c-17")?;
/// let metadata = metadata.with_trace(TraceContext::parse(header));
/// assert_eq!(metadata.get("correlation_id"), Some("c-17"));
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Metadata(
    /// `None` if there are no entries, so that commands without metadata allocate nothing.
    Option<Arc<Entries>>,
);

/// The reason why an entry cannot be added to [`Metadata`]. No command has been sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    /// The key is empty or too long, or has a space or a character that is not printable ASCII.
    #[error(
        "a metadata key must have 1 to {} printable ASCII characters, without spaces",
        Metadata::MAX_KEY_BYTES
    )]
    InvalidKey,
    /// The key is `traceparent` or `tracestate`, or starts with `duractor.`.
    #[error("the metadata key {key:?} is reserved; set a trace context with `with_trace`")]
    ReservedKey {
        /// The key.
        key: String,
    },
    /// The value is longer than [`Metadata::MAX_VALUE_BYTES`].
    #[error(
        "the value of the metadata key {key:?} has {bytes} bytes, but the limit is {}",
        Metadata::MAX_VALUE_BYTES
    )]
    ValueTooLong {
        /// The key.
        key: String,
        /// The value's length.
        bytes: usize,
    },
    /// There would be more than [`Metadata::MAX_ENTRIES`] entries.
    #[error("metadata can have at most {} entries", Metadata::MAX_ENTRIES)]
    TooManyEntries,
    /// The keys and values would have more than [`Metadata::MAX_BYTES`] in total.
    #[error("the metadata would have {bytes} bytes, but the limit is {}", Metadata::MAX_BYTES)]
    TooLarge {
        /// The total length.
        bytes: usize,
    },
}

impl Metadata {
    /// The maximum length of a key in bytes.
    pub const MAX_KEY_BYTES: usize = 64;
    /// The maximum length of a value in bytes.
    pub const MAX_VALUE_BYTES: usize = MAX_NAME_BYTES;
    /// The maximum number of entries, not counting the trace context.
    pub const MAX_ENTRIES: usize = 16;
    /// The maximum length of all keys and values in bytes, not counting the trace context.
    pub const MAX_BYTES: usize = 1024;

    /// Creates empty metadata.
    #[must_use]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Adds an entry, or replaces the value of its key.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is invalid or reserved, or a limit would be exceeded.
    pub fn with(
        mut self,
        key: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<Self, MetadataError> {
        self.insert(key.into(), value.into())?;
        Ok(self)
    }

    /// Sets the trace context, or removes it if given `None`.
    #[must_use]
    pub fn with_trace(self, trace: impl Into<Option<TraceContext>>) -> Self {
        self.replace_trace(trace.into())
    }

    /// Binds the command's request id to `request`. A later command with that id and another
    /// `request` fails with `RequestIdReused`. For `duractor-gateway`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_request_digest(self, request: &[u8]) -> Self {
        let hash = digest(&SHA256, request);
        let half = hash.as_ref().first_chunk().map_or(0, |half| u128::from_be_bytes(*half));
        self.replace_request_digest(&format!("{half:032x}"))
    }

    fn replace_request_digest(mut self, digest: &str) -> Self {
        Arc::make_mut(self.0.get_or_insert_default()).insert(REQUEST_DIGEST.into(), digest.into());
        self
    }

    pub(crate) fn request_digest(&self) -> Option<&str> {
        self.get(REQUEST_DIGEST).filter(|digest| digest.len() == DIGEST_BYTES)
    }

    pub(crate) fn without_request_digest(self) -> Self {
        if self.request_digest().is_none() {
            return self;
        }
        let others = self.iter().filter(|(key, _)| *key != REQUEST_DIGEST);
        Self::stored(others.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.entries().get(key).map(String::as_str)
    }

    /// Returns the trace context.
    #[must_use]
    pub fn trace(&self) -> Option<TraceContext> {
        let trace = TraceContext::parse(self.get(TRACEPARENT)?)?;
        Some(trace.with_state(self.get(TRACESTATE).unwrap_or_default()))
    }

    /// Returns all entries in key order. They include the trace context, as `traceparent` and
    /// `tracestate`.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries().iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns whether there are no entries and no trace context.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn insert(&mut self, key: String, value: String) -> Result<(), MetadataError> {
        let is_trace = |key: &str| key == TRACEPARENT || key == TRACESTATE;
        if !(1..=Self::MAX_KEY_BYTES).contains(&key.len())
            || !key.bytes().all(|byte| byte.is_ascii_graphic())
        {
            return Err(MetadataError::InvalidKey);
        }
        if is_trace(&key) || key.starts_with(RESERVED_PREFIX) {
            return Err(MetadataError::ReservedKey { key });
        }
        if value.len() > Self::MAX_VALUE_BYTES {
            return Err(MetadataError::ValueTooLong { key, bytes: value.len() });
        }
        let others = || self.iter().filter(|(other, _)| *other != key && !is_trace(other));
        if others().count() >= Self::MAX_ENTRIES {
            return Err(MetadataError::TooManyEntries);
        }
        let bytes = others().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        let bytes = bytes + key.len() + value.len();
        if bytes > Self::MAX_BYTES {
            return Err(MetadataError::TooLarge { bytes });
        }
        Arc::make_mut(self.0.get_or_insert_default()).insert(key, value);
        Ok(())
    }

    fn replace_trace(self, trace: Option<TraceContext>) -> Self {
        let mut entries = self.0.map(Arc::unwrap_or_clone).unwrap_or_default();
        entries.remove(TRACEPARENT);
        entries.remove(TRACESTATE);
        if let Some(trace) = trace {
            entries.insert(TRACEPARENT.to_owned(), trace.traceparent());
            if !trace.tracestate().is_empty() {
                entries.insert(TRACESTATE.to_owned(), trace.tracestate().to_owned());
            }
        }
        Self::stored(entries)
    }

    /// Returns the stored and transmitted form.
    pub(crate) fn entries(&self) -> &Entries {
        static EMPTY: Entries = BTreeMap::new();
        self.0.as_deref().unwrap_or(&EMPTY)
    }

    /// Wraps the metadata of a stored event.
    pub(crate) fn stored(entries: Entries) -> Self {
        Self((!entries.is_empty()).then(|| Arc::new(entries)))
    }

    /// Takes what is valid from entries that another process has sent. The journal would reject a
    /// batch with an overlong entry, and abort the entity's other commands with it.
    pub(crate) fn received(entries: Entries) -> Self {
        let sent = Self::stored(entries);
        let mut valid = Self::new();
        for (key, value) in sent.iter() {
            let _ = valid.insert(key.to_owned(), value.to_owned());
        }
        if let Some(digest) = sent.request_digest() {
            valid = valid.replace_request_digest(digest);
        }
        valid.replace_trace(sent.trace())
    }

    /// Takes the trace context from the current span, unless there already is one.
    pub(crate) fn join_current_trace(&mut self, tracer: Option<&Arc<dyn Tracer>>) {
        if let Some(tracer) = tracer
            && self.get(TRACEPARENT).is_none()
            && let Some(trace) = tracer.context(&Span::current())
        {
            *self = std::mem::take(self).replace_trace(Some(trace));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let trace = TraceContext::new(0xa1, 0xb2, true).unwrap().with_state("v=1");
        let metadata = Metadata::new().with("user", "zoë").unwrap().with_trace(trace.clone());
        let parent = "00-000000000000000000000000000000a1-00000000000000b2-01";
        let stored = [("traceparent", parent), ("tracestate", "v=1"), ("user", "zoë")];
        assert_eq!(metadata.iter().collect::<Vec<_>>(), stored);
        assert_eq!(metadata.trace(), Some(trace.clone()));
        assert!(Metadata::new().with_trace(trace).with_trace(None).is_empty());
    }

    #[test]
    fn limits_are_enforced() {
        let one = |key: &str, bytes| Metadata::new().with(key, "v".repeat(bytes));
        for key in ["", "a b", "é", "a\n", &"k".repeat(65)] {
            assert_eq!(one(key, 1), Err(MetadataError::InvalidKey), "{key:?}");
        }
        for key in ["traceparent", "tracestate", "duractor.x"] {
            assert_eq!(one(key, 1), Err(MetadataError::ReservedKey { key: key.into() }));
        }
        assert_eq!(one("k", 256), Err(MetadataError::ValueTooLong { key: "k".into(), bytes: 256 }));
        let fill = |count: u8, bytes| {
            let traced = Metadata::new().with_trace(TraceContext::new(1, 1, true));
            (0..count).try_fold(traced, |it, n| it.with(char::from(b'a' + n), "v".repeat(bytes)))
        };
        assert!(fill(16, 63).unwrap().with("a", "replaced").is_ok());
        assert_eq!(fill(17, 0), Err(MetadataError::TooManyEntries));
        assert_eq!(fill(5, 255), Err(MetadataError::TooLarge { bytes: 1280 }));
    }

    #[test]
    fn invalid_entries_from_another_process_are_dropped() {
        let long = "v".repeat(256);
        let sent = [("a", "1"), ("b", &long), ("traceparent", "00-1"), ("tracestate", "v=1")];
        let received = Metadata::received(sent.map(|(k, v)| (k.into(), v.into())).into());
        assert_eq!(received.iter().collect::<Vec<_>>(), [("a", "1")]);
    }
}
