//! Connection strings and TLS for `duractor-postgres` and `duractor-sinks`.
//!
//! Applications use one of those crates instead of this one.

mod address;
mod endpoint;
mod error;
mod tls;

pub use endpoint::Endpoint;
pub use error::{ConfigError, describe};
