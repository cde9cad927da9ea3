//! Routes about the API itself.

use axum::{body::Bytes, http::header, response::IntoResponse};

use crate::routes::prelude::*;

/// The OpenAPI document as JSON. It is complete only after all routes have been registered.
#[derive(Clone)]
pub(crate) struct Document(pub(crate) Bytes);

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Viewer, routes!(openapi));
    registry.add_for_tenants(Access::Viewer, routes!(whoami));
}

/// Returns this document.
#[utoipa::path(get, path = "/openapi.json", tag = "meta",
    responses((status = OK, description = "The OpenAPI document", body = Object)))]
async fn openapi(Extension(Document(json)): Extension<Document>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], json)
}

/// Returns the caller's name and rights.
#[utoipa::path(get, path = "/api/v1/whoami", tag = "meta",
    responses((status = OK, description = "The caller", body = User)))]
async fn whoami(Extension(user): Extension<User>) -> Json<User> {
    Json(user)
}
