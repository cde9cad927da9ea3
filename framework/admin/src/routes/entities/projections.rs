//! Inspecting and operating projections and their dead-letter queues.

use duractor::{
    Seq,
    projection::{DeadLetter, ProjectionError, ProjectionName, ProjectionStatus, WorkerStatus},
};

use super::{Addressed, EntityPath, KeyParams, name, visible, window::Window};
use crate::{
    api::{
        DeadLetterInfo, DeadLetterRequest, DeadLetters, ProjectionInfo, ProjectionList,
        ProjectionPhase, ProjectionRequest, ProjectionWorker,
    },
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(projections));
    registry.add(Access::Operator, routes!(pause_projection));
    registry.add(Access::Operator, routes!(resume_projection));
    registry.add(Access::Admin, routes!(reset_projection));
    registry.add(Access::Admin, routes!(forget_projection));
    registry.add(Access::Viewer, routes!(dead_letters));
    registry.add(Access::Operator, routes!(retry_dead_letters));
    registry.add_for_tenants(Access::Operator, routes!(retry_dead_letter));
    registry.add_for_tenants(Access::Operator, routes!(discard_dead_letter));
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct NamePath {
    /// The projection's name.
    name: String,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// The version. Defaults to all that are not retired.
    version: Option<u32>,
    /// The number of entities to leave out at the start.
    #[param(maximum = 10_000)]
    skip: Option<usize>,
    /// The maximum number of entities. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

fn target(name: &str, version: Option<u32>) -> ProjectionName<'_> {
    version.map_or(name.into(), |version| (name, version).into())
}

impl From<ProjectionError> for ApiError {
    fn from(error: ProjectionError) -> Self {
        match error {
            ProjectionError::Ask(error) => error.into(),
            ProjectionError::Unknown { .. } | ProjectionError::NotParked { .. } => {
                ErrorCode::NotFound.because(error)
            }
            _ => ErrorCode::Rejected.because(error),
        }
    }
}

/// Lists the projections with their lag and their workers.
#[utoipa::path(get, path = "/api/v1/projections", tag = "projections",
    responses((status = OK, description = "The projections", body = ProjectionList)))]
async fn projections(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
) -> ApiResult<ProjectionList> {
    let all = context.node()?.projections().status().await;
    Ok(Json(ProjectionList { projections: all.into_iter().map(|it| info(it, &user)).collect() }))
}

/// Pauses a projection until it is resumed, also across restarts.
#[utoipa::path(post, path = "/api/v1/projections/{name}/pause", tag = "projections",
    params(NamePath), request_body = Option<ProjectionRequest>,
    responses((status = OK, description = "The projection is paused", body = Done)))]
async fn pause_projection(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(request): JsonBody<ProjectionRequest>,
) -> ApiResult<Done> {
    context.node()?.projections().pause(target(&name, request.version)).await?;
    done(format!("the projection {name} is paused"))
}

/// Resumes a paused projection.
#[utoipa::path(post, path = "/api/v1/projections/{name}/resume", tag = "projections",
    params(NamePath), request_body = Option<ProjectionRequest>,
    responses((status = OK, description = "The projection is not paused", body = Done)))]
async fn resume_projection(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(request): JsonBody<ProjectionRequest>,
) -> ApiResult<Done> {
    context.node()?.projections().resume(target(&name, request.version)).await?;
    done(format!("the projection {name} is resumed"))
}

/// Clears a projection's read model and dead letters, and rebuilds it from the first event.
#[utoipa::path(post, path = "/api/v1/projections/{name}/reset", tag = "projections",
    params(NamePath), request_body = Option<ProjectionRequest>,
    responses((status = OK, description = "The reset is committed", body = Done)))]
async fn reset_projection(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(request): JsonBody<ProjectionRequest>,
) -> ApiResult<Done> {
    context.node()?.projections().reset(target(&name, request.version)).await?;
    done(format!("the projection {name} is reset, and starts again from the first event"))
}

/// Records that a retired version's read model was removed, so that erasures no longer wait for it.
#[utoipa::path(post, path = "/api/v1/projections/{name}/forget", tag = "projections",
    params(NamePath), request_body = ProjectionRequest,
    responses((status = OK, description = "The version is forgotten", body = Done)))]
async fn forget_projection(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(ProjectionRequest { version, .. }): JsonBody<ProjectionRequest>,
) -> ApiResult<Done> {
    let projections = context.node()?.projections();
    let missing = || ErrorCode::InvalidRequest.because("the field `version` is missing");
    let version = version.ok_or_else(missing)?;
    projections.forget(&name, version).await?;
    done(format!("version {version} of the projection {name} is forgotten"))
}

