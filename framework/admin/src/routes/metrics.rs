//! This node's metrics for Prometheus, and every node's statistics for the dashboard.

use std::time::Duration;

use axum::{http::header::CONTENT_TYPE, response::IntoResponse};
use duractor::monitoring::{Histogram, Series, Traffic, Value};
use tokio::time::timeout;

use super::probes::readiness;
use crate::{
    api::{Latency, NodeStats, ShardStats},
    build_info::{COMMIT, VERSION},
    context::Context,
    prometheus,
    routes::prelude::*,
};

/// A node that takes longer to check its readiness is reported as not ready.
const READINESS_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Metrics, routes!(metrics));
    registry.add(Access::Viewer, routes!(stats));
    registry.query::<GetStats>();
}

/// Returns this node's metrics in the Prometheus text format. Needs no credentials if
/// `admin.open_metrics` is set.
#[utoipa::path(get, path = "/metrics", tag = "probes",
    responses((status = OK, description = "The metrics", body = String)))]
async fn metrics(State(context): State<Shared>) -> impl IntoResponse {
    let mut all = process_series(&context).await;
    all.extend(context.node.get().into_iter().flat_map(Node::metrics));
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], prometheus::render(&all))
}

/// Returns the series that exist even while the node is starting.
async fn process_series(context: &Context) -> Vec<Series> {
    let (disk, ready) =
        tokio::join!(context.disk.read(), timeout(READINESS_TIMEOUT, readiness(context)));
    let gauge = |name, help, value: u64| Series::new(name, help, Value::Gauge(value as f64));
    let mut info = gauge("duractor_build_info", "Always 1. The labels name the versions.", 1);
    info.labels.push(("version", VERSION.to_owned()));
    info.labels.extend(COMMIT.map(|commit| ("commit", commit.to_owned())));
    info.labels.push(("application_version", context.policy().config.node.version.clone()));
    let ready = u64::from(matches!(ready, Ok(Ok(()))));
    let started = context.started_ms / 1_000;
    let values = [
        ("duractor_ready", "1 if the readiness probe succeeds.", Some(ready)),
        ("duractor_start_timestamp_seconds", "When the node started, in Unix time.", Some(started)),
        ("duractor_disk_used_bytes", "Size of the files in the data directory.", disk.used),
        ("duractor_disk_available_bytes", "Free space of the log's file system.", disk.available),
        ("duractor_disk_size_bytes", "Size of the log's file system.", disk.size),
    ];
    let known = values.into_iter().filter_map(|(name, help, it)| Some(gauge(name, help, it?)));
    let mut all: Vec<_> = known.chain([info]).collect();
    if let Some(cluster) = context.node.get().and_then(Node::cluster) {
        all.iter_mut().for_each(|it| it.labels.insert(0, ("node", cluster.me().to_string())));
    }
    all
}

/// Returns each node's throughput, latency, errors and disk use.
#[utoipa::path(get, path = "/api/v1/cluster/stats", tag = "cluster",
    responses((status = OK, description = "The statistics", body = PerNode<NodeStats>)))]
async fn stats(State(context): State<Shared>) -> ApiResult<PerNode<NodeStats>> {
    context.ask(None, GetStats {}).await.map(Json)
}

#[derive(Clone, Serialize, Deserialize)]
struct GetStats {}

impl Answer for GetStats {
    const NAME: &'static str = "duractor.admin.stats";
    type Reply = NodeStats;

    async fn answer(self, context: Shared, node: Node) -> NodeStats {
        let disk = context.disk.read().await;
        let Traffic { commands, rejections, latency, entities_active, shards, .. } = node.traffic();
        let occurred = rejections.iter().filter(|(_, count)| *count > 0);
        let shards =
            shards.iter().map(|(it, rate)| ShardStats { shard: it.0, commands_per_s: *rate });
        NodeStats {
            node: context.me().node.0,
            at_ms: context.env.clock.now().0,
            commands_total: commands.accepted,
            rejected_total: rejections.iter().map(|(_, count)| count).sum(),
            rejected_by_reason: occurred.map(|(why, count)| ((*why).to_owned(), *count)).collect(),
            commands_open: commands.open(),
            entities_active,
            command_latency: buckets(&latency),
            commit_latency: buckets(&node.journal().stats().unwrap_or_default().commits),
            disk_used_bytes: disk.used,
            disk_available_bytes: disk.available,
            shards: shards.collect(),
        }
    }
}

fn buckets(histogram: &Histogram) -> Latency {
    Latency { bounds_us: Histogram::BOUNDS_US.to_vec(), counts: histogram.counts().to_vec() }
}
