//! The routes below `/api`, which `duractor-gateway` derives from the order's types.
//!
//! They allow no more than those in [`http`](crate::http) and [`feed`](crate::feed), and
//! `/api/openapi.json` describes them.

use axum::Router;
use duractor::{Command, Node, entities::Metadata};
use duractor_gateway::{Access, Denied, ExposeError, Gateway, Limits, Operation};

use crate::{
    domain::{AddLine, Cancel, Orders, Pay, Place, Read, RemoveLine, Ship},
    headers::trace_context,
    http::{COMMAND_TIMEOUT, MAX_BODY_BYTES, Stop},
};

/// Returns the routes. All streams end when `stop` completes.
pub(crate) fn routes(node: Node, stop: Stop) -> Result<Router, ExposeError> {
    let gateway = Gateway::new(node, authorize)
        .title("Orders", env!("CARGO_PKG_VERSION"))
        .command::<Orders, Place>()
        .command::<Orders, AddLine>()
        .command::<Orders, RemoveLine>()
        .command::<Orders, Pay>()
        .command::<Orders, Ship>()
        .command::<Orders, Cancel>()
        .command::<Orders, Read>()
        .events::<Orders>()
        .state::<Orders>()
        .tenants()
        .limits(Limits::default().body_bytes(MAX_BODY_BYTES).timeout(COMMAND_TIMEOUT))
        .shutdown_signal(stop);
    Ok(Router::new().nest("/api", gateway.into_router()?))
}

/// This example has no credentials. A real service checks them here, and that the tenant and the
/// order are the caller's.
async fn authorize(access: Access) -> Result<Metadata, Denied> {
    // An ID goes into URLs and the invoice book, so it must be like those of `POST /orders`.
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_id = access.key.len() == 32 && access.key.bytes().all(is_digit);
    if access.operation == Operation::Command(Place::NAME) && !is_id {
        return Err(Denied::Forbidden);
    }
    Ok(Metadata::new().with_trace(trace_context(&access.caller.headers)))
}
