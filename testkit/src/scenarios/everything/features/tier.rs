//! Tiered history, in a store that fails and sometimes loses a write that it has acknowledged.
//!
//! Every replica can read all of its events, and its log fits in the budget. The store has no erased
//! diary, and none in plaintext if the nodes have keys.

use bytes::Bytes;
use duractor::cluster::Phase;
use duractor_backup::{
    TierLocation,
    store::{MemoryStore, Store, StoreError, StoreFuture},
};
use duractor_journal::{ReplayRange, tier::TierStatus};
use futures_util::{
    TryStreamExt,
    stream::{self, BoxStream},
};

use super::super::prelude::*;

/// A store that answers at once, because the log waits for it without yielding.
struct Immediate {
    objects: MemoryStore,
    state: Lock<(Rng, f64)>,
}

impl Immediate {
    fn fail_at(&self, rate: f64) {
        self.state.lock().1 = rate;
    }

    fn fails(&self) -> bool {
        let (rng, rate) = &mut *self.state.lock();
        rng.chance(*rate)
    }

    /// Serves a request, which can fail before or after it takes effect.
    fn serve<'a, T: Send + 'a>(&'a self, request: StoreFuture<'a, T>) -> StoreFuture<'a, T> {
        Box::pin(async move {
            let served = if self.fails() { None } else { Some(request.await?) };
            served.filter(|_| !self.fails()).ok_or(StoreError("an injected failure".into()))
        })
    }
}

impl Store for Immediate {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        self.serve(async move { self.objects.get(name).await }.boxed())
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        self.serve(async move { self.objects.size(name).await }.boxed())
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        let kept = if self.fails() { contents.slice(1..) } else { contents };
        self.serve(async move { self.objects.put(name, kept).await }.boxed())
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        self.serve(async move { self.objects.create(name, contents).await }.boxed())
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        self.serve(async move { self.objects.delete(names).await }.boxed())
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        match self.fails() {
            true => Box::pin(stream::iter([Err(StoreError("an injected failure".into()))])),
            false => self.objects.list(dir, after),
        }
    }
}

pub(crate) struct Tier {
    run: Arc<Run>,
    store: Arc<Immediate>,
}

fn status(node: &Node) -> Option<TierStatus> {
    node.journal().tier().map(|tier| tier.status())
}

impl Tier {
    pub(crate) fn new(run: &Arc<Run>, rng: &mut Rng) -> Self {
        let state = Lock::new((rng.fork(), 0.0));
        Self { run: run.clone(), store: Arc::new(Immediate { objects: <_>::default(), state }) }
    }

    /// Returns an object that contains some bytes. Those of a replaced node are removed later.
    fn find(&self, swarm: &Swarm, bytes: &[u8]) -> Option<String> {
        let mut prefixes = Vec::new();
        for world in swarm.worlds() {
            let nodes = world.ids().into_iter().filter_map(|id| world.process(id));
            prefixes.extend(nodes.filter_map(|(_, node)| Some(status(&node)?.prefix)));
        }
        let objects = self.store.objects.objects();
        let mut used = objects.iter().filter(|it| prefixes.iter().any(|dir| it.0.starts_with(dir)));
        let found = used.find(|(_, all)| all.windows(bytes.len()).any(|it| it == bytes));
        found.map(|(name, _)| format!("the tiered object {name}"))
    }

    /// Starts a copy of a standalone node's directory without `tier.url`. It takes its events back
    /// and removes the objects that it no longer needs, which must not harm the original.
    async fn start_copy(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let world = swarm.primary();
        let mut layout = swarm.scratch_layout();
        layout.features.insert(Name::Tier);
        layout.shards = world.layout().shards;
        let copy = swarm.add_world(layout, &mut rng);
        copy.place(FIRST).put_back(&world.place(FIRST).sim().disk().fork(0));
        copy.resume().await?;
        let is_back = async |node: &Node| {
            status(node).filter(|it| it.bytes > 0).map_or(Ok(()), |it| Err(format!("{it:?}")))
        };
        copy.retry("the return of the events", is_back).await?;
        wait(10_000).await;
        copy.finish().await;
        // The operator deletes the copy's claim. A restart then empties the original's cache.
        let process = |name: &str| name.split('-').next().map(str::to_owned);
        world.halt();
        let before: BTreeSet<_> =
            self.store.objects.objects().keys().map(|it| process(it)).collect();
        let prefix = format!("{}/claims/", self.prefix_after_restart(&world).await?);
        self.store
            .objects
            .objects()
            .retain(|it, _| !it.starts_with(&prefix) || !before.contains(&process(it)));
        read_all(&world).await.map(drop)
    }

    async fn prefix_after_restart(&self, world: &Arc<World>) -> Checked<String> {
        world.resume().await?;
        world.retry("the status", async |node| status(node).map(|it| it.prefix).ok_or("none")).await
    }
}

