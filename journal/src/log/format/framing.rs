//! Encrypted frames, and the frame that holds a file's data key.
//!
//! ```text
//! encrypted frame = header  ciphertext  nonce (12)  tag (16)
//! ```
//! `len` includes the nonce and the tag, and `crc` covers the stored bytes. The end of the log is
//! therefore found exactly as without encryption. The tag also covers the header and the frame's
//! offset. `Key`, `Mark` and `End` frames are never encrypted.

use std::{io, path::Path};

use super::{
    frame::{HEADER_BYTES, Header, Kind, claimed, stamp, verify},
    layout::{Encoding, FILE_HEADER_BYTES, FileHeader},
};
use crate::{
    disk::DiskFile,
    encryption::{DataKey, Keyring, TRAILER_BYTES, WRAPPED_BYTES},
    error::JournalError,
};

/// The size of the `Key` frame, which directly follows the header of an encrypted file.
const KEY_FRAME_BYTES: usize = HEADER_BYTES + WRAPPED_BYTES;

/// How the frames of one file are protected.
#[derive(Clone, Copy)]
pub(crate) struct Framing<'a> {
    pub salt: u64,
    pub key: Option<&'a DataKey>,
}

impl Framing<'_> {
    /// Returns a framing without encryption.
    pub(crate) fn plain(salt: u64) -> Self {
        Self { salt, key: None }
    }

    /// Returns the offset at which the file's contents begin.
    pub(crate) fn start(self) -> u64 {
        FILE_HEADER_BYTES + self.key.map_or(0, |_| KEY_FRAME_BYTES as u64)
    }

    /// Returns the number of bytes that encryption adds to a frame.
    pub(crate) fn overhead(self) -> usize {
        self.key.map_or(0, |_| TRAILER_BYTES)
    }

    /// Appends a frame to `buffer`, which begins at `base` in the file. `frame` starts with space
    /// for its header.
    pub(crate) fn push(self, buffer: &mut Vec<u8>, base: u64, mut header: Header, frame: &[u8]) {
        let start = buffer.len();
        let offset = base + start as u64;
        buffer.extend_from_slice(frame);
        if let Some(key) = self.key_for(header.kind) {
            header.len += TRAILER_BYTES as u32;
            buffer.extend_from_slice(&[0; TRAILER_BYTES]);
            key.seal(&context(header, offset), &mut buffer[start + HEADER_BYTES..]);
        }
        stamp(&mut buffer[start..], self.salt, offset, header);
    }

    /// Verifies the frame at the start of `bytes`, which were read from `offset`, and decrypts its
    /// payload in place. Returns its header, with the length of the plaintext, and its stored size.
    pub(crate) fn open(self, bytes: &mut [u8], offset: u64) -> Option<(Header, usize)> {
        if self.key.is_some()
            && let Some(header) = claimed(bytes)
            && let Some(key) = self.key_for(header.kind)
        {
            // The tag covers everything that the checksum does.
            let message = bytes.get_mut(HEADER_BYTES..header.frame_bytes())?;
            let len = key.open(&context(header, offset), message)?.len() as u32;
            return Some((Header { len, ..header }, header.frame_bytes()));
        }
        verify(bytes, self.salt, offset).map(|(header, _)| (header, header.frame_bytes()))
    }

    fn key_for(&self, kind: Kind) -> Option<&DataKey> {
        self.key.filter(|_| !matches!(kind, Kind::Key | Kind::Mark | Kind::End))
    }
}

/// Returns the associated data of a frame.
fn context(header: Header, offset: u64) -> [u8; HEADER_BYTES] {
    let mut context = header.unstamped();
    // The offset takes the place of the checksum. A segment is smaller than 4 GiB.
    context[..4].copy_from_slice(&(offset as u32).to_le_bytes());
    context
}

/// Generates the data key of a new file. Returns it with the file's header and `Key` frame.
pub(crate) fn new_key(keyring: &Keyring, file: FileHeader) -> io::Result<(DataKey, Vec<u8>)> {
    let (key, wrapped) = keyring.new_data_key().map_err(io::Error::other)?;
    let header = Header::new(Kind::Key, WRAPPED_BYTES);
    let mut bytes = file.to_bytes_as(Encoding::Encrypted).to_vec();
    let frame = [&[0; HEADER_BYTES][..], &wrapped[..]].concat();
    Framing::plain(file.salt).push(&mut bytes, 0, header, &frame);
    Ok((key, bytes))
}

/// Reads the wrapped data key of an encrypted file, or returns `None` if its frame is damaged.
pub(crate) fn read_wrapped(file: &dyn DiskFile, salt: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = [0; KEY_FRAME_BYTES];
    file.read_at(FILE_HEADER_BYTES, &mut bytes)?;
    let frame = verify(&bytes, salt, FILE_HEADER_BYTES).filter(|(it, _)| it.kind == Kind::Key);
    Ok(frame.map(|(_, wrapped)| wrapped.to_vec()))
}

/// Reads a file's header and, if it is encrypted, its data key.
///
/// # Errors
///
/// Returns [`JournalError::Encryption`], and never corruption, if the master key is missing.
pub(crate) fn read_start(
    path: &Path,
    file: &dyn DiskFile,
    keyring: Option<&Keyring>,
) -> Result<(FileHeader, Encoding, Option<DataKey>), JournalError> {
    let (header, encoding) = FileHeader::read_encoded(path, file)?;
    if encoding != Encoding::Encrypted {
        return Ok((header, encoding, None));
    }
    let wrapped = read_wrapped(file, header.salt).map_err(|e| JournalError::read(path, &e))?;
    match Keyring::unwrap_key(keyring, &wrapped.unwrap_or_default()) {
        Ok(key) => Ok((header, encoding, Some(key))),
        Err(error) if error.is_key_problem() => {
            Err(JournalError::Encryption { path: path.to_owned(), error })
        }
        Err(_) => {
            Err(JournalError::corrupt(path, FILE_HEADER_BYTES, "the file's data key is damaged"))
        }
    }
}
