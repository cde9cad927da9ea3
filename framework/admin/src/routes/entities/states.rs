//! The route that lists a kind's states, and filters them by a field.

use std::{cmp::Ordering, time::Duration};

use duractor::{inspect::Cursor, query::QueryError};
use serde_json::Value;
use tokio::time::Instant;

use super::{PageParams, kinds::schemas_with, name};
use crate::{
    api::{EntityName, EntityState, StatePage},
    routes::prelude::*,
};

/// How long one request starts further steps of the scan.
const SCAN_TIME: Duration = Duration::from_secs(2);
/// The number of states that a step reads if there is a condition.
const FILTERED_STEP: usize = 1_000;

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Payloads, routes!(states));
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct StateParams {
    /// The field to compare, such as `balance` or `address.city`. Defaults to the whole state.
    field: Option<String>,
    /// The comparison: `eq`, which is the default, `ne`, `lt`, `gt` or `contains`.
    #[param(value_type = Option<String>)]
    is: Option<Comparison>,
    /// The value to compare with. Without it, all states are listed.
    value: Option<String>,
    /// The `next` of the previous page.
    after: Option<String>,
    /// The maximum number of states. Defaults to 100.
    #[param(minimum = 1)]
    limit: Option<usize>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Comparison {
    Eq,
    Ne,
    Lt,
    Gt,
    Contains,
}

impl StateParams {
    fn selects(&self, state: &Value) -> bool {
        let Some(wanted) = &self.value else { return true };
        let path = self.field.iter().flat_map(|it| it.split('.')).filter(|it| !it.is_empty());
        let found = path.fold(state, |value, field| match field.parse::<usize>() {
            Ok(index) if value.is_array() => &value[index],
            _ => &value[field],
        });
        let text = found.as_str().map_or_else(|| found.to_string(), str::to_owned);
        let order = compare_numbers(&text, wanted).unwrap_or_else(|| text.cmp(wanted));
        let is_equal = if found.is_string() { text == *wanted } else { order.is_eq() };
        match self.is.unwrap_or(Comparison::Eq) {
            Comparison::Eq => is_equal,
            Comparison::Ne => !is_equal,
            Comparison::Lt => order.is_lt() && !found.is_null(),
            Comparison::Gt => order.is_gt() && !found.is_null(),
            Comparison::Contains => text.to_lowercase().contains(&wanted.to_lowercase()),
        }
    }
}

fn compare_numbers(a: &str, b: &str) -> Option<Ordering> {
    let exact = a.parse::<i128>().ok().zip(b.trim().parse().ok()).map(|(a, b)| a.cmp(&b));
    exact.or_else(|| a.parse::<f64>().ok()?.partial_cmp(&b.trim().parse().ok()?))
}

/// Scans for the states of a kind's entities, without activating them.
///
/// A page can be empty and still have a `next`. An entity whose state cannot be read is always
/// listed, with its `error`.
#[utoipa::path(get, path = "/api/v1/states/{kind}", tag = "entities",
    params(("kind" = String, Path, description = "The kind"), StateParams),
    responses((status = OK, description = "One step of the scan", body = StatePage)))]
async fn states(
    State(context): State<Shared>,
    Extension(scope): Extension<Scope>,
    Path(kind): Path<String>,
    Query(params): Query<StateParams>,
) -> ApiResult<StatePage> {
    let (node, limit) = (context.node()?, context.page_size(params.limit)?);
    if schemas_with(node, &kind).await?.workflows().contains(&&*kind) {
        let why = format!("{kind:?} is a workflow, which has runs instead of states");
        return Err(ErrorCode::Rejected.because(why));
    }
    let mut next = Some(PageParams { after: params.after.clone(), limit: None }.cursor()?);
    let (mut states, began) = (Vec::new(), Instant::now());
    let has_time = |at: &Cursor| began.elapsed() < SCAN_TIME || scope.hides(at);
    while let Some(from) = next.take_if(|at| states.len() < limit && has_time(at)) {
        let wanted = if params.value.is_some() { FILTERED_STEP } else { limit - states.len() };
        let of = (&*kind, scope.tenant.as_ref());
        let step = node.inspect().states(of, from, wanted).await?;
        next = step.next;
        let mut items = step.items.into_iter().peekable();
        while let Some(item) = items.next() {
            let (entity, revision, state, error) = match item {
                Ok(it) if params.selects(&it.state) => (it.entity, it.revision.0, it.state, None),
                Ok(_) => continue,
                Err(QueryError::UnreadableState { entity, reason }) => {
                    (entity, 0, Value::Null, Some(reason))
                }
                Err(error) => return Err(error.into()),
            };
            let EntityName { kind, key, tenant } = name(&entity);
            states.push(EntityState { kind, key, revision, state, error, tenant });
            if states.len() == limit && items.peek().is_some() {
                next = Some(Cursor::after(entity));
                break;
            }
        }
    }
    Ok(Json(StatePage { states, next: next.map(|next| next.to_string()) }))
}
