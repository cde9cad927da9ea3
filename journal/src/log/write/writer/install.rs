//! The writer's part of installing a checkpoint, since the writer decides where the log continues.
//! Also rewrites entries whose segments are about to be removed.

use std::{io, sync::Arc};

use super::Writer;
use crate::{
    error::JournalError,
    id::ShardId,
    log::{
        format::{
            entry::{Entry, LogId},
            frame::{HEADER_BYTES, Kind},
        },
        segment::{
            active::Live,
            checkpoint_receiver::Staged as StagedCheckpoint,
            entry_reader::{Stored, read_entries},
            footer::Base,
            sealed::Sealed,
        },
        state::shared::Reply,
        write::preallocate::PreallocatedSegments,
    },
};

impl Writer {
    /// Replaces a shard's data with a checkpoint. The checkpoint takes the id after the current
    /// segment, and the log continues in the id after that.
    ///
    /// A single rename is the commit point. An error before the current segment is ended changes
    /// nothing; a later error stops the log. After a crash in between, the id belongs either to the
    /// checkpoint or to the preallocated segment.
    pub(super) fn install(&mut self, staged: StagedCheckpoint, done: Reply) {
        self.commit();
        let (cut, membership, base) = (staged.cut, staged.membership.clone(), staged.base);
        let kept = self.prepare(&staged).and_then(|(kept, free_space)| {
            self.replace(staged, free_space)?;
            Ok(kept)
        });
        let kept = match kept {
            Ok(kept) => kept,
            Err(error) => return drop(done.send(Err(error))),
        };
        let group = self.shared.group(cut.shard).clone();
        let mut machine = group.machine();
        machine.restart(cut.epoch);
        for live in &self.shared.files.now().live {
            live.with(|index| index.replaced(cut.shard, cut.at));
        }
        self.shared.change(&group, |replica| match base {
            Base::Image | Base::Inherited { .. } => {
                replica.installed(cut.at, cut.epoch, membership)
            }
            Base::Dropped | Base::Refilled => replica.dropped(),
        });
        drop(machine);
        group.durable.notify_waiters();
        group.was_applied();
        self.carry_here();
        self.bring_over(cut.shard, Ok(kept), done);
        self.shared.work.notify_one();
    }

    /// Returns the entries to keep and the space needed at the start of the next segment.
    fn prepare(&self, staged: &StagedCheckpoint) -> Result<(Vec<Entry>, u64), JournalError> {
        self.shared.check_not_failed()?;
        let shard = staged.cut.shard;
        let drops = staged.base.drops();
        if staged.base == Base::Image {
            self.shared.check_checkpoint(shard, staged.cut.at.index)?;
        }
        let applied = self.shared.group(shard).replica().applied.filter(|_| !drops);
        if let Some(applied) = applied.filter(|applied| applied.index > staged.cut.at.index) {
            let at = staged.cut.at.index;
            let reason = format!(
                "entry {} is already applied, but the checkpoint ends at {at}",
                applied.index
            );
            return Err(JournalError::Unavailable { shard, reason });
        }
        if !self.parked.is_empty() {
            let full =
                JournalError::DiskFull { message: "log entries are waiting for disk space".into() };
            return Err(self.shared.space.allocation_error().unwrap_or(full));
        }
        let cut = staged.cut.at;
        let diverges = self.shared.group(shard).replica().entries.diverges_after(cut);
        let kept = match diverges || drops {
            true => Vec::new(),
            false => self.entries_before(shard, u64::MAX, Some(cut))?,
        };
        let carried = self.carried_state(self.active.id);
        let members = staged.membership.as_ref().map_or(0, |(_, members)| members.len());
        // The shard's own carried-over state may grow by what the checkpoint brings.
        let free_space =
            carried.iter().map(|(_, frame, _)| self.stored(frame)).sum::<usize>() + members + 256;
        Ok((kept, free_space as u64))
    }

    /// Performs the on-disk steps.
    fn replace(
        &mut self,
        mut staged: StagedCheckpoint,
        free_space: u64,
    ) -> Result<(), JournalError> {
        let (shared, preallocated) = (self.shared.clone(), self.preallocated.clone());
        let mut preallocated = preallocated.lock();
        preallocated.prepare_for(&shared, free_space)?;
        let numbered = staged.number(preallocated.next_id());
        numbered.map_err(|e| {
            JournalError::io("assigning an id to a checkpoint in", shared.dir(), &e)
        })?;
        let placed = self.place(staged, &mut preallocated, free_space);
        drop(preallocated);
        let (sealed, next) = placed.map_err(|error| {
            self.fail(&io::Error::other(error.to_string()));
            JournalError::FailedUnderWay { cause: error.to_string() }
        })?;
        let next = Arc::new(next);
        (self.active, self.end, self.carried) = (next.clone(), next.end(), false);
        self.shared.files.change(|set| {
            set.sealed.push(sealed);
            set.live.push(next);
        });
        self.publish_space();
        Ok(())
    }

