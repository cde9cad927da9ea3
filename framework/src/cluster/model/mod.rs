//! The cluster's data model: its events, the state that they produce, and errors.

pub mod error;
pub mod event;
pub(crate) mod lineage;
pub mod load;
pub(crate) mod mirror;
pub mod properties;
pub(crate) mod readiness;
pub(crate) mod restore_error;
pub(crate) mod site;
pub mod state;
pub mod view;
pub(crate) mod witness;
