//! The events of a store's entities.

use bytes::Bytes;
use duractor_journal::Timestamp;

use super::{
    state::LargeValue,
    value::{self, Storable, Version},
};
use crate::{
    Event,
    codec::{
        CodecError, Schema,
        shape::layout::{Field, Fields, Layout, Style},
        unknown,
    },
};

/// The stored name of both kinds of save. They share it so that the type's recorded shape also
/// protects a store that has only large values.
const SAVED: &str = "saved";

/// An event of a store's key. A save is repeated, with the same version, if that is necessary to
/// delete abandoned chunks.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum StoreEvent<T> {
    /// A value of up to 256 KiB was saved.
    #[non_exhaustive]
    Saved {
        /// The new version.
        version: Version,
        /// The new value.
        value: T,
    },
    /// A larger value was saved. Read it with [`Store::get`](super::Store::get).
    #[non_exhaustive]
    SavedLarge {
        /// The new version.
        version: Version,
        /// The description of the new value.
        large: LargeValue,
    },
    /// Chunks were written or discarded. The value is unchanged.
    /// [`Store::changes`](super::Store::changes) omits these events.
    Internal(InternalEvent),
}

/// An event that does not change a key's value.
#[derive(Debug, Clone)]
pub struct InternalEvent(pub(super) ChunkEvent);

#[derive(Debug, Clone, Event)]
pub(super) enum ChunkEvent {
    /// `seq` is the event's own sequence number, which `apply` is not told.
    #[event(name = "chunk")]
    Chunk { upload: u64, index: u32, seq: u64, at: Timestamp, data: Bytes },
    #[event(name = "discarded")]
    Discarded { uploads: Vec<u64> },
}

impl<T> From<ChunkEvent> for StoreEvent<T> {
    fn from(event: ChunkEvent) -> Self {
        Self::Internal(InternalEvent(event))
    }
}

impl<T: Storable> StoreEvent<T> {
    const SCHEMAS: &'static [Schema] = &[
        Schema { name: SAVED, version: T::VERSION },
        Schema { name: "chunk", version: 1 },
        Schema { name: "discarded", version: 1 },
    ];
}

impl<T: Storable> Event for StoreEvent<T> {
    fn schemas() -> &'static [Schema] {
        Self::SCHEMAS
    }

    fn schema(&self) -> Schema {
        match self {
            Self::Internal(InternalEvent(event)) => event.schema(),
            _ => Self::SCHEMAS[0],
        }
    }

    fn encode(&self) -> Result<Bytes, CodecError> {
        match self {
            Self::Saved { version, value } => {
                value::join(&(version, None::<LargeValue>), Some(&value::encode(value)?))
            }
            Self::SavedLarge { version, large } => value::join(&(version, Some(large)), None),
            Self::Internal(InternalEvent(event)) => event.encode(),
        }
    }

    fn decode(name: &str, schema: u16, payload: &[u8]) -> Result<Vec<Self>, CodecError> {
        if name != SAVED {
            let events = ChunkEvent::decode(name, schema, payload)?;
            return Ok(events.into_iter().map(Self::from).collect());
        }
        if schema > T::VERSION {
            return Err(unknown(Self::SCHEMAS, name, schema));
        }
        match value::split::<(Version, Option<LargeValue>), T>(schema, payload)? {
            ((version, None), Some(value)) => Ok(vec![Self::Saved { version, value }]),
            ((version, Some(large)), None) => Ok(vec![Self::SavedLarge { version, large }]),
            _ => {
                let reason = "exactly one of `large` and `value` must be set".to_owned();
                Err(CodecError::Malformed { name: name.to_owned(), version: schema, reason })
            }
        }
    }

    fn layouts() -> Vec<Layout> {
        let fields = vec![
            Field::of::<Version>("version", 0),
            Field::of::<Option<LargeValue>>("large", 0),
            Field::of::<Option<T>>("value", 0),
        ];
        let versions = T::VERSION..=T::VERSION;
        let fields = Some(Fields(Style::Named, fields));
        let saved = Layout { name: SAVED, versions, fields };
        ChunkEvent::layouts().into_iter().chain([saved]).collect()
    }
}
