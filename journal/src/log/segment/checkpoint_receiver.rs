//! Receiving a checkpoint. Chunks are written to a new sealed file which, once installed, replaces
//! the shard's data in all older files.
//!
//! ```text
//! CheckpointReceiver::begin → take(chunk)* → finish → Staged ─ the writer ─► installed
//! ```
//! Until it is installed, the file has a temporary name. It is removed if the checkpoint is
//! abandoned, or when the log is opened after a crash.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;

use super::{
    build::{Builder, ShardMark},
    footer::{Base, Checkpoint},
    packed::Packing,
    sealed::Sealed,
    tier::{
        claims::{Claims, Lease},
        upload::Upload,
    },
};
use crate::{
    disk::{Disk, DiskFile},
    encryption::Keyring,
    env::Env,
    error::JournalError,
    id::{EntityId, Position, Seq, ShardId, Term},
    log::format::{
        chunk::{Chunk, Cut, ImageCursor, Record, damaged},
        codec::BatchHead,
        entry::LogId,
        frame::{HEADER_BYTES, Header, Kind},
        layout::{Encoding, FileHeader, FileKind, sealed_name},
    },
    shard_map::ShardMap,
};

/// The log into which checkpoints are received.
#[derive(Clone)]
pub(crate) struct Destination {
    pub env: Env,
    /// The log's directory, followed by the properties that all of its files share.
    pub dir: PathBuf,
    pub log_id: u64,
    pub map: ShardMap,
    pub packing: Packing,
    pub claims: Arc<Claims>,
    /// Whether the events go straight to object storage.
    pub is_tiered: bool,
}

/// A checkpoint that is being received. Its methods block on the disk.
///
/// It keeps part of the file's index in memory: at most about 60 MB, regardless of the shard's
/// size.
pub(crate) struct CheckpointReceiver {
    destination: Destination,
    cut: Cut,
    temporary: Temporary,
    header: FileHeader,
    /// `None` after a failed write, which makes the file unusable.
    builder: Option<Builder<Arc<dyn DiskFile>>>,
    place: ImageCursor,
    /// A buffer for the batch being added, and the last received sequence number of the current
    /// entity.
    frame: Vec<u8>,
    last_seq: Seq,
    /// The end of a gap in the current entity's events. Its deletion point must turn out to cover
    /// the gap.
    missing_to: Seq,
}

impl CheckpointReceiver {
    /// Starts receiving a shard's checkpoint that is cut at the entry `at`, at which the writer
    /// epoch was `epoch`.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::DiskFull`] or [`JournalError::Io`] if the file cannot be created.
    /// Nothing is left behind.
    pub(crate) fn begin(
        destination: Destination,
        shard: ShardId,
        at: LogId,
        epoch: Term,
    ) -> Result<CheckpointReceiver, JournalError> {
        let salt = destination.env.entropy.next_u64();
        let path = destination.dir.join(format!("checkpoint-{}-{salt:016x}.tmp", shard.0));
        let file = destination.env.disk.create(&path).map_err(|e| failed(&path, &e))?;
        let header = FileHeader {
            kind: FileKind::sealed(destination.is_tiered),
            first: 0,
            last: 0,
            generation: 1,
            salt,
            log_id: destination.log_id,
        };
        let lease = destination.is_tiered.then(|| destination.claims.lease(salt));
        // The size of the copy is not known yet.
        let upload = lease.clone().map(|it| Upload::new(it, destination.map.count(), u64::MAX));
        let disk = destination.env.disk.clone();
        let temporary = Temporary { disk, path, file: file.clone(), _lease: lease };
        let builder = Builder::packed(file, header, &destination.packing, upload);
        let builder = builder.map_err(|e| failed(&temporary.path, &e))?;
        Ok(CheckpointReceiver {
            cut: Cut { shard, at, epoch },
            temporary,
            header,
            builder: Some(builder),
            place: ImageCursor::Start,
            frame: Vec::new(),
            last_seq: Seq::ZERO,
            missing_to: Seq::ZERO,
            destination,
        })
    }

    /// Returns the progress so far, from which an image must
    /// [resume](crate::log::read::checkpoint_source::Image::seek) after a lost link.
    pub(crate) fn cursor(&self) -> Bytes {
        self.place.encode()
    }

    /// Returns whether the last chunk has been received.
    #[cfg(feature = "contract")]
    pub(crate) fn is_complete(&self) -> bool {
        self.place == ImageCursor::End
    }

