//! The route that describes each node's machine.

use crate::{
    api::{Machine, SpaceUse},
    machine::{self, Sample},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(machines));
    registry.query::<Describe>();
}

/// Returns each machine's load and disk space, with the values that stand out.
#[utoipa::path(get, path = "/api/v1/cluster/machines", tag = "cluster",
    responses((status = OK, description = "The machines", body = PerNode<Machine>)))]
async fn machines(State(context): State<Shared>) -> ApiResult<PerNode<Machine>> {
    let mut all = context.ask(None, Describe {}).await?;
    machine::compare(&mut all.nodes);
    Ok(Json(all))
}

#[derive(Clone, Serialize, Deserialize)]
struct Describe {}

impl Answer for Describe {
    const NAME: &'static str = "duractor.admin.machine";
    type Reply = Machine;

    async fn answer(self, context: Shared, node: Node) -> Machine {
        let disk = context.disk.read().await;
        let described = context.machine.describe(&Sample::take(&node, &disk).await);
        let taken = disk.size.zip(disk.available).map(|(all, free)| all.saturating_sub(free));
        Machine {
            node: context.me().node.0,
            other_bytes: taken.zip(disk.used).map(|(taken, own)| taken.saturating_sub(own)),
            space: disk.entries.into_iter().map(|(name, bytes)| SpaceUse { name, bytes }).collect(),
            ..described
        }
    }
}
