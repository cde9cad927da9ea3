//! Runs of the schedules, as recorded during a run.

use crate::simulator::machines::{Boot, Process, Site};
use duractor::{NodeBuilder, Occurrence, Schedule};
use duractor_journal::{EntityId, ReplayRange};
use futures_util::TryStreamExt;
use std::{
    collections::BTreeMap,
    error::Error,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// What was run.
#[derive(Default)]
pub(crate) struct Schedules {
    pub(crate) inner: Mutex<BTreeMap<String, Last>>,
    /// How far a clock was ahead at most, in milliseconds.
    pub(crate) ahead_ms: AtomicU64,
}

/// The occurrence of a schedule that was run last.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Last {
    pub(crate) at: u64,
    /// Whether its last run came to its end, and well.
    pub(crate) ended: Option<bool>,
}

impl Schedules {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Last>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A clock is set to be so far ahead, or behind.
    pub(crate) fn skewed(&self, skew_ms: i64) {
        self.ahead_ms.fetch_max(skew_ms.max(0) as u64, Ordering::Relaxed);
    }

    /// An occurrence is run, and no clock has shown more than `newest`. True where it had come to a good end
    /// before.
    pub(crate) fn begin(&self, name: &str, at: u64, newest: u64) -> Result<bool, String> {
        let mut all = self.lock();
        let last =
            std::mem::replace(all.entry(name.to_owned()).or_default(), Last { at, ended: None });
        if at > newest {
            return Err(format!("S: {name} is run for {at}, and no clock is past {newest}"));
        }
        if at < last.at {
            return Err(format!("L: {name} is run for {at} after it was for {}", last.at));
        }
        if at > last.at && last.at > 0 && last.ended.is_none() {
            let left = last.at;
            return Err(format!("A: {name} is run for {at}, and {left} was left half done"));
        }
        Ok(at == last.at && last.ended == Some(true))
    }

    /// The run came to its end.
    pub(crate) fn end(&self, name: &str, at: u64, well: bool) {
        self.lock().insert(name.to_owned(), Last { at, ended: Some(well) });
    }

    /// What of a schedule is still to come, where there must be an occurrence after this time, if one is given.
    pub(crate) fn open(&self, name: &str, after: Option<u64>) -> Option<String> {
        let last = self.lock().get(name).copied().unwrap_or_default();
        if last.at > 0 && last.ended != Some(true) {
            return Some(format!("V: {name} was begun for {}, which is never done", last.at));
        }
        let after = after.filter(|after| last.at <= *after)?;
        Some(format!("V: {name} was run for {}, and is not after {after}", last.at))
    }

    /// The last occurrence, if it failed.
    pub(crate) fn failed(&self, name: &str) -> Option<u64> {
        self.lock().get(name).filter(|last| last.ended == Some(false)).map(|last| last.at)
    }
}
