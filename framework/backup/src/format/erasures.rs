//! The erased entities of a location, and the keys of all other entities.
//!
//! Each entity's key is a leaf of a binary tree of depth 64, in which a node's value is the hash of
//! its parent's (the construction of Goldreich, Goldwasser and Micali). At first only the root is
//! stored. Erasing an entity replaces the stored node above its leaf with the siblings of the path
//! to that leaf. Every other key can still be derived, and that one cannot.

use std::collections::{BTreeMap, BTreeSet};

use aws_lc_rs::{
    aead::{AES_256_GCM, LessSafeKey, UnboundKey},
    digest::{SHA256, digest},
    hmac,
};
use duractor::erasure::Erasure;
use serde::{Deserialize, Serialize};

type Seed = [u8; 32];

/// This type is stored, so its fields must stay in this order.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Erasures {
    pub(crate) erased: BTreeSet<Erasure>,
    /// Whether any data was encrypted with these keys. Until then, erasures leave the tree alone.
    pub(crate) keys_used: bool,
    /// The stored nodes by their leftmost leaf, with their height.
    nodes: BTreeMap<u64, (u8, Seed)>,
}

/// Returns the number of an entity's leaf.
pub(crate) fn leaf_of(entity: &Erasure) -> u64 {
    entity.digest.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn child(parent: &Seed, is_right: bool) -> Seed {
    let mut input = [u8::from(is_right); 33];
    input[..32].copy_from_slice(parent);
    let mut seed = [0; 32];
    seed.copy_from_slice(digest(&SHA256, &input).as_ref());
    seed
}

impl Erasures {
    pub(crate) fn new(root: Seed) -> Self {
        let nodes = BTreeMap::from([(0, (64, root))]);
        Self { erased: BTreeSet::new(), keys_used: false, nodes }
    }

    /// Returns the stored node above a leaf.
    fn above(&self, leaf: u64) -> Option<(u64, u8, Seed)> {
        let (first, (height, seed)) = self.nodes.range(..=leaf).next_back()?;
        let covers = (leaf - first).checked_shr((*height).into()).is_none_or(|rest| rest == 0);
        (covers && *height <= 64).then_some((*first, *height, *seed))
    }

    /// Returns the key for an entity's data in one object, or `None` if the entity is erased.
    pub(crate) fn key(&self, leaf: u64, object: &str) -> Option<LessSafeKey> {
        let (_, height, seed) = self.above(leaf)?;
        let seed = (0..height).rev().fold(seed, |seed, bit| child(&seed, leaf >> bit & 1 == 1));
        let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &seed), object.as_bytes());
        UnboundKey::new(&AES_256_GCM, key.as_ref()).ok().map(LessSafeKey::new)
    }

    /// Records erasures and whether the keys were used, and destroys the erased entities' keys.
    pub(crate) fn update(&mut self, erased: &BTreeSet<Erasure>, keys_used: bool) {
        self.erased.extend(erased);
        self.keys_used |= keys_used;
        let leaves: Vec<_> = self.erased.iter().filter(|_| self.keys_used).map(leaf_of).collect();
        for leaf in leaves {
            let Some((first, height, mut seed)) = self.above(leaf) else { continue };
            self.nodes.remove(&first);
            for bit in (0..height).rev() {
                let is_right = leaf >> bit & 1 == 1;
                self.nodes.insert(((leaf >> bit) ^ 1) << bit, (bit, child(&seed, !is_right)));
                seed = child(&seed, is_right);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::aead::{Aad, Nonce};
    use duractor::storage::ShardId;

    use super::*;

    #[test]
    fn erasing_destroys_only_that_key() {
        let leaves = [0, 1, 2, 1 << 63, u64::MAX - 1, u64::MAX, 0x1234_5678_9abc_def0];
        let tag = |keys: &Erasures, leaf| {
            let (key, mut tag) = (keys.key(leaf, "object")?, Vec::new());
            let nonce = Nonce::assume_unique_for_key([0; 12]);
            key.seal_in_place_append_tag(nonce, Aad::empty(), &mut tag).ok().map(|()| tag)
        };
        let original = Erasures::new([7; 32]);
        assert_eq!(BTreeSet::from(leaves.map(|leaf| tag(&original, leaf))).len(), leaves.len());
        let mut keys = original.clone();
        for (erased, leaf) in leaves.iter().enumerate() {
            let mut digest = [0; 32];
            digest[24..].copy_from_slice(&leaf.to_be_bytes());
            keys.update(&BTreeSet::from([Erasure { shard: ShardId(0), digest }]), true);
            for (n, leaf) in leaves.into_iter().enumerate() {
                assert_eq!(tag(&keys, leaf), tag(&original, leaf).filter(|_| n > erased));
            }
        }
    }
}
