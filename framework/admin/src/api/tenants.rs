//! Tenants.

use duractor::tenant::Tenant;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::entities::ShardProblem;

/// The tenants that have entities.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Tenants {
    /// The tenants: the default tenant, and then the others by name.
    pub tenants: Vec<TenantSummary>,
    /// The shards that did not reply, and are not counted.
    pub unreachable: Vec<ShardProblem>,
}

/// A tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TenantSummary {
    /// The name, which is `default` for the default tenant.
    #[schema(value_type = String)]
    pub tenant: Tenant,
    /// The number of its entities, including deleted ones.
    pub entities: u64,
}

/// The result of a request to erase a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TenantErased {
    /// The number of entities that were erased.
    pub erased: u64,
    /// Whether the tenant has no entities left. Repeat the request until this is true.
    pub finished: bool,
    /// A time by which the erasures were committed.
    pub committed_ms: u64,
}

/// Whether erased data has left the nodes' files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TenantPurge {
    /// Whether every erasure that was committed by the given time is purged from every node.
    /// Earlier backups may still have the data.
    pub purged: bool,
}
