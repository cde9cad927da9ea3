//! Segment preallocation.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    encryption::KeyId,
    error::JournalError,
    log::{format::layout::RESERVED_BYTES, segment::active::Live, state::shared::LogContext},
};

/// Creates segments before they are needed.
pub(crate) struct PreallocatedSegments {
    next_id: u64,
    spare: Option<Live>,
    /// Whether the next segment to create is a short one.
    short: bool,
    /// When the active segment was taken, or the log was opened.
    taken_at: Instant,
    /// Time and error of the last failed attempt.
    failed: Option<(Instant, JournalError)>,
}

/// Delay between attempts to create a segment. On a full disk, each attempt writes until space runs
/// out, which is too expensive to repeat for every append.
pub(crate) const RETRY: Duration = Duration::from_millis(500);

/// A log is quiet if it would take this long to fill a segment.
const QUIET_SEGMENT: Duration = Duration::from_secs(60);

/// Events are large if they take this many times the bytes of their index.
const LARGE_EVENTS: u64 = 8;

/// While a segment is zero-filled, the disk rests this many times as long as it works.
const REST: u32 = 3;
const MAX_REST: Duration = Duration::from_millis(30);

/// Returns the pacing for a new segment of `capacity` bytes.
///
/// Each fsync of the log waits behind the zeros, so these are spread out for as long as they will
/// be complete before half of the active segment is used. A split or a new replica needs a segment
/// at once, and gets a shorter one.
fn pace(shared: &LogContext, capacity: u64) -> impl FnMut(u64) -> bool {
    let free = || shared.space.active.load(Ordering::Acquire);
    let (mut began, mut was_free) = (Instant::now(), free());
    move |filled| {
        if shared.space.is_awaited.load(Ordering::Acquire) {
            return filled < shared.segment_bytes() / 16;
        }
        let is_busy = std::mem::replace(&mut was_free, free()) != was_free;
        if is_busy && was_free > capacity - filled / 2 && !shared.is_stopped() {
            shared.env.offload.pause((began.elapsed() * REST).min(MAX_REST));
        }
        began = Instant::now();
        true
    }
}

impl PreallocatedSegments {
    pub(crate) fn new(next_id: u64, spare: Option<Live>) -> Arc<Mutex<Self>> {
        let taken_at = Instant::now();
        Arc::new(Mutex::new(Self { next_id, spare, short: false, taken_at, failed: None }))
    }

    /// Returns the id of the next segment.
    pub(crate) fn next_id(&self) -> u64 {
        self.spare.as_ref().map_or(self.next_id, |spare| spare.id)
    }

    /// Creates the next segment if it does not exist yet.
    pub(crate) fn prepare(&mut self, shared: &LogContext) -> Result<(), JournalError> {
        if self.spare.is_none() {
            let key = (shared.env.entropy.next_u64(), shared.log_id);
            let bytes = shared.segment_bytes() / if self.short { 4 } else { 1 };
            let disk = &*shared.env.disk;
            let keyring = shared.config.keyring.as_ref();
            let size = (bytes, &mut pace(shared, bytes) as _);
            let made = Live::create_paced((disk, shared.dir()), self.next_id, key, size, keyring);
            self.spare = Some(made.map_err(|error| self.failed(shared, &error))?);
            self.next_id += 1;
            // There was disk space for a segment, so there may be enough to seal one.
            shared.full.sealing.reset();
            if self.failed.is_some() {
                // The previous attempt failed, so space was freed, possibly enough for a rewrite
                // too.
                shared.full.rewriting.reset();
                shared.work.notify_one();
            }
        }
        self.failed = None;
        self.publish_space(shared);
        Ok(())
    }

    /// Like [`prepare`](Self::prepare), but ensures capacity for `bytes` of frames. After a recent
    /// failure, returns that error without retrying.
    pub(crate) fn prepare_for(
        &mut self,
        shared: &LogContext,
        bytes: u64,
    ) -> Result<(), JournalError> {
        match &self.failed {
            Some((at, error)) if at.elapsed() < RETRY => return Err(error.clone()),
            _ => self.prepare(shared)?,
        }
        let needed = self.spare.as_ref().map_or(0, Live::end) + bytes + RESERVED_BYTES;
        let extended = match &mut self.spare {
            Some(spare) if spare.capacity < needed => spare.extend(needed),
            _ => Ok(()),
        };
        extended.map_err(|error| self.failed(shared, &error))
    }

    /// Creates the next segment again if it is not encrypted under the `current` master key.
    pub(crate) fn rekey(
        &mut self,
        shared: &LogContext,
        current: Option<KeyId>,
    ) -> Result<(), JournalError> {
        let Some(stale) = self.spare.as_ref().filter(|it| it.master() != current) else {
            return Ok(());
        };
        let removed = shared.env.disk.remove(&stale.path);
        removed.map_err(|error| JournalError::io("removing", &stale.path, &error))?;
        (self.next_id, self.spare) = (stale.id, None);
        self.prepare(shared)
    }

    /// Takes the next segment, with capacity for `bytes` of frames.
    pub(crate) fn take(&mut self, shared: &LogContext, bytes: u64) -> Result<Live, JournalError> {
        self.prepare_for(shared, bytes)?;
        let taken = self.spare.take().ok_or(JournalError::Closed);
        // Purges come in series, and each ends a segment. A busy log would outrun a short one.
        let set = shared.files.now();
        let written = set.live.last().map_or(0, |it| it.end());
        let lasted = std::mem::replace(&mut self.taken_at, Instant::now()).elapsed();
        let share = written as f64 / shared.segment_bytes() as f64;
        let is_purge = std::mem::take(&mut shared.purge.lock().ends_segment);
        self.short = is_purge && share < lasted.div_duration_f64(QUIET_SEGMENT);
        if share > 0.5 {
            let index = set.live.last().map_or(0, |it| it.with(|index| index.bytes())) as u64;
            shared.has_large_events.store(index < written / LARGE_EVENTS, Ordering::Relaxed);
        }
        self.publish_space(shared);
        taken
    }

    /// Records that a checkpoint was installed and that segment ids below `next_id` are in use.
    /// More checkpoints usually follow, and each ends a nearly empty segment, so the next segment
    /// is short to avoid zero-filling unused space.
    pub(crate) fn installed(&mut self, next_id: u64) {
        self.next_id = self.next_id.max(next_id);
        self.short = true;
    }

    /// Publishes the available space.
    fn publish_space(&self, shared: &LogContext) {
        let spare = self.spare.as_ref().map_or(0, |spare| spare.capacity - spare.end());
        shared.space.spare.store(spare, Ordering::Release);
        shared.space.note(self.failed.as_ref().map(|(_, error)| error.clone()));
    }

    fn failed(&mut self, shared: &LogContext, error: &io::Error) -> JournalError {
        let error = JournalError::write("creating a segment in", shared.dir(), error);
        self.failed = Some((Instant::now(), error.clone()));
        self.publish_space(shared);
        error
    }
}
