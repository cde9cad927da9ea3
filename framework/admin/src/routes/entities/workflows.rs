//! Routes that list, show, restart and terminate workflows.

use duractor::{
    AskError, EntityId,
    workflow::{Entry, RunFilter, RunInfo, RunStatus, WorkflowChange},
};

use super::{
    Addressed, EntityPath, KeyParams, PageParams, contents::EventParams, failed_change, name,
    not_stored, problems, require_stored, visible,
};
use crate::{
    api::{Done, FailedAttempt, WorkflowEntry, WorkflowPage, WorkflowRun, WorkflowTimeline},
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Viewer, routes!(workflows));
    registry.add_for_tenants(Access::Viewer, routes!(workflow_timeline));
    registry.add_for_tenants(Access::Operator, routes!(restart_workflow));
    registry.add_for_tenants(Access::Operator, routes!(terminate_workflow));
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// Lists only the runs of this workflow.
    kind: Option<String>,
    /// Lists only the runs that are `not-started`, `running`, `finished`, `terminated` or
    /// `quarantined`.
    #[param(value_type = Option<String>)]
    status: Option<RunStatus>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// The maximum number of runs. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

/// Scans for the runs of workflows. A page can be empty and still have a `next`.
#[utoipa::path(get, path = "/api/v1/workflows", tag = "entities", params(ListParams),
    responses((status = OK, description = "One step of the scan", body = WorkflowPage)))]
async fn workflows(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Query(ListParams { kind, status, after, limit }): Query<ListParams>,
) -> ApiResult<WorkflowPage> {
    let (from, limit) = (PageParams { after, limit }.cursor()?, context.page_size(limit)?);
    let node = context.node()?;
    let schemas = node.stored_schemas().await?;
    let kinds: Vec<_> = schemas.workflows().into_iter().map(str::to_owned).collect();
    if let Some(kind) = kind.as_ref().filter(|kind| !kinds.contains(kind)) {
        let message =
            format!("{kind:?} is not a workflow; the workflows are: {}", kinds.join(", "));
        return Err(ErrorCode::NotFound.because(message));
    }
    let mut filter = RunFilter::default();
    (filter.kinds, filter.status, filter.tenant) =
        (Vec::from_iter(kind), status, scope.tenant.clone());
    let mut found = node.inspect().workflows(&filter, from, limit).await?;
    while let Some(from) = found.next.take_if(|at| scope.hides(at)) {
        let more = node
            .inspect()
            .workflows(&filter, from, limit.saturating_sub(found.items.len()).max(1))
            .await?;
        found.items.extend(more.items);
        found.gaps.extend(more.gaps);
        found.next = more.next;
    }
    Ok(Json(WorkflowPage {
        runs: found.items.into_iter().map(|it| run(it, &user)).collect(),
        kinds,
        next: found.next.map(|next| next.to_string()),
        unreachable: problems(found.gaps),
    }))
}

/// Returns the timeline of one page of a run's events.
///
/// Inputs, results, errors and reasons are withheld from a user without the `payloads` permission.
#[utoipa::path(get, path = "/api/v1/entities/{kind}/{key}/workflow", tag = "entities",
    params(EntityPath, EventParams),
    responses((status = OK, description = "The timeline", body = WorkflowTimeline)))]
async fn workflow_timeline(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Path(path): Path<EntityPath>,
    Query(params): Query<EventParams>,
) -> ApiResult<WorkflowTimeline> {
    let (range, limit) = (params.range()?, context.page_size(params.limit)?);
    let id = path.id(&scope, params.key)?;
    let inspector = context.node()?.inspect();
    let found = match inspector.workflow_timeline(&id, range, limit, user.payloads).await {
        Err(AskError::UnknownCommand { .. }) => {
            return Err(ErrorCode::NotFound.because(format!("{id} is not a workflow")));
        }
        found => found?.ok_or_else(|| not_stored(&id))?,
    };
    Ok(Json(WorkflowTimeline {
        run: found.run.map(|it| run(it, &user)),
        payloads: user.payloads,
        entries: found.entries.into_iter().map(entry).collect(),
        deleted_to: found.deleted_to.0,
        next: found.next.map(|seq| seq.0),
        previous: found.previous.map(|seq| seq.0),
    }))
}

fn run(run: RunInfo, user: &User) -> WorkflowRun {
    WorkflowRun {
        entity: name(&run.entity),
        status: run.status,
        updated_ms: run.updated.0,
        quarantine: run.quarantine.map(|reason| visible(&reason, user).0),
    }
}

fn entry(it: Entry) -> WorkflowEntry {
    let failures = it.failures.into_iter();
    WorkflowEntry {
        seq: it.seq.0,
        at_ms: it.at.0,
        event: it.kind,
        step: it.step,
        name: it.name,
        entity: it.entity.as_ref().map(name),
        due_ms: it.due.map(|due| due.0),
        outcome: it.outcome,
        duration_ms: it.ended.map(|ended| ended.0.saturating_sub(it.at.0)),
        attempts: it.attempts,
        failures: failures.map(|(at, error)| FailedAttempt { at_ms: at.0, error }).collect(),
        input: it.input,
        result: it.result,
        message: it.message,
    }
}

/// Continues a quarantined workflow from the first step that does not match its code.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/workflow/restart", tag = "entities",
    params(EntityPath, KeyParams), request_body = Reason,
    responses((status = OK, description = "The workflow continues", body = Done)))]
async fn restart_workflow(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    match change(&context, &user, &id, WorkflowChange::Restart, &reason).await? {
        true => Ok(Json(Done { message: format!("restarted {id}") })),
        false => Err(ErrorCode::Rejected.because(format!("{id} is not quarantined"))),
    }
}

/// Ends a workflow and its descendants without running their code, even if it is quarantined.
#[utoipa::path(post, path = "/api/v1/entities/{kind}/{key}/workflow/terminate", tag = "entities",
    params(EntityPath, KeyParams), request_body = Reason,
    responses((status = OK, description = "The workflow has ended, and its descendants will",
        body = Done)))]
async fn terminate_workflow(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Addressed(id): Addressed,
    JsonBody(Reason { reason }): JsonBody<Reason>,
) -> ApiResult<Done> {
    let message = match change(&context, &user, &id, WorkflowChange::Terminate, &reason).await? {
        true => format!("terminated {id}"),
        false => format!("{id} is not running"),
    };
    Ok(Json(Done { message }))
}

async fn change(
    context: &Shared,
    user: &User,
    id: &EntityId,
    change: WorkflowChange,
    reason: &str,
) -> Result<bool, ApiError> {
    let node = context.node()?;
    require_stored(node, id).await?;
    let changed = node.inspect().change_workflow(id, change, reason).await;
    changed.map_err(|error| failed_change(id, error, user, format!("{id} is not a workflow")))
}
