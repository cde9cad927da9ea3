//! The record of which kinds are multi-site. Sites copy the two sorts of kinds in different ways, so
//! they would diverge if a kind changed.
//!
//! A multi-site kind has a shape for [`Subject::Kind`].

use duractor_journal::{EventRecord, Journal, JournalError, ReplayRange};
use futures_util::{StreamExt, TryStreamExt};
use serde::Deserialize;

use super::usage;
use crate::{
    codec::{
        Shape,
        catalog::{Catalog, Declared, Role, Subject},
        declare::declared,
    },
    entity::{multi_site::stamp::MULTI_SITE_TAG, system_state::is_reserved},
    runtime::error::NodeError,
};

/// The number of a kind's entities, and of each one's events, that show how it was written.
const SAMPLE: usize = 64;

/// This type's name is stored.
#[derive(Deserialize)]
struct MultiSite;

/// Returns the shape that marks a kind as multi-site.
pub(super) fn mark(kind: &str) -> Declared {
    declared(kind, Subject::Kind, Shape::of::<MultiSite>(), Role::Payload)
}

pub(super) fn is_marked(catalog: &Catalog, kind: &str) -> bool {
    let mark = mark(kind);
    catalog.history(&mark.key).iter().any(|entry| entry.shape == mark.shape)
}

/// Checks the setting of each kind against the catalog, and against the data of a kind that the
/// catalog has no mark for.
pub(super) async fn check(
    journal: &dyn Journal,
    catalog: &Catalog,
    kinds: &[(&'static str, bool)],
) -> Result<(), NodeError> {
    for &(kind, is_multi_site) in kinds {
        let is_changed = match (is_marked(catalog, kind), is_multi_site) {
            (false, true) => has_plain_events(journal, kind).await?,
            (was_multi_site, _) => was_multi_site && !is_multi_site,
        };
        if is_changed {
            return Err(NodeError::MultiSiteChanged { kind, was_multi_site: !is_multi_site });
        }
    }
    Ok(())
}

async fn has_plain_events(journal: &dyn Journal, kind: &str) -> Result<bool, JournalError> {
    let is_plain = |EventRecord { event, .. }: &EventRecord| {
        !is_reserved(&event.name) && event.tags.iter().all(|tag| tag != MULTI_SITE_TAG)
    };
    let mut left = SAMPLE;
    let mut pages = usage::pages(journal).boxed();
    while left > 0
        && let Some(mut page) = pages.try_next().await?
    {
        page.retain(|entity| entity.kind() == kind);
        page.truncate(left);
        left -= page.len();
        for entity in page {
            let oldest = ReplayRange { max: SAMPLE as _, ..ReplayRange::ALL };
            if journal.replay(&entity, oldest).try_concat().await?.iter().any(is_plain) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
