//! Tiered history.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to remove the tiered objects that nobody owns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CleanTierRequest {
    /// Why the objects are removed.
    pub reason: String,
    /// Whether to only list them.
    pub dry_run: bool,
}

/// What no member and no running node owns in the location of tiered history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct UnownedTier {
    /// The location's URL.
    pub location: String,
    /// The directories of logs, with the number of objects in each.
    pub logs: BTreeMap<String, usize>,
    /// The claims that stopped copies of the members' data directories have on their objects.
    pub claims: Vec<String>,
}
