//! Keeping a copy of a stopped cluster from continuing its original's backups.
//!
//! Such a copy has every receipt, so its log proves nothing. Each node therefore records the identity
//! of its directory in `log/BACKUP` once it has seen its cluster write to the location. A cluster
//! is a copy if some node's directory differs from its record, and no node's is unchanged. Moving
//! one node at a time thus needs no operator. The [log decides](duractor_journal::origin) whether its
//! directory is a copy, and gives it another identity only then.

use std::{io, path::Path, sync::Arc, time::Duration};

use duractor::{
    __private::{parse_format, read_file, write_atomically},
    cluster::NodeQuery,
};
use duractor_journal::{disk::Disk, origin::FirstSeen};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::context::Context;
use crate::{
    capture::calls::{Call, Calls},
    error::{BackupError, Result},
};

const FILE: &str = "BACKUP";
/// The only format so far.
const FORMAT: u32 = 1;
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the leader waits for the other nodes if those that respond have no record.
const PATIENCE: Duration = Duration::from_secs(10);

/// How a node's directory relates to the one that was backed up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Origin {
    /// The directory has no record for this location.
    Unknown,
    Original,
    /// The directory was copied or moved.
    Copy,
    /// The record cannot be read, for this reason.
    Unreadable(String),
}

/// The contents of the file: a line of JSON, and one with its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    format: u32,
    directory: u64,
    volume: Option<u64>,
    /// The hash of the location's URL.
    location: u64,
    /// Whether the directory is a copy that has begun backups of its own. It remains a copy to every
    /// other location.
    is_copy: bool,
}

impl Record {
    fn origin(&self, now: &Self) -> Origin {
        let is_clone = self.volume.zip(now.volume).is_some_and(|(before, now)| before != now);
        let is_elsewhere = self.location != now.location;
        if is_clone || self.directory != now.directory || self.is_copy && is_elsewhere {
            return Origin::Copy;
        }
        // A record for another location proves nothing: this may be a new node of a copied cluster.
        if is_elsewhere { Origin::Unknown } else { Origin::Original }
    }

    /// Returns the record that replaces this one.
    fn adopt(&self, now: Self) -> Self {
        let has_left = self.origin(&now) == Origin::Copy && self.location != now.location;
        Self { is_copy: self.is_copy || has_left, ..now }
    }
}

/// Asks a node for its origin.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct AskOrigin;

impl NodeQuery for AskOrigin {
    const NAME: &'static str = "duractor.backup.origin";
    type Reply = Result<Origin, String>;
}

impl Call<Origin> for AskOrigin {
    type Context = Context;

    async fn answer(self, context: Arc<Context>) -> Result<Origin> {
        Ok(own(&context).await.unwrap_or(Origin::Unknown))
    }
}

/// Tells a node that the sender's directory is unchanged, so that it may record its own.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct RecordOrigin;

impl NodeQuery for RecordOrigin {
    const NAME: &'static str = "duractor.backup.record-origin";
    type Reply = Result<bool, String>;
}

impl Call<bool> for RecordOrigin {
    type Context = Context;

    async fn answer(self, context: Arc<Context>) -> Result<bool> {
        Ok(adopt(&context).await.is_ok())
    }
}

/// Returns this node's origin, or `None` if it has no embedded journal.
async fn own(context: &Context) -> Option<Origin> {
    let read = |disk: &dyn Disk, dir: &Path, now| {
        let Some(bytes) = read_file(disk, &dir.join(FILE))? else { return Ok(Origin::Unknown) };
        Ok(parse_format::<Record>(&bytes, FORMAT).map_err(io::Error::other)?.origin(&now))
    };
    in_log(context, read).await.unwrap_or_else(|error| Some(Origin::Unreadable(error.to_string())))
}

async fn ask_peers<C, T>(context: &Arc<Context>, call: C) -> Vec<Result<T>>
where
    C: Call<T, Context = Context> + Copy,
{
    let Some(cluster) = context.node.cluster() else { return Vec::new() };
    let peers = context.members().into_iter().filter(|it| *it != cluster.me());
    join_all(peers.map(|it| context.ask(it, call, ASK_TIMEOUT))).await
}

/// Lets the other nodes record their directories. Call it before a stop, after which this node may be
/// the last to be moved.
pub(super) async fn record_peers(context: &Arc<Context>) {
    if own(context).await == Some(Origin::Original) {
        ask_peers(context, RecordOrigin).await;
    }
}

