//! Fuzz targets for the keys, values and cursors of a read model. Each accepts arbitrary bytes, must
//! not panic, and returns whether they were valid.

use super::{
    key,
    layout::{self, Header, StoredRow, StoredSum},
    query::{PageCursor, all_rows},
};

/// A key with components of every kind of encoding.
type Key = (String, i16, Option<u8>, Vec<bool>, char);

/// Decodes a file's header.
#[must_use]
pub fn header(data: &[u8]) -> bool {
    let Some(header) = Header::decode(data) else { return false };
    assert_eq!(Header::decode(&header.encode().expect("encodes")), Some(header));
    true
}

/// Decodes a stored row.
#[must_use]
pub fn row(data: &[u8]) -> bool {
    let Ok(stored) = layout::decode::<StoredRow>(data) else { return false };
    let bytes = layout::encode(&stored).expect("encodes");
    let again: StoredRow = layout::decode(&bytes).expect("decodes");
    assert_eq!((again.row, again.derived), (stored.row, stored.derived));
    layout::decode_row::<Key>(data).is_ok()
}

/// Decodes one shard's part of a total.
#[must_use]
pub fn sum(data: &[u8]) -> bool {
    let Ok(stored) = layout::decode::<StoredSum>(data) else { return false };
    let bytes = layout::encode(&stored).expect("encodes");
    let again: StoredSum = layout::decode(&bytes).expect("decodes");
    assert_eq!((again.count, again.sum, again.label), (stored.count, stored.sum, stored.label));
    true
}

/// Decodes a row id that is followed by a shard.
#[must_use]
pub fn row_id(data: &[u8]) -> bool {
    let Ok((id, _)) = layout::split_shard(data) else { return false };
    let entities = [None, Some("acme")].map(|tenant| layout::entity_of(tenant, id));
    let [_, Ok(entity)] = entities else { return false };
    assert!(id.starts_with(&layout::owner(entity.kind(), entity.local_key())));
    true
}

/// Checks that the encodings of two keys, which are given in postcard, compare like the keys.
#[must_use]
pub fn key_order(data: &[u8]) -> bool {
    let Ok((one, other)) = layout::decode::<(Key, Key)>(data) else { return false };
    let [first, second] = [&one, &other].map(|it| key::encode(it).expect("encodes"));
    assert_eq!(first.cmp(&second), one.cmp(&other));
    assert_eq!(first.starts_with(&second), one == other);
    true
}

/// Parses a page cursor, and also uses the bytes as the key at which a page ends.
#[must_use]
pub fn page_cursor(data: &[u8]) -> bool {
    let bounds = |cursor| all_rows::<Key>().after(cursor).plan.bounds(&[0, 1]);
    let cursor = all_rows::<Key>().plan.cursor_after(data);
    assert_eq!(cursor.to_string().parse().as_ref(), Ok(&cursor));
    let (low, _) = bounds(cursor).expect("the cursor belongs to this query");
    assert!(low > [&[0, 1], data].concat());
    let Ok(cursor) = String::from_utf8_lossy(data).parse::<PageCursor>() else { return false };
    assert_eq!(cursor.to_string().as_bytes(), data.to_ascii_lowercase());
    drop(bounds(cursor));
    true
}
