//! A resource outside the cluster, which singletons, schedules and the leader use.
//!
//! Invariant W: only one process uses each name at a time, and its fencing token is higher than
//! those of all earlier users.

use std::sync::Weak;

use super::super::{prelude::*, swarm::Era};

#[derive(Clone, Default)]
pub(super) struct Resource(Arc<Mutex<BTreeMap<(Era, String), Users>>>);

#[derive(Default)]
struct Users {
    /// The highest token, and the process that had it.
    highest: Option<(u64, Boot)>,
    current: Vec<Weak<Use>>,
}

/// A use of the resource, which lasts until it is dropped or its process ends.
pub(super) struct Use(Arc<Process>);

impl Users {
    fn processes(&mut self) -> impl Iterator<Item = Boot> {
        self.current.retain(|it| it.upgrade().is_some_and(|it| !it.0.is_dead()));
        self.current.iter().filter_map(Weak::upgrade).map(|it| it.0.boot)
    }
}

impl Resource {
    /// Returns the access of a process, unless it has ended.
    pub(super) fn access(&self, world: &World, boot: Boot) -> Option<Access> {
        let (process, run) = (world.process_of(boot)?, world.run.clone());
        Some(Access { resource: self.clone(), era: world.era(), process, run })
    }

    pub(super) fn is_in_use(&self, world: &World, name: &str) -> bool {
        let key = (world.era(), name.to_owned());
        self.0.lock().get_mut(&key).is_some_and(|users| users.processes().next().is_some())
    }
}

/// One process's access to the resource.
#[derive(Clone)]
pub(super) struct Access {
    resource: Resource,
    pub(super) era: Era,
    pub(super) process: Arc<Process>,
    pub(super) run: Arc<Run>,
}

impl Access {
    /// Begins to use a name. If the use `is_shared`, the process may have others with the same
    /// token. Returns `None` if the process has ended, and only its task has not been stopped yet.
    pub(super) fn enter(&self, name: &str, token: u64, is_shared: bool) -> Option<Arc<Use>> {
        let (boot, recorder) = (self.process.boot, &self.run.recorder);
        if self.process.is_dead() {
            return None;
        }
        let what = || format!("{name} starts in process {boot} with token {token}");
        recorder.log_step(20, || format!("world {}: {}", self.era.0, what()));
        let mut all = self.resource.0.lock();
        let users = all.entry((self.era, name.to_owned())).or_default();
        if let Some(other) = users.processes().find(|other| !is_shared || *other != boot) {
            recorder.violated(format!("W: {} while it runs in process {other}", what()));
        }
        if let Some(earlier) = users.highest.replace((token, boot))
            && earlier.0 >= token
            && !(is_shared && earlier == (token, boot))
        {
            recorder.violated(format!("W: {}, after (token, process) {earlier:?}", what()));
        }
        let entered = Arc::new(Use(self.process.clone()));
        users.current.push(Arc::downgrade(&entered));
        Some(entered)
    }
}
