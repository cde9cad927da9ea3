//! A file-based CA whose certificates expire, and that never overwrites a file.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    net::IpAddr,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use duractor_journal::{NodeId, Timestamp};
use rcgen::{
    CertificateParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    Issuer, KeyPair, SanType, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, DnsName, pem::PemObject};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use super::{ca_params, leaf_params};
use crate::net::link::{
    peer_identity::{Certified, FIRST_CLIENT, is_name},
    tls::TlsFiles,
};

/// How long before its creation a certificate is valid, for machines whose clocks are behind.
const MAX_BACKDATING: Duration = Duration::from_secs(300);
/// The last second of the year 9999.
const MAX_TIME: Duration = Duration::from_secs(253_402_300_799);
const NAME_RULE: &str = "1 to 64 characters from a-z A-Z 0-9 - _ .";

/// An error from an [`Authority`]. No file was created or changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AuthorityError {
    /// A file that would have been written exists.
    #[error("{} already exists, and is never overwritten", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// A file could not be written.
    #[error("{}: {error}", path.display())]
    Write {
        /// The file or its directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The directory has no usable CA.
    #[error("{}: {reason}", path.display())]
    NoCa {
        /// The CA's certificate or key.
        path: PathBuf,
        /// The problem.
        reason: String,
    },
    /// The cluster's name is needed, and was neither given nor recorded in the CA.
    #[error("the CA does not record the name of its cluster")]
    UnknownCluster,
    /// A name is not valid in a certificate.
    #[error("invalid name {name:?}: expected {expected}")]
    Name {
        /// The name.
        name: String,
        /// The rule that it breaks.
        expected: &'static str,
    },
    /// Certificate generation failed.
    #[error("cannot generate a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

/// The holder of a certificate, which also determines the names of its files.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Holder {
    /// A node: `node-N`.
    Node(NodeId),
    /// A client of the cluster: `client-NAME`.
    Client(String),
    /// An admin server with these host names or IP addresses: `admin-server-FIRST`.
    AdminServer(Vec<String>),
    /// A user of the admin API, with this common name: `admin-user-NAME`.
    AdminUser(String),
}

/// A CA in the files `ca.pem` and `ca.key`, like [`DevCa`](super::DevCa), but whose certificates
/// expire. It never overwrites a file, and only their owner can read the keys. All methods block.
pub struct Authority {
    certificate: PathBuf,
    cluster: Option<String>,
    expires: Duration,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a CA in `dir`, and returns its files.
    ///
    /// # Errors
    ///
    /// Fails if the cluster's name is invalid, or if a file exists or cannot be written.
    pub fn create(
        dir: &Path,
        cluster: &str,
        now: Timestamp,
        lifetime: Duration,
    ) -> Result<TlsFiles, AuthorityError> {
        let mut params = ca_params();
        let key = KeyPair::generate()?;
        params.distinguished_name.push(DnType::CommonName, "Duractor CA");
        params.distinguished_name.push(DnType::OrganizationalUnitName, name(cluster)?);
        set_validity(&mut params, now, lifetime, MAX_TIME);
        let (ca, key_file) = (dir.join("ca.pem"), dir.join("ca.key"));
        let files = TlsFiles { certificate: ca.clone(), ca, key: key_file };
        write_all(dir, &[(files.clone(), params.self_signed(&key)?.pem(), key)])?;
        Ok(files)
    }

    /// Opens the CA that [`create`](Self::create) or a [`DevCa`](super::DevCa) made in `dir`.
    /// `cluster` defaults to the name with which it was created.
    ///
    /// # Errors
    ///
    /// Returns [`AuthorityError::NoCa`] if the files cannot be read or do not belong together.
    pub fn open(dir: &Path, cluster: Option<&str>) -> Result<Self, AuthorityError> {
        let path = dir.join("ca.pem");
        let key_path = dir.join("ca.key");
        let read = |path: &Path| fs::read_to_string(path).map_err(|error| no_ca(path, error));
        let key = KeyPair::from_pem(&read(&key_path)?)
            .map_err(|_| no_ca(&key_path, "the file has no unencrypted private key"))?;
        // During a rotation, the file also has another CA's certificate.
        let all: Vec<_> =
            CertificateDer::pem_slice_iter(read(&path)?.as_bytes()).map_while(Result::ok).collect();
        let mut all = all.iter().filter_map(|der| Some(parse_x509_certificate(der).ok()?.1));
        let own = all.find(|it| *it.public_key().subject_public_key.data == *key.public_key_raw());
        let own = own.ok_or_else(|| no_ca(&path, "no certificate in it belongs to ca.key"))?;
        let params = issuer_params(&own, &key)
            .ok_or_else(|| no_ca(&path, "another tool made this CA, so issue with that tool"))?;
        let recorded = own.subject().iter_organizational_unit().find_map(|it| it.as_str().ok());
        let expires = u64::try_from(own.validity().not_after.timestamp()).unwrap_or(0);
        Ok(Self {
            certificate: path,
            cluster: cluster.or(recorded).map(str::to_owned),
            expires: Duration::from_secs(expires),
            issuer: Issuer::new(params, key),
        })
    }

