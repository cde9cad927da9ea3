//! The tenant that a request is about.

use axum::{extract::Query, http::Uri};
use duractor::{EntityId, inspect::Cursor, tenant::Tenant};

use crate::{
    api::{
        ErrorCode::{Forbidden, InvalidRequest},
        User,
    },
    error::ApiError,
};

/// The name of the query parameter.
pub(crate) const PARAMETER: &str = "tenant";
/// The prefix of the framework's own kinds, whose entities name those of all tenants.
const INTERNAL: &str = "duractor.";

/// The tenant of a request to a [tenant-aware](crate::registry::Registry::add_for_tenants) route,
/// which gets it as an extension. The route must not reveal or change anything of another tenant.
#[derive(Debug, Clone)]
pub(crate) struct Scope {
    /// The user's own tenant, or else the one in the query, if any.
    pub(crate) tenant: Option<Tenant>,
    /// Whether the user is limited to `tenant`.
    pub(crate) is_limited: bool,
}

impl Scope {
    /// Returns the scope of a user's request.
    pub(crate) fn of(user: &User, uri: &Uri) -> Result<Self, ApiError> {
        let scope = Self { tenant: user.tenant.clone(), is_limited: user.tenant.is_some() };
        let query = Query::<Vec<(String, String)>>::try_from_uri(uri);
        let Query(query) = query.map_err(|error| InvalidRequest.because(error.body_text()))?;
        let mut named = query.iter().filter(|(name, _)| name == PARAMETER);
        match (named.next(), named.next()) {
            (None, _) => Ok(scope),
            (Some((_, name)), None) => Ok(Self { tenant: Some(scope.select(name)?), ..scope }),
            _ => Err(InvalidRequest.because("give the parameter `tenant` only once")),
        }
    }

    /// Returns the tenant with this name, unless the scope is another tenant.
    pub(crate) fn select(&self, name: &str) -> Result<Tenant, ApiError> {
        let named: Tenant = name.parse().map_err(|error| InvalidRequest.because(error))?;
        match &self.tenant {
            Some(own) if *own != named && self.is_limited => {
                Err(Forbidden.because(format!("this user is limited to the tenant {own}")))
            }
            Some(other) if *other != named => {
                Err(InvalidRequest.because(format!("the request names both {named} and {other}")))
            }
            _ => Ok(named),
        }
    }

    /// Returns whether a scan must go on, because the user may not see where it has stopped.
    pub(crate) fn hides(&self, position: &Cursor) -> bool {
        self.is_limited && position.reveals_others(&self.or_default())
    }

    /// Returns the tenant in which keys are looked up.
    pub(crate) fn or_default(&self) -> Tenant {
        self.tenant.clone().unwrap_or_default()
    }

    /// Returns the id of the entity with a kind and a key.
    pub(crate) fn entity(&self, kind: &str, key: &str) -> Result<EntityId, ApiError> {
        if self.is_limited && kind.starts_with(INTERNAL) {
            return Err(Forbidden.because("a tenant's user cannot use Duractor's own kinds"));
        }
        self.or_default().entity_id(kind, key).map_err(|error| InvalidRequest.because(error))
    }
}
