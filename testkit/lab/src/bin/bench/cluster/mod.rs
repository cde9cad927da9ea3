//! Benchmarks on clusters of real processes.
//!
//! | module | contents |
//! |---|---|
//! | `node` | node process: writers and callers |
//! | `whole` | complete node process: callers that send commands to entities |
//! | `slow_disk` | complete node process: a disk whose syncs can be delayed |
//! | `topics` | both processes: the client, source and publisher of `broker` |
//! | `service` | complete node process: the load and the features of `commands` |
//! | `start` | parent process: starting a cluster, and requests shared by all benchmarks |
//! | `append`, `commands`, `steady`, `compare`, `failover`, `handoff`, `idle`, `broker` | one benchmark each |

pub(crate) mod append;
pub(crate) mod broker;
pub(crate) mod caller;
pub(crate) mod commands;
pub(crate) mod compare;
pub(crate) mod failover;
pub(crate) mod handoff;
pub(crate) mod idle;
mod node;
mod service;
mod slow_disk;
mod start;
pub(crate) mod steady;
mod tallies;
mod topics;
mod watchers;
mod whole;
mod workflow;

use duractor_lab::process::wire::NodeConfig;

use crate::prelude::*;

/// Runs a node process.
pub(crate) async fn node(config: &str) -> Result {
    match serde_json::from_str::<NodeConfig>(config)?.whole {
        None => node::run(config).await,
        Some(whole) if whole.settings.iter().any(|(_, it)| it.starts_with(service::ROLE)) => {
            service::run(config).await
        }
        Some(_) => whole::run(config).await,
    }
}
