//! The contents of the simulated database, and its transactions. They follow the PostgreSQL sink.

use duractor::projection::{Batch, SinkError};

use super::{
    entities::{Entity, Fact, Lists},
    run::{Model, Run},
};
use crate::scenarios::prelude::*;

/// The identity that a worker sends with each request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Caller {
    pub(super) model: Model,
    pub(super) version: u32,
    pub(super) shard: ShardId,
    pub(super) token: u64,
}

/// A write for which `wait_for` has succeeded, so that readers must see it from then on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Promise {
    pub(super) entity: Entity,
    pub(super) number: u64,
    /// When the write was requested.
    pub(super) began: Instant,
}

impl Promise {
    pub(super) fn is_kept_by(&self, lists: &Lists) -> bool {
        lists.get(&self.entity).is_some_and(|list| list.contains(&self.number))
    }
}

/// The data of one version of a projection in one shard.
#[derive(Default)]
struct Partition {
    token: u64,
    position: Position,
    lists: Lists,
    reset_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Tables {
    partitions: BTreeMap<(Model, u32, ShardId), Partition>,
    active: BTreeMap<Model, u32>,
    promises: Vec<(Model, Promise)>,
    /// The rows that resets have removed.
    cleared: Vec<(Model, Lists)>,
    /// The numbers that were committed as live events.
    pub(super) live: BTreeSet<(Model, u64)>,
    /// The planted bug: batches are applied whatever their token and position.
    pub(super) is_unfenced: bool,
}

impl Tables {
    fn partition(&mut self, caller: Caller) -> &mut Partition {
        self.partitions.entry((caller.model, caller.version, caller.shard)).or_default()
    }

    /// Returns an entity's row, which then belongs to the caller's shard. A split may have moved it.
    fn row(&mut self, caller: Caller, entity: Entity) -> &mut Vec<u64> {
        let mut all = self.partitions.iter_mut().filter(|((model, version, _), _)| {
            (*model, *version) == (caller.model, caller.version)
        });
        let list = all.find_map(|(_, it)| it.lists.remove(&entity)).unwrap_or_default();
        self.partition(caller).lists.entry(entity).or_insert(list)
    }

    /// Stores the caller's token, and returns the position.
    pub(super) fn claim(&mut self, caller: Caller) -> Result<Position, SinkError> {
        let partition = self.partition(caller);
        if partition.token > caller.token {
            return Err(SinkError::unavailable("a later worker has claimed the shard"));
        }
        partition.token = caller.token;
        Ok(partition.position)
    }

    fn fence(&mut self, caller: Caller, after: Position) -> Result<(), SinkError> {
        let Partition { token, position, .. } = *self.partition(caller);
        sometimes!(token > caller.token, "deposed_batches");
        if (token, position) != (caller.token, after) && !self.is_unfenced {
            return Err(SinkError::unavailable("the token or the position has changed"));
        }
        Ok(())
    }

    pub(super) fn apply(
        &mut self,
        run: &Run,
        caller: Caller,
        batch: &Batch<Fact>,
    ) -> Result<(), SinkError> {
        self.fence(caller, batch.after)?;
        for change in batch.changes.iter().filter(|_| caller.model.is_main()) {
            change.event().map_or(Ok(()), |fact| run.screen(Entity::of(&change.entity), fact))?;
        }
        for change in &batch.changes {
            sometimes!(change.is_replay, "events_replayed");
            sometimes!(change.position <= batch.after, "events_redelivered");
            sometimes!(change.event().is_none(), "deletions_projected");
            let list = self.row(caller, Entity::of(&change.entity));
            match change.event() {
                Some(fact) => fact.fold_into(list),
                None => list.clear(),
            }
            if let (Some(Fact::Added(number)), false) = (change.event(), change.is_replay) {
                self.live.insert((caller.model, *number));
            }
        }
        self.partition(caller).position = batch.through;
        Ok(())
    }