/// Fails if this cluster may run from copies of the directories that were backed up.
pub(super) async fn check(context: &Arc<Context>) -> Result<()> {
    if !context.settings.detect_copies || planted!(CopyContinuesBackups) {
        return Ok(());
    }
    let Some(own) = own(context).await.filter(|it| *it != Origin::Original) else { return Ok(()) };
    let deadline = Instant::now() + PATIENCE;
    loop {
        let replies = ask_peers(context, AskOrigin).await;
        let found: Vec<_> = replies.iter().flatten().chain([&own]).collect();
        if found.contains(&&Origin::Original) {
            return Ok(());
        }
        found.into_iter().try_for_each(expect_no_copy)?;
        // A node that is down must not stop the backups.
        if replies.iter().all(Result::is_ok) || Instant::now() >= deadline {
            return Ok(());
        }
        sleep(ASK_TIMEOUT).await;
    }
}

fn expect_no_copy(origin: &Origin) -> Result<()> {
    let cause = match origin {
        Origin::Unknown | Origin::Original => return Ok(()),
        Origin::Copy => "this cluster runs".to_owned(),
        Origin::Unreadable(error) => {
            format!("a node cannot read log/{FILE} ({error}), so this cluster may run")
        }
    };
    let reason = format!(
        "{cause} from a copy of the data directory that was backed up there; set backup.url to \
         another location, or, if the original will not run again, run `duractor confirm-move` or \
         `duractor backup take-over`"
    );
    Err(BackupError::InUse { reason })
}

/// Records this node's directory as the one that is backed up.
pub(super) async fn adopt(context: &Context) -> io::Result<()> {
    let write = |disk: &dyn Disk, dir: &Path, now| {
        let bytes = read_file(disk, &dir.join(FILE))?;
        let before = bytes.and_then(|it| parse_format::<Record>(&it, FORMAT).ok());
        let next = before.map_or(now, |it| it.adopt(now));
        if before == Some(next) {
            return Ok(());
        }
        write_atomically(disk, dir, FILE, &serde_json::to_string(&next)?)
    };
    let _turn = context.origin.lock().await;
    in_log(context, write).await.map(drop)
}

/// Runs a blocking job with the log's directory and its present identity. Returns `None` if the node
/// has no embedded journal.
async fn in_log<T: Send + 'static>(
    context: &Context,
    job: impl FnOnce(&dyn Disk, &Path, Record) -> io::Result<T> + Send + 'static,
) -> io::Result<Option<T>> {
    if context.node.cluster().is_some_and(|it| !it.config().journal.url.is_empty()) {
        return Ok(None);
    }
    let env = context.node.env();
    let (disk, dir) = (env.disk.clone(), context.node.data_dir().join("log"));
    let location = context.location.id();
    let tracked = context.node.journal().directory();
    let run = move || {
        let identity = match disk.identity(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            identity => identity?,
        };
        // The journal may be the application's own, or its disk may be full.
        let present = || FirstSeen { identity, volume: disk.lasting_volume(&dir) };
        let FirstSeen { identity: directory, volume } =
            tracked.and_then(|it| it.track().ok()).unwrap_or_else(present);
        job(&*disk, &dir, Record { format: FORMAT, directory, volume, location, is_copy: false })
            .map(Some)
    };
    env.offload(run).await.unwrap_or(Err(io::ErrorKind::Interrupted.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file was written by the commit "Refuse backups while the record of their origin is
    /// unreadable".
    const STORED: &str = include_str!("origin-1.txt");

    fn stored() -> Record {
        parse_format(STORED.as_bytes(), FORMAT).unwrap()
    }

    #[test]
    fn format_1_is_read_and_written() {
        assert_eq!(STORED.lines().next().unwrap(), serde_json::to_string(&stored()).unwrap());
    }

    #[test]
    fn only_two_known_volumes_show_a_clone() {
        let record = Record { volume: Some(1), ..stored() };
        for (volume, origin) in
            [(Some(1), Origin::Original), (None, Origin::Original), (Some(2), Origin::Copy)]
        {
            assert_eq!(record.origin(&Record { volume, ..record }), origin);
        }
    }

    /// A directory that was moved needs no take-over for a new location. But if its node has joined
    /// a copied cluster, its record must not make that cluster pass as the original.
    #[test]
    fn moved_directory_is_no_evidence_for_another_location() {
        let moved = stored().adopt(Record { directory: 8, ..stored() });
        assert_eq!(moved.origin(&Record { location: 4, ..moved }), Origin::Unknown);
    }
}