    /// Writes a certificate and a key into `dir` for each holder, or for none of them. They expire
    /// after `lifetime`, or with the CA if that is sooner.
    ///
    /// # Errors
    ///
    /// Fails if the CA has expired, a name is invalid, or a file exists or cannot be written.
    pub fn issue(
        &self,
        holders: &[Holder],
        dir: &Path,
        now: Timestamp,
        lifetime: Duration,
    ) -> Result<Vec<TlsFiles>, AuthorityError> {
        if self.expires <= Duration::from_millis(now.0) {
            return Err(no_ca(&self.certificate, "the CA has expired"));
        }
        let mut issued = Vec::new();
        for holder in holders {
            let (stem, mut params) = self.params(holder)?;
            let key = KeyPair::generate()?;
            set_validity(&mut params, now, lifetime, self.expires);
            // OpenSSL needs this to choose between two CAs of the same name.
            params.use_authority_key_identifier_extension = true;
            let [certificate, key_file] = ["pem", "key"].map(|it| dir.join(format!("{stem}.{it}")));
            let files = TlsFiles { ca: self.certificate.clone(), certificate, key: key_file };
            issued.push((files, params.signed_by(&key, &self.issuer)?.pem(), key));
        }
        write_all(dir, &issued)?;
        Ok(issued.into_iter().map(|(files, ..)| files).collect())
    }

    /// Returns the stem of a holder's file names, and the contents of its certificate.
    fn params(&self, holder: &Holder) -> Result<(String, CertificateParams), AuthorityError> {
        let cluster = || name(self.cluster.as_deref().ok_or(AuthorityError::UnknownCluster)?);
        let uri = |it: Certified| it.uri().try_into().map(|uri| vec![SanType::URI(uri)]);
        Ok(match holder {
            Holder::Node(node) if (1..FIRST_CLIENT).contains(&node.0) => {
                let names = Certified::node(cluster()?, *node);
                let usages = [ServerAuth, ClientAuth];
                (format!("node-{node}"), leaf_params(&format!("node {node}"), uri(names)?, &usages))
            }
            Holder::Node(node) => return Err(invalid(&node.to_string(), "1 to 2147483647")),
            Holder::Client(client) => {
                let names = uri(Certified::client(cluster()?, name(client)?))?;
                let params = leaf_params(&format!("client {client}"), names, &[ClientAuth]);
                (format!("client-{client}"), params)
            }
            Holder::AdminServer(hosts) => {
                let first = hosts.first().ok_or_else(|| invalid("", "at least one host"))?;
                let names = hosts.iter().map(|it| host(it)).collect::<Result<_, _>>()?;
                let stem = format!("admin-server-{}", first.replace(['*', ':'], "_"));
                (stem, leaf_params("admin server", names, &[ServerAuth]))
            }
            Holder::AdminUser(user) if is_name(&user.replace(['@', '+'], "_")) => {
                (format!("admin-user-{user}"), leaf_params(user, Vec::new(), &[ClientAuth]))
            }
            Holder::AdminUser(user) => {
                return Err(invalid(user, "1 to 64 characters from a-z A-Z 0-9 - _ . @ +"));
            }
        })
    }
}

/// Returns parameters from which an issuer gets exactly this CA's subject, if there are any.
fn issuer_params(ca: &X509Certificate<'_>, key: &KeyPair) -> Option<CertificateParams> {
    let mut params = ca_params();
    params.distinguished_name = DistinguishedName::new();
    for part in ca.subject().iter_attributes() {
        let oid: Vec<u64> = part.attr_type().iter()?.collect();
        params.distinguished_name.push(DnType::from_oid(&oid), part.as_str().ok()?);
    }
    let copy = params.self_signed(key).ok()?;
    let (_, copy) = parse_x509_certificate(copy.der()).ok()?;
    let same_subject = copy.subject().as_raw() == ca.subject().as_raw();
    (same_subject && copy.extensions() == ca.extensions()).then_some(params)
}

fn set_validity(params: &mut CertificateParams, now: Timestamp, lifetime: Duration, end: Duration) {
    let epoch = date_time_ymd(1970, 1, 1);
    let now = Duration::from_millis(now.0).min(MAX_TIME);
    params.not_before = epoch + now.saturating_sub(MAX_BACKDATING.min(lifetime / 10));
    params.not_after = epoch + now.saturating_add(lifetime).min(end);
}

fn name(name: &str) -> Result<&str, AuthorityError> {
    if is_name(name) { Ok(name) } else { Err(invalid(name, NAME_RULE)) }
}

fn host(host: &str) -> Result<SanType, AuthorityError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    DnsName::try_from(host.strip_prefix("*.").unwrap_or(host))
        .map_err(|_| invalid(host, "a host name or an IP address, without a port"))?;
    Ok(SanType::DnsName(host.try_into()?))
}

fn invalid(name: &str, expected: &'static str) -> AuthorityError {
    AuthorityError::Name { name: name.to_owned(), expected }
}

fn no_ca(path: &Path, reason: impl ToString) -> AuthorityError {
    AuthorityError::NoCa { path: path.to_owned(), reason: reason.to_string() }
}

/// Creates the files of certificates and their keys. After an error, removes those that it created.
fn write_all(dir: &Path, all: &[(TlsFiles, String, KeyPair)]) -> Result<(), AuthorityError> {
    let failed = |path: &Path, error: io::Error| match error.kind() {
        ErrorKind::AlreadyExists => AuthorityError::Exists { path: path.to_owned() },
        _ => AuthorityError::Write { path: path.to_owned(), error },
    };
    fs::create_dir_all(dir).map_err(|error| failed(dir, error))?;
    let mut created = Vec::new();
    let mut write = |path: &Path, text: &str, mode| {
        let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
        created.push(path.to_owned());
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all())
    };
    let written = all.iter().try_for_each(|(files, certificate, key)| {
        write(&files.key, &key.serialize_pem(), 0o600).map_err(|it| failed(&files.key, it))?;
        write(&files.certificate, certificate, 0o644).map_err(|it| failed(&files.certificate, it))
    });
    written.inspect_err(|_| created.iter().for_each(|path| drop(fs::remove_file(path))))
}
