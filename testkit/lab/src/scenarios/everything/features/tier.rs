//! Tiered history, in a store or two mirrors that are slow, fail, and sometimes damage a write that
//! they acknowledge.
//!
//! Every replica can read all of its events, and its log fits in the budget. The store has no erased
//! diary, and none in plaintext if the nodes have keys. No copy of a directory harms its original.

use duractor::cluster::Phase;
use duractor_backup::{TierLocation, store::MemoryStore};
use duractor_journal::tier::{GRACE, RENEWAL, TierStatus, TierStore};

use super::super::prelude::*;
use crate::scenarios::threads::block_on;

/// The bytes before and after an object in a mirror.
const FRAGMENT: (usize, usize) = (36, 8);

pub(crate) struct Tier {
    run: Arc<Run>,
    store: Arc<Bucket>,
    /// The number of locations and the parity, if there are mirrors.
    mirrors: Option<(usize, usize)>,
}

fn status(node: &Node) -> Option<TierStatus> {
    node.journal().tier().map(|tier| tier.status())
}

impl Tier {
    pub(crate) fn new(run: &Arc<Run>, rng: &mut Rng) -> Self {
        let is_mirrored = rng.chance(0.25) || run.plan.first_mistake == Some("mirror_lost");
        let mirrors = is_mirrored.then_some((2, 1));
        Self { run: run.clone(), store: Bucket::new(run, rng), mirrors }
    }

    /// Returns an object that contains some bytes, either as it is stored or once it is decrypted.
    fn find(&self, bytes: &[u8], decrypts: bool) -> Option<String> {
        let (one, keyring) = (MemoryStore::default(), self.run.tool_keyring());
        let reader = TierLocation::immediate(Arc::new(one.clone()), keyring, SimEnv::new(0).env());
        let open = |name: &str, stored: &bytes::Bytes| {
            let (before, after) = self.mirrors.map_or((0, 0), |_| FRAGMENT);
            let object = stored.slice_ref(stored.get(before..stored.len().checked_sub(after)?)?);
            let name = name.split('@').next()?.to_owned();
            *one.objects() = BTreeMap::from([(name.clone(), object)]);
            reader.get(name)().ok()?
        };
        let all = self.store.objects().clone();
        let mut all = all.into_iter().map(|(name, stored)| {
            let read = decrypts.then(|| open(&name, &stored)).flatten();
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
        let is_clone = rng.chance(0.5);
        let copy = swarm.add_world(layout, &mut rng);
        let copied = if is_clone { disk.clone_volume() } else { disk.copy_files() };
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
        // The copy's first sweep waits for its original's next renewal.
        sleep(RENEWAL + 2 * GRACE).await;
        copy.finish().await;
        // A restart empties the original's cache.
        world.reboot().await?;
        read_all(&world).await.map(drop)
    }

    /// Takes one of two mirrors away. Restarted nodes must read all events from the other one.
    async fn lose_mirror(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let world = swarm.primary();
        self.store.disconnect(&[rng.index(2)]);
        world.reboot().await?;
        read_all(&world).await?;
        swarm.write(&[0, 1], &mut rng).await?;
        self.store.disconnect(&[]);
        Ok(())
    }

    /// Runs `duractor tier clean`, and waits until the node has no more use for it.
    async fn clean(&self, world: Arc<World>, id: NodeId) -> Checked {
        let clean = async || {
            let (_, node) = world.process(id).ok_or("the node is down")?;
            let location = self.store.location(None, self.mirrors, None, node.env().clone());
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
    let mut sealed = disk.files().into_iter().filter(|(path, _)| {
        path.starts_with("/data/log") && path.extension().is_some_and(|it| it == "sealed")
    });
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

    fn started(&self, _: &Arc<World>, process: &Arc<Process>, node: &Node) {
        let env = node.env().clone();
        let location = self.store.location(Some(process), self.mirrors, node.keyring(), env);
        TierLocation::simulated(location, block_on).attach(node);
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let run = &self.run;
            let fails = run.plan.faults.contains(&Fault::StoreError);
            let usual = if fails { [0.0, 0.002, 0.02][rng.index(3)] } else { 0.0 };
            let latency_ms = [2, 10, 60][rng.index(3)];
            let behave = |latency_ms, rate| {
                self.store.behave(latency_ms, rate);
                self.store.damage_writes(rate);
            };
            let mut number = 0;
            while swarm.step().await {
                match swarm.has_faults() {
                    true if run.injects(Fault::StoreOutage, 0.02, &mut rng) => behave(2, 1.0),
                    true => behave(latency_ms, usual),
                    false => behave(2, 0.0),
                }
                // Only sealed files move, so fill the segments.
                for _ in 0..if swarm.has_faults() { run.plan.segment_bytes / 16_000 } else { 0 } {
                    number += 1;
                    let _ = swarm.primary().ask(async |it| entities::fill(it, number).await).await;
                }
            }
            behave(2, 0.0);
            Ok(())
        })
    }

    fn remedy<'a>(&'a self, swarm: &'a Swarm) -> Option<Step<'a>> {
        swarm.worlds().into_iter().find_map(|world| {
            let id = world.ids().into_iter().find(|id| has_leftovers(&world, *id))?;
            Some(self.clean(world, id).boxed_local())
        })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Vec<Mistake<'a>> {
        let is_alone = swarm.primary().is_standalone() && !swarm.has(Name::Sites);
        vec![
            mistake("copy_with_tier_url", is_alone, self.start_copy(swarm, rng.fork())),
            mistake("mirror_lost", self.mirrors.is_some(), self.lose_mirror(swarm, rng)),
        ]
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
                    // While a copy's claim remains, so does the registration of an empty log.
                    let remains = || {
                        let objects = self.store.objects();
                        let has = |dir: String| objects.keys().any(|it| it.starts_with(&dir));
                        let mut logs = objects.keys().filter_map(|it| it.strip_prefix(&entry));
                        logs.any(|log| {
                            has(format!("{log}/files/")) || !has(format!("{log}/claims/"))
                        })
                    };
                    let is_gone = async || match remains() {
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

    fn copy_of(&self, _: &Swarm, diary: usize) -> Option<String> {
        self.find(&entities::secret_of(diary), true).map(|place| format!("it is in {place}"))
    }
}
