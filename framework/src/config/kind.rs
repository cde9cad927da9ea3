//! The formats of keys, which are more than the exhaustive [`Allowed`] can express.

use super::key::Allowed;

/// How a key's value is interpreted. The first variants are those of [`Allowed`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Number(u64, u64),
    Switch,
    Name,
    Path,
    Address,
    Addresses,
    DnsName,
    Names,
    Version,
    /// A list of node numbers.
    NodeNumbers,
    /// A list of SHA-256 fingerprints.
    Fingerprints,
    /// A secret bearer token.
    Token,
    /// A secret HTTP or HTTPS URL.
    Url,
    /// The secret URL of a database.
    Database,
    /// A shell command, which may contain secrets.
    Command,
    /// The name of an environment variable.
    Variable,
    /// The compression of sealed files.
    Compression,
    /// The URL of a backup location.
    Location,
    /// A list of tenants with their rate limits.
    TenantLimits,
    /// A list of sites with their URLs.
    SitePeers,
    /// Any text.
    Text,
    /// Any secret text.
    Password,
}

impl Kind {
    /// Returns the general form of the values.
    pub(super) const fn allowed(self) -> Allowed {
        use Kind::*;
        match self {
            Number(min, max) => Allowed::Number(min, max),
            Switch => Allowed::Switch,
            Name | Variable | Compression => Allowed::Name,
            Path | Token | Url | Database | Command | Location | Text | Password => Allowed::Path,
            Address => Allowed::Address,
            Addresses => Allowed::Addresses,
            DnsName => Allowed::DnsName,
            Names | NodeNumbers | Fingerprints | TenantLimits | SitePeers => Allowed::Names,
            Version => Allowed::Version,
        }
    }

    pub(super) fn is_secret(self) -> bool {
        matches!(self, Self::Token | Self::Url | Self::Database | Self::Command | Self::Password)
    }
}
