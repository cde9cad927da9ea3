//! Reading the log: replay, tailing, listing, verification, digests and checkpoint images.

pub(crate) mod changes;
pub(crate) mod checkpoint_source;
pub(crate) mod condemned;
pub(crate) mod damage;
mod deleted;
pub(crate) mod digest;
pub(crate) mod follow;
pub(crate) mod listing;
pub(crate) mod replay;
pub(crate) mod requests;
pub(crate) mod sparse;
pub(crate) mod verify;
