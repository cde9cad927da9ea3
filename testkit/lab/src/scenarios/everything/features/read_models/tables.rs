//! The contents of one site's database, and its transactions. They follow the PostgreSQL sink.

use duractor::projection::SinkError;

use super::models::{Fact, Model};
use crate::scenarios::{
    everything::{prelude::*, swarm::Era},
    planting::{Simulator, is_planted},
};

/// The identity that a worker sends with each request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Caller {
    pub(super) model: Model,
    pub(super) version: u32,
    pub(super) shard: ShardId,
    pub(super) token: (Era, u64),
}

/// A write for which `wait_for` has succeeded, so that readers must see it from then on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Promise {
    pub(super) model: Model,
    pub(super) diary: usize,
    pub(super) entry: Entry,
    /// When the write was requested.
    pub(super) began: Instant,
}

/// The data of one version of a projection.
#[derive(Default)]
pub(super) struct Table {
    /// The entries of each entity, with the shard that has delivered each, and its event's number.
    rows: BTreeMap<EntityId, Vec<(ShardId, Seq, Entry)>>,
    /// The token and the position of each shard.
    shards: BTreeMap<ShardId, ((Era, u64), Position)>,
    reset_at: Option<Instant>,
    /// The entities that have been deleted or erased.
    deleted: BTreeSet<EntityId>,
    /// The deployment that has claimed a shard last.
    pub(super) world: usize,
}

impl Table {
    pub(super) fn row(&self, id: &EntityId) -> Vec<Entry> {
        self.rows.get(id).into_iter().flatten().map(|(.., entry)| *entry).collect()
    }

    /// Applies an event, or a deletion if there is no `fact`. Fails if the shard repeats an event
    /// or goes back.
    pub(super) fn apply(
        &mut self,
        shard: ShardId,
        id: &EntityId,
        seq: Seq,
        fact: Option<&Fact>,
    ) -> Checked {
        let row = self.rows.entry(id.clone()).or_default();
        if let Some((_, later, _)) = row.iter().find(|it| it.0 == shard && it.1 >= seq) {
            return violated(format!(
                "A: a read model got event {seq} of {id} after event {later}"
            ));
        }
        match fact {
            Some(Fact::Added(entry)) => row.push((shard, seq, *entry)),
            Some(Fact::Replaced(all)) => *row = all.iter().map(|it| (shard, seq, *it)).collect(),
            None => {
                row.clear();
                self.deleted.insert(id.clone());
            }
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Tables {
    pub(super) all: BTreeMap<(Model, u32), Table>,
    pub(super) active: BTreeMap<Model, u32>,
    /// The promises of the last load.
    pub(super) promises: Vec<Promise>,
}

impl Tables {
    fn table(&mut self, caller: Caller) -> &mut Table {
        self.all.entry((caller.model, caller.version)).or_default()
    }

    /// Returns the table that readers see.
    pub(super) fn shown(&self, model: Model) -> Option<&Table> {
        self.all.get(&(model, self.active.get(&model).copied().unwrap_or(1)))
    }

    /// Stores the caller's token, and returns the position.
    pub(super) fn claim(&mut self, caller: Caller) -> Result<Position, SinkError> {
        let table = self.table(caller);
        let (token, position) = table.shards.entry(caller.shard).or_default();
        if *token > caller.token {
            return Err(SinkError::unavailable("a later worker has claimed the shard"));
        }
        (*token, table.world) = (caller.token, caller.token.0.0);
        Ok(*position)
    }

    /// Moves the position, and returns the table for the changes. Fails unless the token and the
    /// position are the caller's.
    pub(super) fn advance(
        &mut self,
        caller: Caller,
        (after, through): (Position, Position),
    ) -> Result<&mut Table, SinkError> {
        let table = self.table(caller);
        let stored = table.shards.entry(caller.shard).or_default();
        sometimes!(stored.0 > caller.token, "deposed_batches");
        if *stored != (caller.token, after) && !is_planted(Simulator::SinkUnfenced) {
            return Err(SinkError::unavailable("the token or the position has changed"));
        }
        stored.1 = through;
        Ok(table)
    }

    /// Removes what the caller's shard has delivered. The cluster has this number of shards.
    pub(super) fn reset(&mut self, caller: Caller, shards: u16) -> Result<(), SinkError> {
        self.claim(caller)?;
        // A restore may have undone the splits that made the later shards.
        let stays = |shard: ShardId| shard != caller.shard && shard.0 < shards;
        let table = self.table(caller);
        table.rows.values_mut().for_each(|row| row.retain(|(shard, ..)| stays(*shard)));
        table.shards.retain(|shard, _| stays(*shard));
        table.reset_at = Some(Instant::now());
        self.claim(caller).map(drop)
    }

    /// Switches readers to the caller's version. `seen` is the active version as it last read it.
    pub(super) fn activate(&mut self, caller: Caller, seen: u32) -> Result<(), SinkError> {
        self.claim(caller)?;
        let active = self.active.entry(caller.model).or_default();
        if *active > caller.version && *active != seen {
            return Err(SinkError::unavailable("a later version has taken over"));
        }
        sometimes!((1..caller.version).contains(active), "takeovers");
        *active = caller.version;
        Ok(())
    }

    /// Checks that readers see every promised write, unless a reset or an erasure has followed it.
    pub(super) fn check_promises(&self) -> Checked {
        let is_erased =
            |diary| self.all.values().any(|it| it.deleted.contains(&entities::id_of(diary)));
        for Promise { model, diary, entry, began } in &self.promises {
            let is_kept = |table: &Table| {
                table.row(&entities::id_of(*diary)).contains(entry)
                    || table.reset_at >= Some(*began)
            };
            if !self.shown(*model).is_some_and(is_kept) && !is_erased(*diary) {
                return violated(format!("L: {model:?} lacks {entry:?} after `wait_for`"));
            }
        }
        Ok(())
    }
}
