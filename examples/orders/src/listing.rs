//! `GET /orders`, which lists orders from a read model that every node keeps in a local file.

use std::time::Duration;

use axum::{
    Json, Router,
    extract::{Query, State, rejection::QueryRejection},
    http::HeaderMap,
    response::{IntoResponse, Response},
    routing::get,
};
use duractor::{
    EventSourced, Node, NodeBuilder, Timestamp,
    projection::{ConsistencyToken, ProjectionError, ProjectionSpec, SinkError},
    query::EventQuery,
};
use duractor_sinks::embedded::{self, Found, Index, PageCursor, ReadError, ReadModel, Rows};
use serde::{Deserialize, Serialize};

use crate::{
    domain::{Line, Order, OrderEvent, Orders, Status, check_text},
    error::ApiError,
    headers::tenant_of,
    http::{CONSISTENCY_TOKEN, View},
};

/// The name of the projection.
const NAME: &str = "order-list";
const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 1000;
/// How long a request waits for the writes of its token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The row of an order.
#[derive(Serialize, Deserialize)]
struct Listed {
    #[serde(with = "StoredOrder")]
    order: Order,
    placed: Timestamp,
}

// Every node rebuilds its list if the stored form of a row or a key changes. These types keep that
// form independent of the entity's.

#[derive(Serialize, Deserialize)]
#[serde(remote = "Order", rename = "Order")]
struct StoredOrder {
    customer: String,
    #[serde(with = "StoredStatus")]
    status: Status,
    lines: Vec<Line>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Status", rename = "Status", rename_all = "kebab-case")]
enum StoredStatus {
    Open,
    Paid,
    Shipped,
    Cancelled,
    #[serde(skip)]
    Paying,
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct StatusKey(#[serde(with = "StoredStatus")] Status);

// One index for each combination of filters, so that a page costs the same however many orders do
// not match.
const BY_TIME: Index<Listed, Timestamp> = Index::new("by-time", |it| it.placed);
const BY_STATUS: Index<Listed, (StatusKey, Timestamp)> =
    Index::new("by-status", |it| (StatusKey(it.order.status), it.placed));
const BY_CUSTOMER: Index<Listed, (String, Timestamp)> =
    Index::new("by-customer", |it| (it.order.customer.clone(), it.placed));
const BY_BOTH: Index<Listed, (String, StatusKey, Timestamp)> =
    Index::new("by-both", |it| (it.order.customer.clone(), StatusKey(it.order.status), it.placed));

/// Updates an order's row with the entity's own `apply`.
fn project(rows: &mut Rows<'_>, event: OrderEvent) -> Result<(), SinkError> {
    // An order is listed as open until its card has been charged.
    if event == OrderEvent::ChargeStarted {
        return Ok(());
    }
    let (mut order, placed) = match rows.get()? {
        Some(Listed { order, placed }) => (Some(order), placed),
        None => (None, rows.timestamp()),
    };
    Orders::apply(&mut order, &event);
    order.map_or(Ok(()), |order| rows.put(Listed { order, placed }))
}

/// Registers the projection that feeds `model`.
pub(crate) fn register(builder: NodeBuilder, model: &ReadModel) -> NodeBuilder {
    let sink =
        model.sink(project).index(BY_TIME).index(BY_STATUS).index(BY_CUSTOMER).index(BY_BOTH);
    builder.project(ProjectionSpec::new(NAME, EventQuery::of::<Orders>(), sink))
}

/// Returns the route. `model` must be [registered](register) with the node.
pub(crate) fn routes(node: Node, model: ReadModel) -> Router {
    Router::new().route("/orders", get(list)).with_state((node, model))
}

/// The query parameters. An empty one counts as absent, as in an HTML form.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Parameters {
    customer: String,
    status: String,
    sort: String,
    limit: String,
    after: String,
    token: String,
}

type Selection = embedded::Query<Found<Listed>, (Timestamp,)>;

impl Parameters {
    fn selection(&self) -> Result<Selection, ApiError> {
        let customer = Some(&self.customer).filter(|it| !it.is_empty());
        if let Some(Err(problem)) = customer.map(|it| check_text("customer", it)) {
            return Err(bad_query(&problem.to_string()));
        }
        let statuses = [Status::Open, Status::Paid, Status::Shipped, Status::Cancelled];
        let status = statuses.into_iter().find(|it| it.to_string() == self.status);
        if status.is_none() && !self.status.is_empty() {
            return Err(bad_query("status: must be open, paid, shipped or cancelled"));
        }
        let selection = match (customer, status.map(StatusKey)) {
            (None, None) => BY_TIME.query(),
            (None, Some(status)) => BY_STATUS.query().equal(&status),
            (Some(customer), None) => BY_CUSTOMER.query().equal(customer),
            (Some(customer), Some(status)) => BY_BOTH.query().equal(customer).equal(&status),
        };
        let selection = match &*self.sort {
            "" | "newest" => selection.reverse(),
            "oldest" => selection,
            _ => return Err(bad_query("sort: must be newest or oldest")),
        };
        let limit = match self.limit.parse() {
            _ if self.limit.is_empty() => DEFAULT_LIMIT,
            Ok(limit @ 1..=MAX_LIMIT) => limit,
            _ => return Err(bad_query(&format!("limit: must be from 1 to {MAX_LIMIT}"))),
        };
        let after = Some(&self.after).filter(|it| !it.is_empty()).map(|it| it.parse());
        Ok(selection.limit(limit).after(after.transpose()?))
    }

