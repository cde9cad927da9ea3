//! Decrypts whole files, so that tests can search them for erased data.

use std::{path::Path, sync::Arc};

use super::{
    format::{
        frame::claimed,
        framing::{Framing, read_start},
        layout::FileKind,
    },
    segment::packed::Unpacked,
};
use crate::{disk::DiskFile, encryption::Keyring};

/// Returns all that the keys reveal of a file, including frames that nothing refers to. Returns
/// `None` unless it is a log file that is encrypted with one of the keys.
pub fn decrypt(path: &Path, mut file: Arc<dyn DiskFile>, keyring: &Keyring) -> Option<Vec<u8>> {
    let (header, _, key) = read_start(path, &*file, Some(keyring)).ok()?;
    let mut key = Some(key?);
    if header.kind != FileKind::Segment {
        file = Arc::new(Unpacked::open(path, file, header.salt, key.take()).ok()?);
    }
    let mut bytes = vec![0; file.len().ok()? as usize];
    file.read_exact_at(0, &mut bytes).ok()?;
    let framing = Framing { salt: header.salt, key: key.as_ref() };
    let mut at = 0;
    while key.is_some() && at < bytes.len() {
        // A failed attempt overwrites its input.
        let stored = claimed(&bytes[at..]).and_then(|it| bytes[at..].get(..it.frame_bytes()));
        let mut frame = stored.unwrap_or_default().to_vec();
        if framing.open(&mut frame, at as u64).is_some() {
            bytes[at..][..frame.len()].copy_from_slice(&frame);
            at += frame.len();
        } else {
            at += 1;
        }
    }
    Some(bytes)
}
