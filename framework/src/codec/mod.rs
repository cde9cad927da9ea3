//! The encoding of events, commands and replies: a stable name, a schema version and the fields.
//!
//! The fields are encoded one after another with [postcard](https://docs.rs/postcard), with no
//! header, separators or trailer:
//!
//! ```text
//! named fields    sorted bytewise by stable name, regardless of their order in the source
//! unnamed fields  by position
//! no fields       no bytes
//! ```
//!
//! The name and the version are not part of the payload; the journal record stores them separately.
//! See [`event`] for what may change in an event once it is stored.

pub mod command;
pub mod event;

use std::fmt;

use bytes::Bytes;
use duractor_journal::{CommitStatus, record::MAX_NAME_BYTES};
use postcard::{
    de_flavors::{self, Slice},
    ser_flavors::Flavor,
};
use serde::{Serialize, de::DeserializeOwned};

/// The stable name of an event or command, and the schema version of its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Schema {
    /// The stored name: 1 to 255 bytes of UTF-8.
    pub name: &'static str,
    /// The schema version, starting at 1.
    pub version: u16,
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} version {}", self.name, self.version)
    }
}

/// An error encoding or decoding an event, a command or a reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The type has no event or command with this name. It was renamed, removed without being
    /// retired, or written by a newer release.
    #[error(
        "unknown name {name:?}: it was renamed (add `name = {name:?}` to it), removed without \
         being retired, or written by a newer release"
    )]
    UnknownName {
        /// The requested name.
        name: String,
    },
    /// The name is known, but this version is not.
    #[error("no decoder for version {version} of {name:?}; the newest known version is {newest}")]
    UnknownVersion {
        /// The event or command name.
        name: String,
        /// The requested version.
        version: u16,
        /// The newest known version.
        newest: u16,
    },
    /// The bytes do not match this name and version. Either the type was changed without a new
    /// version, or the bytes are corrupted.
    #[error(
        "cannot decode the payload of {name:?} version {version}: {reason} (was a field or its \
         type changed without a new `version`?)"
    )]
    Malformed {
        /// The event or command name.
        name: String,
        /// The version of the payload.
        version: u16,
        /// The field that failed, and the cause.
        reason: String,
    },
    /// The value cannot be encoded, for example because a field's `Serialize` implementation fails.
    #[error("cannot encode {name:?}: {reason}")]
    Encode {
        /// The event or command name.
        name: String,
        /// The field that failed, and the cause.
        reason: String,
    },
    /// A stored reply belongs to another command, or to a version of this command with a different
    /// reply type. This happens if a request id is reused for a different command.
    #[error("the stored reply belongs to {found}, but the command is {expected}")]
    OtherReply {
        /// The name and version of the command that needs the reply.
        expected: String,
        /// The name and version of the command that produced the stored reply.
        found: String,
    },
}

impl CodecError {
    /// Returns whether the stored reply belongs to the same command, which means that the reply
    /// type changed.
    pub(crate) fn is_same_command(&self) -> bool {
        let CodecError::OtherReply { expected, found } = self else { return true };
        let name = |schema: &str| schema.rsplit_once(" version ").map(|(name, _)| name.to_owned());
        name(expected).is_some() && name(expected) == name(found)
    }
}

impl CodecError {
    /// Returns the commit status, which is always `None`: encoding precedes every write, and
    /// decoding changes nothing.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        CommitStatus::None
    }

    /// The former name of [`commit_status`](Self::commit_status).
    #[deprecated(note = "renamed to `commit_status`")]
    #[must_use]
    pub fn effect(&self) -> CommitStatus {
        self.commit_status()
    }
}

