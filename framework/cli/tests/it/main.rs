//! Tests that run the `duractor` binary against nodes in this process, on loopback.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod api;
mod backup;
#[path = "../../../admin/tests/it/billing.rs"]
mod billing;
mod calls;
mod credentials;
mod encryption;
mod exit_codes;
mod export;
#[path = "../../../admin/tests/it/notes.rs"]
mod notes;
mod on_call;
mod prelude;
mod projections;
mod send;
mod sites;
mod sql;
mod stopped;
mod support;
mod tenants;
mod upkeep;
mod work;
