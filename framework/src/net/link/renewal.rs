//! Presenting a new certificate on an established link.
//!
//! TLS 1.3 authenticates a connection only once, and reconnecting would fail the commands in
//! flight. A peer whose certificate has changed therefore sends the new chain in a record, together
//! with a signature by the new key. The signed value is exported from the session's TLS connection
//! (RFC 8446, section 7.5), so the record proves nothing on any other connection.

use rustls::{
    ConnectionCommon, SignatureScheme,
    pki_types::{CertificateDer, UnixTime},
};
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::tls::{Chain, Tls};

/// The maximum size of a renewal record, which is also TLS's limit on a chain.
pub(crate) const MAX_RENEWAL_BYTES: usize = 64 << 10;
const LABEL: &[u8] = b"EXPERIMENTAL duractor certificate renewal";
/// One scheme for each type of key.
const SCHEMES: [SignatureScheme; 5] = [
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP521_SHA512,
    SignatureScheme::ED25519,
    SignatureScheme::RSA_PSS_SHA256,
];

/// The certificates that the two sides of a connection have proved to each other.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub(crate) ours: Chain,
    pub(crate) theirs: Chain,
    /// When the peer's certificate was accepted.
    pub(crate) accepted: UnixTime,
    /// A secret that only the two ends of the connection know.
    pub(crate) binding: [u8; 32],
}

impl Credentials {
    /// Returns the credentials of a connection whose TLS handshake has completed.
    pub(crate) fn of<D>(
        connection: &ConnectionCommon<D>,
        tls: &Tls,
    ) -> Result<Self, rustls::Error> {
        Ok(Self {
            ours: tls.own.cert.clone(),
            theirs: connection.peer_certificates().unwrap_or_default().to_vec(),
            accepted: tls.now(),
            binding: connection.export_keying_material([0; 32], LABEL, None)?,
        })
    }
}

/// The contents of a renewal record.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Renewal {
    chain: Vec<Vec<u8>>,
    signature: Vec<u8>,
}

impl Renewal {
    /// Proves that this side of a connection holds the key of its current certificate.
    pub(crate) fn sign(tls: &Tls, binding: &[u8; 32]) -> Option<Self> {
        let signer = tls.own.key.choose_scheme(&SCHEMES)?;
        let signature = signer.sign(&message(binding, tls.own.cert.first()?)).ok()?;
        Some(Self { chain: tls.own.cert.iter().map(|der| der.to_vec()).collect(), signature })
    }

    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        postcard::to_stdvec(self).ok()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// Returns the chain if the sender holds its key. Does not check who issued it.
    pub(crate) fn verify(self, tls: &Tls, binding: &[u8; 32]) -> Option<Chain> {
        let first = self.chain.first()?;
        let (_, certificate) = X509Certificate::from_der(first).ok()?;
        let key = &certificate.public_key().subject_public_key.data;
        let signed = message(binding, first);
        let known = tls.server.crypto_provider().signature_verification_algorithms.mapping;
        let is_valid = (known.iter().filter(|(scheme, _)| SCHEMES.contains(scheme)))
            .filter_map(|(_, algorithms)| algorithms.first())
            .any(|algorithm| algorithm.verify_signature(key, &signed, &self.signature).is_ok());
        is_valid.then(|| self.chain.iter().cloned().map(CertificateDer::from).collect())
    }
}

fn message(binding: &[u8; 32], certificate: &[u8]) -> Vec<u8> {
    [LABEL, binding, certificate].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_matches_golden_bytes() {
        let renewal = Renewal { chain: vec![vec![7, 8], vec![9]], signature: vec![5, 6] };
        let golden = [2, 2, 7, 8, 1, 9, 2, 5, 6];
        assert_eq!(renewal.encode().unwrap(), golden);
        assert_eq!(Renewal::decode(&golden), Some(renewal));
        assert_eq!(message(&[b'-'; 32], b"der"), {
            *b"EXPERIMENTAL duractor certificate renewal--------------------------------der"
        });
    }
}
