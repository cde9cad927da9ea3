//! Tests of the admin API against real nodes on loopback.

#![allow(clippy::unwrap_used, reason = "tests")]

mod access;
mod audit;
mod billing;
mod bounds;
mod cluster;
mod entities;
mod erasure;
mod events;
mod export;
mod growing;
#[path = "../../../../testkit/tests/it/macros.rs"]
mod macros;
mod metrics;
mod notes;
mod own_recorder;
mod prelude;
mod reload;
mod start;
mod status;
mod support;
mod tenants;
mod tls;
mod workflows;
