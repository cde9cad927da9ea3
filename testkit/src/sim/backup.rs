//! Backing up a simulated cluster, and restoring it after the loss of all disks.

use std::{sync::Arc, time::Duration};

use duractor_backup::{Location, Target, store::MemoryStore};
use duractor_journal::{NodeId, encryption::Keyring};
use tokio::time::{Instant, sleep};

use super::{
    archivers::LOCATION,
    settle::await_replicated,
    world::{SEGMENT_BYTES, World},
};
use crate::simulator::{machines::Site, network::Stop};

/// Time limit for a backup, which faults can hold up.
const BACKUP_LIMIT: Duration = Duration::from_secs(120);
/// Time limit for one request to an archiver.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before that request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long the nodes are down before the restore. Pending faults of the nemesis end meanwhile.
const OUTAGE: Duration = Duration::from_secs(1);

/// A backup of a simulated cluster, returned by [`World::back_up`].
pub struct SimBackup {
    store: MemoryStore,
    keyring: Option<Keyring>,
    /// The logical time at which the backup was requested.
    began: u64,
}

impl World {
    /// Takes a backup that has every write acknowledged before the call. Requires the `backup`
    /// feature.
    ///
    /// The first call starts a continuous backup to a store in memory. Clients and the nemesis
    /// continue meanwhile. A backup that takes longer than two minutes is a violation.
    pub async fn back_up(&self) -> SimBackup {
        let inner = &self.inner;
        let began = inner.notes.tick();
        let source = inner.archivers.lock().store.get_or_insert_default().clone();
        for (process, node) in inner.ids().into_iter().filter_map(|id| inner.process(id)) {
            inner.archivers.lock().start(process.boot, &node);
        }
        let limit = Instant::now() + BACKUP_LIMIT;
        let mut rng = self.rng();
        let keyring = loop {
            if let Some((process, node)) = inner.any_process(&mut rng) {
                let archiver = inner.archivers.lock().running.get(&process.boot).cloned();
                if let Some(archiver) = archiver
                    && let Some(Ok(_)) = inner.call(&process, FLUSH_TIMEOUT, archiver.flush()).await
                {
                    break node.keyring();
                }
            }
            if Instant::now() > limit {
                self.fail(format!("V: the backup did not finish within {BACKUP_LIMIT:?}"));
                break None;
            }
            sleep(RETRY_DELAY).await;
        };
        inner.log_step(63, || "a backup is taken".to_owned());
        let store = MemoryStore::default();
        store.objects().clone_from(&source.objects());
        SimBackup { store, keyring, began }
    }

    /// Destroys all disks and restores a backup, as an operator would: node 1 starts from the
    /// restored directory, and the others join it. Requires the `backup` feature.
    ///
    /// This clears all faults, holds back the nemesis, and returns once every node has its
    /// replicas. Commands that were acknowledged after the backup began may be lost, and the final
    /// checks allow for that. Deliveries, reminders and calls that were pending in the backup run
    /// again.
    ///
    /// # Examples
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/code/counter.rs"));
    /// # use duractor::prelude::*;
    /// # use duractor_testkit::sim::{Sim, World};
    /// # fn main() {
    /// let sim = Sim::new(|node, _: &World| node.register(Counter));
    /// let outcome = sim.run(7, async |world: World| {
    ///     assert_eq!(world.entity::<Counter>("visits").add(1).await.ok(), Some(1));
    ///     let backup = world.back_up().await;
    ///     assert_eq!(world.entity::<Counter>("visits").add(10).await.ok(), Some(11));
    ///     world.restore(&backup).await;
    ///     assert_eq!(world.entity::<Counter>("visits").add(1).await.ok(), Some(2));
    /// });
    /// outcome.passed();
    /// # }
    /// ```
    pub async fn restore(&self, backup: &SimBackup) {
        let inner = &self.inner;
        inner.fault("restore");
        inner.log_step(64, || "all disks are lost, and a backup is restored".to_owned());
        inner.broken.lock().is_restoring = true;
        inner.broken.lock().down.extend(inner.ids());
        inner.ids().into_iter().for_each(|id| inner.stop(id, Stop::Crashed));
        inner.archivers.lock().store = None;
        inner.subjects.all().iter().for_each(|subject| subject.forget_replies_after(backup.began));
        sleep(OUTAGE).await;
        self.heal();
        inner.ids().into_iter().for_each(|id| inner.replace_disk(id));

        let first = inner.place(NodeId(1)).sim();
        let store = Arc::new(backup.store.clone());
        let location = Location::new(LOCATION, store, backup.keyring.clone(), first.env());
        let restore = location.restore(Target::Latest).paused(false);
        match restore.segment_bytes(SEGMENT_BYTES).run("/data").await {
            Ok(restored) if restored.unrecoverable.is_empty() => {}
            Ok(restored) => self.fail(format!("A: the backup lacks {:?}", restored.unrecoverable)),
            Err(error) => self.fail(format!("S: the restore failed: {error}")),
        }
        first.kill();
        (1..=self.nodes()).for_each(|node| self.restart(node));
        await_replicated(inner).await;
        inner.broken.lock().is_restoring = false;
    }
}
