//! Deciding between sites whose histories are unrelated, because one was restored or started empty.
//! This code is pure.

use std::{cmp::Ordering, collections::BTreeMap};

use duractor::{
    Timestamp,
    site::{SiteRole, internal::PrimaryTerm},
};

use super::{
    error::{Result, rejected},
    history,
    wire::{Age, Hello},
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
        last_promotion(&self.history).max(self.standing.0.as_ref().map_or(0, |it| it.0))
    }

    fn age(&self) -> Option<Age> {
        self.standing.0.as_ref()?.1.0
    }

    /// Returns whether this primary must yield to what another site reports. Of two primaries,
    /// at most one does. The later promotion wins, then a site with data over an empty one, then
    /// the older cluster, and then the history that began first.
    pub(super) fn yields_to(&self, theirs: &Self) -> bool {
        let (Some(ours), Some(newest)) = (self.history.last(), theirs.history.last()) else {
            return false;
        };
        // A restored primary replaces the one that its standbys still name.
        if !self.is_primary() || newest.site == ours.site {
            return false;
        }
        let began = |it: &Self| it.history.first().map(|term| term.lineage.at);
        // What is unknown counts against yielding.
        let (own_age, their_age) =
            self.age().zip(theirs.age()).map_or_else(Default::default, |(own, other)| {
                let best = (own.has_data == Some(false), own.created.unwrap_or_default());
                let worst =
                    (other.has_data != Some(true), other.created.unwrap_or(Timestamp(u64::MAX)));
                (best, worst)
            });
        match theirs.promotion().cmp(&self.promotion()) {
            Ordering::Equal => {
                theirs.is_primary()
                    && (their_age, began(theirs), &newest.site) < (own_age, began(self), &ours.site)
            }
            order => order.is_gt(),
        }
    }
}

/// Returns the primaries that are unrelated to the history `first`, each with whether another site
/// shares its history.
pub(super) fn unrelated_primaries(
    first: &[PrimaryTerm],
    heard: &BTreeMap<String, Hello>,
) -> Vec<(String, bool)> {
    let is_rival = |it: &Hello| it.is_primary() && !history::is_related(first, &it.history);
    let is_shared = |primary: &Hello| {
        heard.values().filter(|it| history::is_related(&it.history, &primary.history)).count() > 1
    };
    let rivals = heard.iter().filter(|(_, it)| is_rival(it));
    rivals.map(|(site, it)| (site.clone(), is_shared(it))).collect()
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
            "the site {site} is already a primary, with other data; correct its entry in \
             site.peers, or start one of the two with empty data and site.follow"
        ))),
        _ => match heard.iter().find(|(_, it)| is_empty && has_data(it)) {
            Some((site, _)) => Err(rejected(format!(
                "this cluster is empty, but the site {site} has data; check that this site's \
                 volumes are mounted, or set site.follow. If the primary's data is lost, run \
                 `duractor site promote` on a standby, or restore this site from a backup"
            ))),
            None => Ok(None),
        },
    }
}
