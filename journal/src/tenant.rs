//! Tenants: namespaces for entity keys.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::id::{DEFAULT_TENANT, EntityId, InvalidId, check_tenant, split_stored_key};

/// A namespace for entity keys. Entities of different tenants are unrelated, even if they have the
/// same kind and key. Cheap to clone.
///
/// A name has 1 to 64 ASCII letters, digits, `-`, `_` or `.`, starts with a letter or a digit, and
/// is case-sensitive. A tenant needs no registration.
///
/// [`DEFAULT`](Self::DEFAULT) is written as `default`. Parsing and deserializing accept that name,
/// but [`new`](Self::new) does not, so use `new` for names that your customers choose.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Tenant(Option<Arc<str>>);

/// The error for text that is not the name of a [`Tenant`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTenant {
    /// The name is empty, is too long or contains an invalid character.
    #[error(
        "{0}; a tenant's name has 1 to 64 letters, digits, '-', '_' or '.', and starts with a \
         letter or a digit"
    )]
    Malformed(InvalidId),
    /// The name is `default`.
    #[error("the name \"default\" is reserved for the default tenant")]
    Reserved,
}

impl Tenant {
    /// The tenant of all entities that are addressed without one.
    pub const DEFAULT: Self = Self(None);

    /// Returns the tenant with this name, which is never the default tenant.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidTenant`] if the name is malformed or is `default`.
    pub fn new(name: &str) -> Result<Self, InvalidTenant> {
        check_tenant(name).map_err(InvalidTenant::Malformed)?;
        if name == DEFAULT_TENANT {
            return Err(InvalidTenant::Reserved);
        }
        Ok(Self(Some(name.into())))
    }

    /// Returns the tenant of an entity.
    #[must_use]
    pub fn of(entity: &EntityId) -> Self {
        Self(entity.tenant().map(Arc::from))
    }

    /// Splits the result of [`EntityId::key`] into the tenant and the key within it. Text that
    /// names no valid tenant is a key of the default tenant.
    #[must_use]
    pub fn split_key(stored: &str) -> (Self, &str) {
        let named = split_stored_key(stored);
        let named = named.and_then(|(name, key)| Some((Self::new(name).ok()?, key)));
        named.unwrap_or((Self::DEFAULT, stored))
    }

    /// Returns the name, which is `default` for the default tenant.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or(DEFAULT_TENANT)
    }

    /// Returns whether this is the default tenant.
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the id of this tenant's entity with a kind and a key.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidId`] like [`EntityId::in_tenant`].
    pub fn entity_id(&self, kind: &str, key: &str) -> Result<EntityId, InvalidId> {
        match &self.0 {
            Some(name) => EntityId::in_tenant(name, kind, key),
            None => EntityId::new(kind, key),
        }
    }

    /// Returns whether an entity belongs to this tenant.
    #[must_use]
    pub fn owns(&self, entity: &EntityId) -> bool {
        self.0.as_deref() == entity.tenant()
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tenant").field(&self.as_str()).finish()
    }
}

impl FromStr for Tenant {
    type Err = InvalidTenant;

    fn from_str(name: &str) -> Result<Self, InvalidTenant> {
        if name == DEFAULT_TENANT { Ok(Self::DEFAULT) } else { Self::new(name) }
    }
}

impl TryFrom<String> for Tenant {
    type Error = InvalidTenant;

    fn try_from(name: String) -> Result<Self, InvalidTenant> {
        name.parse()
    }
}

impl From<Tenant> for String {
    fn from(tenant: Tenant) -> Self {
        tenant.as_str().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_validated() {
        for name in ["", "a b", "a/b", "..", "-a", "a\u{1f}b", "é", &"x".repeat(65)] {
            assert!(matches!(Tenant::new(name), Err(InvalidTenant::Malformed(_))), "{name:?}");
            assert!(EntityId::in_tenant(name, "k", "1").is_err(), "{name:?}");
        }
        assert_eq!(Tenant::new("default"), Err(InvalidTenant::Reserved));
        for name in ["default", "Acme-2_b.example", &"7".repeat(64)] {
            let tenant: Tenant = name.parse().unwrap();
            assert_eq!((tenant.as_str(), tenant.is_default()), (name, name == "default"));
        }
    }

    #[test]
    fn no_key_names_another_tenant() {
        let acme = Tenant::new("acme").unwrap();
        for tenant in [&acme, &Tenant::DEFAULT] {
            assert!(tenant.entity_id("k", "other\u{1f}1").is_err());
        }
        for stored in ["default\u{1f}1", "\u{1f}1", "a\u{1f}", "a\u{1f}b\u{1f}c"] {
            assert!(EntityId::from_stored("k", stored).is_err(), "{stored:?}");
        }
        assert!(acme.entity_id("k", &"x".repeat(250)).is_ok());
        assert!(acme.entity_id("k", &"x".repeat(251)).is_err());
    }

    #[test]
    fn text_of_an_id_is_printable_and_unambiguous() {
        let acme = Tenant::new("acme").unwrap();
        for (tenant, kind, key, text) in [
            (&acme, "order", "a/b", "/acme/order/a/b"),
            (&Tenant::DEFAULT, "acme", "order/a/b", "acme/order/a/b"),
            (&Tenant::DEFAULT, "order", "/acme", "order//acme"),
        ] {
            let id = tenant.entity_id(kind, key).unwrap();
            assert_eq!((id.to_string(), text.parse()), (text.to_owned(), Ok(id.clone())));
            assert_eq!(Tenant::split_key(id.key()), (Tenant::of(&id), id.local_key()));
            assert!(tenant.owns(&id) && id.local_key() == key);
        }
    }

    /// These bytes are on users' disks, and determine the entity's shard.
    #[test]
    fn stored_form_is_stable() {
        let id = EntityId::in_tenant("acme", "order", "17").unwrap();
        assert_eq!(id.key(), "acme\u{1f}17");
        let bytes = postcard::to_allocvec(&id).unwrap();
        assert_eq!(bytes, b"\x05order\x07acme\x1f17");
        assert_eq!(postcard::from_bytes(&bytes), Ok(id));
    }
}
