//! The busiest, slowest and most failing entities, commands, kinds and tenants.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{common::Problem, entities::EntityName};

/// Estimates from a sample of the commands of the last 10 to 20 seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Top {
    /// The rate of all commands to the application's entities.
    pub commands_per_s: f64,
    /// The busiest, slowest and most failing of each type of subject, busiest first.
    pub rows: Vec<TopRow>,
    /// The nodes whose commands are missing.
    pub unreachable: Vec<Problem>,
}

/// The commands that belong to one subject.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TopRow {
    /// What the commands have in common.
    pub subject: Subject,
    /// The rate of the commands, including those that failed.
    pub per_s: f64,
    /// The rate of the commands that failed. A reply that is the application's own error is no
    /// failure.
    pub failed_per_s: f64,
    /// The reason for one of the failures, such as `busy` or `timeout`.
    pub failure: Option<String>,
    /// The mean time from a command's arrival on its entity's node to its reply.
    pub mean_us: u64,
    /// The longest such time.
    pub max_us: u64,
}

/// A group of commands.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Subject {
    /// The commands to one entity.
    Entity(EntityName),
    /// The commands of one type.
    Command {
        /// The kind of the entities.
        kind: String,
        /// The command's name.
        name: String,
    },
    /// The commands to the entities of one kind.
    Kind(String),
    /// The commands to the entities of one tenant.
    Tenant(String),
}