    /// Returns the tokens of the header and the parameter as one, if there are any.
    fn token(&self, headers: &HeaderMap) -> Result<Option<ConsistencyToken>, ApiError> {
        let headers =
            headers.get_all(CONSISTENCY_TOKEN).iter().map(|it| it.to_str().unwrap_or("?"));
        let texts = headers.chain([&*self.token]).flat_map(|list| list.split(','));
        let tokens = texts.filter(|it| !it.trim().is_empty()).map(str::parse::<ConsistencyToken>);
        let tokens = tokens.collect::<Result<Vec<_>, _>>().map_err(|error| bad_token(&error))?;
        Ok(tokens.into_iter().reduce(ConsistencyToken::merge))
    }
}

/// A page of the list.
#[derive(Serialize)]
struct Page<'a> {
    orders: Vec<Entry<'a>>,
    /// The parameter `after` of the next page, if there is one.
    next: Option<PageCursor>,
}

#[derive(Serialize)]
struct Entry<'a> {
    #[serde(flatten)]
    order: View<'a>,
    /// Milliseconds since the Unix epoch.
    placed_ms: u64,
}

/// `GET /orders?customer=ada&status=open&sort=newest&limit=100&after=...&token=...`
async fn list(
    State((node, model)): State<(Node, ReadModel)>,
    headers: HeaderMap,
    parameters: Result<Query<Parameters>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(parameters) = parameters?;
    let selection = parameters.selection()?;
    let tenant = tenant_of(&headers)?;
    if let Some(token) = parameters.token(&headers)? {
        node.projections().wait_for(NAME, &token, TOKEN_TIMEOUT).await?;
    }
    let page = model.tenant(tenant).find(selection).await?;
    let orders = page.items.iter().map(|Found { entity, row, .. }| Entry {
        order: View::of(entity.local_key(), &row.order),
        placed_ms: row.placed.0,
    });
    Ok(Json(Page { orders: orders.collect(), next: page.next }).into_response())
}

fn bad_query(message: &str) -> ApiError {
    ApiError::bad_request("bad-query", message)
}

fn bad_token(error: &dyn std::error::Error) -> ApiError {
    ApiError::bad_request("bad-token", format!("Consistency-Token: {error}"))
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        match &error {
            ReadError::InvalidCursor => Self::bad_request("bad-cursor", format!("after: {error}")),
            ReadError::Building { .. } => Self::unavailable("building", error.to_string()),
            // The reason can name files, so it is left to the projection's status.
            ReadError::Unavailable { .. } => {
                Self::unavailable("unavailable", "the list of orders cannot be read now")
            }
            _ => Self::internal(&error),
        }
    }
}

impl From<ProjectionError> for ApiError {
    fn from(error: ProjectionError) -> Self {
        match &error {
            ProjectionError::ForeignToken => bad_token(&error),
            ProjectionError::Timeout { .. } | ProjectionError::Parked { .. } => {
                Self::unavailable("behind", "the list does not have the token's write yet")
            }
            ProjectionError::Ask(_) => Self::unavailable("unavailable", error.to_string()),
            _ => Self::internal(&error),
        }
    }
}