/// An error in a list of schemas, found by [`check_schemas`] or when a node starts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// A name is empty.
    #[error("a name must not be empty")]
    EmptyName,
    /// A name is too long for a record.
    #[error("the name {name:?} is {bytes} bytes long, but the limit is {MAX_NAME_BYTES}")]
    LongName {
        /// The offending name.
        name: &'static str,
        /// Its length in bytes.
        bytes: usize,
    },
    /// A version is 0, but versions start at 1.
    #[error("{name:?} has version 0, but versions start at 1")]
    VersionZero {
        /// The name of the schema with version 0.
        name: &'static str,
    },
    /// A name starts with `duractor.`, which is reserved for the framework.
    #[error(
        "the name {name:?} is reserved: names starting with `duractor.` belong to the framework"
    )]
    Reserved {
        /// The offending name.
        name: &'static str,
    },
    /// Two events, or two commands, have the same name, which would make stored data ambiguous.
    #[error("duplicate event or command name {name:?}; rename one of them")]
    Duplicate {
        /// The duplicated name.
        name: &'static str,
    },
}

impl SchemaError {
    /// Returns the commit status, which is always `None`: schemas are checked before a node starts.
    #[must_use]
    pub fn commit_status(&self) -> CommitStatus {
        CommitStatus::None
    }

    /// The former name of [`commit_status`](Self::commit_status).
    #[deprecated(note = "renamed to `commit_status`")]
    #[must_use]
    pub fn effect(&self) -> CommitStatus {
        self.commit_status()
    }
}

/// Validates a set of schemas that are used together, such as all events or all commands of one
/// entity kind.
///
/// The derives check each type on its own at compile time. This function also finds duplicate names
/// across types, and covers hand-written trait implementations.
///
/// # Errors
///
/// Returns a [`SchemaError`] for the first invalid schema in the list.
///
/// # Examples
///
/// ```
/// use duractor::{Schema, SchemaError, check_schemas};
/// let add = Schema { name: "add", version: 1 };
/// assert_eq!(check_schemas(&[add, add]), Err(SchemaError::Duplicate { name: "add" }));
/// ```
pub fn check_schemas(schemas: &[Schema]) -> Result<(), SchemaError> {
    for (i, &Schema { name, version }) in schemas.iter().enumerate() {
        if name.is_empty() {
            return Err(SchemaError::EmptyName);
        }
        if name.len() > MAX_NAME_BYTES {
            return Err(SchemaError::LongName { name, bytes: name.len() });
        }
        if version == 0 {
            return Err(SchemaError::VersionZero { name });
        }
        if schemas[..i].iter().any(|earlier| earlier.name == name) {
            return Err(SchemaError::Duplicate { name });
        }
    }
    Ok(())
}

