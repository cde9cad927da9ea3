//! Two nodes and a witness, which is slow and fails.
//!
//! The two nodes are never both the only voter of a shard. A node that is not in sync, or that
//! cannot reach the witness, never takes over.

use duractor::{
    cluster::{Cluster, status::WitnessStatus},
    config::witness::{WitnessFuture, WitnessSection, WitnessStore},
};

use super::super::prelude::*;

const SECOND: NodeId = NodeId(2);
/// Several times as long as a takeover needs, apart from the wait for the other node's seat to expire.
const CLAIM_MS: u64 = 4_000;
/// Longer than any takeover, including that wait.
const TAKEOVER_MS: u64 = 12_000 + CLAIM_MS;
/// An outage that lasts until it is ended.
const OUTAGE: Duration = Duration::from_secs(3_600);
const DIARIES: [usize; 4] = [0, 1, 2, 3];

pub(crate) struct Witness {
    /// All deployments share it.
    bucket: Arc<Bucket>,
    /// What the second node sees instead, as if it had not mounted the share.
    stray: Mutex<Option<Arc<Bucket>>>,
    /// The node that cannot read the witness.
    cut_off: Arc<Mutex<Option<NodeId>>>,
    /// The node whose next read is never answered.
    unanswered: Arc<Mutex<Option<NodeId>>>,
    /// The `witness.max_gap_ms` of each node. The second is the one that applies.
    max_gaps_ms: [u64; 2],
}

/// A node's access to the witness.
struct Access {
    store: duractor_backup::witness::Witness,
    node: NodeId,
    unanswered: Arc<Mutex<Option<NodeId>>>,
    cut_off: Arc<Mutex<Option<NodeId>>>,
}

impl WitnessStore for Access {
    fn newest(&self, cluster_id: u64) -> WitnessFuture<Option<(u64, Vec<u8>)>> {
        if self.unanswered.lock().take_if(|it| *it == self.node).is_some() {
            return Box::pin(std::future::pending());
        }
        match *self.cut_off.lock() == Some(self.node) {
            true => Box::pin(async { Err("the network is unreachable".into()) }),
            false => self.store.newest(cluster_id),
        }
    }

    fn create(&self, cluster_id: u64, version: u64, contents: Vec<u8>) -> WitnessFuture<bool> {
        self.store.create(cluster_id, version, contents)
    }
}

impl Witness {
    pub(crate) fn new(run: &Arc<Run>, rng: &mut Rng) -> Self {
        let (bucket, default) = (Bucket::new(run, rng), WitnessSection::default().max_gap_ms);
        let gaps = [[0, 2_000], [2_000, default], [0, 0]];
        // Seats that never expire give up the guarantee that some mistakes check.
        let choices = gaps.len() - usize::from(run.plan.first_mistake.is_some());
        let max_gaps_ms = gaps[rng.index(choices)];
        let (stray, cut_off, unanswered) = Default::default();
        Self { bucket, stray, cut_off, unanswered, max_gaps_ms }
    }

    /// Returns how long a claim waits for its grant.
    fn notice_ms(&self) -> u64 {
        self.max_gaps_ms[1] * 10 / 9
    }
}

impl Feature for Witness {
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {
        layout.nodes = 2;
        layout.config.insert("witness.url", "file:///witness".into());
        layout.config.insert("witness.takeover_ms", [0, 100, 500][rng.index(3)].to_string());
    }

    fn configure(&self, world: &World, process: &Process, config: &mut Config, _: &Env) {
        config.witness.max_gap_ms = self.max_gaps_ms[usize::from(process.node == SECOND)];
        let stray = self.stray.lock().clone().filter(|_| process.node == SECOND);
        let bucket = stray.unwrap_or_else(|| self.bucket.clone());
        if let Some(process) = world.process_of(process.boot) {
            let (node, cut_off) = (process.node, self.cut_off.clone());
            let store = duractor_backup::witness::Witness::new(bucket.store(process));
            config.witness.set_store(Access {
                store,
                node,
                cut_off,
                unanswered: self.unanswered.clone(),
            });
        }
    }

