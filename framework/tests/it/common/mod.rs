//! Shared fixtures and imports. Test modules begin with `use crate::common::*`.

#![allow(unreachable_pub, reason = "test support code")]

mod account;
mod counter;
pub mod group;
mod imports;
mod macros;
mod mock_cluster;
pub mod purse;
pub mod saga;
mod slow_snapshots;
mod tasks;
mod time;
mod tls;
mod warnings;
mod world;

pub(crate) use self::{
    account::*,
    counter::*,
    group::{Group, View, Wires},
    imports::*,
    macros::*,
    mock_cluster::*,
    slow_snapshots::*,
    tasks::*,
    time::*,
    tls::*,
    warnings::*,
    world::*,
};
