//! What most features use.

pub(crate) use duractor::config::Config;

pub(crate) use super::{
    entities::{self, Entry},
    history::{Bounds, Contents, Write},
    names::Name,
    plan::{Fault, Preset, STANDALONE},
    run::Run,
    store::Bucket,
    swarm::{Client, FIRST, Feature, Layout, Mistake, RECOVERY, Step, Swarm, World, mistake},
};
pub(crate) use crate::scenarios::prelude::*;

/// Sleeps for a number of milliseconds.
pub(crate) async fn wait(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}
