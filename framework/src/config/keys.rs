//! The configuration keys, with their descriptions, defaults and allowed values.

pub use super::key::{Allowed, Key};
use super::{kind::Kind, quantity::Unit, sections::ROWS};

/// All configuration keys.
pub const KEYS: &[Key] = &{
    let mut keys = [ROWS[0][0].key; keys_before(ROWS.len())];
    let (mut section, mut at) = (0, 0);
    while section < ROWS.len() {
        let index = at - keys_before(section);
        keys[at] = ROWS[section][index].key;
        at += 1;
        section += (index + 1 == ROWS[section].len()) as usize;
    }
    keys
};

const fn keys_before(section: usize) -> usize {
    if section == 0 { 0 } else { keys_before(section - 1) + ROWS[section - 1].len() }
}

impl Key {
    /// Returns the key with the given name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Key> {
        KEYS.iter().find(|key| key.name == name)
    }

    /// Returns the name of the environment variable that sets this key.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("DURACTOR_{}", self.name.replace('.', "_").to_uppercase())
    }

    /// Returns the name of the flag that sets this key, without the leading dashes.
    #[must_use]
    pub fn flag(&self) -> String {
        self.name.replace(['.', '_'], "-")
    }

    /// Returns whether the key's value is never shown.
    #[must_use]
    pub fn is_secret(&self) -> bool {
        self.kind().is_secret()
    }

    /// Returns a description of the allowed values.
    #[must_use]
    pub fn range(&self) -> String {
        let or_empty = if self.default.is_empty() { ", or empty" } else { "" };
        match self.kind() {
            Kind::Number(min, max) if self.name == "node.number" => format!(
                "{min} to {max}, \"hostname\", \"certificate\" or a name such as \"orders-0\""
            ),
            Kind::Number(min, max) => format!("{min} to {max}{}", Unit::of(self.name).suffix()),
            Kind::NodeNumbers => "a list of node numbers".into(),
            Kind::TenantLimits => "a list of TENANT=COMMANDS_PER_SECOND".into(),
            Kind::SitePeers => "a list of SITE=URL".into(),
            Kind::Text | Kind::Password => "any text".into(),
            Kind::Fingerprints => "a list of SHA-256 fingerprints".into(),
            Kind::Token => "printable ASCII characters without spaces, or empty".into(),
            Kind::Url => "an HTTP or HTTPS URL, or empty".into(),
            Kind::Database => "a URL such as postgres://USER@HOST/DATABASE, or empty".into(),
            Kind::Location => "a file://, s3://, gs:// or az:// URL, or empty".into(),
            Kind::Command => "a shell command, or empty".into(),
            Kind::Variable => "the name of an environment variable, or empty".into(),
            Kind::Compression => "auto, lz4 or none".into(),
            Kind::Switch => "true or false".into(),
            Kind::Name => format!("1 to 64 letters, digits, '-', '_' or '.'{or_empty}"),
            Kind::Names => "a list of names of 1 to 64 letters, digits, '-', '_' or '.'".into(),
            Kind::Version => "a version such as 1.4.0 or 2.0.0-rc.1, or empty".into(),
            Kind::Path => format!("a path{or_empty}"),
            Kind::Address => format!("HOST:PORT{or_empty}"),
            Kind::Addresses => "a list of HOST:PORT".into(),
            Kind::DnsName => {
                "HOST:PORT, an SRV name such as _raft._tcp.example.org, or empty".into()
            }
        }
    }

    pub(super) fn kind(&self) -> Kind {
        let row = ROWS.iter().copied().flatten().find(|row| row.key.name == self.name);
        row.map_or(Kind::Text, |row| row.kind)
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.allowed, Allowed::Names | Allowed::Addresses)
    }

    /// Returns the section, and the name within it.
    pub(super) fn split(&self) -> (&'static str, &'static str) {
        self.name.split_once('.').unwrap_or(("", self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_unique_and_described() {
        for key in KEYS {
            assert!(key.help.starts_with(char::is_uppercase), "{}", key.name);
            assert!(!key.help.ends_with(['.', ' ']), "{}", key.name);
        }
        let mut names: Vec<_> = KEYS.iter().map(Key::flag).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), KEYS.len(), "names are unique");
    }
}
