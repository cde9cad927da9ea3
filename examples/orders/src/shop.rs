//! The HTTP API for buying orders (checkouts, accounts, the depot and invoices) and for leader
//! calls.

use std::{sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use duractor::{Command, CommitStatus, EventSourced, Handle, Node, coordination::LeaderError};
use serde_json::{Value, json};

use crate::{
    account::{Account, Accounts, Declined, Deposit, LookAt},
    checkout::{AlreadyStarted, Checkout, Checkouts, LookAtCheckout, Start},
    depot::{DEPOT, Depot, Depots, LookInto, Stock},
    domain::{Orders, Read, Status, check_text},
    error::ApiError,
    headers::Key,
    http::{Body, COMMAND_TIMEOUT},
    invoices::{Book, InvoiceError},
    leader::{Leads, WhoLeads},
    outbox::{CountNotices, OUTBOX, Outbox},
};

/// Timeout of a call to the leader. Electing a new leader takes about a second.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The router clones its state several times for each request, and a node has many handles.
type Shop = State<Arc<Node>>;
type Reply<T> = Result<Json<T>, ApiError>;

/// Returns the routes. Without a book, no invoices are written.
pub(crate) fn routes(node: Node, book: Option<Book>) -> Router {
    Router::new()
        .route("/orders/{id}/checkout", post(start).get(checkout))
        .route("/orders/{id}/invoice", post(move |node, id, key| invoice(book, node, id, key)))
        .route("/accounts/{id}", get(account))
        .route("/accounts/{id}/deposit", post(deposit))
        .route("/depot", get(depot))
        .route("/depot/stock", post(stock))
        .route("/outbox", get(outbox))
        .route("/leader", get(leader))
        .with_state(Arc::new(node))
}

/// Sends a command to an entity. With a key, it is executed once however often it is retried.
async fn ask<E, C>(node: &Node, id: &str, key: Key, command: C) -> Result<C::Reply, ApiError>
where
    E: EventSourced + Handle<C>,
    C: Command,
{
    let entity = node.tenant(key.tenant.clone()).entity::<E>(id)?;
    let ask = entity.ask(command).request_id(key.id).metadata(key.metadata);
    Ok(ask.timeout(COMMAND_TIMEOUT).await?)
}

/// `POST /orders/{id}/checkout`. The checkout continues in the background after the response.
async fn start(
    node: Shop,
    Path(id): Path<String>,
    key: Key,
    Body(start): Body<Start>,
) -> Result<(StatusCode, Json<Checkout>), ApiError> {
    check_text("account", &start.account)?;
    let started = ask::<Checkouts, _>(&node, &id, key, start).await??;
    Ok((StatusCode::ACCEPTED, Json(started)))
}

async fn checkout(node: Shop, Path(id): Path<String>, key: Key) -> Reply<Checkout> {
    Ok(Json(ask::<Checkouts, _>(&node, &id, key, LookAtCheckout).await?))
}

/// `POST /orders/{id}/invoice`. An order has only one invoice, however often it is requested.
async fn invoice(book: Option<Book>, node: Shop, Path(id): Path<String>, key: Key) -> Reply<Value> {
    let none = || ApiError::new(StatusCode::NOT_FOUND, "no-book", "no invoice book is configured");
    // The book is one file, which belongs to the default tenant.
    let book = book.filter(|_| key.tenant.is_default()).ok_or_else(none)?;
    if ask::<Orders, _>(&node, &id, key, Read).await??.status != Status::Shipped {
        let text = "only shipped orders have an invoice";
        return Err(ApiError::new(StatusCode::CONFLICT, "not-shipped", text));
    }
    let invoice = book.invoice(&node, &id).await?;
    Ok(Json(json!({ "order": id, "number": invoice.number, "token": invoice.token })))
}

async fn account(node: Shop, Path(id): Path<String>, key: Key) -> Reply<Account> {
    Ok(Json(ask::<Accounts, _>(&node, &id, key, LookAt).await?))
}

async fn deposit(
    node: Shop,
    Path(id): Path<String>,
    key: Key,
    Body(deposit): Body<Deposit>,
) -> Reply<Account> {
    Ok(Json(ask::<Accounts, _>(&node, &id, key, deposit).await??))
}

async fn depot(node: Shop, key: Key) -> Reply<Depot> {
    Ok(Json(ask::<Depots, _>(&node, DEPOT, key, LookInto).await?))
}

/// `POST /depot/stock`. One depot holds all articles, so the length of their names is limited.
async fn stock(node: Shop, key: Key, Body(stock): Body<Stock>) -> Reply<Value> {
    check_text("sku", &stock.sku)?;
    let sku = stock.sku.clone();
    let pieces = ask::<Depots, _>(&node, DEPOT, key, stock).await?;
    Ok(Json(json!({ "sku": sku, "pieces": pieces })))
}

/// `GET /outbox`: returns the number of notices ever added and the number waiting to be sent.
async fn outbox(node: Shop, key: Key) -> Reply<Value> {
    let (put, waiting) = ask::<Outbox, _>(&node, OUTBOX, key, CountNotices).await?;
    Ok(Json(json!({ "put": put, "waiting": waiting })))
}

/// `GET /leader`: handled by the leader, whichever node receives the request.
async fn leader(node: Shop) -> Reply<Leads> {
    Ok(Json(node.leader().forward(WhoLeads, LEADER_TIMEOUT).await?))
}

impl From<Declined> for ApiError {
    fn from(declined: Declined) -> Self {
        Self::new(StatusCode::CONFLICT, "declined", declined.to_string())
    }
}

impl From<AlreadyStarted> for ApiError {
    fn from(started: AlreadyStarted) -> Self {
        Self::new(StatusCode::CONFLICT, "already-started", started.to_string())
    }
}

/// An invoice request can be retried after any error, because an order has only one invoice.
impl From<InvoiceError> for ApiError {
    fn from(error: InvoiceError) -> Self {
        match &error {
            InvoiceError::Stale { .. } | InvoiceError::Lock(_) => {
                Self::unavailable("unavailable", error.to_string())
            }
            InvoiceError::File(_) => Self::internal(&error),
        }
    }
}

impl From<LeaderError> for ApiError {
    fn from(error: LeaderError) -> Self {
        match error.commit_status() {
            CommitStatus::None => Self::unavailable("unavailable", error.to_string()),
            CommitStatus::Unknown => Self::unavailable("outcome-unknown", error.to_string()),
        }
    }
}
