//! The connection to the admin APIs of other sites.

use std::{path::PathBuf, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::{HeaderValue, Request, Uri, header},
};
use duractor::{BoxError, config::SiteSection};
use duractor_backup::site::SiteLink;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    api::ErrorBody,
    error::AdminError,
    http::{Client, ClientTls, client, is_loopback},
    webhook::root_cause,
};

const MAX_REPLY_BYTES: usize = 1 << 30;
/// How often the certificate files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct HttpLink {
    tls: ClientTls,
    authorization: Option<HeaderValue>,
    client: Mutex<(Client, Instant)>,
}

impl HttpLink {
    /// Checks the settings. Returns `None` if the cluster is not a site.
    pub(crate) fn load(settings: &SiteSection) -> Result<Option<Self>, AdminError> {
        if settings.name.is_empty() {
            return Ok(None);
        }
        let invalid =
            |key, error: &dyn ToString| AdminError::Setting { key, reason: error.to_string() };
        for peer in &settings.peers {
            let url: Uri = peer.url.parse().map_err(|error| invalid("site.peers", &error))?;
            if url.scheme_str() != Some("https") && !url.host().is_some_and(is_loopback) {
                tracing::warn!(%peer, "another site's data and the token travel unencrypted; use https");
            }
        }
        let token = settings.token.expose();
        let mut bearer = HeaderValue::try_from(format!("Bearer {token}"))
            .map_err(|error| invalid("site.token", &error))?;
        bearer.set_sensitive(true);
        let given = |path: &PathBuf| Some(path.clone()).filter(|it| !it.as_os_str().is_empty());
        let identity = given(&settings.tls_cert).zip(given(&settings.tls_key));
        let tls = ClientTls { ca: given(&settings.tls_ca), identity };
        let client = Mutex::new((client(&tls)?, Instant::now()));
        Ok(Some(Self { tls, authorization: (!token.is_empty()).then_some(bearer), client }))
    }

    fn client(&self) -> Client {
        let (current, loaded) = &mut *self.client.lock();
        if loaded.elapsed() >= RELOAD_INTERVAL {
            *loaded = Instant::now();
            match client(&self.tls) {
                Ok(reloaded) => *current = reloaded,
                Err(error) => {
                    tracing::warn!(%error, "keeping the previous certificates for other sites")
                }
            }
        }
        current.clone()
    }
}

impl SiteLink for HttpLink {
    fn call(&self, url: &str, body: Bytes) -> BoxFuture<'static, Result<Bytes, BoxError>> {
        let mut request = Request::post(format!("{url}/api/v1/site/peer"))
            .header(header::CONTENT_TYPE, "application/octet-stream");
        if let Some(bearer) = &self.authorization {
            request = request.header(header::AUTHORIZATION, bearer);
        }
        let client = self.client();
        Box::pin(async move {
            let response = client.request(request.body(Body::from(body))?).await;
            let (head, body) = response.map_err(|error| root_cause(&error))?.into_parts();
            let body = Limited::new(body, MAX_REPLY_BYTES).collect().await?.to_bytes();
            if head.status.is_success() {
                return Ok(body);
            }
            let message = serde_json::from_slice(&body).map(|it: ErrorBody| it.message);
            Err(message.unwrap_or_else(|_| format!("the response was {}", head.status)).into())
        })
    }
}
