//! Purging: the removal of erased data from the log's files.
//!
//! A segment holds raw entries, including rejected and truncated ones, so every segment is ended
//! and sealed. A sealed file holds only what its directory lists, so it is rewritten only if that
//! has the hash of an erased entity. Segments are never recycled.

use std::{collections::BTreeSet, io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep},
};

use super::{
    segment::{
        file_set::FileSet,
        read_mode::{ReadMiss, ReadMode, cached_first},
        sealed::Sealed,
    },
    state::{
        open::check_removals,
        purge_work::PurgeRequests,
        shared::{LogContext, Task},
    },
    tiering::LogTier,
};
use crate::{
    error::JournalError,
    id::{EntityId, Seq, ShardId},
    purger::Purger,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a step is awaited while something is known to prevent it. This is longer than the time
/// after which a stalled group's entries are moved.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(15);
/// The approximate number of directory pages that are read to examine a file for one entity.
const READS_PER_LOOKUP: usize = 4;

/// The log's [`Purger`].
#[derive(Clone)]
pub(crate) struct LogPurger {
    shared: Arc<LogContext>,
    queue: mpsc::WeakUnboundedSender<Task>,
    tier: Option<LogTier>,
}

impl Purger for LogPurger {
    fn registered(&self, shard: ShardId) -> BoxFuture<'static, Result<Seq, JournalError>> {
        let shared = self.shared.clone();
        Box::pin(async move {
            shared.check_not_closed()?;
            let files = shared.files.clone();
            let read = move |access| match files.now() {
                set if set.holder(shard) == shard => Ok(set.erased(shard, access)?.last_seq()),
                _ => Ok(Seq::ZERO),
            };
            cached_first(&shared.env, read).await
        })
    }

    fn purge(
        &self,
        deleted: Vec<(EntityId, Seq)>,
    ) -> BoxFuture<'static, Result<u64, JournalError>> {
        Box::pin(self.clone().run(deleted.into()))
    }

    fn waited(&self) -> Duration {
        self.shared.purge.lock().waited
    }
}

impl LogPurger {
    pub(super) fn new(
        shared: Arc<LogContext>,
        queue: &mpsc::UnboundedSender<Task>,
        tier: Option<LogTier>,
    ) -> Self {
        Self { shared, queue: queue.downgrade(), tier }
    }

    async fn run(self, deleted: Arc<[(EntityId, Seq)]>) -> Result<u64, JournalError> {
        let shared = &self.shared;
        let _turn = shared.purge.turn.lock().await;
        // Without a spare segment, the roll would stall all commits while one is zero-filled.
        shared.wait_for_segment().await;
        // The new segment begins with markers that cover everything applied so far.
        shared.purge.lock().ends_segment = true;
        let (done, rolled) = oneshot::channel();
        let stopped = || shared.stop_error();
        self.queue.upgrade().ok_or_else(stopped)?.send(Task::Roll(done)).map_err(|_| stopped())?;
        rolled.await.map_err(|_| stopped())??;
        let marked: Arc<[Option<u64>]> = shared.marked().into();
        let active = shared.files.now().live.last().map_or(0, |live| live.id);
        self.request(|requests| requests.seal_before = active);
        self.wait(|set| set.live.iter().all(|live| live.id >= active)).await?;

        // A merge that began earlier can copy the data to a new file, so look again afterwards.
        let mut examined = BTreeSet::new();
        let mut rewritten = 0;
        loop {
            let set = shared.files.now();
            let deleted = deleted.clone();
            let marked = marked.clone();
            let is_new =
                |it: &&Arc<Sealed>| it.header.first < active && examined.insert(it.path.clone());
            let files: Vec<_> = set.sealed.iter().filter(is_new).cloned().collect();
            let found = shared.env.offload(move || affected(&set, &files, &marked, &deleted)).await;
            let found = found.ok_or(JournalError::Closed)?.map_err(ReadMiss::into_error)?;
            if found.is_empty() {
                break;
            }
            rewritten += found.len() as u64;
            if rewritten > 4 * active {
                let reason = "rewriting does not remove the data, which may not be deleted";
                return Err(JournalError::io("purging", shared.dir(), &io::Error::other(reason)));
            }
            self.request(|requests| requests.rewrite.clone_from(&found));
            self.wait(|set| set.sealed.iter().all(|it| !found.contains(&it.path))).await?;
        }
        self.confirm_removals(active).await?;
        Ok(rewritten)
    }

    fn request(&self, change: impl FnOnce(&mut PurgeRequests)) {
        change(&mut self.shared.purge.lock());
        self.shared.work.notify_one();
    }

