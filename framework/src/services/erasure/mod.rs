//! Erasure: removing an entity's data from every node.

pub use duractor_journal::erasure::{Erasure, is_erased, record};
