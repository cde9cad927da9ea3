//! The stored form of a command: its name and encoded bytes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{
    CodecError,
    command::{Command, transmitted},
};

/// An encoded command. This type is stored, so its fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) command: String,
    pub(crate) version: u16,
    pub(crate) payload: Bytes,
}

impl Call {
    pub(crate) fn of<C: Command>(command: &C) -> Result<Self, CodecError> {
        let (version, payload) = command.encode_oldest()?;
        Ok(Self { command: C::NAME.to_owned(), version, payload })
    }

    /// Encodes a command for storage and verifies that it decodes. Otherwise its receiver could
    /// never execute it.
    pub(crate) fn for_storage<C: Command>(command: &C) -> Result<Self, CodecError> {
        let (_, version, payload) = transmitted(command)?;
        Ok(Self { command: C::NAME.to_owned(), version, payload })
    }
}

/// The sender's command through which a delivery's outcome is returned. This type is stored, so its
/// fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Then {
    pub(crate) command: String,
    pub(crate) version: u16,
}
