//! A cluster's data as tables: states, events, workflows, pending work and embedded read models.
//!
//! `duractor sql` loads these rows into its own SQL engine.

mod catalog;
mod rows;

pub use self::{
    catalog::{Column, Table, TableContents},
    rows::{RowFilter, TableWarning},
};
