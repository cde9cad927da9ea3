//! The values that a site stores as JSON in shard 0. Each event of a stream has the whole value.

use duractor::{EntityId, Seq, site::internal::SiteStream, storage::Position};
use duractor_journal::{AppendBatch, NewEvent, ReplayRange};
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    context::{Context, LEADER},
    error::{Result, rejected, unavailable},
    history::Cut,
    wire::Cursor,
};
use crate::{capture::reader::Task, format::manifest::Receipt};

/// The number of superseded events from which a stream is trimmed.
pub(super) const TRIM_EVERY: u64 = 64;

/// How far a standby has received and applied its source's changes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) feed: Feed,
    /// The end of the last frame in the inbox, and of the last one that completes a cut.
    pub(super) staged: Seq,
    pub(super) complete: Seq,
    /// The frames up to here must be applied before the data is consistent again.
    pub(super) applying: Seq,
    pub(super) applied: Seq,
    /// The last cut that was received completely, and the last one that was applied.
    pub(super) received: Option<Cut>,
    pub(super) current: Option<Cut>,
    pub(super) events: u64,
    /// Whether applied frames may hold data of erased entities.
    pub(super) must_purge: bool,
}

/// A standby's place in its source's changes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Feed {
    pub(super) source: String,
    pub(super) cursor: Cursor,
    /// The transfer from the cursor to the next cut, if it needs several requests.
    pub(super) round: Option<Round>,
    pub(super) backups: Option<BackupCursor>,
    /// The source's receipt for the newest cut of which anything was received.
    #[serde(default)]
    pub(super) receipt: Option<Receipt>,
    /// Whether the source is the primary, and lacks that cut. Its other standbys may lack it too.
    #[serde(default)]
    pub(super) has_diverged: bool,
    /// Whether the data comes from an encrypted site.
    #[serde(default)]
    pub(super) is_encrypted: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Round {
    pub(super) tasks: Vec<Task>,
    pub(super) through: Vec<Position>,
    /// `None` once a frame was compacted. Only a later cut is then consistent.
    pub(super) cut: Option<Cut>,
}

/// A place in a backup location.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupCursor {
    pub(super) family: u64,
    pub(super) chain: u64,
    #[serde(default)]
    pub(super) chain_id: Option<u64>,
    /// The directory of the full backup that is being read.
    pub(super) full: Option<String>,
    /// The next manifest, and the first one that completes what has been read.
    pub(super) manifest: u64,
    pub(super) first: u64,
    /// The number of objects that were read of the full backup or the manifest.
    pub(super) objects: usize,
}

impl Context {
    /// Reads a stream's value and version from this node's replica.
    pub(super) async fn load<T: DeserializeOwned + Default>(
        &self,
        stream: SiteStream,
    ) -> Result<(Seq, T)> {
        self.load_from(&self.runtime.stream(stream)?).await
    }

    pub(super) async fn load_from<T: DeserializeOwned + Default>(
        &self,
        entity: &EntityId,
    ) -> Result<(Seq, T)> {
        let journal = self.node.journal();
        let last = ReplayRange::from(journal.head(entity).await?.last_seq.max(Seq(1)));
        match journal.replay(entity, last).try_concat().await?.pop() {
            None => Ok(Default::default()),
            Some(record) => {
                let value = serde_json::from_slice(&record.event.payload);
                Ok((record.seq, value.map_err(|error| rejected(format!("{entity}: {error}")))?))
            }
        }
    }

    /// Returns a batch that commits only while the stream is at `version`.
    pub(super) async fn batch(
        &self,
        entity: EntityId,
        version: Seq,
        event: NewEvent,
    ) -> Result<AppendBatch> {
        let epoch = self.runtime.confirm(LEADER).await?;
        let timestamp = self.now();
        let events = vec![event];
        Ok(AppendBatch { entity, epoch, expected_seq: version, timestamp, request: None, events })
    }

    /// Replaces the value at `version`, atomically with another batch. Returns the new version.
    pub(super) async fn store(
        &self,
        (stream, version): (SiteStream, Seq),
        value: &impl Serialize,
        with: Option<AppendBatch>,
    ) -> Result<Seq> {
        if stream != SiteStream::Role && version.0 % TRIM_EVERY == TRIM_EVERY - 1 {
            self.runtime.trim(stream, Seq(version.0 - 1), false).await?;
        }
        self.store_in((self.runtime.stream(stream)?, version), value, with).await
    }

    pub(super) async fn store_in(
        &self,
        (entity, version): (EntityId, Seq),
        value: &impl Serialize,
        with: Option<AppendBatch>,
    ) -> Result<Seq> {
        let event = NewEvent::new("set", 1, serde_json::to_vec(value).map_err(unavailable)?);
        let batch = self.batch(entity, version, event).await?;
        self.node.journal().append_all(with.into_iter().chain([batch]).collect()).await?;
        Ok(version.next())
    }
}
