//! Master keys that a test can change.

use std::sync::{Arc, Mutex};

use duractor_journal::{
    Env,
    encryption::{EncryptionError, KeyProvider, Keyring, MasterKey},
};

pub(crate) fn key(number: u8) -> MasterKey {
    MasterKey::from_bytes(&Vec::from_iter((0..32).map(|n| n * 7 + number))).unwrap()
}

pub(crate) fn keyring(number: u8) -> Option<Keyring> {
    Some(Keyring::new(key(number), &Env::production()).unwrap())
}

/// The numbers of a node's keys, the current one first.
#[derive(Clone)]
pub(crate) struct KeyFile(Arc<Mutex<Vec<u8>>>);

impl KeyFile {
    pub(crate) fn with(number: u8) -> (Self, Keyring) {
        let file = Self(Arc::new(vec![number].into()));
        (file.clone(), Keyring::new(file, &Env::production()).unwrap())
    }

    pub(crate) fn add(&self, number: u8) {
        self.0.lock().unwrap().insert(0, number);
    }
}

impl KeyProvider for KeyFile {
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError> {
        Ok(self.0.lock().unwrap().iter().copied().map(key).collect())
    }
}
