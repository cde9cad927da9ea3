//! Sites: clusters that replicate one application's data to each other.
//!
//! One site is the primary, and the others are standbys. The `duractor-backup` crate runs the
//! replication. Entities whose kind is [`multi_site`](crate::EntitySettings::multi_site) accept
//! commands at every site; [`Counter`], [`OrSet`] and [`Register`] help their states to converge.

mod changes;
mod merge;
mod runtime;
pub(crate) mod stale_read;

pub(crate) use self::runtime::{AskSite, inbound};
pub use crate::{
    cluster::model::site::SiteRole,
    entity::multi_site::{
        crdt::{Counter, OrSet, Register},
        stamp::{EventOrigin, VersionVector},
    },
};

/// The node's side of the replication, for `duractor-backup` and the test kit. Not public API.
#[doc(hidden)]
pub mod internal {
    pub use super::{
        changes::{Deletion, ShardChanges, SystemChanges},
        runtime::SiteRuntime,
    };
    pub use crate::{
        cluster::model::site::{PrimaryTerm, SiteLineage, SiteRecord},
        entity::multi_site::stamp::{Clock, MULTI_SITE_TAG, Replica, Stamp},
        runtime::{site_role::SiteStream, site_watch::SiteHooks},
    };
}
