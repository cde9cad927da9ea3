//! What nodes on a machine of one's own need: certificates (a CA and one for each node, in a folder) and
//! addresses.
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
//! The certificates never expire and the CA's key lies beside them: good enough for tests and for
//! machines of one's own. In production, use the CA that you have, and give each node a certificate
//! with the name `duractor://CLUSTER/node/N` as a URI, for both server and client authentication.

use std::{
    fs,
    io::{self, ErrorKind, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU16, Ordering},
};

use duractor_journal::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};

use super::{
    peer_identity::{Certified, is_name},
    tls::TlsFiles,
};

/// Why a development certificate was not made.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// A file cannot be written or read.
    #[error("{}: {error}", path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// The cluster's name cannot be in a certificate.
    #[error("a cluster's name is 1 to 64 of a-z A-Z 0-9 - _ ., and {0:?} is not")]
    Cluster(String),
    /// The client's name cannot be in a certificate.
    #[error("a client's name is 1 to 64 of a-z A-Z 0-9 - _ ., and {0:?} is not")]
    Client(String),
    /// The certificate cannot be made.
    #[error("no certificate was made: {0}")]
    Certificate(#[from] rcgen::Error),
}

/// A certificate authority for development.
pub struct DevCa {
    dir: PathBuf,
    cluster: String,
    issuer: Issuer<'static, KeyPair>,
}

impl DevCa {
    /// Makes a CA: `ca.pem` and `ca.key` in `dir`, which is made where it does not exist. A folder
    /// that has them already is opened, so that nodes can be added later.
    ///
    /// # Errors
    /// [`DevError`]. Files of a new CA may be there in part.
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

    /// Makes a node's certificate and key: `node-N.pem` and `node-N.key`, the latter for its owner's
    /// eyes only (mode 0600).
    ///
    /// # Errors
    /// [`DevError`].
    pub fn node(&self, node: u32) -> Result<TlsFiles, DevError> {
        let name = Certified::node(&self.cluster, NodeId(node));
        let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&name, &format!("node {node}"), &usages, self.files(node))
    }

    /// Makes a client's certificate and key: `client-NAME.pem` and `client-NAME.key`. With them a
    /// process may ask the cluster's entities, and is nobody's peer: they are fit for no server. Any
    /// number of processes may use the same.
    ///
    /// # Errors
    /// [`DevError`]; [`DevError::Client`] where the name is not 1 to 64 of `a-z A-Z 0-9 - _ .`.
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
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common);
        params.subject_alt_names = vec![SanType::URI(name.uri().try_into()?)];
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        write(&files.certificate, &certificate.pem(), false)?;
        write(&files.key, &key.serialize_pem(), true)?;
        Ok(files)
    }

    /// Where a node's files are.
    #[must_use]
    pub fn files(&self, node: u32) -> TlsFiles {
        self.paths(&format!("node-{node}"))
    }

    fn paths(&self, whose: &str) -> TlsFiles {
        TlsFiles {
            ca: self.dir.join("ca.pem"),
            certificate: self.dir.join(format!("{whose}.pem")),
            key: self.dir.join(format!("{whose}.key")),
        }
    }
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
    #[cfg(unix)]
    if private {
        use std::os::unix::fs::OpenOptionsExt;
        // A file that is there keeps its mode, so it must not be there.
        let _ = fs::remove_file(path);
        options.mode(0o600);
    }
    #[cfg(not(unix))]
    let _ = private;
    let mut file = options.open(path).map_err(|error| file_error(path, error))?;
    file.write_all(text.as_bytes()).map_err(|error| file_error(path, error))
}

fn file_error(path: &Path, error: io::Error) -> DevError {
    DevError::File { path: path.to_owned(), error }
}

/// Addresses of this machine where nothing listens, all different, for nodes that a test or a demo starts, stops
/// and starts again.
///
/// On Linux they stay free while nobody listens there: they are on a loopback address that only this process
/// uses. Elsewhere the system may give one away in the meantime, to a listener or to an outgoing connection.
///
/// # Errors
/// There are no free ports.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    // All are held until the last is found, so that they differ.
    let held: Vec<_> = (0..count).map(|_| free_listener()).collect::<io::Result<_>>()?;
    held.iter().map(TcpListener::local_addr).collect()
}

/// No port is given twice before all of these were: who got it before may be between two starts.
fn free_listener() -> io::Result<TcpListener> {
    const FIRST: u16 = 20_000;
    const PORTS: u16 = 10_000;
    static GIVEN: AtomicU16 = AtomicU16::new(0);
    for _ in 0..PORTS {
        let port = FIRST + GIVEN.fetch_add(1, Ordering::Relaxed) % PORTS;
        match TcpListener::bind((own_loopback(), port)) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            // Systems that have 127.0.0.1 alone.
            Err(_) => return TcpListener::bind((Ipv4Addr::LOCALHOST, 0)),
            listening => return listening,
        }
    }
    Err(ErrorKind::AddrInUse.into())
}

/// `127.64.0.0` and up, by the process's number, which has at most 22 bits on Linux.
fn own_loopback() -> IpAddr {
    let [_, high, middle, low] = process::id().to_be_bytes();
    Ipv4Addr::new(127, 64 | (high & 63), middle, low).into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_address_is_given_twice() -> io::Result<()> {
        let (first, second) = (free_addresses(3)?, free_addresses(3)?);
        let all: BTreeSet<_> = first.iter().chain(&second).collect();
        assert_eq!(all.len(), 6);
        for address in all {
            TcpListener::bind(address)?;
        }
        Ok(())
    }
}
