//! Finding and rebuilding the kinds whose `apply` a release has changed.
//!
//! A node that runs a new program compares its snapshots with replays. Entities are listed by their
//! hashes, so the first ones are a sample. One difference makes the whole kind recover from events.
//!
//! Nodes send each other snapshots. A node that runs a new program or finds a difference therefore
//! publishes a new random number, its *stamp*. A node that sees a new stamp compares again, once all
//! members run the same program. This repeats until no node finds a difference.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use duractor_journal::EntityId;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::join_all, stream};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    BoxError,
    cluster::{
        Cluster, NodeQuery,
        data_dir::files::{parse_format, read_file, write_atomically},
    },
    entity::system_state::is_reserved,
    runtime::{
        actor::recheck::{Comparison, compare, discard},
        error::NodeError,
        kind::Kind,
        mailbox::EntityRegistry,
        metrics::names,
        node_context::NodeContext,
        service::{Declarations, Service, Starting, Startup},
        supervisor::{Root, keep},
    },
    services::schemas::usage,
    support::task::{AbortOnDrop, spawn},
};

/// The file in the data directory that names the program for which all snapshots were compared.
const FILE: &str = "program";
/// The pause between two surveys of the members, and after a failure.
const INTERVAL: Duration = Duration::from_secs(10);
/// The program in [`FILE`] while the snapshots are unchecked, and the stamp that requests nothing.
const NONE: u64 = 0;
/// The number of surveys after the last comparison for which the stamp stays published.
const STAMP_SURVEYS: u32 = 6;
/// The limit on repeated comparisons, because a nondeterministic `apply` always differs.
const MAX_ROUNDS: u32 = 8;
const TIMEOUT: Duration = Duration::from_secs(3);
const CATCH_UP_POLL: Duration = Duration::from_millis(100);
const SAVE_POLL: Duration = Duration::from_millis(10);
const RESTARTS_AT_ONCE: usize = 256;
/// The cluster level from which every member answers [`Program`].
const LEVEL: u16 = 10;

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    program: u64,
}

/// Asks for a node's program, and its stamp.
#[derive(Serialize, Deserialize)]
struct Program {}

impl NodeQuery for Program {
    const NAME: &'static str = "duractor.program";
    type Reply = (u64, u64);
}

/// The number of times that a kind was rebuilt.
#[derive(Default)]
struct Rebuilds(AtomicU64);

#[derive(Default)]
pub(super) struct RecheckService {
    kinds: Vec<&'static str>,
}

impl Service for RecheckService {
    fn declare(&self, node: &mut Declarations) {
        node.state(Rebuilds::default());
        node.metrics.push(|out, shared| {
            out.counter(names::KINDS_REBUILT, shared.state::<Rebuilds>().0.load(Relaxed));
        });
    }

    fn check(&mut self, declared: &Declarations) -> Result<(), NodeError> {
        let has_apply = |it: &&Kind| !is_reserved(it.name()) && !it.entity.is_whole_state();
        self.kinds = declared.kinds.iter().filter(has_apply).map(|kind| kind.name()).collect();
        Ok(())
    }

    fn start<'a>(&'a mut self, node: &'a Startup, root: &'a Root) -> Starting<'a> {
        Box::pin(async move {
            if node.quiet {
                return Ok(());
            }
            let task = Recheck {
                shared: node.shared.clone(),
                cluster: node.cluster.clone(),
                dir: node.dir.clone(),
                kinds: self.kinds.iter().filter_map(|kind| node.shared.registry(kind)).collect(),
            };
            let Some(recorded) = task.recorded().await else { return Ok(()) };
            // This may be another program, and it can take snapshots before its hash is known.
            if recorded != NONE {
                task.record(NONE).await;
            }
            keep(root, AbortOnDrop::new(&spawn(Box::pin(task.run(recorded)))))
        })
    }
}