    /// Adds a chunk.
    ///
    /// # Errors
    ///
    /// After these errors the chunk is ignored, and another one may follow:
    ///
    /// - [`JournalError::Corrupt`] if the chunk fails verification.
    /// - [`JournalError::Unavailable`] if it belongs to another checkpoint or does not continue the
    ///   received data.
    ///
    /// After [`JournalError::DiskFull`], [`JournalError::Io`], or invalid contents in a chunk with
    /// a valid checksum, no more chunks are accepted.
    pub(crate) fn take(&mut self, chunk: &[u8]) -> Result<(), JournalError> {
        let mut chunk = Chunk::read(chunk)?;
        if chunk.cut != self.cut {
            return Err(self.reject("the chunk belongs to another checkpoint"));
        }
        if chunk.from != self.place {
            return Err(self.reject("the chunk does not continue the received data"));
        }
        let Some(mut builder) = self.builder.take() else {
            return Err(self.reject("receiving the checkpoint has already failed"));
        };
        while let Some(record) = chunk.next()? {
            self.record(&mut builder, record)?;
        }
        self.builder = Some(builder);
        Ok(())
    }

    fn record(
        &mut self,
        builder: &mut Builder<Arc<dyn DiskFile>>,
        record: Record<'_>,
    ) -> Result<(), JournalError> {
        match record {
            Record::Batch { epoch, position, head, payload } => {
                if epoch > self.cut.epoch {
                    return Err(damaged("a batch has a later epoch than the checkpoint"));
                }
                self.check_batch(&head, position)?;
                self.frame.clear();
                self.frame.resize(HEADER_BYTES, 0);
                self.frame.extend_from_slice(payload);
                let header = Header::new(Kind::Batch, payload.len());
                let header = Header { shard: self.cut.shard, position, term: epoch, ..header };
                let last = head.first_seq.plus(head.count - 1);
                let added = builder.batch(header, &self.frame, (head.first_seq.0, last.0));
                added.map_err(|e| failed(&self.temporary.path, &e))?;
                self.last_seq = last;
                self.place = ImageCursor::Batch(head.entity, last);
            }
            Record::Entity { entity, last_seq, deleted_to } => {
                self.check_entity(&entity, last_seq, deleted_to)?;
                let deleted = Some(deleted_to).filter(|to| *to > Seq::ZERO);
                let added = builder.entity(&entity, last_seq, deleted);
                added.map_err(|e| failed(&self.temporary.path, &e))?;
                (self.last_seq, self.missing_to) = (Seq::ZERO, Seq::ZERO);
                self.place = ImageCursor::Entity(entity);
            }
            Record::End => match self.place {
                ImageCursor::Start | ImageCursor::Entity(_) => self.place = ImageCursor::End,
                ImageCursor::Batch(..) | ImageCursor::End => {
                    return Err(damaged("the checkpoint ends within an entity"));
                }
            },
        }
        Ok(())
    }

    fn check_batch(&mut self, head: &BatchHead, position: Position) -> Result<(), JournalError> {
        let first = head.first_seq;
        if first == Seq::ZERO || first.0.checked_add(head.count).is_none() {
            return Err(damaged("a batch has invalid sequence numbers"));
        }
        if !self.cut.holds(position) {
            return Err(damaged("a batch was written after the cut"));
        }
        self.check_order(&head.entity)?;
        if first <= self.last_seq {
            return Err(damaged("an entity's batches are not in order"));
        }
        if first > self.last_seq.next() {
            self.missing_to = Seq(first.0 - 1);
        }
        Ok(())
    }

    fn check_entity(
        &self,
        entity: &EntityId,
        last_seq: Seq,
        deleted_to: Seq,
    ) -> Result<(), JournalError> {
        self.check_order(entity)?;
        let complete =
            self.last_seq == last_seq || (self.last_seq < last_seq && deleted_to == last_seq);
        if !complete || last_seq == Seq::ZERO || deleted_to > last_seq {
            return Err(damaged("an entity's newest events are missing"));
        }
        if self.missing_to > deleted_to {
            return Err(damaged("events of an entity are missing"));
        }
        Ok(())
    }

