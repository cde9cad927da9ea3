//! The search for a value that a type accepts.
//!
//! A tuple's later elements are reached only after the earlier ones were deserialized. Building such
//! an element involves choices: which variant, which string. This module enumerates them.

/// Strings that common validating types accept.
pub(super) const STRINGS: &[&str] = &[
    "1",
    "a",
    "",
    "2000-01-01T00:00:00Z",
    "2000-01-01T00:00:00",
    "2000-01-01",
    "00:00:00",
    "2000-01-01T00:00:00+00:00[UTC]",
    "PT1S",
    "1s",
    "UTC",
    "Mon",
    "Jan",
    "00000000-0000-4000-8000-000000000001",
    "01ARZ3NDEKTSV4RRFFQ69G5FAV",
    "https://example.com/",
    "a@example.com",
    "127.0.0.1",
    "127.0.0.1:1",
    "1.0.0",
    "EUR",
    "US",
    "en",
    "+12025550100",
    "abcdefghijklmnop",
    "{}",
];

/// Lengths that common byte strings have, starting with that of a UUID.
pub(super) const LENGTHS: &[usize] = &[16, 0, 32, 1, 4, 8, 12, 20, 64];

pub(super) const NUMBERS: &[u8] = &[1, 0, 100];

/// The choices of one attempt, in the order in which they were made.
#[derive(Clone, Default)]
pub(super) struct Choices {
    /// Each choice with its number of alternatives.
    made: Vec<(usize, usize)>,
    used: usize,
}

impl Choices {
    /// Starts an attempt that repeats the choices so far.
    pub(super) fn rewind(&mut self) {
        self.used = 0;
    }

    /// Returns how many choices this attempt has made.
    pub(super) fn used(&self) -> usize {
        self.used
    }

    /// Chooses one of `alternatives`.
    pub(super) fn choose(&mut self, alternatives: usize) -> usize {
        if self.used == self.made.len() {
            self.made.push((0, alternatives));
        }
        self.used += 1;
        self.made[self.used - 1].0.min(alternatives.saturating_sub(1))
    }

    /// Blames the failure of this attempt on its first `choices` choices.
    pub(super) fn blame(&mut self, choices: usize) {
        self.used = choices;
    }

    /// Changes the last choice that has another alternative. Returns `false` if none has.
    pub(super) fn advance(&mut self) -> bool {
        self.made.truncate(self.used);
        while let Some((chosen, alternatives)) = self.made.pop() {
            if chosen + 1 < alternatives {
                self.made.push((chosen + 1, alternatives));
                return true;
            }
        }
        false
    }
}
