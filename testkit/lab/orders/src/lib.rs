//! The example `orders` as real processes, under load and under faults.
//!
//! [`cluster`] configures its servers for the test kit's harness, and [`client`] sends them
//! requests. The [`demo`] and this package's tests are built on both.

pub mod client;
pub mod cluster;
pub mod demo;

pub use duractor_testkit::__private::process;

/// A result whose error ends a demo or a test.
pub type Result<T = ()> = std::result::Result<T, process::Failure>;
