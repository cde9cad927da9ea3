//! Master keys, and parsing them from files and text.

use std::{collections::BTreeSet, fmt};

use aws_lc_rs::hmac;
use base64::{Engine, engine::general_purpose as engines};
use data_encoding::HEXLOWER_PERMISSIVE;
use zeroize::Zeroizing;

use super::{
    cipher::{KEY_BYTES, random},
    error::EncryptionError,
    id::KeyId,
};
use crate::env::Env;

/// A random key has fewer distinct bytes than this with a probability below 2^-120.
const MIN_DISTINCT_BYTES: usize = 8;
/// The maximum size of the contents that keys are parsed from.
pub(super) const MAX_BYTES: usize = 64 << 10;
pub(super) const TOO_LARGE: &str = "it has more than 64 KiB, which is too much for keys";

/// A 256-bit master key. It is wiped from memory when it is dropped, and `Debug` shows only its id.
#[derive(Clone)]
pub struct MasterKey {
    pub(super) bytes: Zeroizing<[u8; KEY_BYTES]>,
    id: KeyId,
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MasterKey").field(&self.id).finish()
    }
}

impl MasterKey {
    /// Generates a random key.
    ///
    /// # Errors
    ///
    /// Returns [`EncryptionError::Unavailable`] if the system has no source of randomness.
    pub fn generate(env: &Env) -> Result<Self, EncryptionError> {
        Ok(Self::new(random(&*env.entropy)?))
    }

    /// Creates a key from 32 random bytes.
    ///
    /// # Errors
    ///
    /// Returns [`EncryptionError::InvalidKey`] if the length is wrong, or if the bytes are clearly
    /// not random.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, EncryptionError> {
        Self::checked(bytes).map_err(|reason| invalid("the given bytes", reason))
    }

    /// Parses the contents of a key file. `origin` names their source in errors.
    ///
    /// The contents are either 32 raw bytes, or text with one key per line, in hexadecimal or
    /// base64. Commas also separate keys, and `#` starts a comment.
    ///
    /// # Errors
    ///
    /// Returns [`EncryptionError::InvalidKey`] if there is no key, if any is malformed or weak, or
    /// if the contents have more than 64 KiB.
    pub fn parse(origin: &str, contents: &[u8]) -> Result<Vec<Self>, EncryptionError> {
        if contents.len() > MAX_BYTES {
            return Err(invalid(origin, TOO_LARGE.to_owned()));
        }
        let keys = match text(contents) {
            Some(text) => Self::parse_text(&text),
            None => Self::parse_raw(contents).map(|key| vec![key]),
        };
        keys.map_err(|reason| invalid(origin, reason))
    }

    /// Returns whether text is a key, and so must not be shown although it was given as the name of
    /// a file or variable.
    #[must_use]
    pub fn is_key(text: &str) -> bool {
        // A path can be valid base64 too, but has no padding.
        let is_plain = |word: &str| word.len() == 2 * KEY_BYTES || word.ends_with('=');
        let is_key = |word| is_plain(word) && decode(word).is_some_and(|it| it.len() == KEY_BYTES);
        text.split([',', ' ', '\n', '\r']).any(is_key)
    }

    /// Returns the key's id.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Returns the key itself as 64 hexadecimal digits, for a key file.
    #[must_use]
    pub fn expose_hex(&self) -> String {
        HEXLOWER_PERMISSIVE.encode(&self.bytes[..])
    }

    fn new(bytes: Zeroizing<[u8; KEY_BYTES]>) -> Self {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &bytes[..]), b"duractor key id");
        let mut id = [0; 8];
        id.copy_from_slice(&tag.as_ref()[..8]);
        Self { bytes, id: KeyId(id) }
    }

    fn checked(bytes: &[u8]) -> Result<Self, String> {
        let Ok(key) = <[u8; KEY_BYTES]>::try_from(bytes).map(Zeroizing::new) else {
            return Err(format!("the key has {} bytes, but must have {KEY_BYTES}", bytes.len()));
        };
        if key.iter().collect::<BTreeSet<_>>().len() < MIN_DISTINCT_BYTES {
            return Err("the key is weak: it repeats a few bytes, so it is not random".into());
        }
        Ok(Self::new(key))
    }

    fn parse_raw(contents: &[u8]) -> Result<Self, String> {
        match contents.split_at_checked(KEY_BYTES) {
            Some((key, [] | [b'\n'] | [b'\r', b'\n'])) => Self::checked(key),
            _ => Err(format!(
                "there are {} bytes of binary data, but a raw key has {KEY_BYTES} and must be alone",
                contents.len()
            )),
        }
    }

    fn parse_text(text: &str) -> Result<Vec<Self>, String> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.split('#').next().unwrap_or_default();
            let words = line.split(',').map(|word| word.trim().trim_matches(['"', '\'']));
            for word in words.filter(|word| !word.is_empty()) {
                let expected = "expected 64 hexadecimal digits or 44 characters of base64, and not \
                                a passphrase";
                let key = match decode(word) {
                    Some(bytes) => Self::checked(&bytes),
                    None => Err(expected.to_owned()),
                };
                keys.push(key.map_err(|reason| format!("line {number}: {reason}"))?);
            }
        }
        if keys.is_empty() { Err("there is no key".into()) } else { Ok(keys) }
    }
}

fn invalid(origin: &str, reason: String) -> EncryptionError {
    EncryptionError::InvalidKey { origin: origin.to_owned(), reason }
}

/// Returns the contents as text, or `None` if they are binary.
fn text(contents: &[u8]) -> Option<Zeroizing<String>> {
    let text = Zeroizing::new(match contents {
        // Windows PowerShell writes UTF-16. A raw key can begin with these bytes too.
        [0xff, 0xfe, rest @ ..] if rest.len() > KEY_BYTES => {
            let units = rest.as_chunks().0.iter().copied().map(u16::from_le_bytes);
            char::decode_utf16(units).collect::<Result<String, _>>().ok()?
        }
        _ => std::str::from_utf8(contents).ok()?.trim_start_matches('\u{feff}').to_owned(),
    });
    text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\r' | '\t')).then_some(text)
}

/// Decodes hexadecimal digits or base64.
fn decode(word: &str) -> Option<Zeroizing<Vec<u8>>> {
    let hex = word.strip_prefix("0x").unwrap_or(word);
    if hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok().map(Zeroizing::new);
    }
    let word = word.trim_end_matches('=');
    let decoded = engines::STANDARD_NO_PAD.decode(word);
    decoded.or_else(|_| engines::URL_SAFE_NO_PAD.decode(word)).ok().map(Zeroizing::new)
}
