//! Keeping a copy of a stopped cluster from continuing its original's backups.
//!
//! Such a copy has every receipt, so its log proves nothing. Each node therefore records the identity
//! of its directory in `log/BACKUP` once it has seen its cluster write to the location. A cluster
//! is a copy if some node's directory differs from its record, and no node's is unchanged. Moving
//! one node at a time thus needs no operator.

use std::{io, path::Path, sync::Arc, time::Duration};

use duractor::cluster::NodeQuery;
use duractor_journal::disk::Disk;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::context::Context;
use crate::{
    capture::calls::{Call, Calls},
    error::{BackupError, Result},
};

const FILE: &str = "BACKUP";
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// How a node's directory relates to the one that was backed up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Origin {
    /// The directory has no readable record, or no embedded journal.
    Unknown,
    Original,
    /// The directory was copied or moved.
    Copy,
}

/// The contents of the file, as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    directory: u64,
    volume: Option<u64>,
    /// The hash of the location's URL.
    location: u64,
    /// Whether the directory is a copy that has begun backups of its own. It remains a copy to every
    /// other location.
    is_fork: bool,
}

impl Record {
    fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Self> {
        let file = disk.open(&dir.join(FILE))?;
        let mut bytes = vec![0; file.len()?.min(1024) as usize];
        file.read_exact_at(0, &mut bytes)?;
        Ok(serde_json::from_slice(&bytes)?)
    }

    fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let temporary = dir.join(format!("{FILE}.tmp"));
        let _ = disk.remove(&temporary);
        let file = disk.create(&temporary)?;
        file.write_at(0, &serde_json::to_vec(self)?)?;
        file.sync_data()?;
        disk.rename(&temporary, &dir.join(FILE))?;
        disk.sync_dir(dir)
    }

    fn origin(&self, now: &Self) -> Origin {
        let is_clone = self.volume.zip(now.volume).is_some_and(|(before, now)| before != now);
        let is_elsewhere = self.is_fork && self.location != now.location;
        match is_clone || is_elsewhere || self.directory != now.directory {
            true => Origin::Copy,
            false => Origin::Original,
        }
    }

    /// Returns the record that replaces this one.
    fn adopt(&self, now: Self) -> Self {
        let forks = self.origin(&now) == Origin::Copy && self.location != now.location;
        Self { is_fork: self.is_fork || forks, ..now }
    }
}

/// Asks a node for its origin.
#[derive(Serialize, Deserialize)]
pub(super) struct AskOrigin;

impl NodeQuery for AskOrigin {
    const NAME: &'static str = "duractor.backup.origin";
    type Reply = Result<Origin, String>;
}

impl Call<Origin> for AskOrigin {
    type Context = Context;

    async fn answer(self, context: Arc<Context>) -> Result<Origin> {
        Ok(own(&context).await)
    }
}

/// Tells a node that the sender's directory is unchanged, so that its own was only moved.
#[derive(Serialize, Deserialize)]
pub(super) struct Vouch;

impl NodeQuery for Vouch {
    const NAME: &'static str = "duractor.backup.vouch";
    type Reply = Result<bool, String>;
}

impl Call<bool> for Vouch {
    type Context = Context;

    async fn answer(self, context: Arc<Context>) -> Result<bool> {
        Ok(record(&context).await)
    }
}

async fn own(context: &Context) -> Origin {
    let read = |disk: &dyn Disk, dir: &Path, now| Ok(Record::read(disk, dir)?.origin(&now));
    in_log(context, read).await.unwrap_or(Origin::Unknown)
}

/// Lets the other nodes record their directories. Call it before a stop, after which this node may be
/// the last to be moved.
pub(super) async fn vouch(context: &Arc<Context>) {
    if own(context).await == Origin::Original {
        join_all(context.members().into_iter().map(|it| context.ask(it, Vouch, ASK_TIMEOUT))).await;
    }
}

/// Fails if this cluster runs from copies of the directories that were backed up.
pub(super) async fn check(context: &Arc<Context>) -> Result<()> {
    let is_checked = context.settings.detect_copies && !planted!(CopyContinuesBackups);
    if !is_checked || own(context).await == Origin::Original {
        return Ok(());
    }
    let asked = context.members().into_iter().map(|it| context.ask(it, AskOrigin, ASK_TIMEOUT));
    let found: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    if found.contains(&Origin::Original) || !found.contains(&Origin::Copy) {
        return Ok(());
    }
    let reason = "this cluster runs from a copy of the data directory that was backed up there; set \
                  backup.url to another location, or run `duractor backup take-over` if the \
                  directory was moved and the original will not run again";
    Err(BackupError::InUse { reason: reason.into() })
}

/// Records this node's directory as the one that is backed up. Returns whether that has succeeded.
pub(super) async fn record(context: &Context) -> bool {
    let write = |disk: &dyn Disk, dir: &Path, now| {
        let before = Record::read(disk, dir).ok();
        let next = before.map_or(now, |it| it.adopt(now));
        if before == Some(next) { Ok(()) } else { next.write(disk, dir) }
    };
    let _turn = context.origin.lock().await;
    // A node without an embedded journal has no such directory.
    in_log(context, write).await.err().is_none_or(|it| it.kind() == io::ErrorKind::NotFound)
}

/// Runs a blocking job with the log's directory and its present identity.
async fn in_log<T: Send + 'static>(
    context: &Context,
    job: impl FnOnce(&dyn Disk, &Path, Record) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let env = context.node.env();
    let (disk, dir) = (env.disk.clone(), context.node.data_dir().join("log"));
    let location = xxh3_64(context.location.name().as_bytes());
    let run = move || {
        let (directory, volume) = (disk.identity(&dir)?, disk.lasting_volume(&dir));
        job(&*disk, &dir, Record { directory, volume, location, is_fork: false })
    };
    env.offload(run).await.unwrap_or(Err(io::ErrorKind::Interrupted.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = r#"{"directory":7,"volume":1,"location":3,"is_fork":false}"#;

    #[test]
    fn only_two_known_volumes_show_a_clone() {
        let record: Record = serde_json::from_str(GOLDEN).unwrap();
        assert_eq!(serde_json::to_string(&record).unwrap(), GOLDEN);
        for (volume, origin) in
            [(Some(1), Origin::Original), (None, Origin::Original), (Some(2), Origin::Copy)]
        {
            assert_eq!(record.origin(&Record { volume, ..record }), origin);
        }
    }

    #[test]
    fn moved_directory_can_change_its_location_later() {
        let record: Record = serde_json::from_str(GOLDEN).unwrap();
        let moved = record.adopt(Record { directory: 8, ..record });
        assert_eq!(moved.origin(&Record { location: 4, ..moved }), Origin::Original);
    }
}
