//! All integration tests in one binary. They use a gateway over HTTP on a loopback port.

#![allow(clippy::unwrap_used, reason = "tests")]

mod browsers;
mod commands;
mod common;
mod idempotency;
mod integers;
#[path = "../../../../testkit/tests/it/macros.rs"]
mod macros;
mod openapi;
mod streams;
mod workflows;
