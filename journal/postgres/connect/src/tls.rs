//! TLS with the meaning that libpq gives to `sslmode` and the certificate parameters.

use std::{fmt::Display, path::Path, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DEFAULT_VERSIONS, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
    version::TLS13,
};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::error::ConfigError;

/// The value of `sslmode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl Mode {
    pub(crate) fn parse(text: &str) -> Result<Self, ConfigError> {
        match text {
            "disable" => Ok(Self::Disable),
            "allow" | "prefer" => Ok(Self::Prefer),
            "require" => Ok(Self::Require),
            "verify-ca" => Ok(Self::VerifyCa),
            "verify-full" => Ok(Self::VerifyFull),
            _ => Err(ConfigError::address(
                "sslmode must be disable, allow, prefer, require, verify-ca or verify-full",
            )),
        }
    }
}

/// The TLS parameters of a connection string.
pub(crate) struct TlsOptions {
    pub(crate) mode: Mode,
    /// `sslrootcert`: a file, or `system`.
    pub(crate) root: Option<String>,
    pub(crate) certificate: Option<String>,
    pub(crate) key: Option<String>,
    /// The user's home directory, which may have default root certificates.
    pub(crate) home: Option<String>,
    pub(crate) needs_tls13: bool,
    pub(crate) sends_name: bool,
}

impl TlsOptions {
    /// Reads the certificates.
    pub(crate) fn connector(&self) -> Result<MakeRustlsConnect, ConfigError> {
        let provider = Arc::new(crypto::aws_lc_rs::default_provider());
        let verifier = Verifier {
            roots: self.roots()?.map(Roots::new).transpose()?,
            checks_name: self.mode == Mode::VerifyFull,
            algorithms: provider.signature_verification_algorithms,
        };
        let versions: &[_] = if self.needs_tls13 { &[&TLS13] } else { DEFAULT_VERSIONS };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .map_err(ConfigError::tls)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match (&self.certificate, &self.key) {
            _ if self.mode == Mode::Disable => builder.with_no_client_auth(),
            (None, None) => builder.with_no_client_auth(),
            (Some(certificate), Some(key)) => {
                let key = PrivateKeyDer::from_pem_file(key).map_err(|e| unreadable(key, e))?;
                builder.with_client_auth_cert(read(certificate)?, key).map_err(ConfigError::tls)?
            }
            _ => return Err(ConfigError::tls("sslcert and sslkey must be set together")),
        };
        // `sslnegotiation=direct` requires this.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        config.enable_sni = self.sends_name;
        Ok(MakeRustlsConnect::new(config))
    }

    /// Returns the trusted certificates, or `None` if any server is accepted.
    fn roots(&self) -> Result<Option<Vec<CertificateDer<'static>>>, ConfigError> {
        let default = self.home.as_ref().map(|home| format!("{home}/.postgresql/root.crt"));
        let default = default.filter(|file| Path::new(file).exists());
        match (self.mode, self.root.as_deref().or(default.as_deref())) {
            (Mode::Disable, _) | (Mode::Prefer | Mode::Require, None) => Ok(None),
            (Mode::VerifyFull, None | Some("system")) => {
                Ok(Some(rustls_native_certs::load_native_certs().certs))
            }
            // Anyone can get a certificate from a public authority for some name.
            (_, Some("system")) => {
                Err(ConfigError::tls("sslrootcert=system requires sslmode=verify-full"))
            }
            (Mode::VerifyCa, None) => {
                Err(ConfigError::tls("sslmode=verify-ca requires sslrootcert"))
            }
            (_, Some(file)) => read(file).map(Some),
        }
    }
}

fn read(file: &str) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    let certificates = CertificateDer::pem_file_iter(file).map_err(|e| unreadable(file, e))?;
    match certificates.collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(unreadable(file, "it has no PEM certificate")),
        all => all.map_err(|error| unreadable(file, error)),
    }
}

fn unreadable(file: &str, cause: impl Display) -> ConfigError {
    ConfigError::tls(format!("cannot read {file:?}: {cause}"))
}

#[derive(Debug)]
struct Roots {
    store: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl Roots {
    fn new(certificates: Vec<CertificateDer<'static>>) -> Result<Self, ConfigError> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates.iter().cloned());
        if store.is_empty() {
            return Err(ConfigError::tls("no usable root certificate was found; set sslrootcert"));
        }
        Ok(Self { store, certificates })
    }
}

#[derive(Debug)]
struct Verifier {
    roots: Option<Roots>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(server)?;
        let all = self.algorithms.all;
        let is_root = roots.certificates.iter().any(|root| root.as_ref() == server.as_ref());
        let store = &roots.store;
        match verify_server_cert_signed_by_trust_anchor(&parsed, store, intermediates, now, all) {
            // OpenSSL marks a self-signed certificate as an authority. libpq accepts that from a
            // server, but rustls reports it this way, after it has checked the validity period.
            Err(Error::InvalidCertificate(CertificateError::Other(_))) if is_root => {}
            chain => chain?,
        }
        if self.checks_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
