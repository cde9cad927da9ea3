//! Duractor's own simulation scenarios, which the `sim` binary runs. Tests of an application do not
//! need them.

pub mod app;
#[cfg(feature = "tools")]
pub mod backup;
#[doc(hidden)]
pub mod bank;
pub mod bootstrap;
pub mod cluster;
#[cfg(feature = "tools")]
mod deployment;
#[cfg(feature = "tools")]
pub mod everything;
pub mod journal;
mod macros;
mod outside;
mod planting;
mod prelude;
#[cfg(feature = "tools")]
pub mod projections;
pub(crate) mod rare;
mod seed;
pub mod storage;
