//! Tests that need another program, such as Prometheus or Chromium. They are ignored by default.
//! `.ci/servers` installs the programs and runs them, and they fail if a program is missing.

mod alerts;
mod assistant;
mod backups;
#[path = "../../../../../../framework/admin/tests/it/billing.rs"]
mod billing;
mod dashboard;
mod gateway;
mod journal;
mod memory;
mod migration;
mod postgres;
#[path = "../../../../../../framework/sinks/tests/it/servers/postgres_server.rs"]
mod postgres_server;
mod prometheus;
mod released;
mod s3;
mod schemathesis;
mod witness;
