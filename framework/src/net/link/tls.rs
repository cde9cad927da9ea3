//! Configuration of mutual TLS 1.3.

use std::{
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use duractor_journal::{Member, Timestamp, env::Clock};
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::{ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
    time_provider::TimeProvider,
};

use super::{
    fingerprint::fingerprint,
    peer_identity::{Certified, is_client},
    validity::{Certificates, Validity},
};

/// PEM files for mutual TLS. Cluster nodes and clients reload them when they change; links that are
/// started directly read them once.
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

/// A certificate, followed by any intermediate certificates.
pub(crate) type Chain = Vec<CertificateDer<'static>>;

/// The contents of [`TlsFiles`].
#[derive(PartialEq, Eq)]
pub(crate) struct Pem {
    ca: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl Pem {
    /// Reads the files, resolving symbolic links each time. This function blocks.
    pub(crate) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let read = |path: &Path| -> Result<_, TlsError> {
            let bytes = std::fs::read(path).map_err(|error| file_error(path, &error))?;
            Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
        };
        let ca = read(&files.ca)?;
        let certificate = read(&files.certificate)?;
        Ok(Self { ca, certificate, key: read(&files.key)? })
    }
}

/// The server and client configurations for mutual TLS, from one version of the files.
pub(crate) struct Tls {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) own: CertifiedKey,
    pub(crate) certificates: Certificates,
    pub(crate) valid_until: Option<Timestamp>,
    pub(crate) pem: Pem,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    time: Arc<Now>,
}

impl Tls {
    pub(crate) fn now(&self) -> UnixTime {
        self.time.now()
    }

    /// Checks that a TLS handshake at the given time would accept this chain from a server, or from
    /// a client.
    pub(crate) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        is_server: bool,
        at: UnixTime,
    ) -> Result<(), rustls::Error> {
        let (first, rest) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        if !is_server {
            return self.clients.verify_client_cert(first, rest, at).map(drop);
        }
        let algorithms = self.server.crypto_provider().signature_verification_algorithms.all;
        let first = ParsedCertificate::try_from(first)?;
        verify_server_cert_signed_by_trust_anchor(&first, &self.roots, rest, at, algorithms)
    }

    /// Checks that a peer with the same CAs would accept this certificate from `me` now.
    pub(crate) fn verify_own(&self, me: Member) -> Result<(), rustls::Error> {
        self.verify(&self.own.cert, false, self.now())?;
        if is_client(me) { Ok(()) } else { self.verify(&self.own.cert, true, self.now()) }
    }
}

/// Checks that the files' contents are consistent and name `me`. If `me` is a client, any client of
/// the cluster is accepted. This function blocks.
pub(crate) fn load(
    (files, pem): (&TlsFiles, Pem),
    (cluster, me): (&str, Member),
    clock: Arc<dyn Clock>,
) -> Result<Tls, TlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let time = Arc::new(Now(clock));
    let cas = certificates(&files.ca, &pem.ca)?;
    let mut roots = RootCertStore::empty();
    for certificate in &cas {
        roots.add(certificate.clone()).map_err(|error| file_error(&files.ca, &error))?;
    }
    let roots = Arc::new(roots);
    let chain = certificates(&files.certificate, &pem.certificate)?;
    check_name(&files.certificate, &chain, cluster, me)?;
    let valid_until = chain.iter().filter_map(Validity::of).map(|it| it.not_after).min();
    let certificates = describe(&chain, &cas, &provider)
        .ok_or_else(|| file_error(&files.certificate, &"the certificate is malformed"))?;
    // The parser's errors can quote the file.
    let key = PrivateKeyDer::from_pem_slice(&pem.key)
        .map_err(|_| file_error(&files.key, &"the file contains no unencrypted PEM private key"))?;
    let own = CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider);
    let own = own.map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => TlsError::Unusable(format!(
            "the key {} does not belong to the certificate {}",
            files.key.display(),
            files.certificate.display()
        )),
        error => unusable(error),
    })?;

    let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .build()
        .map_err(unusable)?;
    let mut server = ServerConfig::builder_with_details(provider.clone(), time.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .with_client_cert_verifier(clients.clone())
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(unusable)?;
    // A resumed session would not present its certificate again.
    server.send_tls13_tickets = 0;
    let algorithms = provider.signature_verification_algorithms;
    let mut client = ClientConfig::builder_with_details(provider.clone(), time.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(CaOnlyVerifier {
            roots: roots.clone(),
            algorithms,
        }))
        .with_client_auth_cert(chain, key)
        .map_err(unusable)?;
    client.resumption = Resumption::disabled();
    client.enable_sni = false;
    let server = Arc::new(server);
    let client = Arc::new(client);
    Ok(Tls { server, client, own, certificates, valid_until, pem, roots, clients, time })
}

/// Describes a chain and the CA that issued it. Other CAs in the bundle do not matter: during a
/// rotation, one of them is expected to expire.
fn describe(chain: &Chain, cas: &Chain, provider: &Arc<CryptoProvider>) -> Option<Certificates> {
    let (first, rest) = chain.split_first()?;
    // A time at which the chain is valid, even if it has expired.
    let begins = chain.iter().filter_map(Validity::of).map(|it| it.not_before).max()?;
    let at = UnixTime::since_unix_epoch(Duration::from_millis(begins.0));
    let is_issuer = |ca: &&CertificateDer<'static>| {
        let mut root = RootCertStore::empty();
        root.add_parsable_certificates([(*ca).clone()]);
        let verifier = WebPkiClientVerifier::builder_with_provider(root.into(), provider.clone());
        verifier.build().is_ok_and(|it| it.verify_client_cert(first, rest, at).is_ok())
    };
    let root = cas.iter().filter(is_issuer).filter_map(Validity::of).max_by_key(|it| it.not_after);
    let ca = rest.iter().filter_map(Validity::of).chain(root).min_by_key(|it| it.not_after);
    let trusted = cas.iter().map(|ca| fingerprint(ca)).collect();
    Some(Certificates { own: Validity::of(first)?, ca, fingerprint: fingerprint(first), trusted })
}

fn unusable(error: impl ToString) -> TlsError {
    TlsError::Unusable(error.to_string())
}

fn file_error(path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    // A key that was given in place of its path must not reach a log.
    let is_contents = path.to_string_lossy().contains("-----BEGIN");
    let path = if is_contents { "<not shown>".into() } else { path.to_owned() };
    TlsError::File { path, reason: error.to_string() }
}

fn certificates(path: &Path, pem: &[u8]) -> Result<Chain, TlsError> {
    let found: Result<Chain, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|_| file_error(path, &"the file is incomplete or is not PEM"))?;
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

pub(crate) fn warn_if_readable(key: &Path) {
    let mode = std::fs::metadata(key).map(|data| data.permissions().mode()).unwrap_or(0);
    if mode & 0o077 != 0 {
        tracing::warn!(key = %key.display(), "the private key is accessible to users other \
                                              than its owner; restrict its permissions");
    }
}

/// An adapter that checks certificate validity against the injected clock.
struct Now(Arc<dyn Clock>);

impl std::fmt::Debug for Now {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Now")
    }
}

impl Now {
    fn now(&self) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_millis(self.0.now().0))
    }
}

impl TimeProvider for Now {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}

/// A verifier that accepts any server certificate that chains to the cluster's CA, regardless of
/// host name. Nodes are identified by their [`Certified`](super::peer_identity::Certified) name,
/// which is checked after the TLS handshake.
#[derive(Debug)]
struct CaOnlyVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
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
            self.algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
