//! Extractors whose rejections are the API's JSON errors.

use axum::{
    body::Bytes,
    extract::{self, FromRequest, FromRequestParts, Request},
    http::{Uri, request::Parts},
};
use serde::de::DeserializeOwned;

use crate::{api::ErrorCode::InvalidRequest, error::ApiError};

/// The parameters in the path.
pub(crate) struct Path<T>(pub(crate) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let found = extract::Path::from_request_parts(parts, state).await;
        found.map(|path| Self(path.0)).map_err(|error| InvalidRequest.because(error.body_text()))
    }
}

/// The name of a query parameter that has already been read, and that [`Query`] leaves out.
#[derive(Clone, Copy)]
pub(crate) struct Consumed(pub(crate) &'static str);

/// The parameters in the query string.
pub(crate) struct Query<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let found = extract::Query::try_from_uri(&unconsumed(parts)?);
        found.map(|query| Self(query.0)).map_err(|error| InvalidRequest.because(error.body_text()))
    }
}

/// Returns a URI that has the request's query, without the [`Consumed`] parameter.
fn unconsumed(parts: &Parts) -> Result<Uri, ApiError> {
    let (Some(Consumed(name)), Some(query)) = (parts.extensions.get(), parts.uri.query()) else {
        return Ok(parts.uri.clone());
    };
    let rest = query.split('&').filter(|pair| pair.split('=').next() != Some(*name));
    let rest = format!("/?{}", rest.collect::<Vec<_>>().join("&"));
    rest.parse().map_err(|error| InvalidRequest.because(error))
}

/// A JSON body, whatever its content type. An empty body counts as `{}`.
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        parse(&read(request).await?).map(Self)
    }
}

async fn read(request: Request) -> Result<Bytes, ApiError> {
    let bytes = Bytes::from_request(request, &()).await;
    bytes.map_err(|error| InvalidRequest.because(error.body_text()))
}

/// Parses a request body.
pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes).trim_ascii();
    serde_json::from_slice(if bytes.is_empty() { b"{}" } else { bytes })
        .map_err(|error| InvalidRequest.because(format!("the JSON body is invalid: {error}")))
}
