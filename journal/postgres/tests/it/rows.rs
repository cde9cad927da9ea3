//! The decoder of rows, with damaged input.

use duractor_postgres::fuzzing::row_decodes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A header that uses every field.
const HEADER: &[u8] = b"\x06no\0ted\x03\x02\x01\x02eu\x01\x02by\x04Zo\xc3\xab\x01\x01r\x01\x08";

#[test]
fn changed_headers_are_rejected_or_survive_a_round_trip() {
    assert!(row_decodes(HEADER));
    let mut decoded = 0;
    for seed in 0..5000 {
        let [at, byte, other, length, ..] = xxh3_64_with_seed(HEADER, seed).to_le_bytes();
        let mut header = HEADER.to_vec();
        header[usize::from(at) % HEADER.len()] = byte;
        header[usize::from(other) % HEADER.len()] ^= 1;
        header.truncate(length.into());
        let checked = std::panic::catch_unwind(|| row_decodes(&header));
        decoded += u32::from(checked.unwrap_or_else(|_| panic!("seed {seed}")));
    }
    assert!((250..4750).contains(&decoded), "{decoded}");
}

#[test]
fn an_oversized_header_is_rejected() {
    // Postcard ignores what follows a value.
    let mut header = HEADER.to_vec();
    header.resize(1 << 10, 0);
    assert!(row_decodes(&header));
    assert!(!row_decodes(&[header, vec![0; 64 << 20]].concat()));
}
