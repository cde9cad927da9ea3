//! The keys of a cache.
//!
//! The name and the tenant are percent-encoded, so they contain no separator and no wildcard. The
//! entity's key comes last, and so needs no encoding.

use duractor::{EntityId, storage::ShardId};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Builds the keys of one cache.
#[derive(Debug, Clone)]
pub(super) struct Keys {
    name: String,
}

impl Keys {
    pub(super) fn new(name: &str) -> Self {
        Self { name: encode(name) }
    }

    /// Returns the key of the active version's number.
    pub(super) fn active(&self) -> String {
        format!("{}:active", self.name)
    }

    /// Returns the key of the hash with a shard's `token`, `claim` and `position`.
    pub(super) fn position(&self, version: u32, shard: ShardId) -> String {
        format!("{}:position:v{version}:{}", self.name, shard.0)
    }

    /// Returns the key of the hash with an entity's `state`, `seq` and `shard`.
    pub(super) fn entry(&self, version: u32, entity: &EntityId) -> String {
        let (before, after) = self.around_version(entity.tenant(), entity.local_key());
        format!("{before}{version}{after}")
    }

    /// Returns the parts of an entry's key before and after the version's number.
    pub(super) fn around_version(&self, tenant: Option<&str>, key: &str) -> (String, String) {
        (format!("{}:v", self.name), format!(":{}:{key}", encode(tenant.unwrap_or_default())))
    }

    /// Returns the pattern that matches the entries of a version.
    pub(super) fn entries(&self, version: u32) -> String {
        format!("{}:v{version}:*", self.name)
    }

    /// Returns the pattern that matches the positions of a version.
    pub(super) fn positions(&self, version: u32) -> String {
        format!("{}:position:v{version}:*", self.name)
    }
}

fn encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_the_documented_layout() {
        let keys = Keys::new("c:*");
        assert_eq!(keys.active(), "c%3A%2A:active");
        assert_eq!(keys.position(2, ShardId(7)), "c%3A%2A:position:v2:7");
        assert_eq!(keys.entries(2), "c%3A%2A:v2:*");
        let plain = EntityId::new("k", "acme:a").unwrap();
        assert_eq!(keys.entry(2, &plain), "c%3A%2A:v2::acme:a");
        let named = EntityId::in_tenant("acme", "k", "a").unwrap();
        assert_eq!(keys.entry(2, &named), "c%3A%2A:v2:acme:a");
        assert_eq!(keys.around_version(Some("a:b"), "c").1, ":a%3Ab:c");
    }
}
