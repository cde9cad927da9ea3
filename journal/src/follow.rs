//! Filtered reads of a shard's records in commit order. See [`Journal::follow`].
//!
//! [`Journal::follow`]: crate::Journal::follow

use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};

use crate::{
    error::JournalError,
    id::{EntityId, Position, Timestamp},
    record::EventRecord,
    tenant::Tenant,
};

/// The conditions that a record must meet. The default matches every record.
///
/// [`LogJournal`](crate::LogJournal) has an index for all of them except `key_prefix` and
/// [`TenantFilter::Default`], for which it reads the records that meet the other conditions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Filter {
    /// The entity has one of these kinds, unless the list is empty.
    pub kinds: Vec<String>,
    /// The event has one of these tags, unless the list is empty.
    pub tags: Vec<String>,
    /// The record belongs to this entity.
    pub entity: Option<EntityId>,
    /// The entity's [key within its tenant](EntityId::local_key) is this text.
    pub key: Option<String>,
    /// The entity's [key within its tenant](EntityId::local_key) starts with this text.
    pub key_prefix: String,
    /// The entity's tenant.
    pub tenant: TenantFilter,
    /// The timestamp is at or after this time.
    pub since: Option<Timestamp>,
    /// The timestamp is before this time.
    pub until: Option<Timestamp>,
    /// Events with one of these names match regardless of all other conditions.
    pub always: Vec<String>,
}

/// The tenants whose records a [`Filter`] matches.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TenantFilter {
    /// Every tenant.
    #[default]
    All,
    /// The default tenant, to which keys without a tenant belong.
    Default,
    /// The tenant with this name.
    Named(String),
}

impl TenantFilter {
    /// Returns the only tenant that matches, if there is one.
    #[must_use]
    pub fn only(&self) -> Option<Tenant> {
        match self {
            Self::All => None,
            Self::Default => Some(Tenant::DEFAULT),
            Self::Named(name) => Tenant::new(name).ok(),
        }
    }
}

impl From<&Tenant> for TenantFilter {
    fn from(tenant: &Tenant) -> Self {
        if tenant.is_default() { Self::Default } else { Self::Named(tenant.to_string()) }
    }
}

impl Filter {
    /// Returns whether a record matches.
    #[must_use]
    pub fn matches(&self, record: &EventRecord) -> bool {
        let event = &record.event;
        let has_tag = || self.tags.is_empty() || event.tags.iter().any(|it| self.tags.contains(it));
        self.always.iter().any(|name| **name == *event.name)
            || (self.matches_entity(&record.entity)
                && self.matches_time(record.timestamp)
                && has_tag())
    }

    /// Returns whether an entity meets the conditions on its kind, key and tenant.
    #[must_use]
    pub fn matches_entity(&self, entity: &EntityId) -> bool {
        let in_tenant = match &self.tenant {
            TenantFilter::All => true,
            TenantFilter::Default => entity.tenant().is_none(),
            TenantFilter::Named(name) => entity.tenant() == Some(name),
        };
        in_tenant
            && (self.kinds.is_empty() || self.kinds.iter().any(|kind| kind == entity.kind()))
            && self.entity.as_ref().is_none_or(|only| only == entity)
            && self.key.as_ref().is_none_or(|key| key == entity.local_key())
            && (self.key_prefix.is_empty() || entity.local_key().starts_with(&self.key_prefix))
    }

    /// Returns whether a timestamp is within the time range.
    #[must_use]
    pub fn matches_time(&self, time: Timestamp) -> bool {
        self.since.is_none_or(|since| time >= since) && self.until.is_none_or(|until| time < until)
    }
}

/// The matching records in one range of a shard's commit order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The matches after the previous page. May be empty.
    pub records: Vec<EventRecord>,
    /// The end of the range, inclusive. It is greater than that of the previous page, and every
    /// record that is committed later has a greater position.
    pub through: Position,
}

impl Page {
    /// Returns the page for a chunk of consecutive records.
    pub(crate) fn of(mut records: Vec<EventRecord>, filter: &Filter) -> Self {
        let through = records.last().map_or(Position::ZERO, |last| last.position);
        records.retain(|record| filter.matches(record));
        Self { records, through }
    }
}

/// A stream of pages of bounded size. An error ends the stream.
pub type Pages = BoxStream<'static, Result<Page, JournalError>>;

/// The matching records that a reader has yet to read. See
/// [`Indexes::backlog`](crate::Indexes::backlog).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// Their number. It is exact unless many records must be examined. It may then include records
    /// that are deleted or erased, or that fail a condition, but it is never too low.
    pub events: u64,
    /// The timestamp of the first one, or of an earlier record if many precede it that do not match.
    pub oldest: Option<Timestamp>,
}
