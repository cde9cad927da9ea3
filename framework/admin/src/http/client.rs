//! An HTTP and HTTPS client.

use std::{path::PathBuf, time::Duration};

use axum::body::Body;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{self, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use rustls::{ClientConfig, RootCertStore};

use super::tls::{certificates, private_key, provider, roots};
use crate::error::AdminError;

/// How long an idle connection may be reused. The admin server closes it after 30 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A pool of connections. It has no timeouts and follows no redirects.
pub type Client = legacy::Client<HttpsConnector<HttpConnector>, Body>;

/// The PEM files that a [`Client`] uses for `https` URLs.
#[derive(Debug, Clone, Default)]
pub struct ClientTls {
    /// The CA to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// The client's certificate and private key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Creates a client.
///
/// # Errors
///
/// Returns [`AdminError::File`] if a file cannot be used.
pub fn client(tls: &ClientTls) -> Result<Client, AdminError> {
    let roots = tls.ca.as_deref().map_or_else(|| Ok(system_roots()), roots)?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| AdminError::Setting { key: "TLS", reason: error.to_string() })?
        .with_root_certificates(roots);
    let config = match &tls.identity {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => builder
            .with_client_auth_cert(certificates(cert)?, private_key(key)?)
            .map_err(|error| AdminError::file(cert, error))?,
    };
    let connector = HttpsConnectorBuilder::new().with_tls_config(config).https_or_http();
    let mut pool = legacy::Client::builder(TokioExecutor::new());
    pool.pool_idle_timeout(IDLE_TIMEOUT).pool_timer(TokioTimer::new());
    Ok(pool.build(connector.enable_http1().build()))
}

fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}
