//! Hashing for sampling.

/// Hashes a counter value to 24 bits. Sampling by the counter itself would miss entities that are
/// addressed round-robin.
pub(crate) fn mix(n: u64) -> u64 {
    let n = (n ^ (n >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (n ^ (n >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40
}
