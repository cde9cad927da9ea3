//! Reading the log: replay, tailing, listing, verification and checkpoint images.

pub(crate) mod checkpoint_source;
pub(crate) mod damage;
pub(crate) mod listing;
pub(crate) mod replay;
pub(crate) mod verify;
