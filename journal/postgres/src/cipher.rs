//! Encrypting and decrypting rows. Pure.
//!
//! ```text
//! sealed          = data key id (4)  ciphertext  nonce (12)  tag (16)
//! event's payload = sealed(header's length (4)  header  payload), with an empty `header` column
//! snapshot state  = sealed(state)
//! ```
//! Numbers are little-endian. The row's other columns, except its shard, are authenticated. The
//! checksum covers the stored bytes, so damage is never mistaken for a wrong key.

use bytes::Bytes;
use duractor_journal::{
    EntityId,
    encryption::{DataKey, EncryptionError, KeyId, Keyring, TRAILER_BYTES},
};

use crate::{
    database::{DataKeyId, EventRow, SnapshotRow},
    row::{checksum_of, checksum_of_snapshot},
};

const ID_BYTES: usize = 4;

/// The data keys of a database, the newest last. Without any, rows stay unencrypted.
#[derive(Default)]
pub(crate) struct Cipher(Vec<(DataKeyId, DataKey)>);

pub(crate) fn is_encrypted(row: &EventRow) -> bool {
    row.header.is_empty()
}

fn context(table: u8, entity: &EntityId, numbers: [u64; 3]) -> Vec<u8> {
    let numbers = numbers.map(u64::to_le_bytes);
    let (kind, key) = (entity.kind().as_bytes(), entity.key().as_bytes());
    [&[table][..], numbers.as_flattened(), kind, &[0], key].concat()
}

fn event_context(row: &EventRow) -> Vec<u8> {
    context(b'e', &row.entity, [row.position.to_u64(), row.seq.0, row.timestamp.0])
}

fn snapshot_context(SnapshotRow { snapshot: it, .. }: &SnapshotRow) -> Vec<u8> {
    context(b's', &it.entity, [it.seq.0, it.timestamp.0, it.schema_version.into()])
}

/// Changes a row and its checksum, so that a damaged row stays damaged.
fn event_with(mut row: EventRow, header: Vec<u8>, payload: Bytes) -> EventRow {
    let damage = row.checksum ^ checksum_of(&row);
    row.header = header;
    row.payload = payload;
    EventRow { checksum: checksum_of(&row) ^ damage, ..row }
}

/// Like [`event_with`], and inverts whether the state is encrypted.
fn snapshot_with(mut row: SnapshotRow, state: Bytes) -> SnapshotRow {
    let damage = row.checksum ^ checksum_of_snapshot(&row);
    row.is_encrypted = !row.is_encrypted;
    row.snapshot.state = state;
    SnapshotRow { checksum: checksum_of_snapshot(&row) ^ damage, ..row }
}

impl Cipher {
    pub(crate) fn new(
        keyring: Option<&Keyring>,
        wrapped: &[(DataKeyId, Vec<u8>)],
    ) -> Result<Self, EncryptionError> {
        let keys = wrapped.iter().map(|(id, key)| Ok((*id, Keyring::unwrap_key(keyring, key)?)));
        keys.collect::<Result<_, _>>().map(Self)
    }

    /// Returns the key of new rows.
    pub(crate) fn newest(&self) -> DataKeyId {
        self.0.last().map(|(id, _)| *id).unwrap_or_default()
    }

    /// Returns the master keys that wrap the data keys.
    pub(crate) fn masters(&self) -> impl Iterator<Item = KeyId> {
        self.0.iter().map(|(_, key)| key.master())
    }

    pub(crate) fn key_of(&self, sealed: &[u8]) -> Option<&DataKey> {
        let id = DataKeyId(i32::from_le_bytes(*sealed.first_chunk()?));
        self.0.iter().rfind(|(known, _)| *known == id).map(|(_, key)| key)
    }

    fn seal(&self, context: impl FnOnce() -> Vec<u8>, parts: [&[u8]; 3]) -> Option<Bytes> {
        let (id, key) = self.0.last()?;
        let [first, second, third] = parts;
        let mut sealed = [&id.0.to_le_bytes(), first, second, third, &[0; TRAILER_BYTES]].concat();
        key.seal(&context(), &mut sealed[ID_BYTES..]);
        Some(sealed.into())
    }

    fn open(&self, context: &[u8], sealed: &[u8]) -> Option<Bytes> {
        let key = self.key_of(sealed)?;
        let mut message = sealed[ID_BYTES..].to_vec();
        let length = key.open(context, &mut message)?.len();
        Some(Bytes::from(message).slice(..length))
    }

    pub(crate) fn encrypt_event(&self, row: EventRow) -> EventRow {
        let length = (row.header.len() as u32).to_le_bytes();
        match self.seal(|| event_context(&row), [&length, &row.header, &row.payload]) {
            Some(sealed) => event_with(row, Vec::new(), sealed),
            None => row,
        }
    }

    /// Returns the row as it was before any encryption, or `None` if it fails authentication.
    pub(crate) fn decrypt_event(&self, row: EventRow) -> Option<EventRow> {
        if !is_encrypted(&row) {
            return Some(row);
        }
        let opened = self.open(&event_context(&row), &row.payload)?;
        let (length, rest) = opened.split_first_chunk()?;
        let (header, payload) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(event_with(row, header.to_vec(), opened.slice_ref(payload)))
    }

    pub(crate) fn encrypt_snapshot(&self, row: SnapshotRow) -> SnapshotRow {
        match self.seal(|| snapshot_context(&row), [&[], &[], &row.snapshot.state]) {
            Some(sealed) => snapshot_with(row, sealed),
            None => row,
        }
    }

    /// Like [`decrypt_event`](Self::decrypt_event).
    pub(crate) fn decrypt_snapshot(&self, row: SnapshotRow) -> Option<SnapshotRow> {
        if !row.is_encrypted {
            return Some(row);
        }
        let state = self.open(&snapshot_context(&row), &row.snapshot.state)?;
        Some(snapshot_with(row, state))
    }
}
