//! Recovery of the groups' state from the files when a log is opened.
//!
//! Files are processed from oldest to newest, and later entries supersede earlier ones of the same
//! group. The newest marker gives the group's last applied entry. Entries up to it are re-indexed
//! without any checks, using the amendments recorded in markers. Later entries wait for Raft to
//! commit them again.

use std::collections::BTreeMap;

use super::{
    apply::reindex,
    group_state::{Marked, Replica},
};
use crate::{
    error::JournalError,
    id::{Position, ShardId},
    log::{
        format::markers::{Amended, Applied, Carried},
        segment::{
            active::Live,
            entries::EntryLocation,
            entry_reader::{Stored, read_entries},
            footer::{Base, ShardRow},
            scan::Item,
        },
    },
};

/// One group's state, as far as the files have been read.
#[derive(Default)]
pub(crate) struct Recovered {
    pub replica: Replica,
    /// The amended writes of applied entries, as recorded in markers.
    amended: BTreeMap<Position, Amended>,
}

impl Recovered {
    /// Processes a sealed file's row for the group. Everything up to that row is applied and purged
    /// from Raft's log.
    pub(crate) fn sealed(&mut self, row: &ShardRow) {
        let upto = row.entry();
        let replica = &mut self.replica;
        if let Some(checkpoint) = row.checkpoint.as_ref().filter(|_| row.drops()) {
            replica.dropped();
            self.amended.clear();
            if checkpoint.base == Base::Dropped {
                return;
            }
        } else if let Some(checkpoint) = &row.checkpoint {
            replica.entries.settle();
            replica.installed(upto, row.epoch, checkpoint.membership.clone());
            replica.marked = Marked::default();
            self.amended.clear();
        }
        replica.entries.purge(upto);
        replica.epoch = replica.epoch.max(row.epoch);
    }

    /// Processes an item of the group from a segment. `sealed` is whether any sealed file precedes
    /// the segment. Returns `None` if the item is inconsistent with the earlier ones.
    pub(crate) fn item(&mut self, (segment, sealed): (u64, bool), item: Item) -> Option<()> {
        match item {
            Item::Entry { id, offset, len } => {
                let spot = EntryLocation { segment, offset, len };
                // Superseded or rewritten entries do not prevent their segment from being sealed.
                // Their successors may be in the next segment and appear to follow a gap, but they
                // were superseded or rewritten too.
                (self.replica.entries.found(id, spot) || sealed).then_some(())?;
            }
            Item::Vote(vote) => self.replica.vote = Some(vote),
            Item::Applied(applied) => self.applied(segment, applied),
            Item::Group(Carried { applied, vote }) => {
                self.replica.vote = vote;
                self.applied(segment, applied);
            }
        }
        Some(())
    }

    fn applied(&mut self, segment: u64, applied: Applied) {
        let replica = &mut self.replica;
        replica.applied = applied.upto;
        replica.epoch = replica.epoch.max(applied.epoch);
        if applied.membership.is_some() {
            replica.membership = applied.membership;
        }
        let membership = replica.membership.as_ref().map(|(id, _)| *id);
        replica.marked = Marked { applied: applied.upto, membership, segment };
        self.amended.extend(applied.amended.into_iter().map(|a| (a.position, a)));
    }

    /// Finishes recovery after all files have been read. Returns `false` if an applied entry is
    /// missing.
    pub(crate) fn settle(&mut self) -> bool {
        let replica = &mut self.replica;
        replica.entries.settle();
        // Sealing can advance while the newest marker is still waiting for its group commit.
        replica.applied = replica.applied.max(replica.entries.purged());
        replica.staged = replica.marked.clone();
        replica.applied <= replica.entries.last()
    }

    /// Returns the applied entries of a segment.
    pub(crate) fn applied_in(&self, shard: ShardId, segment: u64) -> Vec<Stored> {
        let Some(applied) = self.replica.applied else { return Vec::new() };
        let found = self.replica.entries.of_segment(segment, applied.index);
        found.into_iter().map(|(id, spot)| Stored { shard, id, spot }).collect()
    }
}

/// Adds the applied entries of a segment to its index.
pub(crate) fn index_applied(groups: &[Recovered], live: &Live) -> Result<(), JournalError> {
    let of = |(n, group): (usize, &Recovered)| group.applied_in(ShardId(n as u16), live.id);
    let mut entries: Vec<Stored> = groups.iter().enumerate().flat_map(of).collect();
    entries.sort_unstable_by_key(|stored| stored.spot.offset);
    read_entries(live, &entries, |entry, Stored { shard, spot, .. }| {
        let amended = &groups[usize::from(shard.0)].amended;
        let amended = |position| amended.get(&position).copied();
        let placed = (&entry, *spot, live.framing().overhead());
        live.with(|index| reindex(index, *shard, placed, amended)).ok_or_else(|| {
            let what = "the entry's writes are malformed";
            JournalError::corrupt(&live.path, spot.offset, what)
        })
    })
}