    /// Performs the irreversible steps.
    fn place(
        &mut self,
        staged: StagedCheckpoint,
        preallocated: &mut PreallocatedSegments,
        free_space: u64,
    ) -> Result<(Arc<Sealed>, Live), JournalError> {
        let shared = self.shared.clone();
        let disk = &*shared.env.disk;
        let dir = shared.dir();
        let failed = |error: io::Error| JournalError::io("installing a checkpoint in", dir, &error);
        self.control_frame(Kind::End);
        self.write_buffer().map_err(failed)?;
        self.publish_space();
        let sealed = staged.publish(dir)?;
        // Until now, the preallocated segment had the checkpoint's id.
        let mut next = preallocated.take(&shared, free_space)?;
        next.renumber(disk, dir, sealed.header.last + 1, shared.log_id).map_err(failed)?;
        preallocated.installed(next.id + 1);
        disk.sync_dir(dir).map_err(failed)?;
        Ok((sealed, next))
    }

    /// Rewrites entries from segments that are no longer valid for the shard, or replies with the
    /// error of reading them.
    pub(super) fn bring_over(
        &mut self,
        shard: ShardId,
        entries: Result<Vec<Entry>, JournalError>,
        done: Reply,
    ) {
        match entries {
            Ok(entries) => self.append(shard, entries, 0, Box::new(move |it| drop(done.send(it)))),
            Err(error) => drop(done.send(Err(error))),
        }
    }

    /// Rewrites all unapplied entries of a shard, with no other record of the shard in between,
    /// because they must stay consecutive after the earlier segments are removed.
    pub(super) fn renew(&mut self, shard: ShardId, done: Reply) {
        // Commit first, because staged entries would otherwise be written before them.
        self.commit();
        self.bring_over(shard, self.unapplied(shard), done);
    }

    /// Reads a shard's durable but unapplied entries, and ensures that the next segment can hold
    /// all of them. The requester is the task that frees disk space, so it must never wait for
    /// space.
    fn unapplied(&self, shard: ShardId) -> Result<Vec<Entry>, JournalError> {
        self.shared.check_not_failed()?;
        if !self.parked.is_empty() {
            let reason = "log entries are waiting for disk space".into();
            return Err(JournalError::Unavailable { shard, reason });
        }
        let applied = self.shared.group(shard).replica().applied;
        let entries = self.entries_before(shard, u64::MAX, applied)?;
        let stored = |entry: &Entry| {
            let writes = entry.ops().map_or(0, |ops| ops.count() as usize);
            entry.bytes() + HEADER_BYTES + (1 + writes) * self.overhead()
        };
        let bytes: usize = entries.iter().map(stored).sum();
        // Add space for the carried-over state and the reserve for votes.
        let free_space = bytes as u64 + 2 * self.shared.reserve();
        self.preallocated().prepare_for(&self.shared, free_space)?;
        Ok(entries)
    }

    /// Reads a shard's entries that are stored before its checkpoint.
    pub(super) fn left_behind(&self, shard: ShardId) -> Result<Vec<Entry>, JournalError> {
        let set = self.shared.files.now();
        let first = set.checkpoint(shard).map_or(0, |(sealed, _)| sealed.header.first);
        self.entries_before(shard, first, None)
    }

    /// Reads a shard's entries from the segments before `segment`.
    fn entries_before(
        &self,
        shard: ShardId,
        segment: u64,
        after: Option<LogId>,
    ) -> Result<Vec<Entry>, JournalError> {
        let found = self.shared.group(shard).replica().entries.older_than(segment, after);
        let mut entries = Vec::with_capacity(found.len());
        for live in &self.shared.files.now().live {
            let here = found.iter().filter(|(_, spot)| spot.segment == live.id);
            let here: Vec<_> =
                here.map(|(id, spot)| Stored { shard, id: *id, spot: *spot }).collect();
            read_entries(live, &here, |entry, _| {
                entries.push(entry);
                Ok(())
            })?;
        }
        entries.sort_by_key(|entry| entry.id);
        Ok(entries)
    }
}
