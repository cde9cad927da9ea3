//! The commands of a store's entities. Nodes and clients of different releases exchange them, so
//! add new variants at the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    state::{LargeValue, Manifest},
    value::{self, Storable, Version},
};
use crate::{
    Command,
    codec::{
        CodecError,
        digest::{Canonical, Failed},
        shape::layout::{Field, Fields, Layout, Style},
    },
};

/// Reads a key.
#[derive(Command)]
#[command(reply = Found, name = "get")]
pub struct Get {
    pub(super) with_value: bool,
}

/// The reply to [`Get`].
#[derive(Serialize, Deserialize)]
pub struct Found {
    /// The entity's newest event.
    pub(super) revision: u64,
    pub(super) value: Option<(Version, Content)>,
}

/// A value stays encoded, so that the caller can upgrade it or tell why it cannot.
#[derive(Serialize, Deserialize)]
pub(super) enum Content {
    Omitted,
    Small { schema: u16, bytes: Bytes },
    Large(LargeValue),
    Unencodable(String),
}

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Expected {
    Any,
    Absent,
    Version(Version),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Action {
    /// Saves the command's value.
    Save,
    /// Saves the value whose chunks were uploaded.
    SaveLarge(Manifest),
    Delete,
    /// Only checks the condition.
    Check,
}

/// A [`Write`] without its value. It is never sent on its own, but lets a caller decode the reply
/// without knowing the value's type.
#[derive(Command)]
#[command(reply = Written, name = "write")]
pub(super) struct WriteHead {
    pub(super) action: Action,
    pub(super) expected: Expected,
}

impl WriteHead {
    /// Returns the payload of a [`Write`] with this encoded value.
    pub(super) fn payload(&self, value: Option<&[u8]>) -> Result<Bytes, CodecError> {
        value::join(&(self.action, self.expected), value)
    }
}

/// Changes a key. The command's version is the value's schema version.
pub struct Write<T> {
    pub(super) head: WriteHead,
    pub(super) value: Option<T>,
}

/// The reply to [`Write`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Written {
    /// The value was saved.
    Saved(Version),
    /// The key has no value now. Holds whether it had one.
    Deleted(bool),
    /// The condition holds.
    Checked,
    /// The condition does not hold. Holds the current version.
    Conflict(Option<Version>),
    /// The value or some of its chunks are missing.
    Incomplete,
}

impl<T: Storable> Command for Write<T> {
    type Reply = Written;
    const NAME: &'static str = WriteHead::NAME;
    const VERSION: u16 = T::VERSION;

    fn encode(&self) -> Result<Bytes, CodecError> {
        self.head.payload(self.value.as_ref().map(value::encode).transpose()?.as_deref())
    }

    fn request_fields(&self, out: &mut Canonical) -> Result<(), Failed> {
        match self.head.action {
            // Each attempt has an upload of its own.
            Action::SaveLarge(manifest) => out.value(&(self.head.expected, manifest.bytes)),
            action => out.value(&(action, self.head.expected, &self.value)),
        }
    }

    fn decode(version: u16, payload: &[u8]) -> Result<Self, CodecError> {
        if version > T::VERSION {
            let name = Self::NAME.to_owned();
            return Err(CodecError::UnknownVersion { name, version, newest: T::VERSION });
        }
        let ((action, expected), value) = value::split(version, payload)?;
        Ok(Self { head: WriteHead { action, expected }, value })
    }

    fn layouts() -> Vec<Layout> {
        let fields = vec![
            Field::of::<Action>("action", 0),
            Field::of::<Expected>("expected", 0),
            Field::of::<Option<T>>("value", 0),
        ];
        let fields = Some(Fields(Style::Named, fields));
        vec![Layout { name: Self::NAME, versions: T::VERSION..=T::VERSION, fields }]
    }
}