struct Recheck {
    shared: Arc<NodeContext>,
    cluster: Option<Cluster>,
    dir: PathBuf,
    kinds: Vec<Arc<EntityRegistry>>,
}

impl Recheck {
    async fn run(self, recorded: u64) {
        let has_data = usage::has_kind(&*self.shared.journal, |kind| self.kind(kind).is_some());
        let had_data = has_data.await.unwrap_or(true);
        let offload = self.shared.env.offload.clone();
        let Some(Some(program)) = self.shared.env.offload(move || offload.program()).await else {
            return;
        };
        let stamp = Arc::new(AtomicU64::new(NONE));
        let renew = || stamp.store(self.shared.env.entropy.next_u64() | 1, Relaxed);
        if let Some(cluster) = &self.cluster {
            let stamp = stamp.clone();
            cluster.answer(move |Program {}| {
                Box::pin(std::future::ready((program, stamp.load(Relaxed))))
            });
        }
        let mut is_due = had_data && recorded != program;
        let mut has_caught_up = recorded == program || self.cluster.is_none();
        if is_due {
            renew();
        }
        let (mut seen, mut is_recorded) = (BTreeSet::from([NONE]), false);
        let (mut rounds, mut idle, mut was_mixed) = (0, 0, false);
        loop {
            // A comparison before the replicas have caught up is repeated, like one in a mixed cluster.
            let stamps = if has_caught_up { self.survey(program).await } else { None };
            let is_mixed = stamps.is_none();
            if let Some(stamps) = stamps {
                is_due |= was_mixed;
                for stamp in stamps.into_iter().chain([stamp.load(Relaxed)]) {
                    is_due |= seen.insert(stamp);
                }
            }
            was_mixed = is_mixed;
            let is_settled = !is_due && !is_mixed;
            if is_recorded != is_settled {
                is_recorded = is_settled;
                self.record(if is_settled { program } else { NONE }).await;
            }
            if std::mem::take(&mut is_due) {
                if self.compare_all().await && rounds < MAX_ROUNDS {
                    rounds += 1;
                    renew();
                }
                idle = 0;
                continue;
            }
            if is_settled {
                self.kinds.iter().for_each(|kind| kind.distrusts_snapshots.store(false, Relaxed));
                idle += 1;
                if idle == STAMP_SURVEYS {
                    stamp.store(NONE, Relaxed);
                    rounds = 0;
                }
            }
            if self.cluster.is_none() {
                return;
            }
            if has_caught_up {
                sleep(INTERVAL).await;
            } else {
                has_caught_up = timeout(INTERVAL, self.catch_up()).await.is_ok();
            }
        }
    }

    /// Waits until the replicas list all their entities. After a restart, they apply their newest
    /// entries only once they have a leader.
    async fn catch_up(&self) {
        let journal = &*self.shared.journal;
        for shard in Vec::from_iter(usage::local_shards(journal)) {
            while journal.has_replica(shard) && journal.barrier(shard).await.is_err() {
                sleep(CATCH_UP_POLL).await;
            }
        }
    }

    fn kind(&self, name: &str) -> Option<&Arc<EntityRegistry>> {
        self.kinds.iter().find(|kind| kind.rules.entity.kind() == name)
    }

    /// Returns the recorded program, unless there is no data directory.
    async fn recorded(&self) -> Option<u64> {
        let (disk, dir) = (self.shared.env.disk.clone(), self.dir.clone());
        let read = move || {
            disk.list(&dir).ok()?;
            let bytes = read_file(&*disk, &dir.join(FILE)).ok().flatten();
            let stored = bytes.and_then(|bytes| parse_format::<Stored>(&bytes, 1).ok());
            Some(stored.map_or(NONE, |it| it.program))
        };
        self.shared.env.offload(read).await?
    }

    async fn record(&self, program: u64) {
        let (disk, dir) = (self.shared.env.disk.clone(), self.dir.clone());
        let line = serde_json::to_string(&Stored { format: 1, program }).unwrap_or_default();
        // After a failure, the next start only compares again.
        let _ = self.shared.env.offload(move || write_atomically(&*disk, &dir, FILE, &line)).await;
    }

