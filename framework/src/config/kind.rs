//! The units and formats of keys, which the exhaustive `Allowed` enum cannot express.

use super::quantity::Unit;

/// How a key's value is interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// As its `Allowed` variant says.
    Plain,
    Quantity(Unit),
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
    /// Returns the kind of a key. The name of a number ends with its unit.
    pub(super) fn of(name: &str, is_number: bool) -> Self {
        const UNITS: [(&str, Unit); 5] = [
            ("_ms", Unit::Milliseconds),
            ("_bytes", Unit::Bytes),
            ("bytes_per_s", Unit::BytesPerSecond),
            ("_per_s", Unit::PerSecond),
            ("_percent", Unit::Percent),
        ];
        match name {
            "deny.nodes" => Self::NodeNumbers,
            "deny.certificates" => Self::Fingerprints,
            "admin.token" | "site.token" | "admin.webhook_token" => Self::Token,
            "encryption.key_command" => Self::Command,
            "encryption.key_env" => Self::Variable,
            "log.compression" => Self::Compression,
            "admin.webhook_url" => Self::Url,
            "tenants.overrides" => Self::TenantLimits,
            "journal.url" => Self::Database,
            "backup.url" | "site.backup_url" | "tier.url" | "witness.url" => Self::Location,
            "site.peers" => Self::SitePeers,
            "site.address" | "kafka.username" | "nats.username" | "nats.domain" => Self::Text,
            "kafka.password" | "nats.password" | "nats.url" => Self::Password,
            _ if is_number => {
                let unit = UNITS.iter().find(|(suffix, _)| name.ends_with(suffix));
                Self::Quantity(unit.map_or(Unit::Count, |(_, unit)| *unit))
            }
            _ => Self::Plain,
        }
    }
}
