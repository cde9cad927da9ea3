//! Helpers for running nodes on a development machine: certificates (a CA and one per node, in one
//! directory) and free addresses.
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! use duractor::link::dev::DevCa;
//!
//! let ca = DevCa::create(dir.path(), "shop")?;
//! let files = ca.node(1)?;
//! assert!(files.certificate.ends_with("node-1.pem"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The certificates of a [`DevCa`] never expire and its key is stored next to them, so they are
//! suitable only for tests and development. In production, use `duractor certs`, which is built on
//! [`Authority`], or your own CA. Each node needs a certificate with the URI name
//! `duractor://CLUSTER/node/N` that is valid for both server and client authentication.

mod authority;

use std::{
    fs,
    io::{self, ErrorKind, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU16, Ordering},
};

use duractor_journal::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};

pub use self::authority::{Authority, AuthorityError, Holder};
use super::{
    peer_identity::{Certified, is_name},
    tls::TlsFiles,
};

/// An error while creating a development certificate.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// A file could not be read or written.
    #[error("{}: {error}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The cluster name is not valid in a certificate.
    #[error("invalid cluster name {0:?}: expected 1 to 64 characters from a-z A-Z 0-9 - _ .")]
    Cluster(String),
    /// The client name is not valid in a certificate.
    #[error("invalid client name {0:?}: expected 1 to 64 characters from a-z A-Z 0-9 - _ .")]
    Client(String),
    /// Certificate generation failed.
    #[error("cannot generate a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

/// A certificate authority for development.
pub struct DevCa {
    dir: PathBuf,
    cluster: String,
    issuer: Issuer<'static, KeyPair>,
}

impl DevCa {
    /// Creates a CA as `ca.pem` and `ca.key` in `dir`, creating the directory if necessary. If the
    /// directory already contains a CA, opens it, so that nodes can be added later.
    ///
    /// # Errors
    ///
    /// - [`DevError::Cluster`] if the cluster name is invalid.
    /// - [`DevError::File`] if the directory or a file cannot be written.
    /// - [`DevError::Certificate`] if a key or certificate cannot be generated or parsed.
    ///
    /// After an error, the files of a new CA may be incomplete.
    pub fn create(dir: impl Into<PathBuf>, cluster: &str) -> Result<Self, DevError> {
        let dir = dir.into();
        if !is_name(cluster) {
            return Err(DevError::Cluster(cluster.to_owned()));
        }
        fs::create_dir_all(&dir).map_err(|error| file_error(&dir, error))?;
        let key_path = dir.join("ca.key");
        let key = match fs::read_to_string(&key_path) {
            Ok(pem) => KeyPair::from_pem(&pem)?,
            Err(_) => {
                let key = KeyPair::generate()?;
                let certificate = ca_params().self_signed(&key)?;
                write(&dir.join("ca.pem"), &certificate.pem(), false)?;
                write(&key_path, &key.serialize_pem(), true)?;
                key
            }
        };
        let issuer = Issuer::new(ca_params(), key);
        Ok(Self { dir, cluster: cluster.to_owned(), issuer })
    }

