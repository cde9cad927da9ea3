//! Deciding whether this cluster may write to the location.
//!
//! A cluster continues a location only if its log [holds](History::holds) the receipt of the newest
//! manifest. Two writers that start together compete for the next manifest's name, which only one
//! of them can create.

use std::time::Duration;

use duractor::{Node, cluster::Lineage};
use duractor_journal::{Seq, ShardId, Term, Timestamp};

use crate::{
    capture::history::History,
    error::{BackupError, Result, show},
    format::manifest::{Head, Manifest, Receipt, Writer},
    location::Latest,
};

/// The time between two checks of the location's newest objects.
pub(super) const HEARTBEAT: Duration = Head::MIN_INTERVAL;
/// How long a writer's head must be overdue before its successor takes its place.
const OVERDUE: Duration = Duration::from_secs(7);

/// This cluster as a writer, for one leader's time as the archiver.
pub(super) struct Identity {
    pub(super) writer: Writer,
    pub(super) history: History,
    lineage: Lineage,
    /// The writer epoch of shard 0.
    epoch: Term,
}

/// How a session relates to the manifests that exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// The location has no complete backup, so nothing in it is kept.
    Fresh,
    /// The session continues from the newest manifest's positions.
    Continue,
    /// The session keeps the existing backups, but needs a full backup of its own.
    NewChain,
    /// The session also needs its own erasures and entity keys, and leaves the existing ones alone.
    NewLineage,
}

impl Identity {
    /// Records a new session.
    pub(super) async fn begin(node: &Node, epoch: Term) -> Result<Self> {
        // The first node leads before its cluster has an id. Later leaders would not recognize a
        // session without it.
        if !node.knows_lineage() {
            return Err(BackupError::unavailable("the cluster is still forming"));
        }
        node.journal().barrier(ShardId(0)).await?;
        let history = History::new(node);
        let writer = history.begin(epoch).await?;
        Ok(Self { writer, history, lineage: node.lineage(), epoch })
    }

    pub(super) async fn receipt(&self, manifest: &Manifest) -> Result<Receipt> {
        self.history.receipt(self.epoch, manifest.positions()).await
    }

    pub(super) async fn disown(&self, receipt: Receipt) -> Result<()> {
        self.history.disown(self.epoch, receipt).await
    }

    /// Decides how to continue a location. `take_over` is an operator's permission to replace the
    /// previous writer.
    pub(super) async fn claim(
        &self,
        latest: &Latest,
        now: Timestamp,
        take_over: bool,
    ) -> Result<Claim> {
        let Some(manifest) = &latest.manifest else { return Ok(Claim::Fresh) };
        let Manifest { writer: theirs, number, fulls, .. } = manifest;
        let mut receipt = manifest.receipt_or_session();
        if planted!(UnprovenHistory) {
            receipt.seq = Seq::ZERO;
        }
        let holds = self.history.holds(receipt).await?;
        let is_same_lineage = theirs.lineage == self.writer.lineage;
        let is_same_cluster = theirs.cluster == self.writer.cluster;
        if holds && is_same_lineage && is_same_cluster {
            let is_whole = *number == latest.highest && !take_over;
            return Ok(if is_whole { Claim::Continue } else { Claim::NewChain });
        }
        let written = last_written(&latest.head, manifest);
        let is_silent = is_silent(&latest.head, manifest, now);
        if theirs.family != self.writer.family {
            let reason = "its data is unrelated to this cluster's; set backup.url to an empty \
                          location, or restore from this one";
            return match fulls.is_empty() && is_silent {
                true => Ok(Claim::Fresh),
                false => Err(BackupError::InUse { reason: reason.into() }),
            };
        }
        // A converted node, or a site that is the primary again, still has the log that it backed up.
        let is_same_log =
            holds && (is_same_lineage || is_same_cluster && self.lineage.restore_point().is_none());
        let claim = if is_same_log { Claim::NewChain } else { Claim::NewLineage };
        let had_stopped = is_same_log
            || self.lineage.began().is_some_and(|began| written <= began.plus(HEARTBEAT / 2));
        let is_successor = holds && theirs.lineage <= self.writer.lineage && had_stopped;
        match (take_over, is_successor, is_silent) {
            (true, ..) | (_, true, true) => Ok(claim),
            (_, true, false) => Err(BackupError::Waiting),
            _ => Err(diverged(written)),
        }
    }
}

fn last_written(head: &Head, newest: &Manifest) -> Timestamp {
    head.written.max(newest.time())
}

/// Returns whether the location's writer has stopped, or seems to have.
pub(super) fn is_silent(head: &Head, newest: &Manifest, now: Timestamp) -> bool {
    let has_ended = head.has_ended && head.manifest == newest.number;
    has_ended || now.since(last_written(head, newest)) >= head.interval() + OVERDUE
}

pub(super) fn diverged(written: Timestamp) -> BackupError {
    let reason = format!(
        "a cluster with the same origin wrote to it at {}, and this cluster's data does not \
         continue that history, as after a restore or a start from an old copy; set backup.url to \
         another location, or stop that cluster and run `duractor backup take-over`",
        show(written)
    );
    BackupError::InUse { reason }
}
