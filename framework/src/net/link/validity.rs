//! The validity periods of certificates.

use std::time::Duration;

use duractor_journal::Timestamp;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The earliest that a renewal is considered overdue. Without this limit, a CA that is valid for
/// ten years would be reported for more than two.
const MAX_NOTICE: Duration = Duration::from_secs(30 * 86_400);

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Validity {
    /// When the certificate becomes valid.
    pub not_before: Timestamp,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

impl Validity {
    pub(crate) fn of(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let at = |seconds: i64| Timestamp(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000));
        let validity = certificate.validity();
        Some(Self {
            not_before: at(validity.not_before.timestamp()),
            not_after: at(validity.not_after.timestamp()),
        })
    }

    /// Returns whether the certificate should have been renewed by now: it has less than a quarter
    /// of its lifetime and less than 30 days left, or has expired.
    #[must_use]
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        let lifetime_ms = self.not_after.0.saturating_sub(self.not_before.0);
        let notice_ms = (lifetime_ms / 4).min(MAX_NOTICE.as_millis() as u64);
        now >= self.not_after || self.not_after.0 - now.0 < notice_ms
    }

    /// Describes the expiry if the renewal is overdue.
    fn problem(&self, now: Timestamp, consequence: &str) -> Option<String> {
        let span = match now.0.abs_diff(self.not_after.0) / 60_000 {
            0..2 => "less than 2 minutes".to_owned(),
            minutes @ 2..120 => format!("{minutes} minutes"),
            minutes @ 120..2880 => format!("{} hours", minutes / 60),
            minutes => format!("{} days", minutes / 1440),
        };
        self.is_overdue(now).then(|| match now < self.not_after {
            true => format!("it expires in {span}"),
            false => format!("it expired {span} ago{consequence}"),
        })
    }
}

/// The certificates that a node or client is using.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificates {
    /// The validity of its own certificate.
    pub own: Validity,
    /// The validity of the CA that issued that certificate. If there are intermediate CAs, this is
    /// the one in the chain that expires first. `None` if `tls.ca` does not contain the issuer.
    pub ca: Option<Validity>,
    /// The SHA-256 fingerprint of its own certificate, in lower-case hexadecimal.
    pub fingerprint: String,
    /// The fingerprints of the CA certificates that it trusts.
    pub trusted: Vec<String>,
}

/// Returns the expiry problems of a certificate and its CA, each with its subject.
pub(crate) fn expiry_problems(
    own: Validity,
    ca: Option<Validity>,
    now: Timestamp,
) -> [(&'static str, Option<String>); 2] {
    [
        ("the certificate", own.problem(now, ", so no new links can be established")),
        ("the certificate of the CA", ca.and_then(|ca| ca.problem(now, ""))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_is_a_quarter_of_the_lifetime_and_at_most_30_days() {
        const HOUR_MS: u64 = 3_600_000;
        for (lifetime, age, expected) in [
            (24, 0, None),
            (24, 17, None),
            (24, 19, Some("it expires in 5 hours")),
            (24, 23, Some("it expires in 60 minutes")),
            (24, 96, Some("it expired 3 days ago")),
            (3650 * 24, 3619 * 24, None),
            (3650 * 24, 3621 * 24, Some("it expires in 29 days")),
            (0, 0, Some("it expired less than 2 minutes ago")),
        ] {
            let at = |hours: u64| Timestamp((1000 + hours) * HOUR_MS);
            let validity = Validity { not_before: at(0), not_after: at(lifetime) };
            assert_eq!(validity.problem(at(age), "").as_deref(), expected, "{age} of {lifetime}");
        }
    }
}
