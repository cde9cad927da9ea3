//! The public description of a configuration key.

/// The general form of a key's values. [`Key::range`] describes them exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Allowed {
    /// An integer between the two bounds, inclusive.
    Number(u64, u64),
    /// `true` or `false`.
    Switch,
    /// 1 to 64 letters, digits, `-`, `_` or `.`.
    Name,
    /// A file or directory path. May be empty only if the default is empty.
    Path,
    /// `HOST:PORT`. May be empty only if the default is empty.
    Address,
    /// A list of `HOST:PORT`, comma-separated in variables and flags.
    Addresses,
    /// A `HOST:PORT` to resolve, the name of an SRV record (`_service._tcp.domain`), or empty.
    DnsName,
    /// A list of names, comma-separated in variables and flags.
    Names,
    /// A version such as `1.4.0`, or empty.
    Version,
}

/// The definition of a configuration key.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The name, in the form `section.key`.
    pub name: &'static str,
    /// The default value, as text.
    pub default: &'static str,
    /// The allowed values.
    pub allowed: Allowed,
    /// The help text.
    pub help: &'static str,
}