    /// Appends numbers, and moves the position over `range`. Without a range, the projection gets
    /// events at least once, so it skips those that it has.
    pub(super) fn add(
        &mut self,
        caller: Caller,
        range: Option<(Position, Position)>,
        numbers: &[(Entity, u64)],
    ) -> Result<(), SinkError> {
        let (after, through) = range.unwrap_or_default();
        self.fence(caller, after)?;
        for (entity, number) in numbers {
            let list = self.row(caller, *entity);
            let is_skipped = range.is_none() && list.contains(number);
            sometimes!(is_skipped, "duplicates_skipped");
            list.extend((!is_skipped).then_some(number));
        }
        self.partition(caller).position = through;
        Ok(())
    }

    pub(super) fn reset(&mut self, run: &Run, caller: Caller) -> Result<(), SinkError> {
        self.claim(caller)?;
        let reset_at = Some(Instant::now());
        let empty = Partition { token: caller.token, reset_at, ..Partition::default() };
        let lists = std::mem::replace(self.partition(caller), empty).lists;
        sometimes!(!lists.is_empty(), "shards_reset");
        // A shard that was split off may have continued a row after its parent's reset removed it.
        if caller.shard.0 < run.plan.shards {
            self.cleared.push((caller.model, lists));
        }
        Ok(())
    }

    /// Switches readers to the caller's version. `seen` is the active version as it last read it.
    pub(super) fn activate(
        &mut self,
        run: &Run,
        caller: Caller,
        seen: u32,
    ) -> Result<(), SinkError> {
        self.claim(caller)?;
        let active = self.active(caller.model);
        if active > caller.version && active != seen {
            return Err(SinkError::unavailable("a later version has taken over"));
        }
        sometimes!(active > 0 && active < caller.version, "takeovers");
        self.active.insert(caller.model, caller.version);
        for (model, promise) in self.promises.iter().filter(|it| it.0 == caller.model) {
            self.check(run, *model, promise);
        }
        Ok(())
    }

    pub(super) fn active(&self, model: Model) -> u32 {
        self.active.get(&model).copied().unwrap_or(0)
    }

    /// Checks that readers see a write, now and after each takeover.
    pub(super) fn promise(&mut self, run: &Run, model: Model, promise: Promise) {
        self.check(run, model, &promise);
        self.promises.push((model, promise));
    }

    fn check(&self, run: &Run, model: Model, promise: &Promise) {
        let (version, root) = (self.shown(model), promise.entity.id().shard(run.plan.shards));
        let may_hold = |shard: ShardId| shard == root || shard.0 >= run.plan.shards;
        let is_kept = self.partitions.iter().any(|(&(of, its, shard), it)| {
            (of, its) == (model, version)
                && may_hold(shard)
                && (promise.is_kept_by(&it.lists)
                    || it.reset_at.is_some_and(|at| at >= promise.began))
        });
        if !is_kept {
            let Promise { entity, number, .. } = promise;
            run.recorder.violated(format!(
                "L: version {version} of {model:?} lacks {number} of {entity:?} after `wait_for`"
            ));
        }
    }

    /// Returns the version that readers see.
    fn shown(&self, model: Model) -> u32 {
        if model == Model::Simple { 1 } else { self.active(model) }
    }

    /// Returns what readers of a projection see.
    pub(super) fn read(&self, model: Model) -> Lists {
        let shown = (model, self.shown(model));
        let partitions = self.partitions.iter().filter(|((of, it, _), _)| (*of, *it) == shown);
        partitions.flat_map(|(_, partition)| partition.lists.clone()).collect()
    }

    /// Returns the rows of every version, including those that were cleared.
    pub(super) fn all(&self) -> impl Iterator<Item = (Model, &Lists)> {
        let current = self.partitions.iter().map(|((model, ..), it)| (*model, &it.lists));
        current.chain(self.cleared.iter().map(|(model, lists)| (*model, lists)))
    }
}
