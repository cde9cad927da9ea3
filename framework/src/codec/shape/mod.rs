//! Shapes: descriptions of encoded types, traced from their `Deserialize` implementations.

pub(crate) mod columns;
pub(crate) mod compare;
pub(super) mod json_schema;
pub(crate) mod layout;
mod model;
pub(super) mod narrow;
pub(crate) mod parse;
mod probe;
pub(crate) mod render;
mod samples;
#[cfg(test)]
mod tests;
mod trace;
pub(super) mod verify;

pub use self::model::Shape;

/// The name of the newtype around the text of a [`Json`](crate::Json), which shapes recognize.
pub(super) const JSON_NEWTYPE: &str = "duractor::Json";
