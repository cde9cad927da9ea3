//! Entry points for fuzzing the decoders of rows and connection strings.

use std::sync::LazyLock;

use duractor_journal::{EntityId, Position, Seq, Timestamp, fuzzing::keyring};
pub use duractor_postgres_connect::fuzzing::postgres_address;

use crate::{
    cipher::Cipher,
    database::{DataKeyId, EventRow},
    row::{checksum_of, decode, encode},
};

/// Returns a row with this header and a correct checksum.
fn row_of(header: &[u8]) -> EventRow {
    let row = EventRow {
        entity: EntityId::new("order", "1").expect("the id is valid"),
        position: Position::new(2, 3),
        seq: Seq(4),
        timestamp: Timestamp(5),
        checksum: 0,
        header: header.to_vec(),
        payload: vec![6].into(),
    };
    EventRow { checksum: checksum_of(&row), ..row }
}

/// Decodes any bytes as the header of a row, and returns whether they decode. The event must
/// survive a round trip, and its row must be rejected after any change.
#[must_use]
pub fn row_decodes(bytes: &[u8]) -> bool {
    let mut row = row_of(bytes);
    let Ok(record) = decode(row.clone()) else { return false };
    assert_eq!(encode(record.clone()).and_then(decode).ok(), Some(record));
    row.header[row.checksum as usize % bytes.len()] ^= 1;
    assert!(decode(row).is_err());
    true
}

/// Checks that any bytes are rejected as an encrypted payload, and survive encryption as a header.
/// Returns whether they start with the id of the key.
#[must_use]
pub fn encrypted_row(bytes: &[u8]) -> bool {
    static CIPHER: LazyLock<Cipher> = LazyLock::new(|| {
        let (_, wrapped) = keyring().new_data_key().expect("a data key");
        Cipher::new(Some(keyring()), &[(DataKeyId(1), wrapped.into())]).expect("a known key")
    });
    let forged = EventRow { payload: bytes.to_vec().into(), ..row_of(&[]) };
    assert!(CIPHER.decrypt_event(forged).is_none());
    let row = CIPHER.decrypt_event(CIPHER.encrypt_event(row_of(bytes))).expect("an intact row");
    assert_eq!((&*row.header, row.checksum), (bytes, row_of(bytes).checksum));
    CIPHER.key_of(bytes).is_some()
}