    fn started(&self, world: &Arc<World>, process: &Arc<Process>, _: &Node) {
        let (world, process) = (world.clone(), process.clone());
        tokio::spawn(async move {
            while !process.is_dead() {
                if world.clusters().filter(leads_alone).count() > 1 {
                    world.violated("W: both nodes continue alone");
                }
                wait(100).await;
            }
        });
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            if swarm.run.injects(Fault::StoreError, 0.7, &mut rng) {
                self.bucket.behave(1 + rng.below(300), 0.3);
            }
            while swarm.step().await {
                if swarm.run.injects(Fault::StoreOutage, 0.005, &mut rng) {
                    self.bucket.fail_for(Duration::from_millis(rng.below(2_000)));
                }
                if swarm.primary().clusters().any(|cluster| leads_alone(&cluster)) {
                    swarm.run.recorder.count("steps_of_a_node_alone");
                }
            }
            self.bucket.behave(2, 0.0);
            Ok(())
        })
    }

    /// Injects outages that are long enough for a takeover, and a second fault during the takeover
    /// or the return.
    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            // A takeover and the return from it take longer than most loads.
            // With the default notice, the outages end while the claim waits.
            let notice_ms = self.notice_ms().min(2_500);
            swarm.extend_faults(CLAIM_MS + notice_ms);
            while swarm.has_faults() {
                let world = swarm.any_world(&mut rng);
                let away_ms = notice_ms + 800 + rng.below(1_200);
                for (away_ms, pause_ms) in
                    [(away_ms, away_ms + 800), (downtime_ms(&mut rng), 3_000)]
                {
                    let node = world.any_node(&mut rng);
                    if rng.chance(0.5) {
                        world.inject(Fault::Crash, node, away_ms, &mut rng);
                    } else {
                        world.partition(node, None, away_ms);
                    }
                    wait(rng.below(pause_ms)).await;
                }
            }
            Ok(())
        })
    }

    fn drill<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(self.lose_peer(swarm, rng))
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        let expires = self.notice_ms() > 0;
        vec![
            mistake("stale_node_started", true, self.start_stale(swarm, rng.clone())),
            mistake("old_copy_in_sync", true, put_back_seated(swarm, rng.clone())),
            mistake("witness_put_back", expires, self.put_back(swarm, rng.clone())),
            mistake("witness_restored_unseen", expires, self.restore_unseen(swarm, rng.clone())),
            mistake("disk_full_beside_witness", true, fill_disk(swarm, rng.clone())),
            mistake("old_copy_alone", true, self.put_back_alone(swarm, rng.clone())),
            mistake("separate_witnesses", true, self.separate(swarm, rng)),
        ]
    }

    /// A node that loses its peer waits before it claims, and then until the peer's seat expires.
    fn added_outage_ms(&self, config: &Config) -> u64 {
        config.witness.takeover_ms + self.notice_ms()
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            until_protected(&swarm.primary()).await?;
            swarm.acted_on_all(Name::Witness);
            Ok(())
        })
    }
}

impl Witness {
    /// Loses a node, its disk or the link, at times during an outage of the witness.
    async fn lose_peer(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (world, victim, other) = pick(swarm, &mut rng).await?;
        if rng.chance(0.5) {
            self.expire_beside_peer(&world, victim).await?;
        }
        let has_outage = rng.chance(0.4);
        if has_outage {
            self.bucket.fail_for(OUTAGE);
            swarm.write(&DIARIES, &mut rng).await?;
        } else if self.max_gaps_ms[1] == WitnessSection::default().max_gap_ms {
            // The default must outlast one request's timeout.
            *self.unanswered.lock() = Some(other);
        }
        let loss = rng.below(3);
        match loss {
            0 => world.partition(victim, None, OUTAGE.as_millis() as u64),
            _ => world.stop(victim, Stop::Crashed),
        }
        if has_outage {
            expect_no_writes(&world, "without the witness").await?;
            self.bucket.behave(2, 0.0);
            if self.notice_ms() > 0 {
                expect_expiry(&world, "with an expired seat").await?;
                return reunite(swarm).await;
            }
        }
        until_alone(&world).await?;
        self.bucket.fail_for(OUTAGE);
        swarm.write(&DIARIES.repeat(3), &mut rng).await?;
        self.bucket.behave(2, 0.0);
        if loss == 2 {
            world.replace_disk(victim);
        }
        world.count("takeovers_confirmed");
        reunite(swarm).await
    }

    /// A node that only lacks the witness stays in service, and gets a new seat afterwards.
    async fn expire_beside_peer(&self, world: &World, node: NodeId) -> Checked {
        *self.cut_off.lock() = Some(node);
        wait(self.notice_ms() + CLAIM_MS).await;
        let is_ready = |it: Cluster| it.readiness().map_err(|why| why.to_string());
        let are_ready = async || world.clusters().try_for_each(is_ready);
        world.eventually("both nodes to be ready without the witness", are_ready).await?;
        *self.cut_off.lock() = None;
        until_protected(world).await
    }

