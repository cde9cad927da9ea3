//! Configuration of mutual TLS 1.3.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{Member, Timestamp, env::Clock};
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig,
    SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier},
    time_provider::TimeProvider,
};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::peer_identity::{Certified, is_client};

/// PEM files for mutual TLS. They are read once, at startup.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    /// The CA certificates to which peers' certificates must chain.
    pub ca: PathBuf,
    /// This node's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key. Only the node's user should be able to read it.
    pub key: PathBuf,
}

/// The reason why the certificates or key are unusable.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read as PEM.
    #[error("{}: {reason}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The problem with the file.
        reason: String,
    },
    /// The files do not form a valid TLS configuration.
    #[error("the certificates cannot be used: {0}")]
    Unusable(String),
    /// The certificate has no identity, or not that of this process. A node needs a node
    /// certificate, and a client a client certificate.
    #[error("the certificate {} names {found}, but must name {expected}", path.display())]
    Name {
        /// The certificate's file.
        path: PathBuf,
        /// The identity in the certificate.
        found: String,
        /// The required identity.
        expected: String,
    },
}

/// The server and client configurations for mutual TLS.
#[derive(Clone)]
pub(crate) struct Tls {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) valid_until: Option<Timestamp>,
}

/// Reads the files and checks that they are consistent and name `me`. If `me` is a client, any
/// client of the cluster is accepted. This function blocks.
pub(crate) fn load(
    files: &TlsFiles,
    (cluster, me): (&str, Member),
    clock: Arc<dyn Clock>,
) -> Result<Tls, TlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let time: Arc<dyn TimeProvider> = Arc::new(Now(clock));
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&files.ca)? {
        roots.add(certificate).map_err(|error| file_error(&files.ca, &error))?;
    }
    let roots = Arc::new(roots);
    let chain = certificates(&files.certificate)?;
    check_name(&files.certificate, &chain, cluster, me)?;
    let valid_until = valid_until(&chain);
    warn_if_readable(&files.key);
    let key =
        PrivateKeyDer::from_pem_file(&files.key).map_err(|error| file_error(&files.key, &error))?;

    let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .build()
        .map_err(|error| TlsError::Unusable(error.to_string()))?;
    let mut server = ServerConfig::builder_with_details(provider.clone(), time.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(unusable)?;
    // A resumed session would not present its certificate again.
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_details(provider.clone(), time)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(CaOnlyVerifier::new(roots, provider)?))
        .with_client_auth_cert(chain, key)
        .map_err(unusable)?;
    client.resumption = Resumption::disabled();
    client.enable_sni = false;
    Ok(Tls { server: Arc::new(server), client: Arc::new(client), valid_until })
}

fn unusable(error: rustls::Error) -> TlsError {
    TlsError::Unusable(error.to_string())
}

fn file_error(path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::File { path: path.to_owned(), reason: error.to_string() }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> =
        CertificateDer::pem_file_iter(path).map_err(|error| file_error(path, &error))?.collect();
    let found = found.map_err(|error| file_error(path, &error))?;
    if found.is_empty() {
        return Err(file_error(path, &"the file contains no certificate"));
    }
    Ok(found)
}

fn check_name(
    path: &Path,
    chain: &[CertificateDer<'_>],
    cluster: &str,
    me: Member,
) -> Result<(), TlsError> {
    let found = Certified::of(Some(chain));
    if found.as_ref().is_some_and(|found| found.cluster == cluster && found.may_be(me)) {
        return Ok(());
    }
    let expected = if is_client(me) {
        Certified::client(cluster, "NAME").uri()
    } else {
        Certified::node(cluster, me.node).uri()
    };
    Err(TlsError::Name {
        path: path.to_owned(),
        found: found.map_or_else(|| "nobody".to_owned(), |certified| certified.uri()),
        expected,
    })
}

/// Returns the earliest expiry time of these certificates.
fn valid_until(chain: &[CertificateDer<'_>]) -> Option<Timestamp> {
    let of = |der: &CertificateDer<'_>| {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let seconds = certificate.validity().not_after.timestamp();
        Some(Timestamp(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)))
    };
    chain.iter().filter_map(of).min()
}

fn warn_if_readable(key: &Path) {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let mode = std::fs::metadata(key).map(|data| data.permissions().mode()).unwrap_or(0);
        if mode & 0o077 != 0 {
            tracing::warn!(key = %key.display(), "the private key is accessible to users other \
                                                  than its owner; restrict its permissions");
        }
    }
    #[cfg(not(unix))]
    let _ = key;
}

/// An adapter that checks certificate validity against the injected clock.
struct Now(Arc<dyn Clock>);

impl std::fmt::Debug for Now {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Now")
    }
}

impl TimeProvider for Now {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis(self.0.now().0)))
    }
}

/// A verifier that accepts any server certificate that chains to the cluster's CA, regardless of
/// host name. Nodes are identified by their [`Certified`](super::peer_identity::Certified) name,
/// which is checked after the TLS handshake.
#[derive(Debug)]
struct CaOnlyVerifier {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
    signatures: Arc<WebPkiServerVerifier>,
}

impl CaOnlyVerifier {
    fn new(roots: Arc<RootCertStore>, provider: Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let signatures =
            WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .map_err(|error| TlsError::Unusable(error.to_string()))?;
        Ok(Self { roots, provider, signatures })
    }
}

impl ServerCertVerifier for CaOnlyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        verify_server_cert_signed_by_trust_anchor(
            &ParsedCertificate::try_from(end_entity)?,
            &self.roots,
            intermediates,
            now,
            self.provider.signature_verification_algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signatures.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signatures.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.supported_verify_schemes()
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        None
    }
}
