//! Connection strings and TLS for `duractor-postgres` and `duractor-sinks`.
//!
//! Applications use one of those crates instead of this one.

mod address;
mod endpoint;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
mod passfile;
mod syntax;
mod tls;

pub use endpoint::Endpoint;
pub use error::{ConfigError, describe};
