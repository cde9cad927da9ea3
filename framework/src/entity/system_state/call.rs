//! A command as the framework keeps it: by its name, as its bytes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{CodecError, command::Command};

/// A command as bytes. Stored: its fields stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) command: String,
    pub(crate) version: u16,
    pub(crate) payload: Bytes,
}

impl Call {
    pub(crate) fn of<C: Command>(command: &C) -> Result<Self, CodecError> {
        let payload = command.encode()?;
        Ok(Self { command: C::NAME.to_owned(), version: C::VERSION, payload })
    }

    /// The same for a command that is kept, if it will decode: otherwise whoever is to carry it out never could.
    pub(crate) fn to_keep<C: Command>(command: &C) -> Result<Self, CodecError> {
        let call = Self::of(command)?;
        match C::decode(C::VERSION, &call.payload) {
            Ok(_) => Ok(call),
            Err(error) => {
                let reason = format!("it would not decode again: {error}");
                Err(CodecError::Encode { name: C::NAME.to_owned(), reason })
            }
        }
    }
}

/// The sender's own command that the outcome of a delivery comes back as. Stored: its fields stay in
/// this order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Then {
    pub(crate) command: String,
    pub(crate) version: u16,
}
