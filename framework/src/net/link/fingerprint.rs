//! SHA-256 fingerprints of certificates.

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use rustls::pki_types::CertificateDer;

/// The group orders of the curves P-256, P-384 and P-521.
const ORDERS: [&str; 3] = [
    "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551",
    "ffffffffffffffffffffffffffffffffffffffffffffffffc7634d81f4372ddf581a0db248b0a77aecec196accc5\
     2973",
    "01fffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffa51868783bf2f966b7fcc0148\
     f709a5d03bb5c9b8899c47aebb6fb71e91386409",
];
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const SEQUENCE: u8 = 0x30;

/// Returns a certificate's fingerprint in lower-case hexadecimal.
pub(crate) fn fingerprint(der: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, der).as_ref())
}

/// Returns the fingerprints under which a certificate may have been issued.
///
/// If `(r, s)` is a valid ECDSA signature, so is `(r, n - s)`. The holder of a certificate can
/// therefore derive a second valid one with another fingerprint, without the CA's key.
pub(crate) fn equivalents(der: &CertificateDer<'_>) -> impl Iterator<Item = String> {
    let twins = ORDERS.iter().filter_map(|order| twin(der, order));
    std::iter::once(fingerprint(der)).chain(twins.map(|twin| fingerprint(&twin)))
}

/// Returns the certificate with the other form of its signature, if that is an ECDSA signature.
fn twin(der: &[u8], order: &str) -> Option<Vec<u8>> {
    let (certificate, _) = split(SEQUENCE, der)?;
    let (_, after_body) = split(SEQUENCE, certificate)?;
    let (_, signature) = split(SEQUENCE, after_body)?;
    let signed = &certificate[..certificate.len() - signature.len()];
    let (bits, _) = split(BIT_STRING, signature)?;
    let (pair, _) = split(SEQUENCE, bits.get(1..)?)?;
    let (r, rest) = split(INTEGER, pair)?;
    let (s, _) = split(INTEGER, rest)?;
    let pair = [encode(INTEGER, r), encode(INTEGER, &subtract(order, s)?)].concat();
    let bits = [vec![0], encode(SEQUENCE, &pair)].concat();
    Some(encode(SEQUENCE, &[signed, &encode(BIT_STRING, &bits)].concat()))
}

/// Returns `order - s` as the contents of a DER integer, or `None` if that is not positive.
fn subtract(order: &str, s: &[u8]) -> Option<Vec<u8>> {
    let mut digits = s.iter().rev();
    let mut borrow = 0;
    let mut result = Vec::new();
    for digit in HEXLOWER.decode(order.as_bytes()).ok()?.into_iter().rev() {
        let difference = i16::from(digit) - i16::from(*digits.next().unwrap_or(&0)) - borrow;
        borrow = i16::from(difference < 0);
        result.push(difference as u8);
    }
    while result.pop_if(|byte| *byte == 0).is_some() {}
    if *result.last()? >= 0x80 {
        result.push(0);
    }
    result.reverse();
    (borrow == 0 && digits.all(|byte| *byte == 0)).then_some(result)
}

/// Returns the contents of the DER value at the start of `bytes`, and the bytes after it.
fn split(tag: u8, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes.strip_prefix(&[tag])? {
        [length, rest @ ..] if *length < 0x80 => rest.split_at_checked(usize::from(*length)),
        [0x81, length, rest @ ..] => rest.split_at_checked(usize::from(*length)),
        [0x82, high, low, rest @ ..] => {
            rest.split_at_checked(usize::from(u16::from_be_bytes([*high, *low])))
        }
        _ => None,
    }
}

fn encode(tag: u8, contents: &[u8]) -> Vec<u8> {
    let head = match (contents.len() as u16).to_be_bytes() {
        [0, length @ 0..=0x7f] => vec![tag, length],
        [0, length] => vec![tag, 0x81, length],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&head, contents].concat()
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{self, UnparsedPublicKey};
    use rcgen::{CertificateParams, KeyPair};
    use x509_parser::parse_x509_certificate;

    use super::*;

    #[test]
    fn both_forms_of_an_ecdsa_signature_match_the_issued_fingerprint() {
        let curves = [
            (&rcgen::PKCS_ECDSA_P256_SHA256, &signature::ECDSA_P256_SHA256_ASN1),
            (&rcgen::PKCS_ECDSA_P384_SHA384, &signature::ECDSA_P384_SHA384_ASN1),
            (&rcgen::PKCS_ECDSA_P521_SHA512, &signature::ECDSA_P521_SHA512_ASN1),
        ];
        for ((signs, verifies), order) in curves.into_iter().zip(ORDERS).cycle().take(30) {
            let key = KeyPair::generate_for(signs).unwrap();
            let issued = CertificateParams::default().self_signed(&key).unwrap();
            let other = CertificateDer::from(twin(issued.der(), order).unwrap());
            let (_, parsed) = parse_x509_certificate(&other).unwrap();
            let (body, signature) = (parsed.tbs_certificate.as_ref(), &parsed.signature_value.data);
            UnparsedPublicKey::new(verifies, key.public_key_raw()).verify(body, signature).unwrap();
            assert_ne!(fingerprint(&other), fingerprint(issued.der()));
            assert!(equivalents(&other).any(|one| one == fingerprint(issued.der())));
        }
    }
}
