//! The encryption keys of one seed, which may change between process lifetimes.

use super::planted::Planted;
use crate::scenarios::prelude::*;

/// One seed in this many uses encryption or compression.
const SEEDS_PER_ENCRYPTED: u64 = 3;

/// The master keys so far, the newest first.
#[derive(Clone)]
pub(super) struct Keys {
    /// `None` if the seed uses neither. It is separate, so that the workload is the same either way.
    rng: Option<Rng>,
    keys: Vec<MasterKey>,
}

impl Keys {
    /// Planted bugs are in the unencrypted code paths, so their seeds are never encrypted.
    pub(super) fn new(seed: u64, planted: Option<Planted>) -> Self {
        let is_used = planted.is_none() && seed % SEEDS_PER_ENCRYPTED == 1;
        Self { rng: is_used.then(|| Rng::new(!seed)), keys: Vec::new() }
    }

    /// Sometimes adds a key, which enables encryption or starts a rotation.
    pub(super) fn advance(&mut self) {
        let Some(rng) = &mut self.rng else { return };
        if rng.chance(if self.keys.is_empty() { 0.7 } else { 0.3 }) {
            let mut bytes = [0; 32];
            rng.fill(&mut bytes);
            self.keys.insert(0, MasterKey::from_bytes(&bytes).expect("the bytes are random"));
        }
    }

    /// Draws whether sealed files are compressed.
    pub(super) fn compress(&mut self) -> Option<bool> {
        self.rng.as_mut().map(|rng| rng.chance(0.7))
    }

    /// Returns a new process's keyring, or `None` while there are no keys.
    pub(super) fn keyring(&self, env: &Env) -> Option<Keyring> {
        Keyring::new(self.keys.clone(), env).ok()
    }
}
