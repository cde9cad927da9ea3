//! Coverage marks: anything that seeds count by name, such as a rare code path (`buggify`), a
//! condition that held (`sometimes!`) or a deadlock.

use serde::{Deserialize, Serialize};

use crate::prelude::*;

/// Wildcard for any fault and any mark. Sorts before all names.
const ALL: &str = "(all seeds)";

/// For each mark, the number of seeds that reached it, broken down by the faults injected in those
/// seeds.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Marks(BTreeMap<String, BTreeMap<String, u64>>);

impl Marks {
    /// Adds one seed's report.
    pub(crate) fn take(&mut self, seed: &Report) {
        let faults = happened(&seed.faults);
        for mark in happened(&seed.counts) {
            let row = self.0.entry(mark.to_owned()).or_default();
            for fault in &faults {
                *row.entry((*fault).to_owned()).or_default() += 1;
            }
        }
    }

    /// Merges the marks of other seeds.
    pub(crate) fn add(&mut self, other: Marks) {
        for (mark, row) in other.0 {
            let sum = self.0.entry(mark).or_default();
            for (fault, seeds) in row {
                *sum.entry(fault).or_default() += seeds;
            }
        }
    }

    /// Returns the marks that were reached.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str).filter(|mark| *mark != ALL)
    }

    /// Returns the table rows: first all seeds by injected fault, then each mark. Marks that every
    /// seed reached are uninformative and omitted. Returns no rows if no mark remains.
    pub(crate) fn rows(&self) -> Vec<(&String, &BTreeMap<String, u64>)> {
        let seeds = self.0.get(ALL).and_then(|all| all.get(ALL));
        let rows = self.0.iter().filter(|(mark, row)| *mark == ALL || row.get(ALL) != seeds);
        let rows: Vec<_> = rows.collect();
        if rows.len() > 1 { rows } else { Vec::new() }
    }
}

/// Returns [`ALL`] and the names with a non-zero count.
fn happened(counts: &BTreeMap<&'static str, u64>) -> Vec<&'static str> {
    let names = counts.iter().filter(|(_, count)| **count > 0).map(|(name, _)| *name);
    std::iter::once(ALL).chain(names).collect()
}
