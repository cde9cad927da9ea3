//! Runs of the schedules, as recorded during a run.

use crate::scenarios::prelude::*;

/// Recorded runs of all schedules.
#[derive(Default)]
pub(crate) struct Schedules {
    pub(crate) inner: Mutex<BTreeMap<String, Last>>,
    /// Every occurrence that has started, with its schedule's name.
    started: Mutex<BTreeSet<(String, u64)>>,
    /// The furthest that any clock was ahead, in milliseconds.
    pub(crate) ahead_ms: AtomicU64,
}

/// A schedule's most recently run occurrence.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Last {
    pub(crate) at: u64,
    /// Whether its last run succeeded, or `None` if it did not finish.
    pub(crate) ended: Option<bool>,
}

impl Schedules {
    /// Records a clock skew.
    pub(crate) fn skewed(&self, skew_ms: i64) {
        self.ahead_ms.fetch_max(skew_ms.max(0) as u64, Ordering::Relaxed);
    }

    /// Records the start of an occurrence, given that no clock has exceeded `newest`. Returns
    /// `true` if it had already succeeded.
    pub(crate) fn begin(&self, name: &str, at: u64, newest: u64) -> Result<bool, String> {
        let mut all = self.inner.lock();
        let last =
            std::mem::replace(all.entry(name.to_owned()).or_default(), Last { at, ended: None });
        if at > newest {
            return Err(format!("S: {name} ran for {at}, but no clock is past {newest}"));
        }
        // An earlier occurrence can be new, if a clock that was ahead has passed over it.
        if !self.started.lock().insert((name.to_owned(), at)) && at != last.at {
            return Err(format!("L: {name} ran for {at} again after running for {}", last.at));
        }
        if at != last.at && last.at > 0 && last.ended.is_none() {
            let left = last.at;
            return Err(format!("A: {name} ran for {at}, but {left} was left unfinished"));
        }
        Ok(at == last.at && last.ended == Some(true))
    }

    /// Records the end of a run.
    pub(crate) fn end(&self, name: &str, at: u64, succeeded: bool) {
        self.inner.lock().insert(name.to_owned(), Last { at, ended: Some(succeeded) });
    }

    /// Describes a schedule's outstanding work, if any. If `after` is given, an occurrence later
    /// than it is required.
    pub(crate) fn open(&self, name: &str, after: Option<u64>) -> Option<String> {
        let last = self.inner.lock().get(name).copied().unwrap_or_default();
        if last.at > 0 && last.ended != Some(true) {
            return Some(format!("V: {name} started for {}, but never completed", last.at));
        }
        let after = after.filter(|after| last.at <= *after)?;
        Some(format!("V: {name} last ran for {}, not after {after}", last.at))
    }

    /// Returns the last occurrence if it failed.
    pub(crate) fn failed(&self, name: &str) -> Option<u64> {
        self.inner.lock().get(name).filter(|last| last.ended == Some(false)).map(|last| last.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_each_violation() {
        let schedules = Schedules::default();
        let begin = |at| schedules.begin("a", at, 9);
        assert_eq!(begin(3), Ok(false));
        assert_eq!(begin(3), Ok(false), "an interrupted occurrence runs again");
        assert!(schedules.open("a", None).is_some_and(|open| open.contains("never completed")));
        schedules.end("a", 3, false);
        assert!(schedules.open("a", Some(2)).is_some_and(|open| open.contains("never completed")));
        assert!(schedules.open("a", None).is_some_and(|open| open.contains("never completed")));
        assert_eq!(schedules.failed("a"), Some(3), "it may have been abandoned");
        assert_eq!(begin(4), Ok(false), "it was abandoned");
        assert_eq!(schedules.failed("a"), None);
        schedules.end("a", 4, true);
        assert_eq!(schedules.open("a", None), None);
        assert!(schedules.open("a", Some(4)).is_some_and(|open| open.contains("not after 4")));
        assert_eq!(begin(4), Ok(true), "the schedule's record decides whether this is allowed");
        assert!(begin(5).expect_err("left").contains("left unfinished"));
        assert!(begin(4).expect_err("back").contains("after running for 5"));
        schedules.end("a", 4, true);
        assert_eq!(begin(1), Ok(false), "it was passed over");
        assert!(begin(10).expect_err("early").contains("no clock"));
    }
}
