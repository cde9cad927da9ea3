//! Layer 9: features built on entities, such as transactions, locks, singletons and projections.

pub(crate) mod batch;
pub(crate) mod coordination;
pub mod erasure;
pub(crate) mod erasure_notice;
pub mod export;
pub mod inspect;
pub(crate) mod leader;
pub(crate) mod lineage;
pub(crate) mod projection;
pub(crate) mod query;
pub mod restore;
pub(crate) mod schedule;
pub(crate) mod schemas;
pub(crate) mod singleton;
pub mod site;
pub mod store;
pub(crate) mod transaction;
