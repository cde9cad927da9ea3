//! Entry points for fuzzing the decoders of rows and connection strings.

use duractor_journal::{EntityId, Position, Seq, Timestamp};
pub use duractor_postgres_connect::fuzzing::postgres_address;

use crate::{
    database::EventRow,
    row::{checksum_of, decode, encode},
};

/// Decodes any bytes as the header of a row with a correct checksum. An event that decodes must
/// survive a round trip, and its row must be rejected after any change.
///
/// # Panics
///
/// Panics if a property is broken.
pub fn postgres_row(bytes: &[u8]) {
    let _ = row_decodes(bytes);
}

/// Checks the properties of [`postgres_row`], and returns whether the header decodes.
#[must_use]
pub fn row_decodes(bytes: &[u8]) -> bool {
    let mut row = EventRow {
        entity: EntityId::new("order", "1").expect("the id is valid"),
        position: Position::new(2, 3),
        seq: Seq(4),
        timestamp: Timestamp(5),
        checksum: 0,
        header: bytes.to_vec(),
        payload: vec![6].into(),
    };
    row.checksum = checksum_of(&row);
    let Ok(record) = decode(row.clone()) else { return false };
    assert_eq!(encode(record.clone()).and_then(decode).ok(), Some(record));
    row.header[row.checksum as usize % bytes.len()] ^= 1;
    assert!(decode(row).is_err());
    true
}