    /// Returns the stamps of the other members that respond, if they all run this program.
    async fn survey(&self, program: u64) -> Option<Vec<u64>> {
        let Some(cluster) = &self.cluster else { return Some(Vec::new()) };
        let others = cluster.state().present().into_keys().filter(|it| *it != cluster.me());
        let answers = join_all(others.map(|member| cluster.query(member, &Program {}, TIMEOUT)));
        let answers = answers.await.into_iter().flatten();
        let stamps = answers.map(|(other, stamp)| (other == program).then_some(stamp));
        stamps.collect::<Option<_>>().filter(|_| self.shared.releases.has_level(LEVEL))
    }

    /// Returns whether any snapshot has differed.
    async fn compare_all(&self) -> bool {
        let mut has_differed = false;
        while let Err(error) = self.try_compare_all(&mut has_differed).await {
            tracing::warn!(%error, "cannot compare the snapshots with their events; will retry");
            sleep(INTERVAL).await;
        }
        has_differed
    }

    async fn try_compare_all(&self, has_differed: &mut bool) -> Result<(), BoxError> {
        let mut unknown = 0_u64;
        let mut pages = usage::pages(&*self.shared.journal).boxed();
        while let Some(page) = pages.try_next().await? {
            for id in page {
                let Some(kind) = self.kind(id.kind()) else { continue };
                let began = Instant::now();
                match compare(kind, &id).await? {
                    Comparison::Differs if planted!(ChangedApplyUnnoticed) => {}
                    Comparison::Agrees => {}
                    Comparison::Unknown => unknown += 1,
                    Comparison::Differs => {
                        *has_differed = true;
                        if !kind.distrusts_snapshots.load(Relaxed) {
                            self.rebuild(kind, &id).await;
                        }
                    }
                }
                // An older snapshot can differ although the newest one agrees.
                if kind.distrusts_snapshots.load(Relaxed) {
                    discard(kind, &id).await?;
                }
                match self.shared.journal.rest_after(began.elapsed()) {
                    Duration::ZERO => tokio::task::yield_now().await,
                    rest => sleep(rest).await,
                }
            }
        }
        if unknown > 0 && !*has_differed {
            tracing::info!(
                entities = unknown,
                "some snapshots cannot be compared with a replay, because their events are deleted; \
                 a change of `apply` reaches those entities only through `upgrade_state`"
            );
        }
        Ok(())
    }

    /// Makes all of a kind's entities recover from their events.
    async fn rebuild(&self, kind: &Arc<EntityRegistry>, example: &EntityId) {
        tracing::warn!(
            entity = %example,
            "a snapshot differs from a replay of its events, so `apply` has changed; rebuilding the \
             entities of its kind, except those whose events are deleted"
        );
        kind.distrusts_snapshots.store(true, Relaxed);
        kind.shadows.clear();
        let mut active =
            Vec::from_iter(kind.all(|it| it.is_active()).iter().map(|it| it.id.clone()));
        // An entity that a transaction has locked must not hold up the others.
        while !active.is_empty() {
            let restart = |id: EntityId| async move {
                timeout(TIMEOUT, kind.suspend(&id)).await.is_err().then_some(id)
            };
            let restarts = stream::iter(active).map(restart).buffered(RESTARTS_AT_ONCE);
            active = restarts.collect::<Vec<_>>().boxed().await.into_iter().flatten().collect();
        }
        // Wait for the saves in flight, or a stale snapshot could be stored after `discard` has run.
        let saves = std::mem::take(&mut *kind.saves.lock());
        while Arc::strong_count(&saves) > 1 {
            sleep(SAVE_POLL).await;
        }
        self.shared.state::<Rebuilds>().0.fetch_add(1, Relaxed);
    }
}
