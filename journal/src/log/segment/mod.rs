//! Active segments and sealed files, with their indexes.

pub(crate) mod active;
pub(crate) mod build;
pub(crate) mod checkpoint_receiver;
pub(crate) mod cursor;
pub(crate) mod deleted_count;
pub(crate) mod dropped;
pub(crate) mod entity_filter;
pub(crate) mod entries;
pub(crate) mod entry_reader;
pub(crate) mod erased;
pub(crate) mod event_index;
pub(crate) mod file_set;
pub(crate) mod footer;
pub(crate) mod head_cache;
pub(crate) mod index;
pub(crate) mod merged;
pub(crate) mod packed;
mod read_ahead;
pub(crate) mod read_mode;
pub(crate) mod request_index;
pub(crate) mod scan;
pub(crate) mod seal;
pub(crate) mod sealed;
pub(crate) mod summary;
pub(crate) mod tier;
