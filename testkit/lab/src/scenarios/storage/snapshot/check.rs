//! Reads of the snapshot store, checked against the model.

use duractor_snapshot::Snapshot;

use super::{
    history::Lives,
    model::Change,
    states::{content, id},
};
use crate::scenarios::{prelude::*, storage::plan::Plan};

impl Lives<'_> {
    /// Loads every known `(entity, seq)` key and each entity's newest snapshot. With `decide`,
    /// everything readable is durable, so the model treats the values found as certain.
    pub(super) async fn read_all(
        &mut self,
        plan: &Plan,
        store: &Arc<RedbSnapshots>,
        decide: bool,
    ) -> Checked {
        self.set_aside(plan)?;
        let places: Vec<_> = self.model.places.keys().cloned().collect();
        for place in &places {
            let may_be = self.model.may_be(place);
            let damaged = store.damaged();
            let found = store.load(&place.0, Criteria::at(place.1)).await;
            let reported = store.damaged() != damaged;
            let value = match found {
                Ok(Some(found)) => Some(self.known(&found)?),
                Ok(None) => None,
                Err(error) => {
                    self.failed(plan, &error)?;
                    continue;
                }
            };
            self.report.checked += 1;
            let name = format!("{} at {}", place.0, place.1);
            self.trace.line(|| format!("  {name} is {value:?}, expected one of {may_be:?}"));
            if reported && !self.fault_active(plan) && !self.disk_failed {
                return violated(format!("{name} was reported as damaged, but no fault occurred"));
            }
            match value {
                None if reported => self.report.count("absent_reported"),
                value if !may_be.contains(&value) => {
                    return violated(format!("{name} is {value:?}, expected one of{may_be:?}"));
                }
                value if decide => self.model.seen(place, value),
                _ => {}
            }
        }
        if !self.fault_active(plan) {
            self.newest(store).await?;
        }
        Ok(())
    }

    /// Handles a store that set its file aside. Any snapshot may then be lost, which is allowed
    /// only after a disk fault.
    fn set_aside(&mut self, plan: &Plan) -> Checked {
        let files = self.sim.disk().files();
        let aside = |path: &Path| path.to_string_lossy().contains(".damaged-");
        let count = files.iter().filter(|(path, _)| aside(path)).count();
        if count <= self.aside {
            return Ok(());
        }
        self.aside = count;
        self.report.count("set_aside");
        for changes in self.model.places.values_mut() {
            changes.push(Change { call: 0, value: None, certain: false });
        }
        if self.fault_active(plan) || self.disk_failed {
            return Ok(());
        }
        violated("the file was set aside, but no fault occurred")
    }

    async fn newest(&mut self, store: &Arc<RedbSnapshots>) -> Checked {
        for entity in (0..6).map(id) {
            let mut places = self.model.of(&entity);
            if places.iter().any(|place| self.model.may_be(place).len() > 1) {
                continue;
            }
            places.retain(|place| !self.model.may_be_absent(place));
            let newest = places.first().map(|(_, seq)| *seq);
            let found = store.load(&entity, Criteria::ALL).await;
            let found = found.map(|found| found.map(|snapshot| snapshot.seq));
            if found != Ok(newest) {
                return violated(format!(
                    "{entity}: newest snapshot is {found:?}, expected {newest:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns a snapshot's number after checking that it matches what was saved.
    fn known(&self, found: &Snapshot) -> Checked<u64> {
        let number = found.timestamp.0;
        if *found == content(found.entity.clone(), found.seq, number) {
            return Ok(number);
        }
        violated(format!("snapshot of {} at {} has the wrong state", found.entity, found.seq))
    }
}
