//! What the workers and readers of one version share in memory. Nothing here blocks.

use std::{mem, sync::Arc};

use duractor::{
    projection::Worker,
    storage::{Position, ShardId, ShardMap},
};

use super::{
    error::{ReadError, Result},
    layer::Layer,
    layout::Progress,
    snapshot::{Base, Shard, Snapshot},
};

/// A shard's current worker.
struct Claim {
    worker: Worker,
    /// The revision at which the worker claimed the shard. Earlier batches cannot commit.
    revision: u64,
}

/// What a batch was computed from.
pub(super) struct Basis {
    pub(super) snapshot: Arc<Snapshot>,
    /// See [`absorb`](super::layer::absorb).
    pub(super) frozen: u64,
    shard: ShardId,
    /// The initial shard whose rows and layers the batch changes.
    pub(super) root: ShardId,
    claim: u64,
}

/// The changes that are being written to the file.
pub(super) struct Round {
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) resets: Vec<ShardId>,
    /// Whether removed values must not remain in the file.
    pub(super) purges: bool,
    revision: u64,
}

pub(super) struct State {
    /// The latest snapshot, or the reason that there is none.
    snapshot: Result<Arc<Snapshot>>,
    claims: Vec<Option<Claim>>,
    /// Counts all changes.
    revision: u64,
    /// The revision at which the file was opened.
    opened: u64,
    /// The revision up to which changes are being written, or were.
    frozen: u64,
    /// The revision up to which changes are durable.
    flushed: u64,
    /// The revision of the latest erasure.
    erased: u64,
    /// The shards to clear, each with the revision of the request.
    resets: Vec<(ShardId, u64)>,
}

impl State {
    pub(super) fn new() -> Self {
        Self {
            snapshot: Err(ReadError::Building { built: 0 }),
            claims: Vec::new(),
            revision: 0,
            opened: 0,
            frozen: 0,
            flushed: 0,
            erased: 0,
            resets: Vec::new(),
        }
    }

    /// Discards everything, and continues with a file that was just opened, or without one.
    pub(super) fn restart(&mut self, snapshot: Result<Snapshot>) {
        if let Ok(previous) = &self.snapshot {
            // Its pages may change from now on.
            previous.base.file.fail("the file was closed");
        }
        let shards = snapshot.as_ref().map_or(0, |snapshot| snapshot.shards.len());
        *self = Self {
            snapshot: snapshot.map(Arc::new),
            claims: (0..shards).map(|_| None).collect(),
            revision: self.revision,
            opened: self.revision,
            ..Self::new()
        };
    }

    pub(super) fn snapshot(&self) -> Result<&Arc<Snapshot>> {
        let snapshot = self.snapshot.as_ref().map_err(Clone::clone)?;
        snapshot.base.file.check().map(|()| snapshot)
    }

    /// Returns the snapshot if every shard is built, and has all of its events.
    pub(super) fn complete(&mut self) -> Result<Arc<Snapshot>> {
        let (mut missing, mut lacks_events) = (0, false);
        for (shard, number) in self.snapshot()?.clone().shards.iter().zip(0..) {
            let worker = self.claims[usize::from(number)].as_ref().map(|claim| &claim.worker);
            let has_caught_up = shard.progress.is_built
                || worker
                    .and_then(Worker::caught_up_at)
                    .is_some_and(|it| shard.progress.position >= it);
            let is_incomplete = worker.is_some_and(Worker::is_incomplete);
            // An incomplete shard is stored as unbuilt, so that reads wait for its next worker.
            let is_built = has_caught_up && !is_incomplete;
            if is_built != shard.progress.is_built {
                self.change(ShardId(number), |shard, _| shard.progress.is_built = is_built)?;
            }
            missing += u16::from(!has_caught_up);
            lacks_events |= is_incomplete;
        }
        let snapshot = self.snapshot()?;
        match missing {
            0 if lacks_events => Err(ReadError::Incomplete),
            0 => Ok(snapshot.clone()),
            _ => Err(ReadError::Building { built: snapshot.shards.len() as u16 - missing }),
        }
    }

    /// Claims a shard for a worker, and returns its position.
    pub(super) fn claim(&mut self, worker: &Worker) -> Result<Position> {
        self.follow_splits(worker.shard_map())?;
        let position = self.snapshot()?.shard(worker.shard())?.progress.position;
        // The previous worker may have caught up since the last read.
        let _ = self.complete();
        let claim = &mut self.claims[usize::from(worker.shard().0)];
        if claim.as_ref().is_some_and(|claim| claim.worker.token() > worker.token()) {
            return Err(fenced());
        }
        self.revision += 1;
        *claim = Some(Claim { worker: worker.clone(), revision: self.revision });
        Ok(position)
    }

    /// Starts a batch that follows the position `after`.
    pub(super) fn begin(&self, worker: &Worker, after: Position) -> Result<Basis> {
        let snapshot = self.snapshot()?.clone();
        let shard = worker.shard();
        let position = snapshot.shard(shard)?.progress.position;
        let claim = self.claims[usize::from(shard.0)].as_ref();
        let claim = claim.filter(|it| it.worker.token() == worker.token()).ok_or_else(fenced)?;
        if position != after {
            let reason = format!("the batch follows {after}, but {shard} is at {position}");
            return Err(ReadError::unavailable(reason));
        }
        let root = worker.shard_map().root(shard);
        Ok(Basis { snapshot, frozen: self.frozen, shard, root, claim: claim.revision })
    }

