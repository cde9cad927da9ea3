//! Keys and ciphers for encryption at rest.
//!
//! A [`KeyProvider`] supplies *master keys*, and a [`Keyring`] holds them in memory. Every file and
//! every envelope is encrypted with AES-256-GCM under its own random *data key*, which is stored
//! with it, wrapped by a master key.
//!
//! # Examples
//!
//! ```
//! use duractor_journal::{
//!     Env,
//!     encryption::{Keyring, MasterKey},
//! };
//!
//! let env = Env::production();
//! let keyring = Keyring::new(MasterKey::generate(&env)?, &env)?;
//! let envelope = keyring.seal(b"invoices/7", b"confidential")?;
//! assert_eq!(keyring.open(b"invoices/7", &envelope)?, b"confidential");
//! assert!(keyring.open(b"invoices/8", &envelope).is_err());
//! # Ok::<(), duractor_journal::encryption::EncryptionError>(())
//! ```

mod cipher;
mod command;
mod error;
mod id;
mod key;
mod keyring;
mod provider;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use cipher::{DataKey, TRAILER_BYTES, WRAPPED_BYTES};
pub use command::CommandKeys;
pub use error::EncryptionError;
pub use id::{KeyId, KeyUsage};
pub use key::MasterKey;
pub use keyring::Keyring;
pub use provider::{EnvKeys, FileKeys, KeyProvider};