/// Lists the entities whose events a projection has parked.
#[utoipa::path(get, path = "/api/v1/projections/{name}/dead-letters", tag = "projections",
    params(NamePath, ListParams),
    responses((status = OK, description = "A page of the parked entities", body = DeadLetters)))]
async fn dead_letters(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Path(path): Path<NamePath>,
    Query(ListParams { version, skip, limit }): Query<ListParams>,
) -> ApiResult<DeadLetters> {
    let window = Window::new(&context, skip, limit)?;
    let projections = context.node()?.projections();
    let found = projections.dead_letters(target(&path.name, version), window.needed()).await?;
    let (found, more) = window.select(found);
    let dead_letters = found.map(|it| letter(it, &user)).collect();
    Ok(Json(DeadLetters { dead_letters, more }))
}

/// Delivers all parked events of a projection again. Those that fail are parked again.
#[utoipa::path(post, path = "/api/v1/projections/{name}/dead-letters/retry", tag = "projections",
    params(NamePath), request_body = Option<ProjectionRequest>,
    responses((status = OK, description = "The retries are committed", body = Done)))]
async fn retry_dead_letters(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(request): JsonBody<ProjectionRequest>,
) -> ApiResult<Done> {
    match context.node()?.projections().retry(target(&name, request.version), None).await? {
        0 => done(format!("the projection {name} has no dead letters")),
        count => done(format!("dead letters to be retried: {count}")),
    }
}

/// Delivers an entity's parked events to a projection again.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/dead-letter/retry", tag = "projections",
    params(EntityPath, KeyParams), request_body = DeadLetterRequest,
    responses((status = OK, description = "The retry is committed", body = Done)))]
async fn retry_dead_letter(
    State(context): State<Shared>,
    Addressed(entity): Addressed,
    JsonBody(DeadLetterRequest { projection, version, .. }): JsonBody<DeadLetterRequest>,
) -> ApiResult<Done> {
    let projections = context.node()?.projections();
    match projections.retry(target(&projection, version), Some(&entity)).await? {
        0 => Err(ProjectionError::NotParked { name: projection, entity }.into()),
        _ => done(format!("the parked events of {entity} will be retried")),
    }
}

/// Makes a projection skip an entity's parked event, and delivers the later ones.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/dead-letter/discard", tag = "projections",
    params(EntityPath, KeyParams), request_body = DeadLetterRequest,
    responses((status = OK, description = "The event is discarded", body = Done)))]
async fn discard_dead_letter(
    State(context): State<Shared>,
    Addressed(entity): Addressed,
    JsonBody(DeadLetterRequest { projection, version, seq, .. }): JsonBody<DeadLetterRequest>,
) -> ApiResult<Done> {
    let projections = context.node()?.projections();
    let seq = seq.ok_or_else(|| ErrorCode::InvalidRequest.because("the field `seq` is missing"))?;
    projections.discard_event(target(&projection, version), &entity, Seq(seq)).await?;
    done(format!("the projection {projection} skips event {seq} of {entity}"))
}

fn info(status: ProjectionStatus, user: &User) -> ProjectionInfo {
    let worker = |it: &WorkerStatus| ProjectionWorker {
        shard: it.shard.0,
        node: it.node.0,
        position: it.position.to_string(),
        lag_events: it.lag_events,
        lag_ms: it.lag.as_millis() as u64,
        parked: it.parked,
        error: it.error.as_ref().map(|error| visible(error, user).0),
    };
    ProjectionInfo {
        phase: match status.phase {
            duractor::projection::ProjectionPhase::Active => ProjectionPhase::Active,
            duractor::projection::ProjectionPhase::Retired => ProjectionPhase::Retired,
            _ => ProjectionPhase::Building,
        },
        lag_events: status.lag_events(),
        lag_ms: status.lag().as_millis() as u64,
        parked: status.parked(),
        incomplete: status.is_incomplete(),
        workers: status.workers.iter().map(worker).collect(),
        missing_workers: status.missing_workers as u64,
        name: status.name,
        version: status.version,
        paused: status.is_paused,
        local: status.is_local,
        kinds: status.kinds,
    }
}

fn letter(letter: DeadLetter, user: &User) -> DeadLetterInfo {
    DeadLetterInfo {
        version: letter.version,
        node: letter.node.map(|node| node.0),
        entity: name(&letter.entity),
        seq: letter.seq.0,
        event: letter.event,
        events: letter.events,
        error: visible(&letter.error, user).0,
        since_ms: letter.since.0,
        retrying: letter.is_retrying,
    }
}
