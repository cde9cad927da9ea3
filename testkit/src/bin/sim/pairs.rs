//! The number of seeds in which each pair of features acted on the same entity.

use duractor_testkit::everything::Pair;

use crate::prelude::*;

/// A run of this many seeds must have tested every supported pair.
const ENOUGH_SEEDS: u64 = 300;

type Counts = BTreeMap<&'static str, u64>;

pub(crate) fn is_pair(counter: &str) -> bool {
    Pair::all().iter().any(|pair| pair.counter() == counter)
}

/// Returns a pair's count, or `None` if Duractor refuses the pair.
fn count(pair: &Pair, counts: &Counts) -> Option<u64> {
    (!pair.is_refused()).then(|| counts.get(pair.counter()).copied().unwrap_or(0))
}

/// Returns the supported pairs that no seed has tested, if there were enough seeds.
pub(crate) fn untested(seeds: u64, counts: &Counts) -> Vec<&'static str> {
    let is_untested = |pair: &&Pair| seeds >= ENOUGH_SEEDS && count(pair, counts) == Some(0);
    Pair::all().iter().filter(is_untested).map(Pair::counter).collect()
}

pub(crate) fn json(counts: &Counts) -> Value {
    let value = |pair| count(pair, counts).map_or(json!("refused"), Value::from);
    Pair::all().iter().map(|pair| (pair.counter(), value(pair))).collect()
}

/// Formats a triangle with a row for each feature, and a column for each later one.
pub(crate) fn table(counts: &Counts) -> String {
    let rows: Vec<_> = Pair::all().chunk_by(|a, b| a.names()[0] == b.names()[0]).collect();
    let line = |title: &str, cells: Vec<String>| {
        let cells: String = cells.iter().map(|cell| format!("{cell:>8.7}")).collect();
        format!("\n  {title:<12}{cells:>width$}", width = 8 * rows.len())
    };
    let mut table = "\n  seeds in which two features acted on the same entity:".to_owned();
    table += &line("", rows[0].iter().map(|pair| pair.names()[1].to_owned()).collect());
    for row in &rows {
        let cell = |pair| count(pair, counts).map_or("refused".into(), |it| it.to_string());
        table += &line(row[0].names()[0], row.iter().map(cell).collect());
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_seeds_must_test_every_supported_pair() {
        let supported = Pair::all().iter().filter(|pair| !pair.is_refused());
        let mut counts: Counts = supported.map(|pair| (pair.counter(), 1)).collect();
        assert!(untested(ENOUGH_SEEDS, &counts).is_empty());
        counts.remove("sites+erasure");
        assert_eq!(untested(ENOUGH_SEEDS, &counts), ["sites+erasure"]);
        assert!(untested(ENOUGH_SEEDS - 1, &counts).is_empty());
        assert_eq!(json(&counts)["splits+postgres"], 1);
        let refused = Pair::all().iter().filter(|pair| pair.is_refused()).count();
        assert_eq!(table(&counts).matches("refused").count(), refused);
    }
}
