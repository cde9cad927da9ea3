//! The number of seeds in which each pair of features acted on the same entity.

use duractor_lab::scenarios::everything::Pair;

use crate::prelude::*;

/// A run of this many seeds must have tested every supported pair in a cluster.
const ENOUGH_SEEDS: u64 = 1000;
/// The number of features across one part of the table.
const COLUMNS: usize = 10;

type Counts = BTreeMap<&'static str, u64>;
/// Selects the seeds that count: all, or those with a cluster.
pub(crate) type Counter = fn(&Pair) -> &str;

pub(crate) fn is_pair(counter: &str) -> bool {
    Pair::all().iter().any(|pair| [pair.counter(), pair.cluster_counter()].contains(&counter))
}

/// Returns a pair's count, or `None` if one cluster cannot have both features.
fn count(pair: &Pair, counter: Counter, counts: &Counts) -> Option<u64> {
    (!pair.is_refused()).then(|| counts.get(counter(pair)).copied().unwrap_or(0))
}

/// Returns the supported pairs that no seed has tested, if there were enough seeds. A shorter run
/// may test them on one node.
pub(crate) fn untested(seeds: u64, counts: &Counts) -> Vec<&'static str> {
    let counter: Counter = match seeds {
        ENOUGH_SEEDS.. => Pair::cluster_counter,
        300.. => Pair::counter,
        _ => return Vec::new(),
    };
    Pair::all().iter().filter(|pair| count(pair, counter, counts) == Some(0)).map(counter).collect()
}

pub(crate) fn json(counter: Counter, counts: &Counts) -> Value {
    let value = |pair| count(pair, counter, counts).map_or(json!("refused"), Value::from);
    Pair::all().iter().map(|pair| (pair.counter(), value(pair))).collect()
}

/// Formats a triangle with a row for each feature and a column for each later one, in parts.
pub(crate) fn table(counts: &Counts) -> String {
    let rows: Vec<_> = Pair::all().chunk_by(|a, b| a.names()[0] == b.names()[0]).collect();
    let columns: Vec<_> = rows[0].iter().map(|pair| pair.names()[1]).collect();
    let line = |title: &str, cells: Vec<String>, columns: usize| {
        let cells: String = cells.iter().map(|cell| format!("{cell:>10.9}")).collect();
        format!("\n  {title:<12}{cells:>width$}", width = 10 * columns)
    };
    let cell = |pair| {
        let both =
            count(pair, Pair::cluster_counter, counts).zip(count(pair, Pair::counter, counts));
        both.map_or("refused".into(), |(in_clusters, all)| format!("{in_clusters}/{all}"))
    };
    let mut table =
        "\n  seeds in which two features acted on the same entity, in a cluster/in all:".to_owned();
    for part in columns.chunks(COLUMNS) {
        table += &line("", part.iter().map(ToString::to_string).collect(), part.len());
        for row in &rows {
            let pairs = row.iter().filter(|pair| part.contains(&pair.names()[1]));
            let cells: Vec<_> = pairs.map(cell).collect();
            if !cells.is_empty() {
                table += &line(row[0].names()[0], cells, part.len());
            }
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_seeds_must_test_every_supported_pair() {
        let supported = Pair::all().iter().filter(|pair| !pair.is_refused());
        let counters = supported.flat_map(|pair| [pair.counter(), pair.cluster_counter()]);
        let mut counts: Counts = counters.map(|counter| (counter, 1)).collect();
        assert!(untested(ENOUGH_SEEDS, &counts).is_empty());
        counts.remove("sites+erasure in a cluster");
        assert_eq!(untested(ENOUGH_SEEDS, &counts), ["sites+erasure in a cluster"]);
        assert!(untested(ENOUGH_SEEDS - 1, &counts).is_empty());
        counts.remove("sites+erasure");
        assert_eq!(untested(300, &counts), ["sites+erasure"]);
        assert!(untested(299, &counts).is_empty());
        assert_eq!(json(Pair::counter, &counts)["splits+postgres"], 1);
        let refused = Pair::all().iter().filter(|pair| pair.is_refused()).count();
        assert_eq!(table(&counts).matches("refused").count(), refused);
    }
}
