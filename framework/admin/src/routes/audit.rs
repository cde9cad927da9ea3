//! Reading the audit logs.

use crate::{api::AuditPage, routes::prelude::*};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(audit));
    registry.query::<ReadAudit>();
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Params {
    /// Read only this node's log.
    node: Option<u32>,
    /// The first line to read, starting at 1. A line keeps its number when older ones are removed.
    /// Without it, the newest entries are returned.
    from: Option<u64>,
    /// The maximum number of entries for each node. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

/// Returns a page of each node's audit log.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(Params),
    responses((status = OK, description = "The pages", body = PerNode<AuditPage>)))]
async fn audit(
    State(context): State<Shared>,
    Query(Params { node, from, limit }): Query<Params>,
) -> ApiResult<PerNode<AuditPage>> {
    let limit = context.page_size(limit)?;
    Ok(Json(context.ask(node, ReadAudit { from, limit }).await?.flatten()))
}

#[derive(Clone, Serialize, Deserialize)]
struct ReadAudit {
    from: Option<u64>,
    limit: usize,
}

impl Answer for ReadAudit {
    const NAME: &'static str = "duractor.admin.audit";
    type Reply = Result<AuditPage, Problem>;

    async fn answer(self, context: Shared, _: Node) -> Self::Reply {
        let node = context.me().node.0;
        let failed =
            |error| Problem { node, message: format!("cannot read the audit log: {error}") };
        Ok(AuditPage { node, ..context.audit.read(self.from, self.limit).await.map_err(failed)? })
    }
}
