//! The liveness and readiness probes.

use std::sync::atomic::Ordering::Relaxed;

use axum::http::StatusCode;
use duractor::{cluster::NotReady, storage::ShardId};

use crate::{context::Context, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Open, routes!(livez));
    registry.add(Access::Open, routes!(readyz));
}

/// Reports whether the process works. Fails only if the node has stopped and needs a restart.
#[utoipa::path(get, path = "/livez", tag = "probes", responses(
    (status = OK, description = "The process works", body = String),
    (status = SERVICE_UNAVAILABLE, description = "The node needs a restart", body = String)))]
async fn livez(State(context): State<Shared>) -> (StatusCode, &'static str) {
    match context.node.get().map(|node| node.check_running()) {
        // The cause can contain paths, so only authenticated routes show it.
        Some(Err(duractor::AskError::NodeFailed { .. })) => {
            (StatusCode::SERVICE_UNAVAILABLE, "the node has failed and must be restarted\n")
        }
        _ => (StatusCode::OK, "ok\n"),
    }
}

/// Reports whether this node is caught up and can serve. It can gate a rolling restart.
#[utoipa::path(get, path = "/readyz", tag = "probes", responses(
    (status = OK, description = "The node is ready", body = String),
    (status = SERVICE_UNAVAILABLE, description = "Why the node is not ready", body = String)))]
async fn readyz(State(context): State<Shared>) -> (StatusCode, String) {
    match readiness(&context).await {
        // If the other nodes could serve in its place, the node would not be ready.
        Ok(()) if context.node.get().is_some_and(is_disk_full) => {
            (StatusCode::OK, "degraded: the disk is full, so only reads are served\n".to_owned())
        }
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")),
    }
}

/// Returns why the node is not ready, if it is not. Anyone can read the reason.
pub(crate) async fn readiness(context: &Context) -> Result<(), String> {
    let node = context.node().map_err(|error| error.message)?;
    if context.stopping.get().is_some() {
        return Err(NotReady::Stopping.to_string());
    }
    node_readiness(context, node)?;
    if !context.application_ready.load(Relaxed) {
        return Err("the application is not ready".to_owned());
    }
    context.first_ready.get_or_init(tokio::time::Instant::now);
    Ok(())
}

/// Like [`readiness`], without regard to the application.
pub(super) fn node_readiness(context: &Context, node: &Node) -> Result<(), String> {
    node.readiness().map_err(|reason| reason.to_string())?;
    if !context.policy().config.site.name.is_empty() && context.site.get().is_none() {
        let why = "site.name is set, but the node was started without it; use `Admin::prepare`";
        return Err(why.to_owned());
    }
    Ok(())
}

pub(super) fn is_disk_full(node: &Node) -> bool {
    node.journal().shortage(ShardId(0)).is_some_and(|shortage| shortage.is_disk_full())
}
