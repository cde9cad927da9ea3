//! The flags that give a command the encryption keys.

use std::path::PathBuf;

use clap::Args;
use duractor::{Env, config::EncryptionSection, encryption::Keyring};

use crate::failure::{Exit, Result};

#[derive(Args)]
#[command(next_help_heading = "Encryption")]
pub(crate) struct KeyArgs {
    /// Read the encryption keys from this file [env: DURACTOR_ENCRYPTION_KEY_FILE]
    #[arg(long, value_name = "FILE", group = "key_source")]
    key_file: Option<PathBuf>,
    /// Read them from the environment variable with this name [env: DURACTOR_ENCRYPTION_KEY_ENV]
    #[arg(long, value_name = "NAME", group = "key_source")]
    key_env: Option<String>,
    /// Read them from the output of this shell command [env: DURACTOR_ENCRYPTION_KEY_COMMAND]
    #[arg(long, value_name = "COMMAND", group = "key_source")]
    key_command: Option<String>,
}

impl KeyArgs {
    /// Loads the keys that the flags name or, without any flag, those that the variables name.
    pub(crate) fn keyring(&self) -> Result<Option<Keyring>> {
        let mut section = EncryptionSection::default();
        section.key_file = self.key_file.clone().unwrap_or_default();
        section.key_env = self.key_env.clone().unwrap_or_default();
        section.key_command = self.key_command.clone().unwrap_or_default().into();
        if !section.is_enabled() {
            let variable = |name| std::env::var(name).unwrap_or_default();
            section.key_file = variable("DURACTOR_ENCRYPTION_KEY_FILE").into();
            section.key_env = variable("DURACTOR_ENCRYPTION_KEY_ENV");
            section.key_command = variable("DURACTOR_ENCRYPTION_KEY_COMMAND").into();
        }
        section.keyring(&Env::production()).map_err(|error| Exit::Failed.because(error))
    }
}