    /// Makes a batch visible. The shard's layers become `older`, followed by `new`.
    pub(super) fn commit(
        &mut self,
        basis: &Basis,
        (mut older, mut new): (Vec<Arc<Layer>>, Layer),
        through: Position,
        erases: bool,
    ) -> Result<()> {
        let revision_in = |it: &Snapshot| it.shard(basis.root).map(|shard| shard.revision);
        let is_unchanged = revision_in(self.snapshot()?)? == revision_in(&basis.snapshot)?;
        let claim = self.claims[usize::from(basis.shard.0)].as_ref();
        if claim.is_none_or(|claim| claim.revision != basis.claim) || !is_unchanged {
            return Err(fenced());
        }
        older.retain(|layer| layer.revision > self.flushed);
        self.change(basis.root, |root, revision| {
            (new.revision, root.revision) = (revision, revision);
            older.push(Arc::new(new));
            root.layers = older;
        })?;
        self.change(basis.shard, |shard, revision| {
            (shard.progress.position, shard.revision) = (through, revision)
        })?;
        if erases {
            self.erased = self.revision;
        }
        Ok(())
    }

    /// Adds the shards that were split off. Their earlier events were applied with their parent's.
    fn follow_splits(&mut self, map: ShardMap) -> Result<()> {
        while let Some(split) = map.origin(ShardId(self.snapshot()?.shards.len() as u16)) {
            let is_built = self.snapshot()?.shard(split.parent)?.progress.is_built;
            let progress = Progress { is_built, ..Progress::default() };
            self.snapshot_mut()?.shards.push(Arc::new(Shard { progress, ..Shard::default() }));
            self.claims.push(None);
        }
        Ok(())
    }

    fn snapshot_mut(&mut self) -> Result<&mut Snapshot> {
        self.snapshot.as_mut().map(Arc::make_mut).map_err(|error| error.clone())
    }

    /// Replaces the snapshot with one in which a shard is changed.
    fn change(&mut self, shard: ShardId, change: impl FnOnce(&mut Shard, u64)) -> Result<()> {
        self.revision += 1;
        let revision = self.revision;
        change(Arc::make_mut(&mut self.snapshot_mut()?.shards[usize::from(shard.0)]), revision);
        Ok(())
    }

    /// Asks the next round to clear a shard, and returns the revision to wait for.
    pub(super) fn request_reset(&mut self, worker: &Worker) -> Result<u64> {
        self.claim(worker)?;
        // A root's rows include those of its descendants. They are reset after it, and are empty then.
        let map = worker.shard_map();
        let snapshot = self.snapshot()?.clone();
        let shard = worker.shard();
        let known = map.shards().take(snapshot.shards.len());
        let family: Vec<_> = known.filter(|it| *it == shard || map.root(*it) == shard).collect();
        let is_empty = family
            .iter()
            .all(|it| snapshot.shards[usize::from(it.0)].progress.position == Position::ZERO);
        for member in family {
            if member != shard {
                self.claims[usize::from(member.0)] = None;
            }
            match is_empty {
                true => self.change(member, |shard, _| shard.progress.is_built = false)?,
                false => self.resets.push((member, self.revision)),
            }
        }
        Ok(if is_empty { 0 } else { self.revision })
    }

    /// Returns the revision of a worker's latest batch.
    pub(super) fn revision_of(&self, worker: &Worker) -> Result<u64> {
        let revision = self.snapshot()?.shard(worker.shard())?.revision;
        // Without a claim, the worker's batches may have been discarded.
        self.claims[usize::from(worker.shard().0)].as_ref().map(|_| revision).ok_or_else(fenced)
    }

    /// Returns whether a revision is durable, or an error if it may have been discarded. Revision 0
    /// stands for no change.
    pub(super) fn is_durable(&self, revision: u64) -> Result<bool> {
        self.snapshot()?;
        if (1..=self.opened).contains(&revision) {
            return Err(fenced());
        }
        Ok(self.flushed >= revision)
    }

    /// Returns whether the next round must copy the file.
    pub(super) fn needs_copy(&self) -> bool {
        self.erased > self.flushed || !self.resets.is_empty()
    }

    pub(super) fn begin_round(&mut self) -> Result<Round> {
        // This records the shards that have been built since the last read.
        let _ = self.complete();
        let snapshot = self.snapshot()?.clone();
        self.revision += 1;
        self.frozen = self.revision;
        let resets = self.resets.iter().map(|(shard, _)| *shard).collect();
        Ok(Round { snapshot, resets, purges: self.needs_copy(), revision: self.revision })
    }

    /// Continues with a commit that has the round's changes. Returns the previous snapshot, which
    /// is expensive to drop.
    pub(super) fn end_round(&mut self, round: &Round, base: Arc<Base>) -> Result<Arc<Snapshot>> {
        let mut next = Snapshot { base, ..Snapshot::clone(self.snapshot()?) };
        for shard in &mut next.shards {
            Arc::make_mut(shard).layers.retain(|layer| layer.revision > round.revision);
        }
        self.flushed = round.revision;
        self.resets.retain(|(_, requested)| *requested > round.revision);
        for shard in round.resets.iter().map(|shard| usize::from(shard.0)) {
            // The new revision fails the batches that were computed from the old rows.
            next.shards[shard] = Arc::new(Shard { revision: round.revision, ..Shard::default() });
        }
        mem::replace(&mut self.snapshot, Ok(Arc::new(next)))
    }
}

fn fenced() -> ReadError {
    ReadError::unavailable("the shard was claimed again, or the file was opened again")
}
