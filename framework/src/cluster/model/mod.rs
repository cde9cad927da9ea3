//! The cluster's data model: its events, the state that they produce, and errors.

pub mod error;
pub mod event;
pub mod load;
pub mod properties;
pub(crate) mod readiness;
pub mod state;
pub mod view;
