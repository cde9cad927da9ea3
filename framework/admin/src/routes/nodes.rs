//! Routes that each node answers for itself: configuration, versions and the log filter.

use duractor::{cluster::Cluster, config::Reloadable};

use crate::{
    api::{LogLevelRequest, NodeConfig, NodeLogLevel, NodeVersions, Setting},
    build_info::{COMMIT, VERSION},
    logging,
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(config));
    registry.add(Access::Viewer, routes!(versions));
    registry.add(Access::Viewer, routes!(log_level));
    registry.add(Access::Operator, routes!(set_log_level));
    registry.query::<GetConfig>();
    registry.query::<GetVersions>();
    registry.query::<LogLevel>();
}

/// Returns each node's effective configuration, without secrets.
#[utoipa::path(get, path = "/api/v1/cluster/config", tag = "cluster",
    responses((status = OK, description = "The settings", body = PerNode<NodeConfig>)))]
async fn config(State(context): State<Shared>) -> ApiResult<PerNode<NodeConfig>> {
    context.ask(None, GetConfig {}).await.map(Json)
}

#[derive(Clone, Serialize, Deserialize)]
struct GetConfig {}

impl Answer for GetConfig {
    const NAME: &'static str = "duractor.admin.config";
    type Reply = NodeConfig;

    async fn answer(self, context: Shared, node: Node) -> NodeConfig {
        let mut config = context.policy().config.clone();
        if let Some(current) = node.cluster().map(Cluster::current_config) {
            config.merge_reloadable(&current, Reloadable::Cluster);
            config.merge_reloadable(&current, Reloadable::Certificates);
        }
        let settings = config.settings().into_iter();
        let settings =
            settings.map(|it| Setting { key: it.key.into(), value: it.value, origin: it.origin });
        NodeConfig { node: context.me().node.0, settings: settings.collect() }
    }
}

/// Returns the versions that each node runs.
#[utoipa::path(get, path = "/api/v1/cluster/versions", tag = "cluster",
    responses((status = OK, description = "The versions", body = PerNode<NodeVersions>)))]
async fn versions(State(context): State<Shared>) -> ApiResult<PerNode<NodeVersions>> {
    context.ask(None, GetVersions {}).await.map(Json)
}

#[derive(Clone, Serialize, Deserialize)]
struct GetVersions {}

impl Answer for GetVersions {
    const NAME: &'static str = "duractor.admin.versions";
    type Reply = NodeVersions;

    async fn answer(self, context: Shared, node: Node) -> NodeVersions {
        NodeVersions {
            node: context.me().node.0,
            duractor: VERSION.to_owned(),
            application: context.policy().config.node.version.clone(),
            level: node.cluster().map(|_| duractor::cluster::event::LEVEL),
            started_ms: context.started_ms,
            commit: COMMIT.map(str::to_owned),
        }
    }
}

/// Returns each node's log filter.
#[utoipa::path(get, path = "/api/v1/cluster/log-level", tag = "cluster",
    responses((status = OK, description = "The filters", body = PerNode<NodeLogLevel>)))]
async fn log_level(State(context): State<Shared>) -> ApiResult<PerNode<NodeLogLevel>> {
    Ok(Json(context.ask(None, LogLevel { set: None }).await?.flatten()))
}

/// Changes the log filter of one node or all nodes, until they restart.
#[utoipa::path(post, path = "/api/v1/cluster/log-level", tag = "cluster",
    request_body = LogLevelRequest,
    responses((status = OK, description = "The new filters", body = PerNode<NodeLogLevel>)))]
async fn set_log_level(
    State(context): State<Shared>,
    JsonBody(LogLevelRequest { filter, node, .. }): JsonBody<LogLevelRequest>,
) -> ApiResult<PerNode<NodeLogLevel>> {
    logging::parse(&filter).map_err(|why| ErrorCode::InvalidRequest.because(why))?;
    context.ask(node, LogLevel { set: Some(filter) }).await?.flatten().any_changed().map(Json)
}

#[derive(Clone, Serialize, Deserialize)]
struct LogLevel {
    set: Option<String>,
}

impl Answer for LogLevel {
    const NAME: &'static str = "duractor.admin.log-level";
    type Reply = Result<NodeLogLevel, Problem>;

    async fn answer(self, context: Shared, _: Node) -> Self::Reply {
        let node = context.me().node.0;
        if let Some(filter) = self.set {
            logging::set(&filter).map_err(|message| Problem { node, message })?;
        }
        Ok(NodeLogLevel { node, filter: logging::current() })
    }
}
