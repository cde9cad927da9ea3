//! The session's message type, which batches records for the peer's gateway.

use ractor::message::{BoxedDowncastErr, SerializedMessage};

/// Records for the gateway, prefixed with the token of their session.
pub(crate) struct ControlFrame(pub(crate) Vec<u8>);

impl ractor::Message for ControlFrame {
    fn serializable() -> bool {
        true
    }

    fn serialize(self) -> Result<SerializedMessage, BoxedDowncastErr> {
        Ok(SerializedMessage::Cast { variant: String::new(), args: self.0, metadata: None })
    }

    fn deserialize(message: SerializedMessage) -> Result<Self, BoxedDowncastErr> {
        match message {
            SerializedMessage::Cast { args, .. } => Ok(Self(args)),
            _ => Err(BoxedDowncastErr),
        }
    }
}