    fn check_order(&self, entity: &EntityId) -> Result<(), JournalError> {
        let follows = match &self.place {
            ImageCursor::Start => true,
            ImageCursor::Entity(before) => (before.hash64(), before) < (entity.hash64(), entity),
            ImageCursor::Batch(current, _) if current == entity => return Ok(()),
            ImageCursor::Batch(..) => return Err(damaged("an entity's end record is missing")),
            ImageCursor::End => false,
        };
        if !follows {
            return Err(damaged("entities are not in order"));
        }
        if self.destination.map.of(entity) != self.cut.shard {
            return Err(damaged("an entity belongs to another shard"));
        }
        Ok(())
    }

    fn reject(&self, reason: &str) -> JournalError {
        JournalError::Unavailable { shard: self.cut.shard, reason: reason.into() }
    }

    /// Completes and syncs the file. `membership` is the group's membership as of the cut.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Unavailable`] if the last chunk has not been received, and
    /// [`JournalError::DiskFull`] or [`JournalError::Io`] if writing fails. The file is then
    /// removed.
    pub(crate) fn finish(self, membership: Option<(LogId, Bytes)>) -> Result<Staged, JournalError> {
        self.stage(membership, Base::Image)
    }

    /// Completes the file without any chunk, so that installing it leaves the shard with `base`.
    pub(crate) fn finish_empty(
        mut self,
        membership: Option<(LogId, Bytes)>,
        base: Base,
    ) -> Result<Staged, JournalError> {
        self.place = ImageCursor::End;
        self.stage(membership, base)
    }

    fn stage(
        mut self,
        membership: Option<(LogId, Bytes)>,
        base: Base,
    ) -> Result<Staged, JournalError> {
        let builder = self.builder.take().filter(|_| self.place == ImageCursor::End);
        let Some(builder) = builder else {
            return Err(self.reject("the checkpoint is not complete"));
        };
        let mark = ShardMark {
            last: Position::new(self.cut.at.index, 0),
            epoch: self.cut.epoch,
            term: Term(self.cut.at.term),
            checkpoint: Some(Checkpoint { membership: membership.clone(), base }),
        };
        let encoding = builder.encoding();
        let keyring = self.destination.packing.keyring;
        let written = builder
            .finish(&BTreeMap::from([(self.cut.shard, mark)]))
            .and_then(|()| self.temporary.file.sync_data());
        written.map_err(|e| failed(&self.temporary.path, &e))?;
        let (cut, header, temporary) = (self.cut, self.header, self.temporary);
        Ok(Staged {
            cut,
            membership,
            base,
            header,
            encoding,
            keyring,
            claims: self.destination.claims,
            temporary,
        })
    }
}

fn failed(path: &Path, error: &io::Error) -> JournalError {
    JournalError::write("receiving a checkpoint into", path, error)
}

/// A checkpoint that is complete and durable but not yet installed. Dropping it removes the file.
pub(crate) struct Staged {
    pub cut: Cut,
    pub membership: Option<(LogId, Bytes)>,
    pub base: Base,
    header: FileHeader,
    encoding: Encoding,
    keyring: Option<Keyring>,
    claims: Arc<Claims>,
    temporary: Temporary,
}

impl Staged {
    /// Writes the file's segment number, while it still has its temporary name.
    ///
    /// # Errors
    ///
    /// Returns any error from the disk. The log is then unchanged.
    pub(crate) fn number(&mut self, segment: u64) -> io::Result<()> {
        (self.header.first, self.header.last) = (segment, segment);
        self.temporary.file.write_at(0, &self.header.to_bytes_as(self.encoding))?;
        self.temporary.file.sync_data()
    }

    /// Durably renames the file to its final name, which makes the checkpoint take effect.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or if the file is invalid. Whether the checkpoint took effect is then
    /// unknown, so the log must stop.
    pub(crate) fn publish(self, dir: &Path) -> Result<Arc<Sealed>, JournalError> {
        let Temporary { disk, path: from, file, .. } = &self.temporary;
        let to = dir.join(sealed_name(self.header.first, self.header.last, 1));
        let renamed = disk.rename(from, &to).and_then(|()| disk.sync_dir(dir));
        renamed.map_err(|error| JournalError::io("installing", &to, &error))?;
        Sealed::load(to, file.clone(), self.keyring.as_ref(), &self.claims).map(Arc::new)
    }
}

/// A file with a temporary name, which is removed on drop.
struct Temporary {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    _lease: Option<Arc<Lease>>,
}

impl Drop for Temporary {
    fn drop(&mut self) {
        // Best effort: leftovers are removed when the log is opened. Once the file has been
        // renamed, this path no longer exists.
        let _ = self.disk.remove(&self.path);
    }
}
