//! The status of the scrub, and starting a pass.

use crate::{api::NodeScrub, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(scrub_status));
    registry.add(Access::Operator, routes!(start_scrub));
    registry.query::<Scrub>();
}

/// Returns the progress and the findings of each node's scrub.
#[utoipa::path(get, path = "/api/v1/cluster/scrub", tag = "cluster",
    responses((status = OK, description = "The progress", body = PerNode<NodeScrub>)))]
async fn scrub_status(State(context): State<Shared>) -> ApiResult<PerNode<NodeScrub>> {
    Ok(Json(context.ask(None, Scrub { start: false }).await?.flatten()))
}

/// Starts a pass of the scrub on every node, now or after the current pass.
#[utoipa::path(post, path = "/api/v1/cluster/scrub", tag = "cluster", request_body = Option<Reason>,
    responses((status = OK, description = "The progress before the pass", body = PerNode<NodeScrub>)))]
async fn start_scrub(
    State(context): State<Shared>,
    _: JsonBody<Reason>,
) -> ApiResult<PerNode<NodeScrub>> {
    context.ask(None, Scrub { start: true }).await?.flatten().any_changed().map(Json)
}

#[derive(Clone, Serialize, Deserialize)]
struct Scrub {
    start: bool,
}

impl Answer for Scrub {
    const NAME: &'static str = "duractor.admin.scrub";
    type Reply = Result<NodeScrub, Problem>;

    async fn answer(self, context: Shared, local: Node) -> Self::Reply {
        let node = context.me().node.0;
        let journal = local.journal();
        let status = journal.scrub_status();
        if self.start && !journal.start_scrub() {
            let message = "the scrub is disabled (scrub.interval_ms)".into();
            return Err(Problem { node, message });
        }
        let (enabled, status) = (status.is_some(), status.unwrap_or_default());
        Ok(NodeScrub {
            node,
            enabled,
            passes: status.passes,
            last_pass_ms: status.last_pass.map(|at| at.0),
            verified_bytes: status.verified_bytes,
            found: status.found,
            unrepaired: status.unrepaired,
        })
    }
}
