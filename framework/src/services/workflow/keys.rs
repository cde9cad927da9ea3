//! The idempotency keys of a run's calls, which also serve as the seeds of its children.
//!
//! A key depends on the run's seed, the input, and the number of equal calls before it. A run that
//! has lost its last steps in a restore therefore repeats them with the same keys, in any order.
//!
//! To keep that across continuations, a run must remember every input that it has had. It does so
//! for [`MAX_COUNTED`] inputs, and then begins again with a new seed.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use duractor_journal::{EntityId, Timestamp};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::record::{Action, Record, Signature};
use crate::entity::system_state::activities::CallKey;

/// The number of different inputs from which a continuation takes a new seed.
const MAX_COUNTED: usize = 1_000;
/// The start of a seed that continuations keep. A run that was started below cluster level 9, and
/// its children, take a new seed at each continuation.
const LASTING: [u8; 4] = *b"last";

#[derive(Default)]
pub(super) struct Keys {
    started: Option<Timestamp>,
    seed: Option<CallKey>,
    /// How many calls and children of this history have had each name and digest.
    equal: BTreeMap<(String, u64), u64>,
    /// The same for the earlier histories with this seed, in the order of [`input`].
    earlier: Vec<(u64, u64)>,
}

/// Summarizes a name and a digest. Two inputs with the same summary still get different keys.
fn input(name: &str, digest: u64) -> u64 {
    xxh3_64_with_seed(name.as_bytes(), digest)
}

fn hash(parts: &[&[u8]]) -> CallKey {
    let hash = digest(&SHA256, &parts.concat());
    std::array::from_fn(|at| hash.as_ref()[at])
}

/// Returns the seed of a run that starts at this time.
pub(super) fn first_seed(at: Timestamp) -> CallKey {
    lasting_if(true, u128::from(at.0).to_be_bytes())
}

fn lasting_if(is_lasting: bool, mut seed: CallKey) -> CallKey {
    if is_lasting {
        seed[..LASTING.len()].copy_from_slice(&LASTING);
    }
    seed
}

/// Returns the key of a call to which the function has given its own.
pub(super) fn given(run: &EntityId, activity: &str, key: &str) -> CallKey {
    let texts = [run.kind(), run.key(), activity, key];
    let lengths = texts.map(|text| (text.len() as u64).to_be_bytes());
    hash(&[b"given", &lengths.concat(), texts.concat().as_bytes()])
}

impl Keys {
    pub(super) fn add(&mut self, record: &Record) {
        match record {
            Record::Started { at, .. } => self.started = Some(*at),
            Record::Revised { seed } => self.seed = *seed,
            Record::SeedKept { counts } if !counts.is_empty() => self.earlier.clone_from(counts),
            Record::Began { what, .. } | Record::Taken { what, .. } => {
                if let Signature { action: Action::Call | Action::Child, name, digest, .. } = what {
                    *self.equal.entry((name.clone(), *digest)).or_default() += 1;
                }
            }
            _ => {}
        }
    }

    pub(super) fn has_seed(&self) -> bool {
        self.seed.is_some()
    }

    fn lasting_seed(&self) -> Option<CallKey> {
        self.seed.filter(|seed| seed.starts_with(&LASTING))
    }

    /// Returns the key of the next call with this name and digest.
    pub(super) fn key(&self, id: &EntityId, restarts: u32, (name, digest): (&str, u64)) -> CallKey {
        let earlier = self.earlier.binary_search_by_key(&input(name, digest), |it| it.0);
        let earlier = earlier.map_or(0, |at| self.earlier[at].1);
        let equal = earlier + self.equal.get(&(name.to_owned(), digest)).copied().unwrap_or(0);
        let started = self.started.filter(|_| self.seed.is_none()).unwrap_or_default();
        let numbers = [started.0, restarts.into(), digest, equal].map(u64::to_be_bytes).concat();
        let seed = self.seed.as_ref().map_or(&[][..], |seed| seed);
        hash(&[seed, &numbers, [id.kind(), id.key(), name].join("\0").as_bytes()])
    }

    /// Turns a key into the seed of a child or a continuation.
    pub(super) fn seed_from(&self, key: CallKey) -> CallKey {
        lasting_if(self.lasting_seed().is_some(), key)
    }

    /// Returns the seed if the next continuation can keep it. A restart has discarded steps whose
    /// keys were used, so the counts no longer cover those.
    pub(super) fn kept_seed(&self, restarts: u32) -> Option<CallKey> {
        let has_room = self.earlier.len() + self.equal.len() <= MAX_COUNTED;
        self.lasting_seed().filter(|_| has_room && restarts == 0 && !planted!(KeysReseeded))
    }

    /// Returns the counts for the next history.
    pub(super) fn into_counts(mut self) -> Vec<(u64, u64)> {
        for ((name, digest), count) in self.equal {
            let input = input(&name, digest);
            match self.earlier.binary_search_by_key(&input, |it| it.0) {
                Ok(at) => self.earlier[at].1 += count,
                Err(at) => self.earlier.insert(at, (input, count)),
            }
        }
        self.earlier
    }
}
