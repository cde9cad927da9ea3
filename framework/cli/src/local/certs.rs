//! `certs`: creating a CA, issuing certificates, and showing what a certificate says.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use aws_lc_rs::digest::{SHA256, digest};
use clap::{Args, Subcommand};
use data_encoding::HEXLOWER;
use duractor::{
    Env,
    cluster::NodeId,
    link::dev::{Authority, AuthorityError, Holder},
};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use serde::Serialize;
use x509_parser::{extensions::GeneralName, time::ASN1Time};

use super::token::NewUser;
use crate::{
    failure::{Exit, Failure, Result},
    output::Output,
    parse::parse_duration,
    text::{duration, list, optional, time},
};

#[derive(Subcommand)]
pub(crate) enum CertsCommand {
    /// Create a CA as ca.pem and ca.key
    Ca {
        /// The cluster's name (cluster.name)
        #[arg(long)]
        cluster: String,
        /// The directory for the CA
        #[arg(long, default_value = "certs")]
        dir: PathBuf,
        /// How long the CA is valid
        #[arg(long, value_name = "DURATION", default_value = "10y", value_parser = parse_duration)]
        lifetime: Duration,
    },
    /// Issue node-N.pem and node-N.key, for tls.cert and tls.key
    Node {
        /// The node numbers
        #[arg(required = true, value_delimiter = ',')]
        #[arg(value_parser = clap::value_parser!(u32).range(1..1 << 31))]
        nodes: Vec<u32>,
        #[command(flatten)]
        issue: Issue,
    },
    /// Issue client-NAME.pem and client-NAME.key, for a process that sends commands
    Client {
        /// The client's name
        name: String,
        #[command(flatten)]
        issue: Issue,
    },
    /// Issue admin-server-NAME.pem and its key, for admin.tls_cert and admin.tls_key
    AdminServer {
        /// The host names and IP addresses that users connect to; the first names the files
        #[arg(required = true, value_delimiter = ',')]
        hosts: Vec<String>,
        #[command(flatten)]
        issue: Issue,
    },
    /// Issue admin-user-NAME.pem and its key, for --cert and --key, and print the user's entry
    AdminUser {
        #[command(flatten)]
        user: NewUser,
        #[command(flatten)]
        issue: Issue,
    },
    /// Show the identity, validity and SHA-256 fingerprint of certificates
    Show {
        /// PEM files
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Args)]
pub(crate) struct Issue {
    /// The directory with ca.pem and ca.key
    #[arg(long, default_value = "certs")]
    dir: PathBuf,
    /// The directory for the new files, such as for a renewal [default: that of the CA]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The cluster's name [default: the one given to `certs ca`]
    #[arg(long)]
    cluster: Option<String>,
    /// How long the certificate is valid, at most until the CA expires
    #[arg(long, value_name = "DURATION", default_value = "1y", value_parser = parse_duration)]
    lifetime: Duration,
}

/// What a certificate says.
#[derive(Serialize)]
pub(super) struct Described {
    file: String,
    /// The file with the private key, if it was just created.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_file: Option<String>,
    subject: String,
    issuer: String,
    is_ca: bool,
    names: Vec<String>,
    pub(super) not_before_ms: u64,
    pub(super) not_after_ms: u64,
    fingerprint: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    users_file_entry: Option<String>,
}

impl CertsCommand {
    pub(crate) fn run(self, out: &Output) -> Result {
        let now = Env::production().clock.now();
        let issue = |holders: &[Holder], it: Issue| {
            let ca = Authority::open(&it.dir, it.cluster.as_deref()).map_err(failure)?;
            let dir = it.out.unwrap_or(it.dir);
            let issued = ca.issue(holders, &dir, now, it.lifetime).map_err(failure)?;
            issued.iter().map(|it| created(&it.certificate, &it.key)).collect::<Result<Vec<_>>>()
        };
        let certificates = match self {
            Self::Ca { cluster, dir, lifetime } => {
                let files = Authority::create(&dir, &cluster, now, lifetime).map_err(failure)?;
                vec![created(&files.certificate, &files.key)?]
            }
            Self::Node { mut nodes, issue: options } => {
                nodes.sort_unstable();
                nodes.dedup();
                let nodes: Vec<_> = nodes.into_iter().map(NodeId).map(Holder::Node).collect();
                issue(&nodes, options)?
            }
            Self::Client { name, issue: options } => issue(&[Holder::Client(name)], options)?,
            Self::AdminServer { hosts, issue: options } => {
                issue(&[Holder::AdminServer(hosts)], options)?
            }
            Self::AdminUser { user, issue: options } => {
                let mut issued = issue(&[Holder::AdminUser(user.name.clone())], options)?;
                issued[0].users_file_entry = Some(user.entry("certificate", &user.name));
                issued
            }
            Self::Show { files } => {
                let described: Result<Vec<_>> = files.iter().map(|file| describe(file)).collect();
                described?.into_iter().flatten().collect()
            }
        };
        out.result(&certificates, |certificates| {
            for (at, certificate) in certificates.iter().enumerate() {
                if at > 0 {
                    out.line("");
                }
                show(out, certificate, now.0);
            }
        });
        Ok(())
    }
}

