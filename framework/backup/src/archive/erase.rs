//! Applying erasures to a location without archiving, and checking that they have reached it.

use std::collections::BTreeSet;

use duractor::{erasure::Erasure, site::SiteRole};
use duractor_journal::{EntityId, ShardMap, Timestamp};

use super::{claim::is_silent, context::Context, sweep};
use crate::{
    capture::history::History,
    error::{BackupError, Result},
    format::{
        manifest::{Manifest, Writer},
        names,
    },
    location::{Latest, Location},
    store::Redundant,
};

/// The backups that a caller may change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// None, because they belong to another history.
    Foreign,
    /// None, because this cluster's archiver applies the erasures.
    Archived,
    NewestLineage,
    AllLineages,
}

impl Location {
    /// Erases entities from the backups of every lineage, and destroys their entity keys. This
    /// cannot be undone, and changes no cluster.
    ///
    /// A cluster's erasures reach only its own lineage's backups. Use this for those from before a
    /// restore or a take-over, and for a location that no cluster writes to.
    ///
    /// # Errors
    ///
    /// Fails if the location has no backups or cannot be read or written, or if an archiver wrote
    /// to it meanwhile. The call can then be repeated.
    pub async fn erase(&self, entities: &[EntityId]) -> Result<(), BackupError> {
        let erasures: Vec<_> = entities.iter().map(|entity| Erasure::of(entity, 1)).collect();
        self.erase_everywhere(&erasures).await
    }

    /// Like [`erase`](Self::erase), for every entity that the newest lineage has erased. Use it if
    /// their keys are no longer known, as after the erasure of a tenant. Returns their number.
    ///
    /// # Errors
    ///
    /// The same as for [`erase`](Self::erase).
    pub async fn repeat_erasures(&self) -> Result<usize, BackupError> {
        let newest = self.latest().await?.manifest.ok_or_else(|| self.empty())?;
        let erasures = Vec::from_iter(self.read_erasures(&newest.erasures).await?.erased);
        self.erase_everywhere(&erasures).await?;
        Ok(erasures.iter().filter(|it| !it.is_tenant()).count())
    }

    async fn erase_everywhere(&self, erasures: &[Erasure]) -> Result<()> {
        let mut attempts = 1..5;
        loop {
            let latest = self.latest().await?;
            if latest.manifest.is_none() {
                return Err(self.empty());
            }
            match apply(self, latest, erasures, Scope::AllLineages).await {
                Err(BackupError::Unavailable { .. }) if attempts.next().is_some() => {}
                applied => return applied,
            }
        }
    }
}

/// Checks that erasures have reached this cluster's location. A site that does not archive applies
/// them, if the backups are its own.
pub(super) async fn follow(context: &Context, erasures: &[Erasure]) -> Result<()> {
    let node = &context.node;
    let latest = context.location.latest().await?;
    let history = History::new(node);
    let Some(newest) = &latest.manifest else { return context.expect_empty(&history).await };
    // A site that was rebuilt has lost its receipts, but knows when it was the primary.
    let was_primary = node.site_runtime().record().is_some_and(|(_, record)| {
        let mut earlier = record.history.iter().rev().skip(1);
        earlier.any(|term| term.site == record.name && term.lineage.number == newest.writer.lineage)
    });
    let archives = !matches!(node.site_role(), SiteRole::Standby | SiteRole::Fenced);
    let is_own = history.holds(newest.receipt_or_session()).await?
        || !archives && was_primary && is_silent(&latest.head, newest, context.now());
    let scope = match (is_own, archives) {
        (false, _) => Scope::Foreign,
        (true, true) => Scope::Archived,
        (true, false) => Scope::NewestLineage,
    };
    match apply(&context.location, latest, erasures, scope).await {
        // This may be a test copy, whose operator must not be told to erase production's backups.
        Err(BackupError::NotErased { location, .. }) if archives && !is_own => {
            let reason = "this cluster does not write to it; see `duractor backup status`".into();
            Err(BackupError::NotErased { location, reason })
        }
        applied => applied,
    }
}

/// Returns whether every object in the location was read from the log at `before` or later.
pub(super) async fn has_expired(location: &Location, before: Timestamp) -> Result<bool> {
    let Some(newest) = location.latest().await?.manifest else { return Ok(true) };
    let Some(oldest) = newest.fulls.first() else { return Ok(false) };
    // The sweep removes this manifest after the data that precedes it.
    Ok(newest.was_read_since(before)
        && location.size(&names::manifest(oldest.after)).await?.is_none())
}

async fn apply(
    location: &Location,
    latest: Latest,
    erasures: &[Erasure],
    scope: Scope,
) -> Result<()> {
    let Some(mut last) = latest.manifest else { return Ok(()) };
    if let Some(loss) = latest.loss.filter(|_| last.number != latest.highest) {
        return Err(loss);
    }
    let map = ShardMap::new(last.map_of(last.positions()).initial());
    let here = |erasure: &Erasure| match erasure.is_tenant() {
        true => *erasure,
        false => Erasure { shard: map.of_hash(erasure.hash64()), ..*erasure },
    };
    let erasures: BTreeSet<_> = erasures.iter().map(here).collect();

    let mut next = following(location, &last);
    let mut lists = vec![(&mut next.erasures, Scope::NewestLineage)];
    lists.extend(next.retired.iter_mut().map(|it| (&mut it.erasures, Scope::AllLineages)));
    let mut lacking = None;
    for (name, needed) in lists {
        let mut stored = location.read_erasures(name).await?;
        if erasures.is_subset(&stored.erased) {
            continue;
        }
        if scope < needed {
            lacking.get_or_insert(needed);
            continue;
        }
        stored.update(&erasures, false);
        let prefix = names::prefix(names::ERASURES, last.number + 1);
        *name = names::unique(&prefix, location.env.entropy.next_u64());
        location.put_erasures(name, &stored).await?;
    }
    if (&next.erasures, &next.retired) != (&last.erasures, &last.retired) {
        if !location.create_manifest(&next).await? {
            return Err(BackupError::unavailable("another writer has continued the backups"));
        }
        last = next;
    }
    if scope > Scope::Foreign {
        sweep::erasures(location, &last).await?;
    }
    if scope > Scope::Foreign
        && lacking.is_none()
        && let Some(everywhere) = location.viewed(Redundant::everywhere)
    {
        sweep::erasures(&everywhere, &last).await.map_err(|error| BackupError::NotErased {
            location: location.name().to_owned(),
            reason: format!(
                "a location may still have the keys; bring it back or replace it: {error}"
            ),
        })?;
    }
    let reason = match lacking {
        None => return Ok(()),
        Some(Scope::NewestLineage) if scope == Scope::Archived => "it is not archived yet",
        Some(_) => {
            "the backups of another lineage have the entity until they expire; run `duractor \
             backup erase` to erase it from them"
        }
    };
    Err(BackupError::NotErased { location: location.name().to_owned(), reason: reason.to_owned() })
}

/// Returns a manifest that follows `last` without any changes. Its writer can continue from it.
fn following(location: &Location, last: &Manifest) -> Manifest {
    Manifest {
        number: last.number + 1,
        // An idle archiver notices another session.
        writer: Writer { session: location.env.entropy.next_u64(), ..last.writer },
        receipt: Some(last.receipt_or_session()),
        points: last.points.last().cloned().into_iter().collect(),
        objects: Vec::new(),
        compacted: false,
        restorable: false,
        ..last.clone()
    }
}
