//! The group-commit writer and background maintenance: preallocation, sealing and compaction.

pub(crate) mod compaction_policy;
pub(crate) mod maintenance;
pub(crate) mod preallocate;
pub(crate) mod stalled_groups;
pub(crate) mod writer;
