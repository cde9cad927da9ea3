//! Totals of the seeds that ran for each scenario.

use duractor_lab::what::What;

use crate::{marks::Marks, prelude::*, worker};

/// Accumulated results of a scenario.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) seeds: u64,
    pub(crate) acked: u64,
    pub(crate) checked: u64,
    pub(crate) faults: BTreeMap<String, u64>,
    pub(crate) counts: BTreeMap<String, u64>,
    pub(crate) marks: Marks,
    /// Failing seeds and their violations. A failed process is recorded as its first seed and its
    /// error.
    pub(crate) violations: Vec<(u64, String)>,
    /// Total running time of the scenario's processes.
    pub(crate) worked: Duration,
    /// Number of processes that produced no result.
    pub(crate) lost: u32,
    pub(crate) next: u64,
}

impl Tally {
    /// Returns seeds per second per process.
    pub(crate) fn rate(&self) -> f64 {
        self.seeds as f64 / self.worked.as_secs_f64().max(1e-9)
    }

    pub(crate) fn take(&mut self, result: &Value, worked: Duration) {
        let number = |name: &str| result[name].as_u64().unwrap_or(0);
        self.seeds += number("seeds");
        self.acked += number("acked");
        self.checked += number("checked");
        self.worked += worked;
        for (sum, name) in [(&mut self.faults, "faults"), (&mut self.counts, "counts")] {
            for (kind, count) in worker::counted(result, name) {
                *sum.entry(kind.to_owned()).or_default() += count;
            }
        }
        self.marks.add(serde_json::from_value(result["marks"].clone()).unwrap_or_default());
        self.violations.extend(worker::found(result));
    }

    pub(crate) fn json(&self, what: What) -> Value {
        let found = self.violations.iter().map(|(seed, what)| json!({"seed": seed, "what": what}));
        json!({
            "scenario": what.name(),
            "seeds": self.seeds,
            "seeds_per_s": self.rate(),
            "violations": self.violations.len(),
            "found": found.collect::<Vec<_>>(),
            "faults": self.faults,
            "counts": self.counts,
            "marks": self.marks,
            "acked": self.acked,
            "checked": self.checked,
        })
    }
}

/// Results of all scenarios of a long run.
pub(crate) type Tallies = Vec<(What, Tally)>;
