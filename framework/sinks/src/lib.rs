//! Ready-made [sinks](duractor::projection::Sink) for Duractor projections.
//!
//! Each sink stores its position atomically with its data, so every event takes effect exactly
//! once. Each has a module and a Cargo feature:
//!
//! | Module | Feature | Read model |
//! |---|---|---|
//! | `embedded` | `redb` (default) | A file on every node, with secondary indexes |
//! | `postgres` | `postgres` | Tables in PostgreSQL, written by your SQL |
//! | `valkey` | `valkey` | Each entity's state as JSON, in Valkey or Redis |

#[cfg(any(feature = "postgres", feature = "valkey"))]
mod config_error;
#[cfg(feature = "redb")]
pub mod embedded;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "valkey")]
pub mod valkey;

#[cfg(any(feature = "postgres", feature = "valkey"))]
pub use config_error::ConfigError;
