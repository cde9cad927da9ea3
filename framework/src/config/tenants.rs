//! Settings of tenants.

use std::{fmt, str::FromStr};

use duractor_journal::Tenant;
use serde::{Deserialize, Serialize};

use super::declare::section;

/// The highest rate limit.
const MAX_RATE: u32 = 100_000_000;

section! {
    /// The rate limits of [tenants](crate::tenant::Tenant).
    ///
    /// Each node applies them to the commands of its own callers and of the clients that send to
    /// it. Deliveries, reminders, timers, side effects and singletons are never limited.
    #[non_exhaustive]
    #[serde(default)]
    TenantsSection = "tenants" {
        /// Commands per second that this node admits for each named tenant; 0 for no limit. It does
        /// not apply to a tenant that has an override.
        commands_per_s: u32 = 0 => Number(0, MAX_RATE as u64),
        /// How much of its rate a tenant can save up and use at once.
        burst_ms: u64 = 1000 => Number(1, 3_600_000),
        /// Rate limits of individual tenants, such as acme=500. Only an override limits the default
        /// tenant. If a tenant has several, the last one applies.
        overrides: Vec<TenantLimit> => TenantLimits,
    }
}

impl TenantsSection {
    /// Creates settings that limit each named tenant to this rate.
    #[must_use]
    pub fn per_second(commands_per_s: u32) -> Self {
        Self { commands_per_s, ..Self::default() }
    }

    /// Gives a tenant a limit of its own, or none if `commands_per_s` is 0.
    #[must_use]
    pub fn with_override(mut self, tenant: Tenant, commands_per_s: u32) -> Self {
        self.overrides.push(TenantLimit { tenant, commands_per_s });
        self
    }
}

/// The rate limit of one tenant, written as `acme=500`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub struct TenantLimit {
    /// The tenant.
    pub tenant: Tenant,
    /// Its commands per second, or 0 for no limit.
    pub commands_per_s: u32,
}

impl FromStr for TenantLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, rate) = text.split_once('=').ok_or("the rate is missing, as in acme=500")?;
        let tenant = name.trim().parse::<Tenant>().map_err(|error| error.to_string())?;
        let rate = rate.trim().trim_end_matches("/s").parse().ok().filter(|it| *it <= MAX_RATE);
        let invalid = || format!("the rate must be a whole number from 0 to {MAX_RATE}");
        Ok(Self { tenant, commands_per_s: rate.ok_or_else(invalid)? })
    }
}

impl fmt::Display for TenantLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.tenant, self.commands_per_s)
    }
}

impl TryFrom<String> for TenantLimit {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<TenantLimit> for String {
    fn from(limit: TenantLimit) -> Self {
        limit.to_string()
    }
}
