//! Finding the key that a misspelled name was meant to be.

use strsim::levenshtein;

use super::keys::{KEYS, Key};

/// Returns the key that is nearest to a name, and its distance in edits. Case and separators are
/// ignored. A missing or wrong section counts as one edit, and so does a missing or wrong unit.
pub(super) fn nearest(name: &str) -> Option<(&'static Key, usize)> {
    let name: String = name.chars().take(64).collect();
    let name = name.to_lowercase().replace(['.', '-'], "_");
    let name = name.trim_matches('_');
    let in_section = name.split_once('_').map_or(name, |(_, rest)| rest);
    let score = |key: &Key| {
        let full = key.name.replace('.', "_");
        let short = key.split().1;
        let pairs = [(name, full.as_str(), 0), (name, short, 1), (in_section, short, 1)];
        // Without its section, a name is short enough to resemble unrelated keys.
        let weighted = |(a, b, missing): (&str, &str, usize)| {
            let edits = levenshtein(a, b).min(1 + levenshtein(without_unit(a), without_unit(b)));
            edits * (1 + missing) + missing
        };
        pairs.into_iter().map(weighted).min().unwrap_or(usize::MAX)
    };
    KEYS.iter().map(|key| (key, score(key))).min_by_key(|(_, score)| *score)
}

fn without_unit(name: &str) -> &str {
    let units = ["_ms", "_s", "_secs", "_seconds", "_bytes", "_size", "_percent"];
    units.iter().find_map(|unit| name.strip_suffix(unit)).unwrap_or(name)
}
