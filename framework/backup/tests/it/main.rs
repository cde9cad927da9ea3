//! Tests of backups and restores on standalone nodes. The testkit simulates clusters.

#![allow(clippy::unwrap_used, reason = "a failure in a helper fails its test")]

mod damage;
mod format;
mod health;
mod paused;
mod prelude;
mod privacy;
mod redundant;
mod restore;
#[cfg(feature = "s3")]
mod servers;
mod sites;
mod splits;
mod stopping;
mod superseded;
mod support;
mod tier;
mod writers;
