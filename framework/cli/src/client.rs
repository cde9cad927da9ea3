//! Requests to the admin API, and what their failures mean.

use std::{error::Error, fmt::Display, io, iter, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, header},
};
use duractor_admin::http;
use http_body_util::{BodyExt, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{sleep, timeout};

use crate::{
    connection::Connection,
    failure::{Exit, Failure, Result},
    output::Output,
    text::duration,
};

const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than a node's own limit on an operation, so that the node can report the cause.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// How often a rate-limited request is repeated, a second apart.
const RATE_LIMIT_RETRIES: usize = 5;
const JSON: &str = "application/json";
pub(crate) const JSON_LINES: &str = "application/x-ndjson";
const NO_BODY: (&str, Bytes) = (JSON, Bytes::new());
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const ADDRESS_HINT: &str = "check that the node is running, and that --at has the address of its \
                            admin API (admin.listen), with http or https as configured";

/// A route's path and query.
#[derive(Debug, Clone)]
pub(crate) struct Route(String);

impl Route {
    /// Starts a route below `/api/v1`. The path must not contain a user's text.
    pub(crate) fn api(path: impl Display) -> Self {
        Self(format!("/api/v1/{path}"))
    }

    pub(crate) fn root(path: &'static str) -> Self {
        Self(format!("/{path}"))
    }

    /// Appends any text as one segment.
    pub(crate) fn segment(self, text: &str) -> Self {
        Self(format!("{}/{}", self.0, utf8_percent_encode(text, RESERVED)))
    }

    /// Appends a query parameter, if it has a value.
    pub(crate) fn query(self, name: &str, value: Option<impl Display>) -> Self {
        let Some(value) = value else { return self };
        let separator = if self.0.contains('?') { '&' } else { '?' };
        let value = value.to_string();
        Self(format!("{}{separator}{name}={}", self.0, utf8_percent_encode(&value, RESERVED)))
    }
}

/// The bytes that are percent-encoded in a URL.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A successful response: its JSON text, and the value of that.
pub(crate) struct Reply<T> {
    pub(crate) json: String,
    pub(crate) value: T,
}

impl<T> Reply<T> {
    /// Prints the JSON text with `--json`, and otherwise calls `show`. Returns the value.
    pub(crate) fn print(self, out: &Output, show: impl FnOnce(&Output, &T)) -> T {
        if out.json {
            out.json_text(&self.json);
        } else {
            show(out, &self.value);
        }
        self.value
    }
}

/// A client of one node's admin API.
pub(crate) struct Client {
    http: http::Client,
    base_url: String,
    pub(crate) token: Option<String>,
    timeout: Option<Duration>,
}

impl Client {
    pub(crate) fn new(connection: &Connection) -> Result<Self> {
        let base_url = connection.base_url()?;
        let token = connection.token()?;
        let http = http::client(&connection.tls()?).map_err(|error| Exit::Failed.because(error))?;
        Ok(Self { http, base_url, token, timeout: connection.timeout })
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, route: Route) -> Result<Reply<T>> {
        parse(self.text(route).await?, &Method::GET)
    }

    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        route: Route,
        body: impl Serialize,
    ) -> Result<Reply<T>> {
        let body = serde_json::to_string(&body).map_err(|error| Exit::Failed.because(error))?;
        self.post_as(&route, JSON, body.into()).await
    }

    /// Posts a body of any media type.
    pub(crate) async fn post_as<T: DeserializeOwned>(
        &self,
        route: &Route,
        media: &str,
        body: Bytes,
    ) -> Result<Reply<T>> {
        let post = &Method::POST;
        parse(check(self.exchange(post, route, (media, body)).await?, post)?, post)
    }

    /// Opens a stream of JSON lines.
    pub(crate) async fn download(&self, route: Route) -> Result<Body> {
        self.stream(self.request(&Method::GET, &route, NO_BODY)?, JSON_LINES).await
    }

    /// Like [`download`](Self::download), for a read that is a `POST` so that it is audited.
    pub(crate) async fn download_with(&self, route: Route, body: impl Serialize) -> Result<Body> {
        let body = serde_json::to_string(&body).map_err(|error| Exit::Failed.because(error))?;
        self.stream(self.request(&Method::POST, &route, (JSON, body.into()))?, JSON_LINES).await
    }

    /// Waits for more of a stream, or returns why there is no more.
    pub(crate) async fn next_bytes(&self, body: &mut Body) -> std::result::Result<Bytes, String> {
        match timeout(self.timeout.unwrap_or(READ_TIMEOUT), body.frame()).await {
            Ok(Some(Ok(frame))) => Ok(frame.into_data().unwrap_or_default()),
            Ok(Some(Err(error))) => Err(root_cause(&error)),
            Ok(None) => Err("the response ended early".to_owned()),
            Err(_) => Err("the node has stopped responding (--timeout)".to_owned()),
        }
    }

    /// Returns the body of a successful `GET`, whatever its format.
    pub(crate) async fn text(&self, route: Route) -> Result<String> {
        check(self.exchange(&Method::GET, &route, NO_BODY).await?, &Method::GET)
    }

    /// Returns whether a probe succeeds, and its explanation.
    pub(crate) async fn probe(&self, route: Route) -> Result<(bool, String)> {
        match self.exchange(&Method::GET, &route, NO_BODY).await? {
            (StatusCode::SERVICE_UNAVAILABLE, why) => Ok((false, why)),
            response => Ok((true, check(response, &Method::GET)?)),
        }
    }

    /// Opens a stream of server-sent events.
    pub(crate) async fn events(&self, route: Route, after: Option<HeaderValue>) -> Result<Body> {
        let mut request = self.request(&Method::GET, &route, NO_BODY)?;
        request.headers_mut().extend(after.map(|id| (LAST_EVENT_ID, id)));
        self.stream(request, "text/event-stream").await
    }

    async fn stream(&self, request: Request<Body>, media: &str) -> Result<Body> {
        let get = &Method::GET;
        let open = async {
            let response = self.send(get, request).await?;
            let content_type = response.headers().get(header::CONTENT_TYPE);
            if content_type.is_some_and(|it| it.as_bytes().starts_with(media.as_bytes())) {
                return Ok(response.into_body());
            }
            check(self.read(get, response).await?, get)?;
            Err(Exit::Failed.because(format!("the response is not {media}")).hint(ADDRESS_HINT))
        };
        self.in_time(get, open).await
    }

    async fn exchange(
        &self,
        method: &Method,
        route: &Route,
        body: (&str, Bytes),
    ) -> Result<(StatusCode, String)> {
        let mut retries = 0..RATE_LIMIT_RETRIES;
        loop {
            let request = self.request(method, route, body.clone())?;
            let once = async { self.read(method, self.send(method, request).await?).await };
            match self.in_time(method, once).await? {
                (StatusCode::TOO_MANY_REQUESTS, _) if retries.next().is_some() => {
                    sleep(Duration::from_secs(1)).await;
                }
                response => return Ok(response),
            }
        }
    }

    fn request(
        &self,
        method: &Method,
        route: &Route,
        (media, body): (&str, Bytes),
    ) -> Result<Request<Body>> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{}", self.base_url, route.0))
            .header(header::CONTENT_TYPE, media);
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        request.body(Body::from(body)).map_err(|error| Exit::Usage.because(error))
    }

    /// Sends a request. `method` says whether an interruption leaves its outcome unknown.
    async fn send(&self, method: &Method, request: Request<Body>) -> Result<Response<Body>> {
        let response = self.http.request(request).await.map_err(|error| {
            let message = format!("cannot reach {}: {}", self.base_url, root_cause(&error));
            match tls_error(&error) {
                Some(rustls::Error::InvalidCertificate(_)) => Exit::Denied.because(message).hint(
                    "pass the CA of the server's certificate with --ca, and use a host name or \
                     address that the certificate contains",
                ),
                Some(rustls::Error::AlertReceived(_)) => Exit::Denied
                    .because(message)
                    .hint("--cert must be unexpired, and signed by the node's admin.client_ca"),
                _ if error.is_connect() => Exit::Unreachable.because(message).hint(ADDRESS_HINT),
                _ => self.interrupted(method, root_cause(&error)),
            }
        })?;
        Ok(response.map(Body::new))
    }

    async fn read(
        &self,
        method: &Method,
        response: Response<Body>,
    ) -> Result<(StatusCode, String)> {
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
        let body = body.map_err(|error| self.interrupted(method, root_cause(&*error)))?;
        Ok((status, String::from_utf8_lossy(&body.to_bytes()).into_owned()))
    }

    async fn in_time<T>(
        &self,
        method: &Method,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let default = if method.is_safe() { READ_TIMEOUT } else { CHANGE_TIMEOUT };
        let limit = self.timeout.unwrap_or(default);
        timeout(limit, work).await.unwrap_or_else(|_| {
            let limit = duration(limit.as_millis() as u64);
            Err(self.interrupted(method, format!("timed out after {limit} (--timeout)")))
        })
    }

    /// Returns the failure of a request that may have reached the node.
    fn interrupted(&self, method: &Method, cause: String) -> Failure {
        let message = format!("no complete response from {}: {cause}", self.base_url);
        match method.is_safe() {
            true => Exit::Unreachable.because(message).hint(ADDRESS_HINT),
            false => Exit::OutcomeUnknown.because(message + "; the change may have been made"),
        }
    }
}

