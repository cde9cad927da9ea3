//! Deciding between sites whose histories are unrelated, because one was restored or started empty.
//! This code is pure.

use std::{cmp::Ordering, collections::BTreeMap};

use duractor::site::{SiteRole, internal::PrimaryTerm};

use super::{
    error::{Result, rejected},
    history,
    wire::Hello,
};

/// Returns the lineage that the last promotion or switchover in a history began, or 0.
pub(super) fn last_promotion(history: &[PrimaryTerm]) -> u64 {
    history.last().filter(|term| !term.start.is_empty()).map_or(0, |term| term.lineage.number)
}

impl Hello {
    pub(super) fn is_primary(&self) -> bool {
        matches!(self.role, SiteRole::Primary | SiteRole::Paused)
    }

    fn promotion(&self) -> u64 {
        last_promotion(&self.history).max(self.promoted.0.unwrap_or(0))
    }

    /// Returns whether this primary must yield to what another site reports. Of two primaries,
    /// exactly one does: the later promotion wins, and otherwise the history that began first.
    pub(super) fn yields_to(&self, theirs: &Self) -> bool {
        let (Some(ours), Some(newest)) = (self.history.last(), theirs.history.last()) else {
            return false;
        };
        // A restored primary replaces the one that its standbys still name.
        if !self.is_primary() || newest.site == ours.site {
            return false;
        }
        let began = |it: &Self| it.history.first().map(|term| term.lineage.at);
        match theirs.promotion().cmp(&self.promotion()) {
            Ordering::Equal => {
                theirs.is_primary() && (began(theirs), &newest.site) < (began(self), &ours.site)
            }
            order => order.is_gt(),
        }
    }
}

/// Returns the site that a cluster without a role and without `site.follow` must follow, or `None`
/// if it may become a primary with the history `first`.
pub(super) fn choose_source<'a>(
    first: &[PrimaryTerm],
    is_empty: bool,
    heard: &'a BTreeMap<String, Hello>,
) -> Result<Option<(&'a String, &'a Hello)>> {
    // A history that was read from backups has the id 0, and may be this cluster's own.
    let has_data = |it: &Hello| it.history.iter().any(|term| term.id != 0);
    match heard.iter().find(|(_, it)| it.is_primary()) {
        Some(primary) if is_empty => Ok(Some(primary)),
        Some((site, it)) if !history::is_related(first, &it.history) => Err(rejected(format!(
            "the site {site} is already a primary, with other data; start one of the two with \
             empty data and site.follow"
        ))),
        _ => match heard.iter().find(|(_, it)| is_empty && has_data(it)) {
            Some((site, _)) => Err(rejected(format!(
                "this cluster is empty, but the site {site} has data; run `duractor site promote` \
                 on a standby, set site.follow, or restore this site from a backup"
            ))),
            None => Ok(None),
        },
    }
}
