//! Whether a node's data directory is a copy, and confirming that it was moved.

use duractor_journal::origin::Origin;

use crate::{
    api::{ConfirmedMove, DirectoryState},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Admin, routes!(confirm_move));
    registry.query::<ConfirmMove>();
}

pub(super) fn directory_state(node: &Node) -> Option<DirectoryState> {
    Some(match node.journal().directory()?.origin()?.0 {
        Origin::Same => DirectoryState::Original,
        Origin::Unsure => DirectoryState::Remounted,
        Origin::Copy => DirectoryState::Copy,
    })
}

/// Declares that the nodes' data directories were moved, and that the old ones will not run again.
/// The backups then continue, and tiered history frees the objects that it kept for the old ones.
#[utoipa::path(post, path = "/api/v1/cluster/confirm-move", tag = "backup", request_body = Option<Reason>,
    responses((status = OK, description = "The state before the change", body = PerNode<ConfirmedMove>)))]
async fn confirm_move(
    State(context): State<Shared>,
    _: JsonBody<Reason>,
) -> ApiResult<PerNode<ConfirmedMove>> {
    context.ask(None, ConfirmMove {}).await?.flatten().any_changed().map(Json)
}

#[derive(Clone, Serialize, Deserialize)]
struct ConfirmMove {}

impl Answer for ConfirmMove {
    const NAME: &'static str = "duractor.admin.confirm-move";
    type Reply = Result<ConfirmedMove, Problem>;

    async fn answer(self, context: Shared, local: Node) -> Self::Reply {
        let (node, was) = (context.me().node.0, directory_state(&local));
        let confirmed = duractor_backup::confirm_move(&local, context.backup.get()).await;
        confirmed.map_err(|error| Problem { node, message: error.to_string() })?;
        Ok(ConfirmedMove { node, was })
    }
}
