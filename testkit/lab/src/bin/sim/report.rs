//! Output of a long run: a progress line, a table and a Markdown report.

use std::{collections::BTreeSet, fmt::Write};

use duractor_lab::what::What;

use crate::{
    prelude::*,
    tally::{Tallies, Tally},
};

/// Formats the progress line.
pub(crate) fn line(tallies: &Tallies) -> String {
    let each = tallies
        .iter()
        .map(|(what, tally)| format!("{} {} ({:.0}/s)", what.name(), tally.seeds, tally.rate()));
    let sum = |of: fn(&Tally) -> u64| tallies.iter().map(|(_, tally)| of(tally)).sum::<u64>();
    let faults = sum(|tally| tally.faults.values().sum());
    let violations = sum(|tally| tally.violations.len() as u64);
    let each = each.collect::<Vec<_>>().join(", ");
    let marks: BTreeSet<_> = tallies.iter().flat_map(|(_, tally)| tally.marks.names()).collect();
    let (acked, marks) = (sum(|tally| tally.acked), marks.len());
    format!("{each}; {acked} acknowledged, {faults} faults, {marks} marks, {violations} violations")
}

/// Formats a scenario's table row.
pub(crate) fn row(what: What, tally: &Tally) -> String {
    let Tally { seeds, acked, checked, violations, .. } = tally;
    let rate = tally.rate();
    let (name, found) = (what.name(), violations.len());
    let mut row =
        format!("{name:<10}{:<20}{seeds:>8}{rate:>10.0}{found:>12}{acked:>10}{checked:>12}", "-");
    for (seed, text) in violations {
        let text = text.lines().next().unwrap_or_default();
        let _ = write!(row, "\n  {text}\n  replay: sim --replay {name}:{seed}");
    }
    row
}

/// Formats the Markdown report.
pub(crate) fn page(tallies: &Tallies, took: Duration, processes: usize) -> String {
    let mut page = String::from("# Simulation run\n\n");
    let violations: usize = tallies.iter().map(|(_, tally)| tally.violations.len()).sum();
    let minutes = took.as_secs_f64() / 60.0;
    let processes =
        if processes == 1 { "one process".into() } else { format!("{processes} processes") };
    // Writing to a `String` cannot fail.
    let _ = writeln!(
        page,
        "{minutes:.0} minutes, {processes} at a time, version {}: **{violations} violations**.\n",
        duractor_admin::build_info::LONG_VERSION
    );
    page.push_str(
        "| scenario | seeds | seeds/s per process | acknowledged | checked | violations |\n",
    );
    page.push_str("|---|---:|---:|---:|---:|---:|\n");
    for (what, tally) in tallies {
        let rate = tally.rate();
        let Tally { seeds, acked, checked, violations, .. } = tally;
        let (name, found) = (what.name(), violations.len());
        let _ = writeln!(page, "| {name} | {seeds} | {rate:.1} | {acked} | {checked} | {found} |");
    }
    matrix(&mut page, tallies, "Injected faults", |tally| &tally.faults);
    matrix(&mut page, tallies, "Operations and events", |tally| &tally.counts);
    reached(&mut page, tallies);
    if violations > 0 {
        page.push_str("\n## Violations\n\n");
    }
    for (what, tally) in tallies {
        for (seed, text) in &tally.violations {
            let name = what.name();
            let _ = writeln!(page, "- `sim --replay {name}:{seed}`: {text}");
        }
    }
    page
}

/// Appends a table of counts by name and scenario.
fn matrix(
    page: &mut String,
    tallies: &Tallies,
    title: &str,
    of: impl Fn(&Tally) -> &BTreeMap<String, u64>,
) {
    let kinds: BTreeSet<_> = tallies.iter().flat_map(|(_, tally)| of(tally).keys()).collect();
    if kinds.is_empty() {
        return;
    }
    let names: Vec<_> = tallies.iter().map(|(what, _)| what.name()).collect();
    let row =
        |kind: &String| tallies.iter().map(|(_, tally)| of(tally).get(kind)).collect::<Vec<_>>();
    let _ = writeln!(page, "\n## {title}\n");
    table(page, &names, kinds.into_iter().map(|kind| (kind, row(kind))));
}

/// Appends tables of the marks reached under each fault, one per scenario because their faults
/// differ.
fn reached(page: &mut String, tallies: &Tallies) {
    let mut tables = String::new();
    for (what, tally) in tallies {
        let rows = tally.marks.rows();
        let Some(&(_, all)) = rows.first() else { continue };
        let faults: Vec<_> = all.keys().map(String::as_str).collect();
        let rows = rows.into_iter().map(|(mark, seeds)| {
            (mark, faults.iter().map(|fault| seeds.get(*fault)).collect::<Vec<_>>())
        });
        let _ = writeln!(tables, "\n### {}\n", what.name());
        table(&mut tables, &faults, rows);
    }
    if !tables.is_empty() {
        page.push_str(
            "\n## Coverage marks by fault\n\nThe number of seeds that reached each mark, overall \
             and among the seeds with each fault. Marks that every seed of a scenario reached are \
             omitted.\n",
        );
        page.push_str(&tables);
    }
}

/// Appends a table of counts. An empty cell means zero.
fn table<'a>(
    page: &mut String,
    columns: &[&str],
    rows: impl Iterator<Item = (&'a String, Vec<Option<&'a u64>>)>,
) {
    let _ = writeln!(page, "| | {} |", columns.join(" | "));
    let _ = writeln!(page, "|---|{}", "---:|".repeat(columns.len()));
    for (name, row) in rows {
        let fields = row.into_iter().map(|count| count.map(u64::to_string).unwrap_or_default());
        let _ = writeln!(page, "| {name} | {} |", fields.collect::<Vec<_>>().join(" | "));
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn marks_are_broken_down_by_fault() {
        let mut tally = Tally::default();
        let seeds: [(&[&'static str], u64); 3] =
            [(&["crash"], 2), (&["crash", "cut"], 0), (&[], 1)];
        for (faults, deadlocks) in seeds {
            tally.marks.take(&Report {
                faults: faults.iter().map(|fault| (*fault, 3)).collect(),
                counts: BTreeMap::from([("deadlocks", deadlocks), ("ops", 50)]),
                ..Report::default()
            });
        }
        let tallies = vec![(What::Cluster, tally)];
        assert!(line(&tallies).contains(" 2 marks,"), "{}", line(&tallies));
        let table = "\n### cluster\n\n\
                     | | (all seeds) | crash | cut |\n\
                     |---|---:|---:|---:|\n\
                     | (all seeds) | 3 | 2 | 1 |\n\
                     | deadlocks | 2 | 1 |  |\n";
        let page = page(&tallies, Duration::from_secs(60), 1);
        assert!(
            page.ends_with(table),
            "`ops` should be omitted because every seed reached it: {page}"
        );
    }
}
