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
//! The cluster records the [`Shape`] of each version, and checks every later release against it. See
//! [`event`] for what may change in an event once it is stored.

mod binary;
pub(crate) mod catalog;
pub mod command;
pub(crate) mod declare;
pub(crate) mod digest;
mod error;
pub(crate) mod escape;
pub mod event;
mod fields;
pub mod json;
mod json_form;
pub(crate) mod nesting;
mod reader;
pub(crate) mod shape;
pub(crate) mod stored_name;
pub(crate) mod variants;

use std::fmt;

use duractor_journal::{CommitStatus, record::MAX_NAME_BYTES};

use self::shape::layout::Fields;
// For `duractor-gateway`.
pub(crate) use self::{
    binary::is_longer_than,
    fields::{read_state, write_state},
};
pub use self::{
    error::CodecError,
    fields::{Decoder, Encoder},
    shape::Shape,
};
#[doc(hidden)]
pub use self::{
    json_form::{JsonForm, JsonFormError},
    shape::json_schema::JsonSchemas,
};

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

    /// Describes the fields. Hand-written implementations have no shape and are not checked.
    #[doc(hidden)]
    fn fields() -> Option<Fields> {
        None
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