/// Stores one chunk of an upload. A duplicate changes nothing.
#[derive(Command)]
#[command(reply = (), name = "chunk")]
pub struct PutChunk {
    pub(super) upload: u64,
    pub(super) index: u32,
    pub(super) data: Bytes,
}

/// Takes a step towards reclaiming obsolete chunks.
#[derive(Command)]
#[command(reply = (), name = "sweep")]
pub struct Sweep {
    pub(super) step: Step,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Step {
    /// The reminder, which looks for something to reclaim.
    Look,
    /// Replaces the chunks of the upload `from` with a copy.
    Move { from: u64, to: Manifest },
    /// Takes a snapshot, which is followed by another attempt to delete events.
    Snapshot,
    /// Cancels the reminder, unless the key has been written since it had this count.
    Finish { written: u64 },
}

#[cfg(test)]
mod tests {
    use duractor_journal::Timestamp;

    use super::*;
    use crate::{
        codec::{command::encode_reply, write_state},
        golden,
        schema::golden_command,
        services::store::{
            event::{ChunkEvent, StoreEvent},
            state::KeyState,
        },
    };

    #[derive(Debug, Clone, Serialize, Deserialize)]
    struct Text(String);

    impl Storable for Text {
        const KIND: &'static str = "text";
    }

    const MANIFEST: Manifest = Manifest { upload: 7, schema: 1, bytes: 300, chunks: 1 };

    /// These bytes are stored, or exchanged between releases, so they must never change.
    #[test]
    fn encodings_are_stable() {
        let mut state = KeyState { meta: Default::default(), value: Some(Text("v".into())) };
        state.meta.add_chunk(7, 0, 4, Timestamp(5));
        let (version, large) = (Version(9), state.meta.complete(MANIFEST).unwrap());
        let bytes = b"\x00\x00\x01\x07\x04\x04\x00\x01\x00\x05\x01\x04\x00\x00\x01\x01v";
        assert_eq!(write_state(&state).unwrap(), &bytes[..]);

        let data = Bytes::from_static(b"d");
        let chunk = ChunkEvent::Chunk { upload: 7, index: 2, seq: 4, at: Timestamp(5), data };
        golden(&[
            (&[StoreEvent::Saved { version, value: Text("v".into()) }], "saved", 1, "0900010176"),
            (&[StoreEvent::SavedLarge { version, large }], "saved", 1, "09010701ac020104040000"),
            (&[chunk.into()], "chunk", 1, "050164020407"),
            (&[ChunkEvent::Discarded { uploads: vec![7] }.into()], "discarded", 1, "0107"),
        ]);

        let write = |action, expected, value| Write { head: WriteHead { action, expected }, value };
        let save_large = write(Action::SaveLarge(MANIFEST), Expected::Absent, None);
        golden_command(&[
            (&write(Action::Save, Expected::Any, Some(Text("v".into()))), 1, "write:0000010176"),
            (&save_large, 1, "write:010701ac02010100"),
            (&write(Action::Delete, Expected::Version(version), None), 1, "write:02020900"),
            (&write(Action::Check, Expected::Absent, None), 1, "write:030100"),
        ]);
        golden_command(&[(&Get { with_value: true }, 1, "get:01")]);
        let chunk = PutChunk { upload: 7, index: 2, data: Bytes::from_static(b"d") };
        golden_command(&[(&chunk, 1, "chunk:01640207")]);
        golden_command(&[(&Sweep { step: Step::Look }, 1, "sweep:00")]);

        let conflict = encode_reply::<WriteHead>(&Written::Conflict(Some(version))).unwrap();
        assert_eq!(conflict, &b"\x05write\x01\x03\x01\x09"[..]);
        let small = Content::Small { schema: 1, bytes: Bytes::from_static(b"v") };
        let found = encode_reply::<Get>(&Found { revision: 10, value: Some((version, small)) });
        assert_eq!(found.unwrap(), &b"\x03get\x01\x0a\x01\x09\x01\x01\x01v"[..]);
    }
}
