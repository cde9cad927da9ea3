//! The fuzz target for the messages between sites.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    status::SiteStatus,
    wire::{
        Frame, Hello, MergePage, OwnerRequest, PeerMessage, Pulled, Scanned, decode, decode_reply,
        encode,
    },
};

/// Decodes the input as each message.
///
/// # Panics
///
/// Panics if a message that decodes does not survive an encoding round trip.
pub fn fuzz_wire(bytes: &[u8]) {
    drop(PeerMessage::parse(bytes));
    drop(decode_reply::<Vec<Bytes>>(bytes));
    round_trip::<PeerMessage>(bytes);
    round_trip::<OwnerRequest>(bytes);
    round_trip::<Hello>(bytes);
    round_trip::<Scanned>(bytes);
    round_trip::<SiteStatus>(bytes);
    let packed = [
        round_trip::<Frame>(bytes).map(|it| it.data),
        round_trip::<Pulled>(bytes).map(|it| it.frame.data),
        round_trip::<MergePage>(bytes).map(|it| it.data),
    ];
    packed.iter().flatten().for_each(|packed| drop(packed.unpack()));
}

fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let value = decode::<T>(bytes).ok()?;
    let encoded = encode(&value).expect("a decoded message can be encoded");
    let again = decode::<T>(&encoded).expect("an encoded message can be decoded");
    assert_eq!(encode(&again), Ok(encoded));
    Some(value)
}

#[cfg(test)]
mod tests {
    use duractor::storage::ShardMap;
    use xxhash_rust::xxh3::xxh3_64_with_seed;

    use super::{super::wire::Packed, *};

    #[test]
    fn damaged_messages_are_rejected_or_survive_a_round_trip() {
        let data = Packed::new(&[b"\x01\x01k\x011\x07\x00".repeat(9).into()], true);
        let frame = Frame { log: 7, map: ShardMap::new(2), compacted: true, data, completes: None };
        assert_eq!(frame.data.unpack().unwrap().deletions.len(), 9);
        let pull = [1, 1, b'a', 0, 2, 1, 7, 1, 5, 0, 9, 1, 0, 8, 9];
        let rival = [1, 1, b'a', 0, 0, 1, 0, 1, 1, b'b', 3, 0, 4, 5, 4, 0, 1, 6, 0, 7];
        let valid = [encode(&frame).unwrap().to_vec(), pull.into(), rival.into()];
        let mut decoded = 0;
        for seed in 0..20_000 {
            let random = |n: u8| xxh3_64_with_seed(&[n], seed) as usize;
            let mut bytes = valid[random(0) % valid.len()].clone();
            for n in (1..=1 + random(255) as u8 % 3).map(|n| 4 * n) {
                let at = random(n) % bytes.len();
                match random(n + 1) % 4 {
                    0 => bytes.truncate(at + 1),
                    1 => bytes.insert(at, random(n + 2) as u8),
                    _ => bytes[at] = random(n + 2) as u8,
                }
            }
            let survived = std::panic::catch_unwind(|| fuzz_wire(&bytes)).is_ok();
            assert!(survived, "seed {seed}: {bytes:?}");
            decoded += u32::from(decode::<Frame>(&bytes).is_ok());
            decoded += u32::from(PeerMessage::parse(&bytes).is_ok());
        }
        assert!(decoded > 1000, "only {decoded} inputs were valid");
    }
}
