//! Sealed files: the frames of one or more segments, grouped by entity and indexed.
//!
//! ```text
//! file header
//! { batch frames of an entity, then its Entity frame }   by (hash, id) of the entity
//! End
//! Order frames                                           each shard's commit order, in parts
//! OrderTop frames                                        one per shard: its parts
//! Directory frames, 4096 bytes each                      (hash, offset of Entity frame) rows
//! Directory frames, 384 bytes each                       the filter, where the directory is long
//! Directory frames                                       the event index's pages and tables
//! Directory frames                                       the request index's last table
//! Shards frame                                           per shard: positions and epoch
//! Directory frame                                        the event index's root
//! Directory frame                                        the request index's root
//! Trailer                                                where the above are
//! ```
//!
//! Everything is stored in frames, so everything is checksummed and bound to its offset. The
//! `Shards` rows stay in memory, and the newer files also have a [`Summary`]. Without one, a lookup
//! checks the [Bloom filter](crate::log::format::bloom), and ends there for most files. It then
//! reads one or two directory pages, which it finds by interpolation, and one Entity frame.
//!
//! The [event index](super::event_index) and the [request index](super::request_index) are absent
//! from small files and from those of earlier releases.
//!
//! A large file has extra Order and Directory frames between entities and within large entities.
//! `build` spilled them while writing the file, and only the request index's tables among them are
//! read afterwards.

use std::{
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
};

use parking_lot::RwLock;

use super::{
    entity_filter::{Filtered, Scope},
    event_index::{
        stored::{StoredIndex, decode_root},
        time_key,
    },
    footer::{
        PAGE_BYTES, ShardRow, TRAILER_BYTES, Trailer, decode_entity, decode_order,
        decode_order_top, decode_page, decode_shards,
    },
    index::{BatchLocation, EntityIndex},
    packed::Unpacked,
    read_mode::{ReadMiss, ReadMode},
    request_index::Root,
    summary::Summary,
    tier::{
        claims::Claims,
        objects::{Objects, Streams},
    },
};
use crate::{
    disk::DiskFile,
    encryption::{DataKey, KeyId, Keyring},
    error::JournalError,
    id::{EntityId, Position, ShardId},
    log::format::{
        bloom::{FILTER_BYTES, may_have, page_of},
        frame::{HEADER_BYTES, Kind, MAX_PAYLOAD_BYTES, claimed, verify},
        framing::read_start,
        layout::{Encoding, FileHeader, FileKind},
    },
};

/// The rows of a directory page: hashes and `Entity` frame offsets.
type Rows = Vec<(u64, u64)>;

/// The size within which most `Entity` frames end.
const ENTITY_BYTES: usize = 256;

/// A sealed file, open for reading.
pub(crate) struct Sealed {
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    pub header: FileHeader,
    pub trailer: Trailer,
    pub shards: Vec<ShardRow>,
    pub event_index: StoredIndex,
    /// The root of the request index, once it has been read.
    pub request_root: OnceLock<Root>,
    pub len: u64,
    /// The size on disk, which differs from `len` if the file is [packed](super::packed).
    pub stored_len: u64,
    /// The master key under which the file is encrypted, if any.
    pub master: Option<KeyId>,
    /// Estimated number of deleted events in the file. Used to decide when to compact it.
    pub dead: AtomicU64,
    /// Whether `dead` includes deletions from before the file was opened.
    pub counted: AtomicBool,
    /// The file's place in each of the current set's filters, by [scope](Scope).
    pub filtered: [Filtered; Scope::ALL.len()],
    summary: RwLock<Option<Summary>>,
    /// Whether the file is among those that should have a summary.
    pub is_summarized: AtomicBool,
    /// The same as `file`, if the file is [tiered](super::tier). `len` is then its local part's.
    pub objects: Option<Arc<Objects>>,
    /// The key of the newest event's time, once it has been read.
    newest: OnceLock<Option<u64>>,
    /// Set by the first listing that needs it.
    pub deleting: OnceLock<Deleting>,
}

/// The entities with deletions in a file, by their kind and by whether those may cover all their
/// events. A group that is large has `None`.
pub(crate) type Deleting = std::collections::BTreeMap<(String, bool), Option<Vec<EntityId>>>;

impl Sealed {
    /// Returns the memory of the file's summary.
    pub(crate) fn summary_bytes(&self) -> usize {
        self.summary.read().as_ref().map_or(0, |it| it.filter.len() * Summary::PAGE_BYTES as usize)
    }