/// Returns the body of a successful response, or the failure that the response reports.
fn check((status, body): (StatusCode, String), method: &Method) -> Result<String> {
    /// The API's error body. A later release may have more codes, so they stay text.
    #[derive(Deserialize)]
    struct ApiError {
        code: String,
        message: String,
    }
    if status.is_success() {
        return Ok(body);
    }
    let error = serde_json::from_str::<ApiError>(&body).ok();
    let exit = match (status.as_u16(), &error) {
        (401 | 403, _) => Exit::Denied,
        (429, _) | (503, Some(_)) => Exit::Unreachable,
        (400..=499, Some(_)) => Exit::Rejected,
        (500.., _) if method.is_safe() => Exit::Unreachable,
        // A proxy's error does not say whether the node received the request.
        (500.., _) => Exit::OutcomeUnknown,
        _ => Exit::Failed,
    };
    let hint = (status == StatusCode::UNAUTHORIZED)
        .then_some("set DURACTOR_ADMIN_TOKEN, or pass --token-file, or --cert and --key");
    Err(match error {
        Some(ApiError { code, message }) => Failure { exit, code, message, hint },
        None => exit
            .because(format!("the response is {status}, and does not come from the admin API"))
            .hint(hint.unwrap_or(ADDRESS_HINT)),
    })
}

