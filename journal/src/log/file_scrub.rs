//! The scrub's access to the log's files: it verifies them in throttled steps, has damaged ones
//! rewritten, and stores its progress.

use std::{io, sync::Arc};

use tokio::sync::{mpsc, oneshot};

use super::{
    format::{
        layout::{FileHeader, Meta},
        progress::{FilePlace, PROGRESS_FILE, Progress, Step},
    },
    read::{
        digest::first_range,
        verify::{durable, verify_step},
    },
    segment::{file_set::Source, tier::objects::locate},
    state::shared::{LogContext, Task},
};
use crate::{env::Env, error::JournalError};

/// More than the size of any valid progress file.
const MAX_PROGRESS_BYTES: usize = 4096;

/// A handle to a log's files.
pub(crate) struct FileScrub {
    shared: Arc<LogContext>,
    queue: mpsc::UnboundedSender<Task>,
}

/// The result of one step.
pub(crate) struct Verified {
    /// Where to continue, or `None` after the last file.
    pub next: Option<FilePlace>,
    pub bytes: u64,
    /// Whether the step found damage that was not known.
    pub found: bool,
}

impl FileScrub {
    pub(super) fn new(shared: Arc<LogContext>, queue: mpsc::UnboundedSender<Task>) -> Self {
        Self { shared, queue }
    }

    pub(crate) fn env(&self) -> &Env {
        &self.shared.env
    }

    /// Returns the place at which a pass over the current files begins.
    pub(crate) fn first_place(&self) -> FilePlace {
        let last = self.shared.files.now().sources().last().map_or(0, Source::last_segment);
        FilePlace { last, ..FilePlace::default() }
    }

    /// Verifies the next part of the log and waits as long as the rate limit requires. The step
    /// keeps no file open, so files can be replaced between steps.
    pub(crate) async fn verify(&self, at: FilePlace) -> Verified {
        let set = self.shared.files.now();
        let source = set.sources().iter().find(|source| source.last_segment() >= at.segment);
        let Some(source) = source.cloned() else {
            return Verified { next: None, bytes: 0, found: false };
        };
        drop(set);
        let (_, salt, _) = durable(&source);
        let from = if salt == at.salt { at.offset } else { 0 };
        let here = FilePlace { segment: source.last_segment(), salt, offset: from, ..at };
        let after = FilePlace { segment: here.segment + 1, offset: 0, ..here };
        let after = (after.segment <= at.last).then_some(after);
        let (read, began) = (source.clone(), tokio::time::Instant::now());
        let verified = match self.env().offload(move || verify_step(&read, from)).await {
            Some(Ok((offset, is_end))) => {
                let next = if is_end { after } else { Some(FilePlace { offset, ..here }) };
                let within = |at| locate(at).unwrap_or((u64::MAX, at));
                let bytes = match (within(from), within(offset)) {
                    ((first, from), (last, to)) if first == last => to - from,
                    (_, (_, to)) => to,
                };
                Verified { next, bytes, found: false }
            }
            // The next pass verifies the objects. The tier's status reports the outage.
            Some(Err(JournalError::Tier { .. })) => {
                Verified { next: after, bytes: 0, found: false }
            }
            Some(Err(error)) => {
                Verified { next: after, bytes: 0, found: self.condemn(&source, error).await }
            }
            // The runtime is shutting down.
            None => Verified { next: Some(here), bytes: 0, found: false },
        };
        drop(source);
        let rest = self.shared.rest_after_scrub(verified.bytes as usize, began.elapsed());
        tokio::time::sleep(rest).await;
        verified
    }

    /// Has maintenance rewrite a damaged file. Returns whether the damage is new.
    async fn condemn(&self, source: &Source, error: JournalError) -> bool {
        tracing::error!(
            %error,
            "the log is damaged: the scrub found a file that fails verification; it will be \
             rewritten, using other replicas if necessary"
        );
        let is_new = self.shared.condemned.add(source.path(), error);
        let active = self.shared.files.now().live.last().map(|live| live.path.clone());
        let (done, rolled) = oneshot::channel();
        if active.as_ref() == Some(source.path()) && self.queue.send(Task::Roll(done)).is_ok() {
            // If the segment cannot be ended now, it is sealed once it is full.
            let _ = rolled.await;
        }
        self.shared.work.notify_one();
        is_new
    }

    /// Returns the errors of the damaged files that have not been replaced yet.
    pub(crate) fn damaged(&self) -> Vec<JournalError> {
        self.shared.condemned.review(&self.shared.files)
    }

    /// Verifies `META`, and rewrites it from memory if it is corrupt. Returns whether it was.
    pub(crate) async fn verify_meta(&self) -> bool {
        let shared = self.shared.clone();
        let job = move || {
            let disk = &*shared.env.disk;
            let path = Meta::path(shared.dir());
            let Ok(file) = disk.open(&path) else { return false };
            file.evict(0, 4096);
            let Err(error) = FileHeader::read(&path, &*file) else { return false };
            if shared.is_stopped() || !matches!(error, JournalError::Corrupt(_)) {
                return false;
            }
            tracing::error!(%error, "the log is damaged: the scrub is rewriting its META file");
            let meta = Meta { log_id: shared.log_id, shards: shared.config.shards };
            if let Err(error) = Meta::create(disk, shared.dir(), meta) {
                tracing::error!(%error, "failed to rewrite the log's META file");
            }
            true
        };
        self.env().offload(job).await.unwrap_or(false)
    }

    /// Returns the stored progress, or that of a new log if there is none.
    pub(crate) async fn load(&self) -> Progress {
        let shared = self.shared.clone();
        let job = move || {
            let file = shared.env.disk.open(&shared.dir().join(PROGRESS_FILE)).ok()?;
            let mut bytes = vec![0; MAX_PROGRESS_BYTES];
            let len = file.read_at(0, &mut bytes).ok()?;
            Progress::decode(&bytes[..len], shared.log_id)
        };
        let mut progress = self.env().offload(job).await.flatten().unwrap_or_default();
        if let Step::Verify(at) = &mut progress.next
            && self.shared.files.now().live.iter().any(|live| live.id == at.segment)
        {
            // Recovery may have cut the segment's tail, so the offset may not be that of a frame.
            at.offset = 0;
        }
        progress
    }

    /// Stores the progress. If that fails, a restart only repeats some work.
    pub(crate) async fn save(&self, progress: &Progress) {
        let mut progress = progress.clone();
        if let (Some(_), Step::Compare(_, cursor)) =
            (&self.shared.config.keyring, &mut progress.next)
        {
            // The cursor names an entity, and this file is not encrypted.
            *cursor = first_range();
        }
        let shared = self.shared.clone();
        let bytes = progress.encode(self.shared.log_id);
        let job = move || {
            if shared.is_stopped() {
                return Ok(());
            }
            let disk = &shared.env.disk;
            let path = shared.dir().join(PROGRESS_FILE);
            let file = match disk.open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(&path),
                file => file,
            };
            file?.write_at(0, &bytes)
        };
        if let Some(Err(error)) = self.env().offload(job).await {
            tracing::debug!(%error, "failed to store the progress of the scrub");
        }
    }
}