/// The fields of one version of an event or command, used to decode an old version.
///
/// Use `#[derive(Payload)]` on a struct with the fields that the version had. As with events and
/// commands, field order does not matter, and `#[event(rename = "...")]` or
/// `#[command(rename = "...")]` on a field sets its stable name.
///
/// Deriving only serde's `Deserialize` is not enough: serde reads fields in source order, which
/// differs from the stored order.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not the payload of an old version",
    label = "add `#[derive(duractor::Payload)]` to this struct",
    note = "serde's `Deserialize` is not enough: it depends on the order of the fields in the \
            source"
)]
pub trait Payload: Sized {
    /// Decodes the fields. `name` and `version` are used in error messages.
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::Malformed`] if the bytes do not encode exactly these fields.
    fn decode(name: &str, version: u16, payload: &[u8]) -> Result<Self, CodecError>;
}

/// An encoder for the fields of one payload, which are written in call order.
#[doc(hidden)]
pub struct Encoder {
    name: &'static str,
    serializer: postcard::Serializer<Buffer>,
}

impl Encoder {
    #[must_use]
    pub fn new(name: &'static str) -> Self {
        Self { name, serializer: postcard::Serializer { output: Buffer::new() } }
    }

    pub fn field<T>(&mut self, field: &'static str, value: &T) -> Result<(), CodecError>
    where
        T: Serialize + ?Sized,
    {
        value.serialize(&mut self.serializer).map_err(|error| CodecError::Encode {
            name: self.name.to_owned(),
            reason: reason(field, &error),
        })
    }

    #[must_use]
    pub fn finish(self) -> Bytes {
        self.serializer.output.into_bytes()
    }
}

/// A decoder for the fields of one payload, which are read in call order.
#[doc(hidden)]
pub struct Decoder<'a> {
    name: &'a str,
    version: u16,
    deserializer: postcard::Deserializer<'a, Input<'a>>,
}

impl<'a> Decoder<'a> {
    #[must_use]
    pub fn new(name: &'a str, version: u16, payload: &'a [u8]) -> Self {
        let input = Input { bytes: Slice::new(payload), stack_start: stack() };
        Self { name, version, deserializer: postcard::Deserializer::from_flavor(input) }
    }

    pub fn field<T: DeserializeOwned>(&mut self, field: &'static str) -> Result<T, CodecError> {
        T::deserialize(&mut self.deserializer)
            .map_err(|error| self.malformed(reason(field, &error)))
    }

    /// Checks that all bytes were consumed. Trailing bytes mean that the payload had different
    /// fields.
    pub fn finish(self) -> Result<(), CodecError> {
        let Self { name, version, deserializer } = self;
        let rest = deserializer.finalize().map_or(0, <[u8]>::len);
        if rest == 0 {
            return Ok(());
        }
        let reason = format!("{rest} trailing bytes after the last field");
        Err(CodecError::Malformed { name: name.to_owned(), version, reason })
    }

    fn malformed(&self, reason: String) -> CodecError {
        CodecError::Malformed { name: self.name.to_owned(), version: self.version, reason }
    }
}

/// Returns the error for a name and version that no decoder accepted.
#[doc(hidden)]
#[must_use]
pub fn unknown(schemas: &[Schema], name: &str, version: u16) -> CodecError {
    let name = name.to_owned();
    match schemas.iter().find(|schema| schema.name == name) {
        Some(Schema { version: newest, .. }) => {
            CodecError::UnknownVersion { name, version, newest: *newest }
        }
        None => CodecError::UnknownName { name },
    }
}

/// The stack space that encoding or decoding one payload may use. Most threads have 2 MiB.
///
/// A recursive type uses stack for each level, and a level can be a single byte. A stack overflow
/// aborts the process, and a delivery would then be resent to the next node and abort that one too.
const MAX_STACK: usize = 1 << 20;
/// The error for excessive nesting. Postcard has no variant for it and reports every buffer failure
/// as this one, which is unambiguous because buffers here never fill up.
const TOO_DEEP: postcard::Error = postcard::Error::SerializeBufferFull;

/// Returns the approximate current stack address.
#[inline]
fn stack() -> usize {
    let here = 0_u8;
    std::ptr::from_ref(&here).addr()
}

#[inline]
fn check_stack(stack_start: usize) -> postcard::Result<()> {
    if stack().abs_diff(stack_start) > MAX_STACK { Err(TOO_DEEP) } else { Ok(()) }
}

/// Formats a field's error.
fn reason(field: &str, error: &postcard::Error) -> String {
    match *error == TOO_DEEP {
        true => format!("field `{field}`: nested too deeply"),
        false => format!("field `{field}`: {error}"),
    }
}

/// A postcard input that limits stack usage.
struct Input<'a> {
    bytes: Slice<'a>,
    /// The stack address when decoding started.
    stack_start: usize,
}

impl<'a> de_flavors::Flavor<'a> for Input<'a> {
    type Remainder = &'a [u8];
    type Source = &'a [u8];

    #[inline]
    fn pop(&mut self) -> postcard::Result<u8> {
        check_stack(self.stack_start)?;
        self.bytes.pop()
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.bytes.size_hint()
    }

    #[inline]
    fn try_take_n(&mut self, count: usize) -> postcard::Result<&'a [u8]> {
        self.bytes.try_take_n(count)
    }

    fn finalize(self) -> postcard::Result<&'a [u8]> {
        self.bytes.finalize()
    }
}

/// The inline buffer size. Most payloads fit, so encoding makes one allocation of the exact size.
const INLINE_BYTES: usize = 256;

/// A postcard output that starts on the stack and spills to the heap.
struct Buffer {
    inline: [u8; INLINE_BYTES],
    len: usize,
    heap: Vec<u8>,
    /// The stack address when encoding started.
    stack_start: usize,
}

impl Buffer {
    fn new() -> Self {
        Self { inline: [0; INLINE_BYTES], len: 0, heap: Vec::new(), stack_start: stack() }
    }

    fn into_bytes(self) -> Bytes {
        if self.heap.is_empty() {
            Bytes::copy_from_slice(&self.inline[..self.len])
        } else {
            // Shrink to the exact size, because an event stays in memory until it is committed.
            Bytes::from(self.heap.into_boxed_slice())
        }
    }
}

impl Flavor for Buffer {
    type Output = Bytes;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        check_stack(self.stack_start)?;
        let end = self.len + data.len();
        if self.heap.is_empty() && end <= INLINE_BYTES {
            self.inline[self.len..end].copy_from_slice(data);
            self.len = end;
            return Ok(());
        }
        if self.heap.is_empty() {
            self.heap.reserve(end.max(2 * INLINE_BYTES));
            self.heap.extend_from_slice(&self.inline[..self.len]);
        }
        self.heap.extend_from_slice(data);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Bytes> {
        Ok(self.into_bytes())
    }
}

/// Appends a state to `before` in the snapshot encoding. Fails if the state is nested too deeply,
/// as for payloads.
pub(crate) fn write_state<S: Serialize>(state: &S, before: Vec<u8>) -> Result<Bytes, String> {
    let out = Buffer { heap: before, ..Buffer::new() };
    postcard::serialize_with_flavor(state, out).map_err(|error| reason("state", &error))
}

/// Decodes a state written by [`write_state`], and returns it with the remaining bytes.
pub(crate) fn read_state<S: DeserializeOwned>(bytes: &[u8]) -> Result<(S, &[u8]), String> {
    let input = Input { bytes: Slice::new(bytes), stack_start: stack() };
    let mut input = postcard::Deserializer::from_flavor(input);
    let read = S::deserialize(&mut input).and_then(|state| Ok((state, input.finalize()?)));
    read.map_err(|error| reason("state", &error))
}

#[cfg(test)]
mod tests {
    use std::mem::ManuallyDrop;

    use super::*;

    /// A recursive type. The second field stops the compiler from turning the recursion into a
    /// loop.
    #[derive(Serialize, serde::Deserialize)]
    struct Nest {
        inner: Option<Box<Nest>>,
        last: u8,
    }

    /// Cause: nesting depth was limited for payloads but not for states. Consequence: a state that
    /// grew one level deeper with each event aborted the process when it was snapshotted, and then
    /// the next owner's process. Fix: such a state is not snapshotted.
    #[test]
    fn deeply_nested_state_is_rejected() {
        let mut nest = Nest { inner: None, last: 0 };
        for _ in 0..1 << 17 {
            nest = Nest { inner: Some(Box::new(nest)), last: 0 };
        }
        // Dropping the value would overflow the stack too.
        let nest = ManuallyDrop::new(nest);
        let written = write_state(&*nest, Vec::new()).unwrap_err();
        assert!(written.contains("nested too deeply"), "{written}");
        let read = read_state::<Nest>(&vec![1; 1 << 20]).map(drop).unwrap_err();
        assert!(read.contains("nested too deeply"), "{read}");
        let flat = Nest { inner: None, last: 7 };
        let bytes = write_state(&flat, vec![1]).unwrap();
        assert_eq!(*bytes, [1, 0, 7]);
        assert_eq!(read_state::<Nest>(&bytes[1..]).unwrap().0.last, 7);
    }
}
