//! Shared imports, commands and helpers. Test modules begin with `use crate::common::*`.

#![allow(dead_code, unused_imports, reason = "`testkit_it` and `services_it` each use a part")]

use std::panic::{AssertUnwindSafe, catch_unwind};
pub(crate) use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

pub(crate) use duractor::{
    CommitStatus, DurableState, Payload, Replace, Seq, Upcast,
    cluster::{ClusterError, NodeId, RejectReason},
    golden,
    prelude::*,
    sometimes,
    storage::ShardId,
};
pub(crate) use duractor_journal::disk::{Disk, DiskFile};
use duractor_testkit::sim::{Outcome, Passes};
pub(crate) use duractor_testkit::{
    DiskFaults, Keep, Op, Rng, Rule, SimDisk,
    entity::EntityTestKit,
    sim::{Nemesis, Sim, World, sim_test},
};
pub(crate) use serde::{Deserialize, Serialize};
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::{filter::LevelFilter, util::SubscriberInitExt};

pub(crate) use self::macros::{commands, handler};

#[path = "macros.rs"]
mod macros;

#[derive(Event)]
pub(crate) struct Deposited {
    pub(crate) cents: u64,
}

commands! {
    pub(crate) struct Deposit { pub(crate) cents: u64 } -> u64;
    /// Writes an event of this size, and replies with the number of events.
    pub(crate) struct Note { pub(crate) bytes: usize } -> u64;
}

#[derive(Event)]
pub(crate) struct Noted {
    text: String,
}

#[derive(Default)]
pub(crate) struct Diary(pub(crate) EntitySettings);

impl EventSourced for Diary {
    const KIND: &'static str = "diary";
    type State = u64;
    type Event = Noted;
    type Commands = (Note,);

    fn apply(notes: &mut u64, _: &Noted) {
        *notes += 1;
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Diary, Note, |_, note, _| {
    Self::persist(Noted { text: "x".repeat(note.bytes) }).reply(|notes| *notes)
});

pub(crate) fn diaries(node: NodeBuilder, _: &World) -> NodeBuilder {
    node.register(Diary::default())
}

/// Returns the key of a diary in one of a cluster's shards.
pub(crate) fn diary_in(shard: u16, shards: u16) -> String {
    let shard_of = |key: &String| duractor::EntityId::new(Diary::KIND, key).unwrap().shard(shards);
    (0..1_000).map(|n| n.to_string()).find(|key| shard_of(key).0 == shard).unwrap()
}

pub(crate) const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

pub(crate) const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Runs a script with one seed, and asserts that there is no violation.
pub(crate) fn passes<T: Passes>(sim: Sim, seed: u64, script: impl AsyncFn(World) -> T + Sync) {
    sim.run(seed, script).passed();
}

/// Asserts that a run ended with a violation whose description contains `text`.
#[track_caller]
pub(crate) fn assert_violation(outcome: &Outcome, text: &str) {
    assert_mentions(outcome.violation.as_deref().expect("there is no violation"), &[text]);
}

#[track_caller]
pub(crate) fn assert_mentions(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

/// Returns the panic message of a test that must fail.
#[track_caller]
pub(crate) fn failure_message<T>(test: impl FnOnce() -> T) -> String {
    let Err(panic) = catch_unwind(AssertUnwindSafe(test)) else { panic!("the test passed") };
    match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast_ref::<&str>().expect("the payload is a string").to_string(),
    }
}

/// The lines that this thread logs while the value exists.
pub(crate) struct CapturedLog {
    file: tempfile::NamedTempFile,
    _subscribers: [DefaultGuard; 2],
}

impl CapturedLog {
    pub(crate) fn start(level: LevelFilter) -> Self {
        let file = tempfile::NamedTempFile::new().unwrap();
        // Install two subscribers. With only one, the first thread to reach a callsite decides for
        // all threads whether it is enabled, and other tests have no subscriber.
        let none =
            tracing_subscriber::fmt().with_max_level(LevelFilter::OFF).finish().set_default();
        let all = tracing_subscriber::fmt().with_max_level(level).with_ansi(false);
        let all = all.with_writer(Mutex::new(file.reopen().unwrap())).finish().set_default();
        Self { file, _subscribers: [all, none] }
    }

    pub(crate) fn text(&self) -> String {
        std::fs::read_to_string(self.file.path()).unwrap()
    }
}

/// Returns the distinct results of a function over the first `seeds` seeds.
pub(crate) fn outcomes<T: Ord>(seeds: u64, run: impl FnMut(u64) -> T) -> BTreeSet<T> {
    (0..seeds).map(run).collect()
}