    /// Leaves only the node that has missed some writes, at times with an emptied witness.
    async fn start_stale(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (world, stale, other) = pick(swarm, &mut rng).await?;
        // The node's disk then shows that it has applied both voters.
        swarm.write(&DIARIES, &mut rng).await?;
        wait(500).await;
        world.stop(stale, Stop::Killed);
        until_alone(&world).await?;
        swarm.write(&DIARIES, &mut rng).await?;
        world.stop(other, Stop::Crashed);
        let unmounted = rng.chance(0.3).then(|| std::mem::take(&mut *self.bucket.objects()));
        world.start(stale, false);
        expect_no_writes(&world, "on a node that is not in sync").await?;
        world.stop(stale, Stop::Killed);
        self.bucket.objects().extend(unmounted.into_iter().flatten());
        world.start(other, false);
        swarm.write(&DIARIES, &mut rng).await?;
        reunite(swarm).await
    }

    /// Cuts the link, and returns the first node that leads a shard alone, as soon as it does.
    async fn cut_link(&self, world: &Arc<World>) -> Checked<NodeId> {
        world.partition(FIRST, None, OUTAGE.as_millis() as u64);
        for _ in 0..self.notice_ms() + 2 * CLAIM_MS {
            if let Some(cluster) = world.clusters().find(leads_alone) {
                return Ok(cluster.me().node);
            }
            wait(1).await;
        }
        violated(format!("V: no node continues alone: {}", world.problems()))
    }

    /// Takes the witness back to when both nodes had a seat as soon as one is alone. That node cannot
    /// restore its claim until the other would have taken over.
    async fn put_back(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (world, ..) = pick(swarm, &mut rng).await?;
        let earlier = self.bucket.objects().clone();
        let alone = self.cut_link(&world).await?;
        *self.cut_off.lock() = Some(alone);
        swarm.write(&DIARIES, &mut rng).await?;
        *self.bucket.objects() = earlier;
        wait(TAKEOVER_MS).await;
        *self.cut_off.lock() = None;
        wait(rng.below(CLAIM_MS)).await;
        swarm.write(&DIARIES, &mut rng).await?;
        reunite(swarm).await
    }

    /// Hides a takeover from each node for as short a time as possible. The other node fails at once,
    /// and the witness goes back to when both had a seat.
    async fn restore_unseen(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (world, one, another) = pick(swarm, &mut rng).await?;
        for (stale, other) in [(one, another), (another, one)] {
            let earlier = self.bucket.objects().clone();
            *self.cut_off.lock() = Some(stale);
            self.cut_link(&world).await?;
            if rng.chance(0.5) {
                swarm.write(&DIARIES, &mut rng).await?;
            }
            world.stop(other, Stop::Crashed);
            let current = std::mem::replace(&mut *self.bucket.objects(), earlier);
            *self.cut_off.lock() = None;
            expect_expiry(&world, "on a node that has missed a takeover").await?;
            *self.bucket.objects() = current;
            reunite(swarm).await?;
        }
        self.interrupt_claim(swarm, rng).await
    }

    /// Suspends or restarts a node between the write of its claim and the grant. It cannot tell whether
    /// the write arrived before or after a restore, so it must not use that claim.
    async fn interrupt_claim(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (world, late, other) = pick(swarm, &mut rng).await?;
        let versions = self.bucket.objects().len();
        world.stop(other, Stop::Killed);
        let has_claimed = async || {
            (self.bucket.objects().len() > versions).then_some(()).ok_or("no new version".into())
        };
        world.eventually("a claim", has_claimed).await?;
        if rng.chance(0.5) {
            world.place(late).sim().report_suspend(TAKEOVER_MS);
            expect_expiry(&world, "with an expired claim").await?;
        } else {
            world.stop(late, Stop::Killed);
            world.start(late, false);
            expect_no_writes(&world, "with the claim of an earlier process").await?;
        }
        reunite(swarm).await
    }

    /// Starts a node from a copy that was taken while it was alone, now that the other one is. At
    /// times the witness has been emptied, so that it no longer shows how the first claim ended.
    async fn put_back_alone(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (world, copied, other) = pick(swarm, &mut rng).await?;
        world.stop(other, Stop::Killed);
        until_alone(&world).await?;
        swarm.write(&[0], &mut rng).await?;
        let copy = world.place(copied).sim().disk().fork(0);
        reunite(swarm).await?;
        world.stop(copied, Stop::Killed);
        until_alone(&world).await?;
        if rng.chance(0.5) {
            self.bucket.objects().clear();
            wait(CLAIM_MS).await;
        }
        world.partition(copied, None, OUTAGE.as_millis() as u64);
        world.place(copied).put_back(&copy);
        world.start(copied, false);
        wait(CLAIM_MS).await;
        world.supervised(reunite(swarm)).await
    }