fn parse<T: DeserializeOwned>(json: String, method: &Method) -> Result<Reply<T>> {
    let exit = if method.is_safe() { Exit::Failed } else { Exit::OutcomeUnknown };
    match serde_json::from_str(&json) {
        Ok(value) => Ok(Reply { json, value }),
        Err(error) => Err(exit
            .because(format!("the response is not what the admin API sends: {error}"))
            .hint("check --at, and use the release of this program that the nodes run")),
    }
}

/// Returns an error and its causes.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    // The source of an I/O error skips the error that it wraps.
    iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    })
}

pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_change_the_route() {
        let route = Route::api("entities").segment("a/b?c#d %é.");
        let route =
            route.query("none", None::<u8>).query("after", Some("x&y=+")).query("n", Some(1));
        let expected = "/api/v1/entities/a%2Fb%3Fc%23d%20%25%C3%A9.?after=x%26y%3D%2B&n=1";
        assert_eq!(route.0, expected);
    }

    #[test]
    fn only_the_api_can_say_that_a_change_was_not_made() {
        let exit = |status, body: &str, method| {
            let response = (StatusCode::from_u16(status).unwrap(), body.to_owned());
            check(response, &method).unwrap_err().exit
        };
        let api = r#"{"code":"of-a-later-release","message":""}"#;
        assert_eq!(exit(503, api, Method::POST), Exit::Unreachable);
        assert_eq!(exit(503, "<html>", Method::POST), Exit::OutcomeUnknown);
        assert_eq!(exit(504, api, Method::POST), Exit::OutcomeUnknown);
        assert_eq!(exit(502, "<html>", Method::GET), Exit::Unreachable);
        assert_eq!(exit(404, api, Method::GET), Exit::Rejected);
        assert_eq!(exit(404, "<html>", Method::GET), Exit::Failed);
    }
}