    /// Opens a stored file, which may be packed.
    pub(crate) fn load(
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        keyring: Option<&Keyring>,
        claims: &Arc<Claims>,
    ) -> Result<Sealed, JournalError> {
        let sealed = Self::unpack(path, file, keyring)?;
        if sealed.header.kind != FileKind::Tiered {
            return Ok(sealed);
        }
        let objects = Arc::new(Objects {
            streams: sealed.frame_blocking(
                sealed.trailer.entities_end,
                Kind::End,
                Streams::decode,
            )?,
            lease: claims.lease(sealed.header.salt),
            path: sealed.path.clone(),
            local: sealed.file.clone(),
        });
        Ok(Sealed { file: objects.clone(), objects: Some(objects), ..sealed })
    }

    fn unpack(
        path: PathBuf,
        file: Arc<dyn DiskFile>,
        keyring: Option<&Keyring>,
    ) -> Result<Sealed, JournalError> {
        let (header, encoding, key) = read_start(&path, &*file, keyring)?;
        if encoding == Encoding::Plain {
            return Self::open(path, file);
        }
        let stored_len = file.len().map_err(|e| JournalError::read(&path, &e))?;
        let master = key.as_ref().map(DataKey::master);
        let unpacked = Unpacked::open(&path, file, header.salt, key)?;
        Ok(Sealed { stored_len, master, ..Self::open(path, Arc::new(unpacked))? })
    }

    /// Reads the header, the trailer and the shard rows.
    pub(crate) fn open(path: PathBuf, file: Arc<dyn DiskFile>) -> Result<Sealed, JournalError> {
        let header = FileHeader::read(&path, &*file)?;
        let len = file.len().map_err(|e| JournalError::read(&path, &e))?;
        let mut sealed = Sealed {
            path,
            file,
            header,
            trailer: Trailer::default(),
            shards: Vec::new(),
            event_index: StoredIndex::default(),
            request_root: OnceLock::new(),
            len,
            stored_len: len,
            master: None,
            dead: AtomicU64::new(0),
            counted: AtomicBool::new(false),
            filtered: Default::default(),
            summary: RwLock::default(),
            is_summarized: AtomicBool::new(false),
            objects: None,
            newest: OnceLock::new(),
            deleting: OnceLock::new(),
        };
        if !header.kind.is_sealed() {
            return Err(JournalError::corrupt(sealed.path, 0, "not a sealed file"));
        }
        let at = len.saturating_sub(TRAILER_BYTES as u64);
        sealed.trailer = sealed.frame_blocking(at, Kind::Trailer, Trailer::decode)?;
        let Trailer { directory, pages, filter, .. } = sealed.trailer;
        let is_within = |start: u64, page_bytes: usize| {
            let bytes = pages.checked_mul(page_bytes as u64);
            bytes.and_then(|bytes| bytes.checked_add(start)).is_some_and(|end| end <= len)
        };
        if !is_within(directory, PAGE_BYTES) || !is_within(filter, FILTER_BYTES) {
            let what = "directory extends past the end of the file";
            return Err(JournalError::corrupt(sealed.path, at, what));
        }
        let decode = |payload: &[u8]| Some((decode_shards(payload)?, payload.len()));
        let (shards, bytes) = sealed.frame_blocking(sealed.trailer.shards, Kind::Shards, decode)?;
        let end = sealed.trailer.shards + (HEADER_BYTES + bytes) as u64;
        (sealed.shards, sealed.event_index.root) = (shards, (end < at).then_some(end));
        Ok(sealed)
    }

