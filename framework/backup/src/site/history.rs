//! Deciding what another site's history of primaries means for this site. This code is pure.

use duractor::{
    Timestamp,
    site::{
        SiteRole,
        internal::{PrimaryTerm, SiteRecord},
    },
    storage::Position,
};
use serde::{Deserialize, Serialize};

/// A consistent cut of a primary. It is stored and exchanged, so its fields must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cut {
    /// The lineage of that primary.
    pub(super) lineage: u64,
    pub(super) positions: Vec<Position>,
    /// A time at which the cut had every acknowledged write, by this site's clock.
    pub(super) time: Timestamp,
}

impl Cut {
    /// Returns whether this cut has every write of another in the same history.
    pub(super) fn includes(&self, other: &Self) -> bool {
        self.lineage > other.lineage
            || self.lineage == other.lineage && reaches(&self.positions, &other.positions)
    }
}

fn reaches(positions: &[Position], other: &[Position]) -> bool {
    positions.len() >= other.len() && positions.iter().zip(other).all(|(a, b)| a >= b)
}

/// Orders terms.
fn rank(term: &PrimaryTerm) -> (u64, &str) {
    (term.lineage.number, &term.site)
}

/// Returns whether two terms are the same. A term that was read from backups has the id 0.
pub(super) fn is_same(a: &PrimaryTerm, b: &PrimaryTerm) -> bool {
    rank(a) == rank(b) && (a.id == b.id || a.id == 0 || b.id == 0)
}

/// Returns whether two histories have a common past. That of a restored cluster has none.
pub(super) fn is_related(ours: &[PrimaryTerm], theirs: &[PrimaryTerm]) -> bool {
    ours.iter().any(|a| theirs.iter().any(|b| rank(a) == rank(b)))
}

/// Returns whether `theirs` replaces `ours`.
pub(super) fn is_newer(ours: &[PrimaryTerm], theirs: &[PrimaryTerm]) -> bool {
    theirs.last().map(rank) > ours.last().map(rank) && is_related(ours, theirs)
}

/// Returns a site's record after it has learned of a [newer](is_newer) history. `received` is a
/// standby's last complete cut.
pub(super) fn adopt(
    ours: &SiteRecord,
    received: Option<&Cut>,
    theirs: &[PrimaryTerm],
) -> SiteRecord {
    let mut next = SiteRecord { history: theirs.to_vec(), ..ours.clone() };
    let (Some(known), Some(newest)) = (ours.history.last(), theirs.last()) else { return next };
    let after = |term| Some(&theirs[theirs.iter().position(|it| is_same(it, term))? + 1..]);
    match ours.role {
        SiteRole::Standby => {
            let is_planned =
                after(known).is_some_and(|it| it.iter().all(|it| it.forced_at.is_none()));
            let is_included = |cut: &Cut| {
                let term = ours.history.iter().find(|it| it.lineage.number == cut.lineage);
                term.and_then(after).and_then(<[_]>::first).is_some_and(|successor| {
                    successor.forced_at.as_ref().is_none_or(|at| reaches(at, &cut.positions))
                })
            };
            if is_planned && newest.id == ours.id {
                (next.role, next.lineage) = (SiteRole::Primary, Some(newest.lineage));
            } else if is_planned {
                // The source becomes or stays a standby, and passes the changes on.
            } else if received.map_or(ours.source == newest.site, is_included) {
                next.source.clone_from(&newest.site);
            } else {
                next.role = SiteRole::Fenced;
            }
        }
        SiteRole::Primary | SiteRole::Paused if !planted!(NoFencing) => {
            let forced_at = after(known).and_then(|later| later.first()?.forced_at.clone());
            next.diverged_after = Some(forced_at.unwrap_or_else(|| known.start.clone()));
            next.role = SiteRole::Fenced;
        }
        _ => {}
    }
    next
}