    /// Creates a node's certificate and key as `node-N.pem` and `node-N.key`. Only the owner can
    /// read the key (mode 0600).
    ///
    /// # Errors
    ///
    /// Returns [`DevError::Certificate`] if generation fails, or [`DevError::File`] if a file
    /// cannot be written.
    pub fn node(&self, node: u32) -> Result<TlsFiles, DevError> {
        let name = Certified::node(&self.cluster, NodeId(node));
        let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&name, &format!("node {node}"), &usages, self.files(node))
    }

    /// Creates a client's certificate and key as `client-NAME.pem` and `client-NAME.key`. They let
    /// a process send commands to the cluster's entities, but are not valid for server
    /// authentication, so it cannot act as a peer. Any number of processes may share them.
    ///
    /// # Errors
    ///
    /// - [`DevError::Client`] if the name is not 1 to 64 characters from `a-z A-Z 0-9 - _ .`.
    /// - [`DevError::Certificate`] if generation fails.
    /// - [`DevError::File`] if a file cannot be written.
    pub fn client(&self, name: &str) -> Result<TlsFiles, DevError> {
        if !is_name(name) {
            return Err(DevError::Client(name.to_owned()));
        }
        let files = self.paths(&format!("client-{name}"));
        let certified = Certified::client(&self.cluster, name);
        let usages = [ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&certified, &format!("client {name}"), &usages, files)
    }

    fn sign(
        &self,
        name: &Certified,
        common: &str,
        usages: &[ExtendedKeyUsagePurpose],
        files: TlsFiles,
    ) -> Result<TlsFiles, DevError> {
        let params = leaf_params(common, vec![SanType::URI(name.uri().try_into()?)], usages);
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        write(&files.certificate, &certificate.pem(), false)?;
        write(&files.key, &key.serialize_pem(), true)?;
        Ok(files)
    }

    /// Returns the paths of a node's files.
    #[must_use]
    pub fn files(&self, node: u32) -> TlsFiles {
        self.paths(&format!("node-{node}"))
    }

    fn paths(&self, stem: &str) -> TlsFiles {
        TlsFiles {
            ca: self.dir.join("ca.pem"),
            certificate: self.dir.join(format!("{stem}.pem")),
            key: self.dir.join(format!("{stem}.key")),
        }
    }
}

fn leaf_params(
    common: &str,
    names: Vec<SanType>,
    usages: &[ExtendedKeyUsagePurpose],
) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common);
    params.subject_alt_names = names;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages.to_vec();
    params
}

fn ca_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "Duractor development CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn write(path: &Path, text: &str, private: bool) -> Result<(), DevError> {
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true);
    if private {
        // An existing file would keep its mode, so remove it first.
        let _ = fs::remove_file(path);
        options.mode(0o600);
    }
    let mut file = options.open(path).map_err(|error| file_error(path, error))?;
    file.write_all(text.as_bytes()).map_err(|error| file_error(path, error))
}

fn file_error(path: &Path, error: io::Error) -> DevError {
    DevError::File { path: path.to_owned(), error }
}

/// Returns distinct free local addresses for nodes that a test or demo starts, stops and restarts.
///
/// The ports are below those that the OS assigns, so they stay free while nothing listens on them.
/// On Linux, they are also on a loopback address that only this process uses.
///
/// # Errors
///
/// Returns an error if no ports are free.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    // Hold all listeners until the last is bound, so that the addresses differ.
    let held: Vec<_> = (0..count).map(|_| free_listener()).collect::<io::Result<_>>()?;
    held.iter().map(TcpListener::local_addr).collect()
}

/// Binds a free port. No port is reused until the whole range has been used, because its previous
/// user may be restarting.
fn free_listener() -> io::Result<TcpListener> {
    const FIRST: u16 = 20_000;
    const PORTS: u16 = 10_000;
    static NEXT_PORT: AtomicU16 = AtomicU16::new(0);
    // Processes that share 127.0.0.1 start far apart.
    let start = (process::id().wrapping_mul(997) % u32::from(PORTS)) as u16;
    for _ in 0..PORTS {
        let port = FIRST + (start + NEXT_PORT.fetch_add(1, Ordering::Relaxed) % PORTS) % PORTS;
        match TcpListener::bind((own_loopback(), port)) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            listening => return listening,
        }
    }
    Err(ErrorKind::AddrInUse.into())
}

/// Returns a loopback address from `127.64.0.0` upwards, derived from the process id, which has at
/// most 22 bits on Linux. Other systems have only `127.0.0.1`.
fn own_loopback() -> IpAddr {
    let [_, high, middle, low] = process::id().to_be_bytes();
    let own = Ipv4Addr::new(127, 64 | (high & 63), middle, low);
    if cfg!(target_os = "linux") { own } else { Ipv4Addr::LOCALHOST }.into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn free_addresses_are_distinct() -> io::Result<()> {
        let (first, second) = (free_addresses(3)?, free_addresses(3)?);
        let all: BTreeSet<_> = first.iter().chain(&second).collect();
        assert_eq!(all.len(), 6);
        for address in all {
            TcpListener::bind(address)?;
        }
        Ok(())
    }
}
