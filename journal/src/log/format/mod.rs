//! The log's on-disk encoding: file names and headers, frames, and their payloads.

pub(crate) mod bloom;
pub(crate) mod chunk;
pub(crate) mod codec;
pub(crate) mod entry;
pub(crate) mod frame;
pub(crate) mod framing;
pub(crate) mod label;
pub(crate) mod layout;
pub(crate) mod markers;
pub(crate) mod origin;
pub(crate) mod progress;
pub(crate) mod splits;
