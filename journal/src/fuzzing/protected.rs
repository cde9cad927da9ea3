//! Packed files, key files and envelopes. Each function returns whether its input was accepted.

use std::{
    path::Path,
    sync::{Arc, LazyLock},
};

use crate::{
    disk::{Disk, DiskFile, crash::CrashDisk},
    encryption::{Keyring, MasterKey},
    env::Env,
    log::{
        format::{
            frame::bound_crc,
            framing::read_start,
            layout::{Encoding, FILE_HEADER_BYTES, FileHeader, FileKind},
        },
        segment::packed::{Packer, Packing, Unpacked},
    },
};

const HEADER: FileHeader =
    FileHeader { kind: FileKind::Sealed, first: 1, last: 1, generation: 1, salt: 3, log_id: 7 };

/// Returns a keyring with a fixed master key.
#[must_use]
pub fn keyring() -> &'static Keyring {
    static KEYRING: LazyLock<Keyring> = LazyLock::new(|| {
        let key = MasterKey::from_bytes(&Vec::from_iter(0..32)).expect("a valid key");
        Keyring::new(key, &Env::production()).expect("the key is available")
    });
    &KEYRING
}

/// Returns a file in memory.
#[must_use]
pub fn file_of(bytes: Vec<u8>) -> Arc<dyn DiskFile> {
    let disk = CrashDisk::default();
    disk.put(Path::new("/file"), bytes);
    disk.open(Path::new("/file")).expect("the file exists")
}

/// Returns the contents of a file, or `None` if reading fails.
#[must_use]
pub fn contents_of(file: &dyn DiskFile) -> Option<Vec<u8>> {
    let mut bytes = vec![0; file.len().ok()? as usize];
    file.read_exact_at(0, &mut bytes).ok().map(|()| bytes)
}

/// Applies edits of three bytes each: an offset (`i16`, from the end if it is negative), and the
/// bits to flip there. An edit without any bits cuts the bytes off instead.
pub fn damage(bytes: &mut Vec<u8>, edits: &[u8]) {
    for &[low, high, bits] in edits.as_chunks().0 {
        let offset = isize::from(i16::from_le_bytes([low, high]));
        let Some(at) = offset.checked_rem_euclid(bytes.len() as isize) else { return };
        match bits {
            0 => bytes.truncate(at as usize),
            _ => bytes[at as usize] ^= bits,
        }
    }
}

/// Splits an input into its [edits](damage), whose number is in the first byte, and the rest.
fn split_edits(data: &[u8]) -> Option<(&[u8], &[u8])> {
    let (count, rest) = data.split_first()?;
    rest.split_at_checked(3 * usize::from(count % 8))
}

fn unpack(stored: Vec<u8>) -> Option<Vec<u8>> {
    let path = Path::new("/file");
    let file = file_of(stored);
    let (header, _, key) = read_start(path, &*file, Some(keyring())).ok()?;
    let unpacked = Unpacked::open(path, file, header.salt, key).ok()?;
    let all = contents_of(&unpacked)?;
    // Short reads go through the cache.
    let mut part = vec![0; all.len().min(100)];
    let at = (all.len() - part.len()) / 2;
    unpacked.read_exact_at(at as u64, &mut part).ok()?;
    assert_eq!(part, all[at..][..part.len()]);
    unpacked.evict(0, all.len() as u64);
    Some(all)
}

/// Packs bytes, damages the file and unpacks it. The input is a mode, edits and the bytes. The
/// mode's lowest bits select compression and encryption, and its others how often the bytes repeat.
#[must_use]
pub fn packed_file(data: &[u8]) -> bool {
    let Some((mode, data)) = data.split_first() else { return false };
    let Some((edits, bytes)) = split_edits(data) else { return false };
    let start = FILE_HEADER_BYTES as usize;
    let original = [vec![0; start], bytes.repeat(usize::from(mode >> 2))].concat();
    let keyring = (mode & 2 != 0).then(|| keyring().clone());
    let packer = Packer::new(HEADER, &Packing { keyring, compress: mode & 1 != 0 });
    let Some(mut packer) = packer.expect("a data key") else { return false };
    let file = file_of(Vec::new());
    let written = packer.append(&*file, &original).and_then(|()| packer.finish(&*file));
    written.expect("the disk has no faults");
    let mut stored = contents_of(&*file).expect("the disk has no faults");
    damage(&mut stored, edits);
    let Some(mut read) = unpack(stored) else {
        assert!(!edits.is_empty(), "an intact file cannot be read");
        return false;
    };
    assert_eq!(read.len(), original.len());
    // The header is stored as it is.
    read[..start].fill(0);
    for (number, (read, original)) in read.chunks(4096).zip(original.chunks(4096)).enumerate() {
        let is_filler = read[if number == 0 { start } else { 0 }..].iter().all(|it| *it == 0xa5);
        assert!(read == original || is_filler && !edits.is_empty(), "block {number} has changed");
    }
    true
}

/// Unpacks a file of one block whose checksums are valid. The input is the unpacked length (`u16`)
/// and the block.
#[must_use]
pub fn packed_block(data: &[u8]) -> bool {
    let Some((len, block)) = data.split_first_chunk() else { return false };
    let checked =
        |number, body: &[u8]| [body, &bound_crc(HEADER.salt, number, body).to_le_bytes()].concat();
    let mut stored = [&HEADER.to_bytes_as(Encoding::Packed)[..], &checked(0, block)].concat();
    let table = stored.len() as u64;
    stored.extend([FILE_HEADER_BYTES, table].map(u64::to_le_bytes).concat());
    let footer = [u16::from_le_bytes(*len).into(), table].map(u64::to_le_bytes).concat();
    stored.extend(checked(u64::MAX, &footer));
    unpack(stored).is_some_and(|read| read.last() != Some(&0xa5))
}

/// Parses the contents of a key file.
#[must_use]
pub fn key_file(data: &[u8]) -> bool {
    let _ = MasterKey::is_key(&String::from_utf8_lossy(data));
    let Ok(keys) = MasterKey::parse("the input", data) else { return false };
    for key in keys {
        let text = key.expose_hex();
        let again = MasterKey::parse("the key", text.as_bytes()).expect("a key can be parsed");
        assert!(MasterKey::is_key(&text) && again.len() == 1 && again[0].id() == key.id());
    }
    true
}

/// Seals bytes, damages the envelope and opens it. The input is edits and the bytes.
#[must_use]
pub fn key_envelope(data: &[u8]) -> bool {
    let open = |envelope: &[u8]| keyring().open(b"context", envelope).ok();
    assert_eq!(open(&[b"DKE1", data].concat()), None);
    let Some((edits, bytes)) = split_edits(data) else { return false };
    let sealed = keyring().seal(b"context", bytes).expect("a data key");
    let mut envelope = sealed.clone();
    damage(&mut envelope, edits);
    let is_intact = envelope == sealed;
    assert_eq!(open(&envelope).as_deref(), is_intact.then_some(bytes));
    is_intact
}
