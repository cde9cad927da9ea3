//! The lineage, and resuming the work that a restore or an import has paused.

use crate::{api::LineageStatus, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(lineage));
    registry.add(Access::Operator, routes!(resume_work));
}

/// Returns the lineage of the data, and whether a restore or an import has paused its work.
#[utoipa::path(get, path = "/api/v1/cluster/lineage", tag = "cluster",
    responses((status = OK, description = "The lineage", body = LineageStatus)))]
async fn lineage(State(context): State<Shared>) -> ApiResult<LineageStatus> {
    let node = context.node()?;
    Ok(Json(lineage_status(node, node.is_imported_work_paused().await?)))
}

/// Resumes the deliveries, reminders and schedules that a restore or an import has paused.
#[utoipa::path(post, path = "/api/v1/cluster/work/resume", tag = "cluster",
    request_body = Option<Reason>,
    responses((status = OK, description = "The work is not paused", body = Done)))]
async fn resume_work(State(context): State<Shared>, _: JsonBody<Reason>) -> ApiResult<Done> {
    done(match context.node()?.resume_work().await? {
        true => "deliveries, calls, reminders and schedules are resumed",
        false => "deliveries, calls, reminders and schedules were not paused",
    })
}

pub(super) fn lineage_status(node: &Node, imported_work_paused: bool) -> LineageStatus {
    let lineage = node.lineage();
    LineageStatus {
        number: lineage.number(),
        began_ms: lineage.began().map(|at| at.0),
        restore_point_ms: lineage.restore_point().map(|at| at.0),
        work_paused: node.is_work_paused(),
        imported_work_paused,
        site_role: super::site::role(node.site_role()),
    }
}
