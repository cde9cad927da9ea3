//! Deciding whether this cluster may write to the location.
//!
//! Each leader records a random session number in the journal before it archives anything, and puts
//! it in its manifests. A cluster continues a location only if its own data has the newest
//! manifest's session. Two writers that start together compete for the next manifest's name, which
//! only one of them can create.

use std::{collections::BTreeSet, time::Duration};

use duractor::Node;
use duractor_journal::{AppendBatch, NewEvent, ReplayRange, Seq, ShardId, Term, Timestamp};
use futures_util::TryStreamExt;

use crate::{
    error::{BackupError, Result, show},
    format::manifest::{Manifest, Writer},
    location::Latest,
};

/// The time between two updates of an idle cluster's head.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(5);
/// How long a writer must have been silent before its successor takes its place.
const SILENCE: Duration = Duration::from_secs(12);

/// This cluster's history as a writer.
pub(super) struct Identity {
    pub(super) writer: Writer,
    sessions: BTreeSet<u64>,
    /// The time of the first session in this lineage and cluster.
    since: Timestamp,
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
}

impl Identity {
    /// Records a new session. `epoch` is the writer epoch of shard 0.
    pub(super) async fn begin(node: &Node, epoch: Term) -> Result<Self> {
        // The first node leads before its cluster has an id. Later leaders would not recognize a
        // session without it.
        if !node.knows_lineage() {
            return Err(BackupError::unavailable("the cluster is still forming"));
        }
        let journal = node.journal();
        let entity = duractor::backup_sessions_entity(journal.shard_map().initial());
        let entity = entity.ok_or_else(|| BackupError::unavailable("shard 0 has no keys"))?;
        journal.barrier(ShardId(0)).await?;
        let records = journal.replay(&entity, ReplayRange::ALL).try_concat().await?;

        let session = node.env().entropy.next_u64();
        let now = node.env().clock.now();
        let cluster = node.cluster().and_then(|cluster| cluster.state().cluster_id);
        let lineage = node.lineage().number();
        let mut writer = Writer { family: session, session, lineage, cluster };
        let mut sessions = BTreeSet::from([session]);
        let mut since = None;
        for record in &records {
            let earlier: Writer = serde_json::from_slice(&record.event.payload)
                .map_err(|error| BackupError::unavailable(format!("{entity}: {error}")))?;
            writer.family = earlier.family;
            if (earlier.lineage, earlier.cluster) == (lineage, cluster) {
                sessions.insert(earlier.session);
                since.get_or_insert(record.timestamp);
            }
        }
        let payload = serde_json::to_vec(&writer).map_err(BackupError::unavailable)?;
        let expected_seq = records.last().map_or(Seq::ZERO, |record| record.seq);
        let events = vec![NewEvent::new("began", 1, payload)];
        let batch =
            AppendBatch { entity, epoch, expected_seq, timestamp: now, request: None, events };
        journal.append(batch).await?;
        Ok(Self { writer, sessions, since: since.unwrap_or(now) })
    }

    /// Decides how to continue a location. `take_over` is an operator's permission to replace the
    /// previous writer.
    pub(super) fn claim(&self, latest: &Latest, now: Timestamp, take_over: bool) -> Result<Claim> {
        let Some(manifest) = &latest.manifest else { return Ok(Claim::Fresh) };
        let Manifest { writer: theirs, number, fulls, .. } = manifest;
        if self.sessions.contains(&theirs.session) {
            let is_whole = *number == latest.highest && !take_over;
            return Ok(if is_whole { Claim::Continue } else { Claim::NewChain });
        }
        let written = latest.head.written.max(manifest.time());
        let is_silent = now.since(written) >= SILENCE;
        if theirs.family != self.writer.family {
            let reason = "its data is unrelated to this cluster's; set backup.url to an empty \
                          location, or restore from this one";
            return match fulls.is_empty() && is_silent {
                true => Ok(Claim::Fresh),
                false => Err(BackupError::InUse { reason: reason.into() }),
            };
        }
        // A copy that was restored for a test must never displace the cluster that it came from.
        let is_successor =
            theirs.lineage <= self.writer.lineage && written <= self.since.plus(HEARTBEAT / 2);
        match (take_over, is_successor, is_silent) {
            (true, ..) | (_, true, true) => Ok(Claim::NewChain),
            (_, true, false) if now.since(self.since) < 2 * SILENCE => Err(BackupError::Waiting),
            _ => Err(displaced(&format!(
                "a cluster with the same origin wrote to it at {}",
                show(written)
            ))),
        }
    }
}

pub(super) fn displaced(evidence: &str) -> BackupError {
    let reason = format!(
        "{evidence}; set backup.url to another location, or stop that cluster and run `duractor \
         backup take-over`"
    );
    BackupError::InUse { reason }
}
