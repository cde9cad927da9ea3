//! Tests that need PostgreSQL or Valkey. They are ignored by default. `.ci/run` installs the
//! servers and runs them, and they fail if a server is missing.

mod postgres;
mod postgres_server;
mod proxy;
mod tls;
mod valkey;
