//! Tiered history, in a store that fails and sometimes loses a write that it has acknowledged.
//!
//! Every replica can read all of its events, and its log fits in the budget. The store has no erased
//! diary, and none in plaintext if the nodes have keys. No copy of a directory harms its original.

use bytes::Bytes;
use duractor::cluster::Phase;
use duractor_backup::{
    Location, TierLocation,
    store::{MemoryStore, Store, StoreError, StoreFuture},
};
use duractor_journal::{
    ReplayRange,
    tier::{TierStatus, TierStore},
};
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

    /// Returns an object that contains some bytes, either as it is stored or once it is decrypted.
    fn find(&self, bytes: &[u8], decrypts: bool) -> Option<String> {
        let objects = self.store.objects.clone();
        let env = SimEnv::new(0).env();
        let reader =
            TierLocation::immediate(Arc::new(objects.clone()), self.run.keyring(&env), env);
        let all = objects.objects().clone();
        let mut all = all.into_iter().map(|(name, stored)| {
            let read = decrypts.then(|| reader.get(name.clone())().ok()?).flatten();
            (name, read.unwrap_or(stored))
        });
        let found = all.find(|(_, all)| all.windows(bytes.len()).any(|it| it == bytes));
        found.map(|(name, _)| format!("the tiered object {name}"))
    }

    /// Starts a copy of a standalone node's directory, beside the original or while that is stopped.
    /// The copy takes its events back or erases some, which must not harm the original.
    async fn start_copy(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let world = swarm.primary();
        let (is_stopped, has_url) = (rng.chance(0.6), rng.chance(0.5));
        let mut layout = swarm.scratch_layout();
        layout.features.insert(Name::Tier);
        layout.shards = world.layout().shards;
        let settings = world.layout().config.clone().into_iter();
        let is_copied =
            |key: &str| has_url && (key.starts_with("tier.") || key.starts_with("log."));
        layout.config.extend(settings.filter(|(key, _)| is_copied(key)));
        if is_stopped {
            world.halt();
        }
        let disk = world.place(FIRST).sim().disk().clone();
        // An erasure in a clone of a stopped node's volume is not covered.
        let is_clone = rng.chance(0.5) && !(is_stopped && has_url);
        let copy = swarm.add_world(layout, &mut rng);
        let copied = if is_clone { disk.fork(0) } else { disk.copy_files() };
        copy.place(FIRST).put_back(&copied);
        copy.resume().await?;
        if has_url {
            for id in (0..entities::DIARIES).map(entities::id_of) {
                let _ = copy.ask(async |node| node.erase(&id).await).await;
            }
        } else {
            let is_back = async |node: &Node| {
                status(node).filter(|it| it.bytes > 0).map_or(Ok(()), |it| Err(format!("{it:?}")))
            };
            copy.retry("the return of the events", is_back).await?;
        }
        wait(12_000).await;
        copy.finish().await;
        // A restart empties the original's cache.
        world.halt();
        world.resume().await?;
        read_all(&world).await.map(drop)
    }

    /// Runs `duractor tier clean`, and waits until the node has no more use for it.
    async fn clean(&self, world: Arc<World>, id: NodeId) -> Checked {
        let clean = async || {
            let (_, node) = world.process(id).ok_or("the node is down")?;
            let location = Location::new("tier", self.store.clone(), None, node.env().clone());
            location.clean_tier(&node, false).await.map_err(|error| error.to_string())
        };
        let removed = world.eventually("the removal of unowned objects", clean).await?;
        world.log_step(97, || format!("the operator removes {removed:?}"));
        world.count("tiers_cleaned");
        let is_clean = async || match world.ids().into_iter().find(|id| has_leftovers(&world, *id))
        {
            Some(id) => Err(format!("{:?}", world.process(id).and_then(|(_, it)| status(&it)))),
            None => Ok(()),
        };
        world.eventually("the status to show no unowned objects", is_clean).await
    }
}

/// Returns whether a node has a sealed file that is not tiered, according to the kind in its header.
fn has_local_file(world: &World, id: NodeId) -> bool {
    let disk = world.place(id).sim().disk().clone();
    let mut sealed = disk
        .files()
        .into_iter()
        .filter(|(path, _)| path.extension().is_some_and(|it| it == "sealed"));
    sealed.any(|(path, _)| disk.peek(&path).is_some_and(|bytes| bytes.get(12) != Some(&3)))
}

fn has_leftovers(world: &World, id: NodeId) -> bool {
    world.process(id).and_then(|(_, node)| status(&node)).is_some_and(|it| it.has_leftovers)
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

    fn remedy<'a>(&'a self, swarm: &'a Swarm) -> Option<Step<'a>> {
        swarm.worlds().into_iter().find_map(|world| {
            let id = world.ids().into_iter().find(|id| has_leftovers(&world, *id))?;
            Some(self.clean(world, id).boxed_local())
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
                // What stays on the disk of a tiered file can exceed so small a budget.
                let is_excused = |problem: &String| {
                    problem.contains("local_bytes") && !has_local_file(&world, id)
                };
                let is_well = async |node: &Node| match status(node).unwrap_or_default() {
                    it if it.problems.iter().all(is_excused) => Ok(it.bytes),
                    it => Err(it.problems.join("; ")),
                };
                let well = async || world.ask_on(id, &is_well).await;
                has_moved |= swarm.attended("tiered history", well).await? > 0;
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
                    swarm.attended("the removal of a member's history", is_gone).await?;
                    world.count("tiers_of_members_removed");
                }
            }
            if has_moved {
                swarm.run.acted(Name::Tier, read);
            }
            match self
                .find(&entities::secret_of(0)[1..], false)
                .filter(|_| swarm.has(Name::Encryption))
            {
                Some(place) => violated(format!("S: {place} has encrypted data in plaintext")),
                None => Ok(()),
            }
        })
    }

    fn copy_of(&self, _: &Swarm, diary: usize, _: &ErasureStatus) -> Option<String> {
        self.find(&entities::secret_of(diary), true).map(|place| format!("it is in {place}"))
    }
}
