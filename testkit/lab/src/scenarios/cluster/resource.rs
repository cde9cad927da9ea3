//! A resource outside the cluster that singletons use. It records which instance is using it.

use crate::scenarios::prelude::*;

/// The shared resource.
#[derive(Default)]
pub(crate) struct Resource {
    inner: Mutex<BTreeMap<String, SingletonState>>,
}

/// Recorded state of one singleton.
#[derive(Default)]
struct SingletonState {
    /// The highest fencing token and the process that held it.
    highest: Option<(u64, Boot)>,
    /// Runs in progress.
    running: BTreeMap<u64, Boot>,
    runs: u64,
    violation: Option<String>,
}

impl Resource {
    /// Records that a singleton starts in a process. Its token must exceed all earlier ones.
    pub(crate) fn begin(self: &Arc<Self>, name: &str, token: u64, boot: Boot) -> Run {
        self.enter(name, token, boot, true)
    }

    /// Records the start of work that may run concurrently within one process, under the same
    /// token.
    pub(crate) fn join(self: &Arc<Self>, name: &str, token: u64, boot: Boot) -> Run {
        self.enter(name, token, boot, false)
    }

    fn enter(self: &Arc<Self>, name: &str, token: u64, boot: Boot, exclusive: bool) -> Run {
        let mut all = self.inner.lock();
        let one = all.entry(name.to_owned()).or_default();
        one.runs += 1;
        let number = one.runs;
        if let Some(other) = one.running.values().find(|other| exclusive || **other != boot) {
            one.violation.get_or_insert(format!(
                "W: singleton {name:?} starts in process {boot} while it runs in process {other}"
            ));
        }
        if let Some((highest, other)) = one.highest.filter(|(seen, _)| exclusive && *seen >= token)
        {
            one.violation.get_or_insert(format!(
                "W: singleton {name:?} starts in process {boot} with token {token}, after \
                 process {other} with token {highest}"
            ));
        }
        one.running.insert(number, boot);
        drop(all);
        let run = Run { resource: self.clone(), name: name.to_owned(), number, token, boot };
        run.work();
        run
    }

    /// Ends all runs in a process.
    pub(crate) fn stopped(&self, boot: Boot) {
        for one in self.inner.lock().values_mut() {
            one.running.retain(|_, runs| *runs != boot);
        }
    }

    /// Takes a recorded violation, if there is one.
    pub(crate) fn violation(&self) -> Option<String> {
        self.inner.lock().values_mut().find_map(|one| one.violation.take())
    }

    /// Returns the total number of runs.
    pub(crate) fn runs(&self) -> u64 {
        self.inner.lock().values().map(|one| one.runs).sum()
    }

    /// Returns the process in which a singleton is running.
    pub(crate) fn runs_in(&self, name: &str) -> Option<Boot> {
        self.inner.lock().get(name)?.running.values().next().copied()
    }
}

/// A run of a singleton, which ends when this value is dropped.
pub(crate) struct Run {
    resource: Arc<Resource>,
    name: String,
    number: u64,
    token: u64,
    boot: Boot,
}

impl Run {
    /// Performs an externally visible action.
    pub(crate) fn work(&self) {
        let mut all = self.resource.inner.lock();
        let Some(one) = all.get_mut(&self.name) else { return };
        if !one.running.contains_key(&self.number) {
            // The process has ended, so its leftover tasks have no external effect.
            return;
        }
        let mine = (self.token, self.boot);
        match one.highest {
            Some((token, boot)) if token > mine.0 || (token == mine.0 && boot != mine.1) => {
                one.violation.get_or_insert(format!(
                    "W: singleton {:?} works in process {} with token {}, after process {boot} \
                     with token {token}",
                    self.name, mine.1, mine.0
                ));
            }
            _ => one.highest = Some(mine),
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Some(one) = self.resource.inner.lock().get_mut(&self.name) {
            one.running.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_concurrent_runs_and_stale_tokens() {
        let resource = Arc::new(Resource::default());
        let first = resource.begin("a", 3, 1);
        let other = resource.begin("b", 1, 2);
        assert_eq!(resource.violation(), None);
        drop(resource.begin("a", 4, 2));
        assert!(
            resource.violation().expect("two instances run").contains("while it runs in process 1")
        );
        first.work();
        assert!(resource.violation().expect("fenced").contains("after process 2 with token 4"));
        drop((first, other));
        let (one, two) = (resource.join("c", 1, 1), resource.join("c", 1, 1));
        assert_eq!(resource.violation(), None, "joined runs may share a process");
        drop(resource.join("c", 2, 2));
        assert!(resource.violation().is_some(), "joined runs may not span two processes");
        drop((one, two));
        let first = resource.begin("d", 1, 1);
        drop(resource.begin("d", 2, 1));
        assert!(resource.violation().is_some(), "a singleton runs twice in one process");
        drop(first);
        drop(resource.begin("a", 5, 2));
        assert_eq!(resource.violation(), None, "a singleton may restart in the same process");
        for boot in [2, 3] {
            drop(resource.begin("a", 5, boot));
            assert!(resource.violation().is_some(), "two runs have the same token");
        }
    }
}
