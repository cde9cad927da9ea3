//! Deriving a node's number from its host name or its certificate.

use std::path::Path;

use rustls::pki_types::{CertificateDer, pem::PemObject};

use super::{quantity::Unit, variables::host_name};
use crate::net::link::{Certified, FIRST_CLIENT, Principal};

/// Returns the number that a value of `node.number` stands for and, if it is derived, from what.
/// `certificate` is the value of `tls.cert`.
pub(super) fn resolve(text: &str, certificate: &Path) -> Result<(u64, Option<String>), String> {
    let max = u64::from(FIRST_CLIENT) - 1;
    let named = |name: &str| Ok((of_host(name)?, format!("the host name {name}")));
    let derived: Result<_, String> = match text.to_lowercase().as_str() {
        "hostname" => named(&host_name()),
        "certificate" | "cert" => of_certificate(certificate)
            .map(|number| (number, format!("the certificate {}", certificate.display()))),
        _ if text.contains(char::is_alphabetic) && text.parse::<f64>().is_err() => named(text),
        _ => return Unit::Count.parse_within(text, 1, max).map(|number| (number, None)),
    };
    match derived? {
        (number, source) if (1..=max).contains(&number) => Ok((number, Some(source))),
        (number, source) => Err(format!("{source} gives the number {number}")),
    }
}

/// Returns the ordinal of a name such as `orders-0` or `orders-0.orders.svc`, plus one.
fn of_host(name: &str) -> Result<u64, String> {
    let words: Vec<_> = name.split('.').next().unwrap_or(name).split('-').collect();
    let is_number = |word: &&str| word.parse::<u32>().is_ok();
    if words.len() > 4 && words.iter().rev().take(4).all(is_number) {
        return Err(format!("the host name {name} ends with an IP address, not with an ordinal"));
    }
    let ordinal = words.last().filter(|_| words.len() > 1).and_then(|it| it.parse::<u32>().ok());
    let ordinal =
        ordinal.ok_or_else(|| format!("{name:?} does not end with an ordinal like -0"))?;
    Ok(u64::from(ordinal) + 1)
}

fn of_certificate(path: &Path) -> Result<u64, String> {
    if path.as_os_str().is_empty() {
        return Err("tls.cert is not set to a valid path".into());
    }
    let shown = path.display();
    let pem = std::fs::read(path).map_err(|error| format!("cannot read {shown}: {error}"))?;
    let certificate = CertificateDer::from_pem_slice(&pem)
        .map_err(|_| format!("{shown} contains no certificate in PEM format"))?;
    match Certified::of(Some(&[certificate])).map(|certified| certified.who) {
        Some(Principal::Node(node)) => Ok(node.0.into()),
        Some(Principal::Client(_)) => Err(format!("{shown} is the certificate of a client")),
        None => Err(format!(
            "{shown} needs exactly one subject alternative name duractor://CLUSTER/node/N"
        )),
    }
}
