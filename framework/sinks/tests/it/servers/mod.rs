//! Tests that need PostgreSQL or Valkey. They are ignored by default. `.ci/servers` installs
//! the servers, and the tests fail if a server is missing.

mod postgres;
mod postgres_server;
mod proxy;
mod sentinel;
mod tls;
mod valkey;
