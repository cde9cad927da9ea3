//! The snapshot store workload: saves and deletions.

use duractor_snapshot::{Compression, Saved};

use super::{
    history::Lives,
    model::Change,
    states::{id, names, snapshot},
};
use crate::scenarios::prelude::*;

pub(super) type InFlightCall = (u64, BoxFuture<'static, Result<(), SnapshotError>>);

impl Lives<'_> {
    pub(super) fn options(&mut self) -> SnapshotOptions {
        let compression = if self.rng.chance(0.5) { Compression::None } else { Compression::Lz4 };
        // A small cache makes most reads hit the disk.
        SnapshotOptions { compression, cache_bytes: 64 << 10, ..SnapshotOptions::default() }
    }

    /// Starts one save or delete.
    pub(super) fn call(&mut self, store: &Arc<RedbSnapshots>, failing: bool) -> InFlightCall {
        self.model.calls += 1;
        let call = self.model.calls;
        let entity = self.entity();
        if self.rng.chance(0.2) {
            let to = Seq(self.rng.below(14));
            for place in self.model.of(&entity).into_iter().filter(|(_, seq)| *seq <= to) {
                self.model.change(place, call, None);
            }
            self.trace.line(|| format!("  call {call}: delete {entity} to {to}"));
            let deleted = store.delete(&entity, Criteria::up_to(to));
            return (call, Box::pin(async move { deleted.await.map(drop) }));
        }
        let keep = [usize::MAX, 1, 2, 3][self.rng.index(4)];
        let snapshots: Vec<_> = (0..1 + self.rng.below(3))
            .map(|n| {
                let entity = if n == 0 { entity.clone() } else { self.entity() };
                snapshot(&mut self.rng, entity, call * 8 + n)
            })
            .collect();
        self.trace.line(|| format!("  call {call}: save {:?}, keep {keep}", names(&snapshots)));
        for saved in &snapshots {
            let place = (saved.entity.clone(), saved.seq);
            self.model.change(place, call, Some(saved.timestamp.0));
        }
        for saved in &snapshots {
            self.retain(&saved.entity, call, keep, failing);
        }
        let keep = if keep == usize::MAX { Retention::All } else { Retention::newest(keep) };
        let saved = store.save(snapshots, keep);
        (call, Box::pin(async move { saved.await.map(|_: Vec<Saved>| ()) }))
    }

    fn entity(&mut self) -> EntityId {
        id(self.rng.below(6))
    }

    /// Models the retention step of a save, which deletes all but the newest `keep` snapshots. If
    /// it is uncertain which those are, every candidate is marked as possibly deleted. If reads can
    /// fail, every snapshot is a candidate.
    fn retain(&mut self, entity: &EntityId, call: u64, keep: usize, failing: bool) {
        let (mut surely, mut maybe) = (0, 0);
        for place in self.model.of(entity) {
            let of_call = |c: &Change| c.call == call && c.value.is_some();
            let saved_now =
                self.model.places.get(&place).and_then(|c| c.last()).is_some_and(of_call);
            if failing {
                self.model.change(place, 0, None);
                continue;
            }
            if surely >= keep {
                self.model.change(place, call, None);
                continue;
            }
            if maybe >= keep {
                // The snapshot may or may not remain; no result reveals which.
                self.model.change(place.clone(), 0, None);
            }
            surely += usize::from(saved_now || !self.model.may_be_absent(&place));
            maybe += 1;
        }
    }
}
