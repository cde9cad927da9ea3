//! The format of a backup location. `docs/reference/backup-format.md` describes it.

pub(crate) mod data;
pub(crate) mod envelope;
pub(crate) mod erasures;
pub(crate) mod fragment;
pub(crate) mod manifest;
pub(crate) mod names;
