//! The continuous backup of a run.

use std::{collections::BTreeMap, sync::Arc};

use duractor::{Node, config::BackupSection};
use duractor_backup::{Backup, Location, store::MemoryStore};

use crate::simulator::machines::Boot;

/// The name of every simulated backup location.
pub(super) const LOCATION: &str = "simulated";

#[derive(Default)]
pub(super) struct Archivers {
    /// Where the nodes back up to, once the test has asked for a backup.
    pub(super) store: Option<MemoryStore>,
    /// The archiver of each process.
    pub(super) running: BTreeMap<Boot, Backup>,
}

impl Archivers {
    /// Starts the archiver of a process, if there is a store and the process has none.
    pub(super) fn start(&mut self, boot: Boot, node: &Node) {
        let Some(store) = self.store.clone() else { return };
        self.running.entry(boot).or_insert_with(|| {
            let env = node.env().clone();
            let location = Location::new(LOCATION, Arc::new(store), node.keyring(), env);
            Backup::start(node, location, &BackupSection::default())
        });
    }
}
