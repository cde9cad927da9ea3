//! Inspecting and operating sources and their dead letters.

use duractor::broker::{BrokerError, PartitionStatus, Seek, SourceError, SourceStatus};

use super::{visible, window::Window};
use crate::{
    api::{
        DeadRecordInfo, DeadRecordRequest, DeadRecords, RecordPlace, SeekRequest, SeekTarget,
        SourceInfo, SourceList, SourcePartition,
    },
    routes::prelude::*,
};

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(sources));
    registry.add(Access::Operator, routes!(pause_source));
    registry.add(Access::Operator, routes!(resume_source));
    registry.add(Access::Admin, routes!(seek_source));
    registry.add(Access::Viewer, routes!(dead_records));
    registry.add(Access::Operator, routes!(retry_dead_records));
    registry.add(Access::Operator, routes!(discard_dead_records));
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct NamePath {
    /// The source's name.
    name: String,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ListParams {
    /// The number of dead letters to leave out at the start.
    #[param(maximum = 10_000)]
    skip: Option<usize>,
    /// The maximum number of dead letters. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

impl From<SourceError> for ApiError {
    fn from(error: SourceError) -> Self {
        match error {
            SourceError::Ask(error) => error.into(),
            SourceError::Unknown(_) | SourceError::NoPartition => {
                ErrorCode::NotFound.because(error)
            }
            SourceError::Broker(BrokerError::Unavailable(_)) => {
                ErrorCode::Unavailable.because(error)
            }
            _ => ErrorCode::Rejected.because(error),
        }
    }
}

/// Lists the sources with the position, lag and last error of each partition.
#[utoipa::path(get, path = "/api/v1/sources", tag = "sources",
    responses((status = OK, description = "The sources", body = SourceList)))]
async fn sources(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
) -> ApiResult<SourceList> {
    let (handle, mut sources) = (context.node()?.sources(), Vec::new());
    for name in handle.names() {
        sources.push(info(handle.status(&name).await?, &user));
    }
    Ok(Json(SourceList { sources }))
}

/// Pauses a source until it is resumed, also across restarts.
#[utoipa::path(post, path = "/api/v1/sources/{name}/pause", tag = "sources",
    params(NamePath), request_body = Option<Reason>,
    responses((status = OK, description = "The source is paused", body = Done)))]
async fn pause_source(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(_): JsonBody<Reason>,
) -> ApiResult<Done> {
    context.node()?.sources().pause(&name).await?;
    done(format!("the source {name} is paused; its readers stop within a few seconds"))
}

/// Resumes a source. A partition that has stopped checks its position again.
#[utoipa::path(post, path = "/api/v1/sources/{name}/resume", tag = "sources",
    params(NamePath), request_body = Option<Reason>,
    responses((status = OK, description = "The source is not paused", body = Done)))]
async fn resume_source(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(_): JsonBody<Reason>,
) -> ApiResult<Done> {
    context.node()?.sources().resume(&name).await?;
    done(format!("the source {name} is resumed"))
}

/// Moves a source's position, which skips records or executes them again.
#[utoipa::path(post, path = "/api/v1/sources/{name}/seek", tag = "sources",
    params(NamePath), request_body = SeekRequest,
    responses((status = OK, description = "The new position is committed", body = Done)))]
async fn seek_source(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(request): JsonBody<SeekRequest>,
) -> ApiResult<Done> {
    let to = match request.to {
        SeekTarget::Earliest => Seek::Earliest,
        SeekTarget::Latest => Seek::Latest,
        SeekTarget::Offset(offset) => Seek::Offset(offset),
    };
    context.node()?.sources().seek(&name, request.partition, to, request.replay).await?;
    done(format!("the source {name} continues from its new position"))
}

/// Lists the records that a source could not execute.
#[utoipa::path(get, path = "/api/v1/sources/{name}/dead-letters", tag = "sources",
    params(NamePath, ListParams),
    responses((status = OK, description = "A page of the dead letters", body = DeadRecords)))]
async fn dead_records(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Path(NamePath { name }): Path<NamePath>,
    Query(ListParams { skip, limit }): Query<ListParams>,
) -> ApiResult<DeadRecords> {
    let window = Window::new(&context, skip, limit)?;
    let found = context.node()?.sources().dead_letters(&name, window.needed()).await?;
    let (found, more) = window.select(found);
    let dead_letters = found.map(|it| DeadRecordInfo {
        record: RecordPlace { partition: it.partition, offset: it.offset },
        error: visible(&it.reason, &user).0,
        since_ms: it.since.0,
        retrying: it.is_retrying,
    });
    Ok(Json(DeadRecords { dead_letters: dead_letters.collect(), more }))
}

/// Reads one dead letter, or all, from the broker again. Those that fail stay dead letters.
#[utoipa::path(post, path = "/api/v1/sources/{name}/dead-letters/retry", tag = "sources",
    params(NamePath), request_body = Option<DeadRecordRequest>,
    responses((status = OK, description = "The retries are committed", body = Done)))]
async fn retry_dead_records(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(DeadRecordRequest { record, .. }): JsonBody<DeadRecordRequest>,
) -> ApiResult<Done> {
    let only = record.map(|it| (it.partition, it.offset));
    counted(context.node()?.sources().retry(&name, only).await?, record, "to be retried")
}

/// Discards one dead letter, or all. Their records never take effect.
#[utoipa::path(post, path = "/api/v1/sources/{name}/dead-letters/discard", tag = "sources",
    params(NamePath), request_body = Option<DeadRecordRequest>,
    responses((status = OK, description = "The dead letters are discarded", body = Done)))]
async fn discard_dead_records(
    State(context): State<Shared>,
    Path(NamePath { name }): Path<NamePath>,
    JsonBody(DeadRecordRequest { record, .. }): JsonBody<DeadRecordRequest>,
) -> ApiResult<Done> {
    let only = record.map(|it| (it.partition, it.offset));
    counted(context.node()?.sources().discard(&name, only).await?, record, "discarded")
}

fn counted(count: u64, record: Option<RecordPlace>, what: &str) -> ApiResult<Done> {
    match record {
        Some(RecordPlace { partition, offset }) if count == 0 => {
            Err(ErrorCode::NotFound.because(format!(
                "offset {offset} of partition {partition} is not a dead letter, or is being retried"
            )))
        }
        _ => done(format!("dead letters {what}: {count}")),
    }
}

fn info(status: SourceStatus, user: &User) -> SourceInfo {
    let partition = |it: &PartitionStatus| SourcePartition {
        partition: it.partition,
        position: it.position,
        lag: it.lag,
        dead_letters: it.dead_letters,
        error: it.error.clone().or_else(|| {
            let (offset, reason) = it.stuck.as_ref()?;
            Some(format!(
                "the record at offset {offset} is being retried: {}",
                visible(reason, user).0
            ))
        }),
        stopped: it.is_stopped,
    };
    SourceInfo {
        lag: status.lag(),
        dead_letters: status.dead_letters(),
        partitions: status.partitions.iter().map(partition).collect(),
        name: status.name,
        topic: status.topic,
        paused: status.is_paused,
        error: status.error,
    }
}