    /// Gives the second node another witness, and cuts the link.
    async fn separate(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (world, ..) = pick(swarm, &mut rng).await?;
        // A copy has the seats that the nodes had so far.
        *self.stray.lock() = Some(self.bucket.copy(&mut rng));
        world.stop(SECOND, Stop::Killed);
        if rng.chance(0.5) {
            world.stop(FIRST, Stop::Killed);
        }
        world.resume().await?;
        wait(CLAIM_MS).await;
        if statuses(&world).any(|status| status.protected) {
            return violated("S: a node reports that two separate witnesses protect it");
        }
        world.partition(FIRST, None, OUTAGE.as_millis() as u64);
        wait(TAKEOVER_MS).await;
        *self.stray.lock() = None;
        world.stop(SECOND, Stop::Killed);
        reunite(swarm).await
    }
}

/// A node whose disk is full must not stop the writes of the other one.
async fn fill_disk(swarm: &Swarm, mut rng: Rng) -> Checked {
    let (world, full, other) = pick(swarm, &mut rng).await?;
    super::nodes::fill(&world, full, other).await;
    for number in 0..8 {
        let write = async || world.ask_on(other, async |it| entities::fill(it, number).await).await;
        world.eventually("a write beside a full disk", write).await?;
    }
    reunite(swarm).await
}

/// Starts a node by itself from a copy that was taken while it was in sync.
async fn put_back_seated(swarm: &Swarm, mut rng: Rng) -> Checked {
    let (world, copied, _) = pick(swarm, &mut rng).await?;
    let copy = world.place(copied).sim().disk().fork(0);
    swarm.write(&DIARIES, &mut rng).await?;
    world.halt();
    let current = world.place(copied).sim().disk().fork(0);
    world.place(copied).put_back(&copy);
    world.start(copied, false);
    expect_no_writes(&world, "on an old copy").await?;
    world.halt();
    world.place(copied).put_back(&current);
    reunite(swarm).await
}

/// Returns the primary once it is protected, with its nodes in random order.
async fn pick(swarm: &Swarm, rng: &mut Rng) -> Checked<(Arc<World>, NodeId, NodeId)> {
    let world = swarm.primary();
    until_protected(&world).await?;
    let one = world.any_node(rng);
    let other = world.other_than(one, rng);
    Ok((world, one, other))
}

/// Heals all faults, and checks that both nodes are in sync with every acknowledged write.
async fn reunite(swarm: &Swarm) -> Checked {
    let world = swarm.primary();
    world.heal();
    world.resume().await?;
    until_protected(&world).await?;
    swarm.check_present().await
}

fn leads_alone(cluster: &Cluster) -> bool {
    let mut groups = (0..cluster.shard_map().count()).map(|it| cluster.groups().group(ShardId(it)));
    groups.any(|group| group.role == Role::Leader && group.voters.len() == 1)
}

fn statuses(world: &World) -> impl Iterator<Item = WitnessStatus> {
    world.clusters().filter_map(|cluster| cluster.status().witness)
}

async fn until_protected(world: &World) -> Checked {
    let is_protected = |cluster: &Cluster| {
        let status = cluster.status();
        status.failures_survived == 1 && status.witness.is_some_and(|it| it.protected)
    };
    let attempt = async || match world.clusters().filter(is_protected).count() {
        2 => Ok(()),
        _ => Err(world.problems()),
    };
    world.eventually("the witness to protect both nodes", attempt).await
}

/// Waits until one node is ready by itself, and says that writes have one copy.
async fn until_alone(world: &World) -> Checked {
    let is_alone = |cluster: Cluster| {
        let status = cluster.status();
        status.groups.iter().all(|group| group.role == "leader" && group.voters.len() == 1)
            && cluster.readiness().is_ok()
            && status.failures_survived == 0
            && status.witness.is_some_and(|it| it.single_copy && !it.protected)
    };
    let attempt =
        async || world.clusters().any(is_alone).then_some(()).ok_or_else(|| world.problems());
    world.eventually("a node to continue alone", attempt).await
}

async fn expect_expiry(world: &World, when: &str) -> Checked {
    expect_no_writes(world, when).await?;
    match world.problems() {
        all if all.contains("witness.max_gap_ms") => Ok(()),
        all => violated(format!("S: no node reports its expired seat: {all}")),
    }
}

async fn expect_no_writes(world: &World, when: &str) -> Checked {
    wait(TAKEOVER_MS).await;
    let write = |id| world.ask_on(id, async |node| entities::fill(node, 0).await);
    let is_accepted = join_all(world.ids().into_iter().map(write)).await.iter().any(Result::is_ok);
    if is_accepted || world.clusters().any(|cluster| leads_alone(&cluster)) {
        return violated(format!("A: writes are accepted {when}"));
    }
    Ok(())
}
