//! Corruption of cleanly closed files: flipped bits, zeroed sectors and misplaced frames.
//!
//! A snapshot store and a log with sealed files, merged files and active segments are built once.
//! Each trial corrupts its own copy. Every read must then return correct data or a typed error. A
//! snapshot may also be absent if the store reported the damage. Unreported absence is only
//! counted: a store that reads a corrupted page finds fewer keys, so recovery replays more events.
//!
//! One case cannot be detected from a single disk: if both the last group commit and the marker
//! written after it are corrupted, they look like a torn tail. Such seeds are counted as `beyond`.
//!
//! Some seeds instead test the background scrub on running nodes; see [`scrub`].
//!
//! Each module uses only those listed above it. This module runs the trials.
//!
//! | module | contents |
//! |---|---|
//! | `base` | the intact files and their expected contents |
//! | `frames` | frame offsets in a log file |
//! | `corrupt` | corruption methods |
//! | [`scrub`] | the trials of the scrub |

mod base;
mod corrupt;
pub mod scrub;

use duractor_snapshot::Snapshot;

use self::{
    base::{ENTITIES, SNAPSHOTS, base, options},
    corrupt::Trial,
};
use super::{Planted, planted::checked, read, snapshot};
use crate::scenarios::prelude::*;

/// Number of seeds that share one set of base files.
const SEEDS_PER_BASE: u64 = 256;

/// One seed in this many is a trial of the scrub, which takes much longer than the others.
const SEEDS_PER_SCRUB: u64 = 32;

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, planted: Option<Planted>, trace: bool) -> Report {
    if planted.is_none() && seed.is_multiple_of(SEEDS_PER_SCRUB) {
        return scrub::run(seed, None, trace);
    }
    checked(planted, |report| {
        let base = base(seed / SEEDS_PER_BASE, planted)?;
        let mut rng = Rng::new(seed);
        let disk = base.disk.fork(rng.next_u64());
        let trace = Trace::new(trace);
        report.lives = 1;
        let result = run_sim(seed, async |sim| {
            let mut env = sim.env();
            env.disk = disk.mount();
            let mut trial = Trial { planted, base: &base, disk: &disk, env, rng, trace, report };
            if trial.rng.chance(0.6) { trial.log().await } else { trial.snapshots().await }
        });
        report.take_faults(&disk);
        report.trace = disk.trace_hash();
        result
    })
}

impl Trial<'_> {
    async fn log(&mut self) -> Checked {
        let early = self.rng.chance(0.75);
        let tail = self.tail();
        let mut corrupted = if early { self.corrupt_files(LOG) } else { Vec::new() };
        let mut config = self.base.config.clone();
        config.keyring = self.base.keys.keyring(&self.env);
        let opened = LogJournal::open(config, self.env.clone()).await;
        let journal = match opened {
            Ok(journal) => journal,
            Err(error) => return self.expect_corruption(&error),
        };
        if !early {
            corrupted = self.corrupt_files(LOG);
        }
        let beyond = early && tail.is_some_and(|tail| tail.looks_torn(&corrupted));
        for _ in 0..1 + self.rng.below(2) {
            if let Err(violation) = self.read_log(&*journal).await {
                if beyond {
                    self.report.count("beyond");
                    return Ok(());
                }
                return Err(violation);
            }
            // Maintenance must rewrite only data that verifies.
            if let Err(error) = journal.maintain().await {
                self.expect_corruption(&error)?;
            }
        }
        journal.shutdown().await;
        Ok(())
    }

    async fn read_log(&mut self, journal: &dyn Journal) -> Checked {
        for (id, expected) in &self.base.entities {
            match read::entity(journal, id, ReplayRange::ALL).await {
                Ok(seen) if seen.head == expected.head && seen.records == expected.records => {
                    self.report.checked += seen.records.len() as u64;
                }
                Ok(seen) => {
                    let (is, was) = (seen.head, expected.head);
                    return violated(format!(
                        "{id} reads back incorrectly: its head is {is:?}, expected {was:?}"
                    ));
                }
                Err(error) => self.expect_corruption(&error)?,
            }
        }
        for (shard, expected) in (0..).map(ShardId).zip(&self.base.tails) {
            match read::tail(journal.tail(shard, Position::ZERO)).await {
                Ok(records) if records == *expected => {}
                Ok(_) => {
                    return violated(format!(
                        "records of {shard} differ from the original commit order"
                    ));
                }
                Err(error) => self.expect_corruption(&error)?,
            }
            match read::follow_agrees(journal, shard, expected).await {
                Ok(true) => {}
                Ok(false) => return violated(format!("a filtered read of {shard} differs")),
                Err(error) => self.expect_corruption(&error)?,
            }
        }
        Ok(())
    }

    /// Checks that `error` is one of the typed errors that report corruption.
    fn expect_corruption(&mut self, error: &JournalError) -> Checked {
        match error {
            JournalError::Corrupt(_) | JournalError::Incompatible { .. } => {
                self.trace.line(|| format!("  {error}"));
                self.report.count("detected");
                Ok(())
            }
            _ => violated(format!("expected a corruption error, got: {error}")),
        }
    }

    async fn snapshots(&mut self) -> Checked {
        let early = self.rng.chance(0.75);
        if early {
            self.corrupt_files(SNAPSHOTS);
        }
        // With the planted bug, skip verification on open too, or it would detect the damage first.
        let verify_on_open = self.planted != Some(Planted::UncheckedSnapshot);
        let options = SnapshotOptions { verify_on_open, ..options() };
        let keyring = self.base.keys.keyring(&self.env);
        let opened =
            RedbSnapshots::open_with_keyring(SNAPSHOTS, options, keyring, self.env.clone()).await;
        let store = match opened {
            Ok(store) => store,
            Err(error) => {
                self.trace.line(|| format!("  {error}"));
                self.report.count("detected");
                return Ok(());
            }
        };
        if !early {
            self.corrupt_files(SNAPSHOTS);
        }
        for ((entity, seq), expected) in &self.base.snapshots {
            let found = store.load(entity, Criteria::at(*seq)).await;
            self.report.checked += 1;
            match found {
                Ok(Some(found)) if found == *expected => {}
                Ok(Some(_)) => {
                    return violated(format!("snapshot of {entity} at {seq} has the wrong state"));
                }
                Ok(None) if store.damaged() > 0 || self.was_set_aside() => {
                    self.report.count("absent_reported");
                }
                Ok(None) => self.report.count("absent_unreported"),
                Err(_) => self.report.count("detected"),
            }
        }
        for entity in (0..ENTITIES).map(snapshot::id) {
            let found = store.load(&entity, Criteria::ALL).await.ok().flatten();
            let saved = |found: &Snapshot| {
                self.base.snapshots.get(&(entity.clone(), found.seq)) == Some(found)
            };
            if found.is_some_and(|found| !saved(&found)) {
                return violated(format!("newest snapshot of {entity} has the wrong state"));
            }
        }
        store.shutdown().await;
        Ok(())
    }

    fn was_set_aside(&self) -> bool {
        self.disk.files().iter().any(|(path, _)| path.to_string_lossy().contains(".damaged-"))
    }
}
