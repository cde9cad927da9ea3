//! Routes for kinds, their shapes and their keys.

use std::collections::BTreeMap;

use duractor::{
    StoredSchemas,
    inspect::{KindInfo, ShapeOf, StoredShape},
};

use super::{PageParams, named};
use crate::{
    api::{KeyPage, Kind, KindSchemas, KindShape, Kinds, ShapeSubject},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Viewer, routes!(kinds));
    registry.add_for_tenants(Access::Viewer, routes!(schemas));
    registry.add_for_tenants(Access::Viewer, routes!(keys));
    registry.query::<GetKinds>();
}

/// Lists the application's entity kinds.
///
/// The counts are those of all tenants, and are 0 for a user who is limited to one.
#[utoipa::path(get, path = "/api/v1/entities", tag = "entities",
    responses((status = OK, description = "The kinds", body = Kinds)))]
async fn kinds(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
) -> ApiResult<Kinds> {
    let unused = |kind: &str| Kind {
        kind: kind.to_owned(),
        registered: false,
        registered_on: Vec::new(),
        active: 0,
        quarantined: 0,
    };
    let stored = context.node()?.stored_schemas().await?;
    let mut kinds: BTreeMap<_, _> =
        stored.kinds().into_iter().map(|kind| (kind.to_owned(), unused(kind))).collect();
    let replies = context.ask(None, GetKinds {}).await?;
    for NodeKinds { node, kinds: registered } in replies.nodes {
        for info in registered {
            let kind = kinds.entry(info.kind).or_insert_with_key(|kind| unused(kind));
            kind.registered = true;
            kind.registered_on.push(node);
            if !scope.is_limited {
                kind.active += info.active as u64;
                kind.quarantined += info.quarantined as u64;
            }
        }
    }
    Ok(Json(Kinds { kinds: kinds.into_values().collect(), unreachable: replies.unreachable }))
}

#[derive(Clone, Serialize, Deserialize)]
struct GetKinds {}

#[derive(Serialize, Deserialize)]
struct NodeKinds {
    node: u32,
    kinds: Vec<KindInfo>,
}

impl Answer for GetKinds {
    const NAME: &'static str = "duractor.admin.kinds";
    type Reply = NodeKinds;

    async fn answer(self, context: Shared, node: Node) -> NodeKinds {
        NodeKinds { node: context.me().node.0, kinds: node.inspect().local_kinds() }
    }
}

/// Returns the stored shapes of a kind's events, state, commands and replies.
#[utoipa::path(get, path = "/api/v1/schemas/{kind}", tag = "entities",
    params(("kind" = String, Path, description = "The kind")),
    responses((status = OK, description = "The shapes", body = KindSchemas)))]
async fn schemas(
    State(context): State<Shared>,
    Path(kind): Path<String>,
) -> ApiResult<KindSchemas> {
    let stored = schemas_with(context.node()?, &kind).await?;
    let shapes = stored.shapes(&kind).into_iter().filter_map(shape).collect();
    Ok(Json(KindSchemas { kind, shapes }))
}

fn shape(StoredShape { of, version, shape, .. }: StoredShape) -> Option<KindShape> {
    let (subject, name) = match of {
        ShapeOf::Event(name) => (ShapeSubject::Event, Some(name)),
        ShapeOf::State => (ShapeSubject::State, None),
        ShapeOf::Command(name) => (ShapeSubject::Command, Some(name)),
        ShapeOf::Reply(name) => (ShapeSubject::Reply, Some(name)),
        _ => return None,
    };
    let text = shape.to_string();
    let shape = serde_json::to_value(&shape).ok()?;
    Some(KindShape { subject, name, version, text, shape })
}

/// Returns the stored schemas, provided that the kind is stored or registered.
pub(super) async fn schemas_with(node: &Node, kind: &str) -> Result<StoredSchemas, ApiError> {
    let stored = node.stored_schemas().await?;
    let registered = node.inspect().local_kinds();
    if stored.kinds().contains(&kind) || registered.iter().any(|it| it.kind == kind) {
        return Ok(stored);
    }
    let known = stored.kinds().join(", ");
    Err(ErrorCode::NotFound.because(format!("unknown kind {kind:?}; the kinds are: {known}")))
}

/// Lists a kind's keys, in an arbitrary but stable order.
#[utoipa::path(get, path = "/api/v1/entities/{kind}", tag = "entities",
    params(("kind" = String, Path, description = "The kind"), PageParams),
    responses((status = OK, description = "One page of keys", body = KeyPage)))]
async fn keys(
    State(context): State<Shared>,
    Path(kind): Path<String>,
    Extension(scope): Extension<Scope>,
    Query(page): Query<PageParams>,
) -> ApiResult<KeyPage> {
    let limit = context.page_size(page.limit)?;
    let node = context.node()?;
    schemas_with(node, &kind).await?;
    let tenant = scope.or_default();
    let mut keys = node.inspect().keys_in(&tenant, &kind, page.after(), limit + 1).await?;
    let has_more = keys.len() > limit;
    keys.truncate(limit);
    let next = keys.last().filter(|_| has_more).cloned();
    Ok(Json(KeyPage { kind, keys, next, tenant: named(tenant) }))
}
