//! TLS for the admin server, and reading PEM files.

use std::{path::Path, sync::Arc};

use duractor::config::AdminSection;
use parking_lot::RwLock;
use rustls::{
    RootCertStore, ServerConfig, ServerConnection,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::WebPkiClientVerifier,
};
use tokio_rustls::TlsAcceptor;

use crate::error::AdminError;

/// The server's current certificate and client CA. Each new connection uses the latest.
pub(crate) struct ServerTls(RwLock<Arc<ServerConfig>>);

impl ServerTls {
    /// Reads the configured files. Returns `None` if TLS is not configured.
    pub(crate) fn load(settings: &AdminSection) -> Result<Option<Self>, AdminError> {
        let AdminSection { tls_cert, tls_key, client_ca, .. } = settings;
        let needs = |key, what: &str| {
            Err(AdminError::Setting { key, reason: format!("must be set together with {what}") })
        };
        match [tls_cert, tls_key, client_ca].map(|path| !path.as_os_str().is_empty()) {
            [false, false, false] => return Ok(None),
            [true, true, _] => {}
            [true, false, _] => return needs("admin.tls_key", "admin.tls_cert"),
            [false, true, _] => return needs("admin.tls_cert", "admin.tls_key"),
            [false, false, true] => return needs("admin.tls_cert", "admin.client_ca"),
        }
        let verifier = match client_ca.as_os_str().is_empty() {
            true => WebPkiClientVerifier::no_client_auth(),
            // Probes and users with a token have no certificate.
            false => {
                WebPkiClientVerifier::builder_with_provider(roots(client_ca)?.into(), provider())
                    .allow_unauthenticated()
                    .build()
                    .map_err(|error| AdminError::file(client_ca, error))?
            }
        };
        let chain = certificates(tls_cert)?;
        let key = private_key(tls_key)?;
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|it| it.with_client_cert_verifier(verifier).with_single_cert(chain, key))
            .map_err(|error| AdminError::file(tls_cert, error))?;
        Ok(Some(Self(RwLock::new(Arc::new(config)))))
    }

    pub(crate) fn replace(&self, with: Self) {
        let config = with.0.into_inner();
        *self.0.write() = config;
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.0.read().clone().into()
    }
}

/// The common name in the verified certificate of a connection's client, if it has one.
#[derive(Debug, Clone)]
pub(crate) struct ClientName(pub(crate) Option<String>);

impl ClientName {
    pub(super) fn of(connection: &ServerConnection) -> Self {
        let name = || {
            let der = connection.peer_certificates()?.first()?;
            let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
            let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
            Some(name.to_owned())
        };
        Self(name())
    }
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// Reads a PEM file, without the byte order mark that some editors add.
fn read(path: &Path) -> Result<Vec<u8>, AdminError> {
    if path.to_string_lossy().contains("-----BEGIN") {
        return Err(AdminError::file("<not shown>", "expected a path, not a file's contents"));
    }
    let bytes = std::fs::read(path).map_err(|error| AdminError::file(path, error))?;
    Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
}

pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, AdminError> {
    match CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(AdminError::file(path, "contains no PEM certificate")),
        found => found.map_err(|error| AdminError::file(path, error)),
    }
}

pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, AdminError> {
    // The parser's errors can quote the file.
    PrivateKeyDer::from_pem_slice(&read(path)?)
        .map_err(|_| AdminError::file(path, "contains no unencrypted PEM private key"))
}

pub(super) fn roots(path: &Path) -> Result<RootCertStore, AdminError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| AdminError::file(path, error))?;
    }
    Ok(roots)
}