/// Reads the events of each diary on each node, and returns the diaries that have some.
async fn read_all(world: &World) -> Checked<Vec<EntityId>> {
    let ids = (0..2 * entities::DIARIES).map(entities::id_of);
    let ballast = (0..16).filter_map(|n| EntityId::new("ballast", &n.to_string()).ok());
    let mut found = Vec::new();
    for id in ids.chain(ballast) {
        for node in world.ids() {
            let read = async |node: &Node| {
                let chunks = node.journal().replay(&id, ReplayRange::ALL);
                match chunks.try_fold(0, async |count, chunk| Ok(count + chunk.len())).await {
                    Err(JournalError::Corrupt(damage)) => Ok(Err(damage)),
                    read => read.map(Ok),
                }
            };
            match world.eventually("a replay", async || world.ask_on(node, &read).await).await? {
                Ok(count) => found.extend((count > 0).then(|| id.clone())),
                Err(damage) => return violated(format!("A: events of {id} are lost: {damage}")),
            }
        }
    }
    Ok(found)
}

impl Feature for Tier {
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {
        let segments = 5 + rng.below(2) * 3;
        layout.config.extend([
            ("tier.url", "file:///tier".to_owned()),
            ("log.unsealed_segments", "1".to_owned()),
            ("tier.local_bytes", (segments * self.run.plan.segment_bytes).to_string()),
            ("tier.after_ms", ["0", "1"][rng.index(2)].to_owned()),
            ("tier.cache_bytes", ["65536", "1048576"][rng.index(2)].to_owned()),
        ]);
    }

    fn started(&self, _: &Arc<World>, _: &Arc<Process>, node: &Node) {
        TierLocation::immediate(self.store.clone(), node.keyring(), node.env().clone())
            .attach(node);
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let run = &self.run;
            let fails = run.plan.faults.contains(&Fault::StoreError);
            let usual = if fails { [0.0, 0.002, 0.02][rng.index(3)] } else { 0.0 };
            let mut number = 0;
            while swarm.step().await {
                let is_down = swarm.has_faults() && run.injects(Fault::StoreOutage, 0.02, &mut rng);
                self.store.fail_at(if is_down {
                    1.0
                } else if swarm.has_faults() {
                    usual
                } else {
                    0.0
                });
                // Only sealed files move, so fill the segments.
                for _ in 0..if swarm.has_faults() { run.plan.segment_bytes / 16_000 } else { 0 } {
                    number += 1;
                    let _ = swarm.primary().ask(async |it| entities::fill(it, number).await).await;
                }
            }
            self.store.fail_at(0.0);
            Ok(())
        })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        let is_alone = swarm.primary().is_standalone() && !swarm.has(Name::Sites);
        vec![mistake("copy_with_tier_url", is_alone, self.start_copy(swarm, rng))]
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let world = swarm.primary();
            let mut has_moved = false;
            for id in world.ids() {
                // The framework's own events stay on the disk, and can exceed so small a budget.
                let is_well = async |node: &Node| match status(node).unwrap_or_default() {
                    it if it.problems.iter().all(|it| it.contains("local_bytes")) => Ok(it.bytes),
                    it => Err(it.problems.join("; ")),
                };
                let well = async || world.ask_on(id, &is_well).await;
                has_moved |= world.eventually("tiered history", well).await? > 0;
            }
            let read = read_all(&world).await?;
            if let Some(cluster) = world.clusters().next() {
                let state = cluster.state();
                let removed = state.members.iter().filter(|(_, it)| it.phase == Phase::Removed);
                for (member, _) in removed {
                    let entry =
                        format!("members/{}/{}-", state.cluster_id.unwrap_or(0), member.to_u64());
                    let is_gone = async || match self
                        .store
                        .objects
                        .objects()
                        .keys()
                        .any(|it| it.starts_with(&entry))
                    {
                        true => Err(format!("the objects of {member} remain")),
                        false => Ok(()),
                    };
                    wait(12_000).await;
                    world.eventually("the removal of a member's history", is_gone).await?;
                    world.count("tiers_of_members_removed");
                }
            }
            if has_moved {
                swarm.run.acted(Name::Tier, read);
            }
            match self
                .find(swarm, &entities::secret_of(0)[1..])
                .filter(|_| swarm.has(Name::Encryption))
            {
                Some(place) => violated(format!("S: {place} has encrypted data in plaintext")),
                None => Ok(()),
            }
        })
    }

    fn copy_of(&self, swarm: &Swarm, diary: usize, _: &ErasureStatus) -> Option<String> {
        self.find(swarm, &entities::secret_of(diary)).map(|place| format!("it is in {place}"))
    }
}
