//! Pre-formed clusters from which runs start.
//!
//! Forming a cluster takes as long as much of a typical test and is not what the test is about.
//! Each distinct cluster configuration is therefore formed once per process, with its own seed, and
//! each run starts from copies of its disks.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use duractor_journal::NodeId;
use parking_lot::Mutex;

use super::{
    settle,
    world::{Inner, Setup},
};
use crate::simulator::{
    env::paused_runtime,
    machines::{SavedMachines, Site},
    network::{NetConfig, Stop},
    report::watched,
};

/// The cache key of a formed cluster: nodes, zones, shards and configuration.
type Shape = (u32, u32, u16, Vec<(&'static str, String)>);
type Formed = Arc<OnceLock<Option<Arc<SavedMachines>>>>;

static FORMED: Mutex<BTreeMap<Shape, Formed>> = Mutex::new(BTreeMap::new());

/// Returns the disks of a cluster that has formed but has not run an application. Returns `None` if
/// it fails to form; a run that starts from empty disks then reports why.
pub(super) fn formed(setup: &Setup) -> Option<Arc<SavedMachines>> {
    let shape = (setup.nodes, setup.zones, setup.shards, setup.config.clone());
    let formed = FORMED.lock().entry(shape).or_default().clone();
    formed.get_or_init(|| form(setup)).clone()
}

fn form(setup: &Setup) -> Option<Arc<SavedMachines>> {
    let app = Arc::new(|node, _: &_| node);
    let setup = Setup { app, net: NetConfig::default(), ..setup.clone() };
    let mut left = None;
    let report = watched(|_| {
        left = paused_runtime()?.block_on(leave(setup));
        Ok(())
    });
    left.filter(|_| report.violation.is_none()).map(Arc::new)
}

async fn leave(setup: Setup) -> Option<SavedMachines> {
    let inner = Inner::new(setup, None, 0, None, false);
    inner.machines().nodes.keys().for_each(|id| inner.start(*id, *id == NodeId(1)));
    settle::await_replicated(&inner).await;
    inner.machines().nodes.keys().for_each(|id| inner.stop(*id, Stop::Killed));
    let left = inner.machines().leave(inner.recorder.elapsed());
    inner.close().await;
    (!inner.recorder.is_violated()).then_some(left)
}
