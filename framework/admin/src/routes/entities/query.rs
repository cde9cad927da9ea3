//! Routes that query the events of many entities.

use std::time::Duration;

use duractor::{
    inspect::{FoundEvent, Search},
    query::QueryError,
};
use duractor_journal::follow::TenantFilter;

use super::{contents::event, invalid_after, kinds::schemas_with, name};
use crate::{
    api::{QueriedEvent, QueryPage},
    routes::prelude::*,
};

const MAX_WAIT_MS: u64 = 10_000;

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Payloads, routes!(query_events));
    registry.add_for_tenants(Access::Viewer, routes!(query_timeline));
}

#[derive(Default, IntoParams)]
#[into_params(parameter_in = Query)]
struct QueryParams {
    /// Only entities of these kinds.
    kind: Option<Vec<String>>,
    /// Only events with one of these tags. Needs the `payloads` permission.
    tag: Option<Vec<String>>,
    /// Only entities with this key.
    key: Option<String>,
    /// Only entities whose key starts with this text.
    key_prefix: Option<String>,
    /// Only events at or after this time, or after one such as `24h` ago.
    since_ms: Option<String>,
    /// Only events before this time.
    until_ms: Option<String>,
    /// The `cursor` of the previous page, or `now`.
    after: Option<String>,
    /// The maximum number of events. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<u64>,
    /// How long to wait for an event if there is none yet.
    #[param(maximum = 10_000)]
    wait_ms: Option<u64>,
}

impl QueryParams {
    fn with(mut self, (name, value): (String, String)) -> Result<Self, ApiError> {
        let invalid = |why: &str| ErrorCode::InvalidRequest.because(format!("{name:?} {why}"));
        let number = value.parse().map_err(|_| invalid("must be a number"));
        let is_repeated = match name.as_str() {
            "kind" | "tag" => {
                let list = if name == "kind" { &mut self.kind } else { &mut self.tag };
                list.get_or_insert_default().push(value);
                false
            }
            "key" => self.key.replace(value).is_some(),
            "key_prefix" => self.key_prefix.replace(value).is_some(),
            "since_ms" => self.since_ms.replace(value).is_some(),
            "until_ms" => self.until_ms.replace(value).is_some(),
            "after" => self.after.replace(value).is_some(),
            "limit" => self.limit.replace(number?).is_some(),
            "wait_ms" => self.wait_ms.replace(number?).is_some(),
            _ => {
                return Err(invalid(
                    "is not one of the parameters tenant, kind, tag, key, key_prefix, since_ms, \
                     until_ms, after, limit and wait_ms",
                ));
            }
        };
        if is_repeated { Err(invalid("must be given only once")) } else { Ok(self) }
    }

    fn search(self, context: &Shared, scope: Scope) -> Result<Search, ApiError> {
        let invalid = |why: &str| Err(ErrorCode::InvalidRequest.because(why));
        let prefix = self.key_prefix.unwrap_or_default();
        if self.key.is_some() && !prefix.is_empty() {
            return invalid("give only one of the parameters `key` and `key_prefix`");
        }
        if self.wait_ms > Some(MAX_WAIT_MS) {
            return invalid(&format!("`wait_ms` must be at most {MAX_WAIT_MS}"));
        }
        let mut search = Search::default();
        let filter = &mut search.filter;
        (filter.kinds, filter.tags) = (self.kind.unwrap_or_default(), self.tag.unwrap_or_default());
        filter.since = self.since_ms.map(|it| context.time("since_ms", &it)).transpose()?;
        filter.until = self.until_ms.map(|it| context.time("until_ms", &it)).transpose()?;
        filter.tenant = match scope.tenant {
            None => TenantFilter::All,
            Some(tenant) if tenant.is_default() => TenantFilter::Default,
            Some(tenant) => TenantFilter::Named(tenant.as_str().to_owned()),
        };
        (filter.key_prefix, search.key) = (prefix, self.key);
        if let Some(after) = self.after.filter(|after| !after.is_empty()) {
            search.after = after.parse().map_err(invalid_after)?;
        }
        let limit = self.limit.map(|limit| limit.try_into().unwrap_or(usize::MAX));
        search.limit = context.page_size(limit)?;
        search.wait = Duration::from_millis(self.wait_ms.unwrap_or(0));
        Ok(search)
    }
}

/// Returns one page of the events of all matching entities, with their payloads as JSON.
#[utoipa::path(get, path = "/api/v1/query/events", tag = "entities", params(QueryParams),
    responses((status = OK, description = "The events", body = QueryPage)))]
async fn query_events(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> ApiResult<QueryPage> {
    respond(&context, (&user, scope), parameters, true).await
}

/// Returns one page of the events of all matching entities, without payloads, metadata and tags.
#[utoipa::path(get, path = "/api/v1/query/timeline", tag = "entities", params(QueryParams),
    responses((status = OK, description = "The events", body = QueryPage)))]
async fn query_timeline(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> ApiResult<QueryPage> {
    respond(&context, (&user, scope), parameters, false).await
}

async fn respond(
    context: &Shared,
    (user, scope): (&User, Scope),
    parameters: Vec<(String, String)>,
    contents: bool,
) -> ApiResult<QueryPage> {
    let parameters = parameters.into_iter().try_fold(QueryParams::default(), QueryParams::with)?;
    // Tags are derived from payloads, so a match would reveal some of one.
    if parameters.tag.is_some() {
        Access::Payloads.check(user)?;
    }
    let mut search = parameters.search(context, scope)?;
    let node = context.node()?;
    search.contents = contents;
    search.filter.kinds.sort_unstable();
    search.filter.kinds.dedup();
    for kind in &search.filter.kinds {
        schemas_with(node, kind).await?;
    }
    let page = node.inspect().search(&search).await?;
    let queried = |found: FoundEvent| QueriedEvent {
        entity: name(&found.entity),
        event: event(found.event),
        tags: found.tags,
    };
    let events = page.events.into_iter().map(queried).collect();
    Ok(Json(QueryPage {
        events,
        cursor: page.cursor.to_string(),
        more: page.has_more,
        gap: page.has_gap,
    }))
}

impl From<QueryError> for ApiError {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Failed(error) => error.into(),
            QueryError::InvalidCursor => ErrorCode::InvalidRequest.because(error),
            error if error.is_transient() => ErrorCode::Unavailable.because(error),
            error => ErrorCode::Rejected.because(error),
        }
    }
}
