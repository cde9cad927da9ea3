//! All integration tests in one binary, so that it is built once and the tests of all files run in
//! parallel.

#![allow(clippy::unwrap_used, reason = "tests")]

mod audit;
mod check;
mod checkout;
mod common;
mod connections;
mod demo;
mod domain;
mod error;
mod feed;
mod http;
mod invoices;
mod listing;
mod metadata;
mod migration_guide;
#[cfg(feature = "otlp")]
mod otlp;
mod payment;
mod prelude;
mod released;
mod serve;
mod servers;
mod site_chains;
mod tenants;
mod timeline;