    /// Like [`frame_blocking`](Self::frame_blocking), for a frame of about `bytes` bytes.
    pub(crate) fn frame_of_size<T>(
        &self,
        offset: u64,
        bytes: usize,
        kind: Kind,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, JournalError> {
        let read = self.frame((offset, bytes), kind, ReadMode::Blocking, decode);
        read.map_err(ReadMiss::into_error)
    }

    /// Reads, verifies and decodes the frame of the given kind at `offset`. Most index frames fit
    /// in a `first_read` of [`PAGE_BYTES`].
    pub(crate) fn frame<T>(
        &self,
        (offset, first_read): (u64, usize),
        kind: Kind,
        access: ReadMode,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, ReadMiss> {
        let mut bytes = self.read(offset, first_read, access)?;
        if let Some(header) = claimed(&bytes)
            && header.frame_bytes() > bytes.len()
            && header.len as usize <= MAX_PAYLOAD_BYTES
            && offset + header.frame_bytes() as u64 <= self.end_of(offset)
        {
            bytes = self.read(offset, header.frame_bytes(), access)?;
        }
        verify(&bytes, self.header.salt, offset)
            .filter(|(header, _)| header.kind == kind)
            .and_then(|(_, payload)| decode(payload))
            .ok_or_else(|| {
                JournalError::corrupt(&self.path, offset, format!("no valid {kind:?} frame")).into()
            })
    }

    /// Blocking version of [`frame`](Self::frame).
    pub(crate) fn frame_blocking<T>(
        &self,
        offset: u64,
        kind: Kind,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, JournalError> {
        self.frame_of_size(offset, PAGE_BYTES, kind, decode)
    }

    /// Reads up to `len` bytes at `offset`.
    fn read(&self, offset: u64, len: usize, access: ReadMode) -> Result<Vec<u8>, ReadMiss> {
        let len = len.min(self.end_of(offset).saturating_sub(offset) as usize);
        let mut bytes = vec![0; len];
        access.read(&self.path, &*self.file, offset, &mut bytes)?;
        Ok(bytes)
    }

    /// Looks up an entity's index in this file.
    pub(crate) fn entity(
        &self,
        entity: &EntityId,
        access: ReadMode,
    ) -> Result<Option<EntityIndex>, ReadMiss> {
        let hash = entity.hash64();
        let find = |summary: &Summary| summary.find(hash);
        let known = self.summary.read().as_ref().map(find);
        let found = match known {
            Some(page) => page.map(|page| (page, Rows::new())),
            None if self.may_contain(hash, access)? => self.search(hash, access)?,
            None => None,
        };
        let Some((mut page, mut rows)) = found else { return Ok(None) };
        loop {
            if rows.is_empty() {
                rows = self.page(page, access)?;
            }
            for (_, offset) in rows.iter().filter(|(row, _)| *row == hash) {
                let (id, index) = self.entity_at(*offset, access)?;
                if id == *entity {
                    return Ok(Some(index));
                }
            }
            page += 1;
            if page == self.trailer.pages || rows.last().is_some_and(|(row, _)| *row > hash) {
                return Ok(None);
            }
            rows.clear();
        }
    }

    /// Reads the summary of a file that has a filter. Returns `None` if a page is unreadable.
    pub(crate) fn read_summary(&self, is_stopped: impl Fn() -> bool) -> Option<Summary> {
        let pages = self.trailer.pages as usize;
        let (mut filter, mut last_hashes) = (Vec::with_capacity(pages), Vec::with_capacity(pages));
        for page in (0..self.trailer.pages).take_while(|_| !is_stopped()) {
            let offset = self.trailer.filter + page * FILTER_BYTES as u64;
            let decode = |payload: &[u8]| payload.try_into().ok();
            filter.push(self.frame_of_size(offset, FILTER_BYTES, Kind::Directory, decode).ok()?);
            last_hashes.push(self.page(page, ReadMode::Blocking).ok()?.last()?.0);
        }
        (filter.len() == pages).then_some(Summary { filter, last_hashes })
    }

    pub(crate) fn set_summary(&self, summary: Option<Summary>) {
        *self.summary.write() = summary;
    }

    /// Returns whether the file may contain an entity with this hash, according to the Bloom
    /// filter.
    fn may_contain(&self, hash: u64, access: ReadMode) -> Result<bool, ReadMiss> {
        let Trailer { filter, pages, .. } = self.trailer;
        if filter == 0 {
            return Ok(true);
        }
        let offset = filter + page_of(hash, pages) * FILTER_BYTES as u64;
        let bytes = match self.read(offset, FILTER_BYTES, access) {
            Err(ReadMiss::WouldBlock) => return Err(ReadMiss::WouldBlock),
            // The filter is only an optimization, so fall back to the directory.
            Err(ReadMiss::Failed(_)) => return Ok(true),
            Ok(bytes) => bytes,
        };
        let page = verify(&bytes, self.header.salt, offset)
            .filter(|(header, _)| header.kind == Kind::Directory);
        Ok(page.is_none_or(|(_, page)| may_have(page, hash)))
    }

    /// Finds the first page whose last hash is at least `hash`.
    pub(crate) fn first_page_reaching(
        &self,
        hash: u64,
        access: ReadMode,
    ) -> Result<Option<u64>, ReadMiss> {
        Ok(self.search(hash, access)?.map(|(page, _)| page))
    }

    /// Finds that page, with its rows if the search has read them last.
    fn search(&self, hash: u64, access: ReadMode) -> Result<Option<(u64, Rows)>, ReadMiss> {
        // Invariant: the page is in `low..=high`.
        let (mut low, mut high) = (0, self.trailer.pages);
        let mut guess = page_of(hash, high);
        let mut tries = 0;
        while low < high {
            let rows = self.page(guess, access)?;
            let (Some((first, _)), Some((last, _))) = (rows.first(), rows.last()) else {
                let offset = self.trailer.directory + guess * PAGE_BYTES as u64;
                let error = JournalError::corrupt(&self.path, offset, "empty directory page");
                return Err(error.into());
            };
            if *last < hash {
                low = guess + 1;
            } else if *first < hash || guess == low {
                return Ok(Some((guess, rows)));
            } else {
                high = guess;
            }
            // The first guess is within a page or two, so try its neighbors before bisecting.
            tries += 1;
            guess = match tries {
                4.. => low + (high - low) / 2,
                _ if *last < hash => low,
                _ => high - 1,
            };
        }
        Ok((low < self.trailer.pages).then_some((low, Rows::new())))
    }

    /// Reads the rows of a directory page.
    pub(crate) fn page(&self, page: u64, access: ReadMode) -> Result<Rows, ReadMiss> {
        let offset = self.trailer.directory + page * PAGE_BYTES as u64;
        self.frame((offset, PAGE_BYTES), Kind::Directory, access, decode_page)
    }

    /// Returns a shard's row.
    pub(crate) fn shard(&self, shard: ShardId) -> Option<&ShardRow> {
        self.shards.iter().find(|row| row.shard == shard)
    }

    /// Estimates the size in bytes of `events` events in this file.
    pub(crate) fn bytes_of(&self, events: u64) -> u64 {
        self.size() / self.trailer.events.max(1) * events
    }

    /// Returns the size that the file would have if it were neither packed nor tiered.
    pub(crate) fn size(&self) -> u64 {
        self.len + self.objects.as_ref().map_or(0, |it| it.bytes_without_copies())
    }

    /// Returns where the data ends that continues from `offset`.
    pub(crate) fn end_of(&self, offset: u64) -> u64 {
        self.objects.as_ref().and_then(|it| it.end_of(offset)).unwrap_or(self.len)
    }

    /// Returns whether the event index shows that all events are from before a time.
    pub(crate) fn is_older_than(&self, time: u64) -> bool {
        let newest = self.newest.get_or_init(|| {
            let blocks = self.frame_blocking(self.event_index.root?, Kind::Directory, decode_root);
            blocks.ok()?.iter().map(|block| *block.times.end()).max()
        });
        newest.is_some_and(|newest| newest < time_key(time))
    }

    /// Reads the first part of a shard's commit order that has a record after `after`. Returns an
    /// empty list if there is none.
    pub(crate) fn order(
        &self,
        shard: ShardId,
        after: Position,
    ) -> Result<Vec<BatchLocation>, JournalError> {
        let Some(row) = self.shard(shard).filter(|row| row.top != 0 && row.last_batch > after)
        else {
            return Ok(Vec::new());
        };
        let top = self.frame_blocking(row.top, Kind::OrderTop, decode_order_top)?;
        let Some((last, offset)) = top.iter().find(|(last, _)| *last > after) else {
            return Ok(Vec::new());
        };
        // If a part ended early, a reader resuming from its last record would loop forever.
        let is_whole =
            |part: &Vec<BatchLocation>| part.last().is_some_and(|place| place.last() == *last);
        let decode = |payload: &[u8]| decode_order(payload).filter(is_whole);
        self.frame_blocking(*offset, Kind::Order, decode)
    }

    /// Reads the `Entity` frame at `offset`.
    pub(crate) fn entity_at(
        &self,
        offset: u64,
        access: ReadMode,
    ) -> Result<(EntityId, EntityIndex), ReadMiss> {
        self.frame((offset, ENTITY_BYTES), Kind::Entity, access, decode_entity)
    }
}