fn failure(error: AuthorityError) -> Failure {
    match error {
        AuthorityError::Exists { .. } => Exit::Rejected
            .because(error)
            .hint("choose another directory: --dir for a CA, or --out for a certificate"),
        AuthorityError::Name { .. } => Exit::Usage.because(error),
        AuthorityError::UnknownCluster => Exit::Usage.because(error).hint("pass --cluster"),
        AuthorityError::NoCa { .. } => {
            Exit::Failed.because(error).hint("pass --dir, or create a CA with `duractor certs ca`")
        }
        _ => Exit::Failed.because(error),
    }
}

fn created(certificate: &Path, key: &Path) -> Result<Described> {
    let key_file = Some(key.display().to_string());
    Ok(Described { key_file, ..describe(certificate)?.swap_remove(0) })
}

/// Describes the certificates in a file, of which there is at least one.
pub(super) fn describe(path: &Path) -> Result<Vec<Described>> {
    let pem = std::fs::read(path).map_err(|error| Failure::file(path, error))?;
    let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem);
    // The parser's errors can quote the file, which may be a key.
    let all: Option<Vec<_>> =
        CertificateDer::pem_slice_iter(pem).map(|der| describe_one(path, &der.ok()?)).collect();
    all.filter(|all| !all.is_empty())
        .ok_or_else(|| Failure::file(path, "not a valid PEM certificate"))
}

fn describe_one(path: &Path, der: &[u8]) -> Option<Described> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let names = certificate.subject_alternative_name().ok()?;
    let names = names.iter().flat_map(|it| &it.value.general_names).map(|name| match name {
        GeneralName::URI(name) | GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            optional(v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok())
        }
        other => other.to_string(),
    });
    let ms = |at: ASN1Time| u64::try_from(at.timestamp()).unwrap_or(0) * 1000;
    Some(Described {
        file: path.display().to_string(),
        key_file: None,
        subject: certificate.subject().to_string(),
        issuer: certificate.issuer().to_string(),
        is_ca: certificate.is_ca(),
        names: names.collect(),
        not_before_ms: ms(certificate.validity().not_before),
        not_after_ms: ms(certificate.validity().not_after),
        fingerprint: HEXLOWER.encode(digest(&SHA256, der).as_ref()),
        users_file_entry: None,
    })
}

fn show(out: &Output, it: &Described, now_ms: u64) {
    let state = match it.not_after_ms.checked_sub(now_ms) {
        None => "expired".to_owned(),
        Some(_) if now_ms < it.not_before_ms => "not valid yet".to_owned(),
        Some(left) => format!("{} left", duration(left)),
    };
    let key = it.key_file.as_ref().map(|key| format!(" (key: {key})")).unwrap_or_default();
    out.fields([
        ("File", format!("{}{key}", it.file)),
        ("Subject", format!("{}{}", it.subject, if it.is_ca { " (a CA)" } else { "" })),
        ("Names", list(&it.names)),
        ("Issuer", it.issuer.clone()),
        ("Valid", format!("{} to {} ({state})", time(it.not_before_ms), time(it.not_after_ms))),
        ("SHA-256", it.fingerprint.clone()),
    ]);
    if let Some(entry) = &it.users_file_entry {
        out.lines(&format!("\nAdd this to admin.users_file:\n\n{entry}"));
    }
}
