//! A value of live output.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{CodecError, event::Event};

/// The most bytes in one value.
const MAX_BYTES: usize = 64 << 10;

/// An encoded value. Nodes exchange this type, so its fields must stay in this order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Emitted {
    name: String,
    version: u16,
    payload: Bytes,
}

impl Emitted {
    pub(crate) fn of<V: Event>(value: &V) -> Result<Self, CodecError> {
        let (name, (version, payload)) = (value.schema().name.to_owned(), value.encode_oldest()?);
        if payload.len() > MAX_BYTES {
            let reason = format!("it has {} bytes, but the limit is {MAX_BYTES}", payload.len());
            return Err(CodecError::Encode { name, reason });
        }
        Ok(Self { name, version, payload })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.name.len() + self.payload.len()
    }

    /// Decodes the value. Returns nothing if it has another type.
    pub(crate) fn decode<V: Event>(&self) -> Result<Vec<V>, CodecError> {
        match V::schemas().iter().any(|schema| schema.name == self.name) {
            true => V::decode(&self.name, self.version, &self.payload),
            false => Ok(Vec::new()),
        }
    }
}