    /// Waits until maintenance has done a step, for as long as nothing prevents it.
    async fn wait(&self, is_done: impl Fn(&FileSet) -> bool) -> Result<(), JournalError> {
        let mut unhindered = Instant::now();
        while !is_done(&self.shared.files.now()) {
            self.shared.check_open()?;
            match self.obstacle() {
                Some(error) if unhindered.elapsed() > OBSTACLE_TIMEOUT => return Err(error),
                Some(_) => self.shared.purge.idle(sleep(POLL_INTERVAL)).await,
                None => {
                    unhindered = Instant::now();
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
        Ok(())
    }

    fn obstacle(&self) -> Option<JournalError> {
        let (before, failed) = {
            let requests = self.shared.purge.lock();
            (requests.seal_before, requests.failed.clone())
        };
        let tier = self.tier.as_ref().filter(|tier| tier.is_in_use());
        let failed = failed.or_else(|| tier.and(self.shared.claims.link.usable().err()));
        failed.or_else(|| {
            let oldest = self.shared.files.now().live.first().filter(|it| it.id < before)?.clone();
            let (shard, _) = self.shared.obstacles(&oldest).pop()?;
            let reason = "its entries are not yet applied, or a lagging replica needs them".into();
            Some(JournalError::Unavailable { shard, reason })
        })
    }

    /// Waits until the replaced files before segment `active` are durably gone, with their objects.
    async fn confirm_removals(&self, active: u64) -> Result<(), JournalError> {
        let deadline = Instant::now() + OBSTACLE_TIMEOUT;
        loop {
            let shared = self.shared.clone();
            let is_old = move |first, _| first < active;
            let check =
                move || check_removals(&*shared.env.disk, shared.dir(), &shared.files, is_old);
            let mut checked = self.shared.env.offload(check).await.ok_or(JournalError::Closed)?;
            if let (Ok(()), Some(tier)) = (&checked, &self.tier) {
                checked = tier.purge().await;
            }
            match checked {
                Err(error @ JournalError::Tier { .. }) => return Err(error),
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                checked => return checked,
            }
            self.shared.check_open()?;
        }
    }
}

/// Returns the files that must be rewritten. Call this on a thread that may block.
fn affected(
    set: &FileSet,
    files: &[Arc<Sealed>],
    marked: &[Option<u64>],
    deleted: &[(EntityId, Seq)],
) -> Result<BTreeSet<PathBuf>, ReadMiss> {
    let mut found = BTreeSet::new();
    for sealed in files {
        if has_erased(set, sealed, marked)? || has_deleted(sealed, deleted)? {
            found.insert(sealed.path.clone());
        }
    }
    Ok(found)
}

/// Returns whether a file has an entity that is erased, or whose shard a newer file replaces. Only
/// the directory is read, unless a hash matches.
fn has_erased(set: &FileSet, sealed: &Sealed, marked: &[Option<u64>]) -> Result<bool, ReadMiss> {
    for page in pages_to_examine(set, sealed)? {
        for (hash, offset) in sealed.page(page, ReadMode::Blocking)? {
            let shard = set.map().of_hash(hash);
            if set.replaced_after(shard, sealed.header.last) {
                return Ok(true);
            }
            let erased = set.erased(shard, ReadMode::Blocking)?;
            if !erased.is_empty()
                && erased.has_hash(hash)
                && set.omit(&sealed.entity_at(offset, ReadMode::Blocking)?.0, marked)
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the directory pages that erased entities would be on, or all pages if that is no more
/// work or a shard has been replaced.
fn pages_to_examine(set: &FileSet, sealed: &Sealed) -> Result<BTreeSet<u64>, ReadMiss> {
    let (pages, mut hashes) = (sealed.trailer.pages, Vec::new());
    let most = pages as usize / READS_PER_LOOKUP;
    for shard in set.map().shards() {
        if set.replaced_after(shard, sealed.header.last) || hashes.len() > most {
            return Ok((0..pages).collect());
        }
        hashes.extend(set.erased(shard, ReadMode::Blocking)?.hashes(most + 1));
    }
    if hashes.len() > most {
        return Ok((0..pages).collect());
    }
    let mut found = BTreeSet::new();
    for hash in hashes {
        // Entities with the same hash can continue on later pages.
        let first = sealed.first_page_reaching(hash, ReadMode::Blocking)?.unwrap_or(pages);
        for page in first..pages {
            found.insert(page);
            if sealed.page(page, ReadMode::Blocking)?.last().is_some_and(|(last, _)| *last > hash) {
                break;
            }
        }
    }
    Ok(found)
}

fn has_deleted(sealed: &Sealed, deleted: &[(EntityId, Seq)]) -> Result<bool, ReadMiss> {
    for (entity, to) in deleted {
        let index = sealed.entity(entity, ReadMode::Blocking)?;
        if index.and_then(|index| index.first_seq()).is_some_and(|first| first <= *to) {
            return Ok(true);
        }
    }
    Ok(false)
}
