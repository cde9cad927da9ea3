//! A workload of transfers between purses, for simulated and real clusters.
//!
//! At the end, and at every atomic read of all purses, no money may have been lost or created. Each
//! acknowledged transfer must appear exactly once in each of its purses, and each rejected transfer
//! in none.

mod purse;

use crate::scenarios::prelude::*;

pub use self::purse::{Listing, Purse, Shift, Shifted, Shifts, Weigh};

/// The purses of a transfer and the amount added to each. The amounts sum to zero.
pub type Parts = Vec<(usize, i64)>;

/// A record of all transfers in a run.
#[derive(Default)]
pub struct Book(Mutex<Vec<Transfer>>);

struct Transfer {
    /// The purses and the amount added to each.
    parts: Parts,
    acked: bool,
    /// Whether an attempt with an unknown outcome may have taken effect.
    unknown: bool,
}

impl Book {
    /// Generates and records a random transfer among `purses` purses. Returns its number and parts.
    pub fn begin(&self, purses: usize, rng: &mut Rng) -> (u64, Parts) {
        let count = (2 + rng.index(2)).min(purses);
        let first = rng.index(purses);
        let mut parts: Parts =
            (0..count).map(|n| ((first + n) % purses, rng.below(30) as i64 - 15)).collect();
        let total: i64 = parts.iter().map(|(_, by)| by).sum();
        parts[0].1 -= total;
        let mut all = self.0.lock();
        all.push(Transfer { parts: parts.clone(), acked: false, unknown: false });
        (all.len() as u64 - 1, parts)
    }

    /// Records that a transfer was acknowledged.
    pub fn acked(&self, number: u64) {
        self.0.lock()[number as usize].acked = true;
    }

    /// Records that an attempt of a transfer may have taken effect.
    pub fn unknown(&self, number: u64) {
        self.0.lock()[number as usize].unknown = true;
    }

    /// Returns the number of transfers and how many of them were acknowledged.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        let all = self.0.lock();
        (all.len() as u64, all.iter().filter(|transfer| transfer.acked).count() as u64)
    }

    /// Compares the purses' contents with what the clients observed. Returns the number of
    /// transfers checked.
    ///
    /// # Errors
    ///
    /// Returns a description of the first violation.
    pub fn check(&self, purses: &[Vec<(u64, i64)>]) -> Result<u64, String> {
        let all = self.0.lock();
        let total: i64 = purses.iter().flatten().map(|(_, by)| by).sum();
        if total != 0 {
            return Err(format!("A: the purses' total is off by {total}: {purses:?}"));
        }
        let mut found: BTreeMap<u64, Vec<(usize, i64)>> = BTreeMap::new();
        for (purse, shifts) in purses.iter().enumerate() {
            for (transfer, by) in shifts {
                found.entry(*transfer).or_default().push((purse, *by));
            }
        }
        if let Some(unknown) = found.keys().find(|transfer| **transfer >= all.len() as u64) {
            return Err(format!("A: transfer {unknown} was never requested"));
        }
        for (number, transfer) in (0..).zip(all.iter()) {
            let mut parts = transfer.parts.clone();
            parts.sort_unstable();
            match found.get(&number) {
                None if transfer.acked => return Err(format!("A: transfer {number} is lost")),
                None => {}
                Some(found) if *found != parts => {
                    return Err(format!("A: transfer {number} is {found:?}, not {parts:?}"));
                }
                Some(_) if !transfer.acked && !transfer.unknown => {
                    return Err(format!("A: transfer {number} was rejected but took effect"));
                }
                Some(_) => {}
            }
        }
        Ok(all.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn book(acked: bool, unknown: bool) -> Book {
        let book = Book::default();
        book.0.lock().push(Transfer { parts: vec![(1, 5), (0, -5)], acked, unknown });
        book
    }

    #[test]
    fn consistent_histories_pass() {
        let both = [vec![(0, -5)], vec![(0, 5)]];
        assert_eq!(book(true, false).check(&both), Ok(1));
        assert_eq!(book(false, true).check(&both), Ok(1));
        assert_eq!(book(false, false).check(&[vec![], vec![]]), Ok(1));
    }

    #[test]
    fn each_violation_is_detected() {
        type Held = [Vec<(u64, i64)>; 2];
        let cases: [(Book, Held, &str); 5] = [
            (book(true, false), [vec![(0, -5)], vec![]], "total is off"),
            (book(true, false), [vec![], vec![]], "is lost"),
            (book(true, false), [vec![(0, -5), (0, -5)], vec![(0, 5), (0, 5)]], "transfer 0 is"),
            (book(false, false), [vec![(0, -5)], vec![(0, 5)]], "was rejected"),
            (book(true, false), [vec![(7, -5)], vec![(7, 5)]], "never requested"),
        ];
        for (book, purses, says) in cases {
            let error = book.check(&purses).expect_err("a violation");
            assert!(error.contains(says), "{error}");
        }
    }
}
