//! Creating sites, changing the primary, and checking the standbys.

use duractor::site::SiteRole;
use duractor_backup::site::{self, Promotion, SiteError, SiteStatus};

use super::{entities as multi_site, wan::Wan};
use crate::scenarios::everything::{features::postgres::has_unseen_failover, prelude::*};

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
/// How long a switchover may fail before the operator blames the standbys' rate limits.
const PATIENCE: Duration = Duration::from_secs(30);

pub(crate) struct Operator {
    pub(crate) wan: Arc<Wan>,
    /// The number of sites.
    pub(crate) count: usize,
    /// The last primary's leader token.
    pub(crate) token: AtomicU64,
    /// The numbers of the acknowledged writes to multi-site entities.
    pub(crate) acked: Mutex<BTreeSet<u64>>,
    /// The backups that a standby reads instead of asking its source, by its deployment.
    pub(crate) sources: Mutex<BTreeMap<usize, Arc<Bucket>>>,
}

pub(crate) fn site_of(world: &World) -> usize {
    world.layout().site.unwrap_or_default()
}

/// Returns the deployments that are sites, except the primary.
pub(crate) fn standbys(swarm: &Swarm) -> Vec<Arc<World>> {
    let (primary, mut worlds) = (swarm.primary().number, swarm.worlds());
    worlds.retain(|world| world.number != primary && world.layout().site.is_some());
    worlds
}

impl Operator {
    /// Makes a layout that of a site.
    pub(crate) fn describe(&self, layout: &mut Layout, site: usize, rng: &mut Rng) {
        let urls = |site: usize| (0..3).map(move |n| format!("{}=http://{site}:{n}", NAMES[site]));
        layout.site = Some(site);
        layout.config.extend([
            ("site.name", NAMES[site].to_owned()),
            ("site.peers", (0..self.count).flat_map(urls).collect::<Vec<_>>().join(",")),
            ("site.interval_ms", ["100", "400"][rng.index(2)].to_owned()),
            ("site.delay_ms", if rng.chance(0.15) { "400" } else { "0" }.to_owned()),
            // The limit splits cuts into several frames.
            ("site.bytes_per_s", ["0", "16KiB"][rng.index(2)].to_owned()),
            ("site.compress", rng.chance(0.8).to_string()),
        ]);
        // Tiering fills segments faster than that limit lets a standby follow.
        if layout.features.contains(&Name::Tier) {
            layout.config.remove("site.bytes_per_s");
        }
    }

    /// Starts a standby on empty machines, in place of any earlier site with its name.
    pub(crate) async fn create(
        &self,
        swarm: &Swarm,
        site: usize,
        source: &World,
        adjust: impl FnOnce(&mut Layout),
        rng: &mut Rng,
    ) -> Checked<Arc<World>> {
        let mut layout = swarm.layout(rng);
        self.describe(&mut layout, site, rng);
        layout.config.insert("site.follow", NAMES[site_of(source)].to_owned());
        let reads_backups =
            source.number == 0 && site + 1 == self.count && swarm.forks() == 0 && rng.chance(0.5);
        // With a rate limit or a failing store, a standby could never read backups that expire
        // within seconds.
        let expire = swarm.run.plan.backup.keep_ms < 10_000;
        let is_too_slow = expire && swarm.run.plan.faults.contains(&Fault::StoreError);
        let backups = source.bucket().filter(|_| reads_backups && !is_too_slow);
        if backups.is_some() && expire {
            layout.config.remove("site.bytes_per_s");
        }
        adjust(&mut layout);
        for earlier in standbys(swarm).iter().filter(|world| site_of(world) == site) {
            earlier.finish().await;
            swarm.run.recorder.count("sites_rebuilt");
        }
        let world = swarm.add_world(layout, rng);
        self.sources.lock().extend(backups.map(|bucket| (world.number, bucket)));
        world.set_up(0).await?;
        Ok(world)
    }

    /// Replaces a site with an empty standby of the primary.
    pub(crate) async fn rebuild(
        &self,
        swarm: &Swarm,
        site: usize,
        rng: &mut Rng,
    ) -> Checked<Arc<World>> {
        self.create(swarm, site, &swarm.primary(), |_| {}, rng).await
    }

    pub(crate) async fn status(&self, world: &World) -> Result<SiteStatus, String> {
        let status = |site: site::Site| async move { site.status().await };
        self.wan.operate(world, world.next_node(), status).await
    }

    /// Waits until a site has a status.
    pub(crate) async fn until(
        &self,
        world: &World,
        holds: impl Fn(&SiteStatus) -> bool,
    ) -> Checked<SiteStatus> {
        let attempt = async || {
            let status = self.status(world).await?;
            if holds(&status) { Ok(status) } else { Err(format!("{status:?}")) }
        };
        world.eventually("a site's status", attempt).await
    }

    /// Waits until a site knows the primary, and returns its status.
    pub(crate) async fn until_informed(&self, swarm: &Swarm, world: &World) -> Checked<SiteStatus> {
        let primary = NAMES[site_of(&swarm.primary())];
        self.until(world, |status| status.primary == primary).await
    }

    /// Returns whether a standby has stopped, because its source cannot tell a failover of its
    /// database from a restore.
    pub(crate) async fn is_left_behind(&self, swarm: &Swarm, world: &World) -> bool {
        let has_stopped = |it: SiteStatus| it.problems.iter().any(|it| it.contains("rolled back"));
        has_unseen_failover(swarm) && self.status(world).await.is_ok_and(has_stopped)
    }

    /// Returns how many events a standby has applied, plus the entities that it has verified.
    async fn progress(&self, world: &World) -> Option<u64> {
        let status = self.status(world).await.ok()?;
        Some(status.events + status.verification.map_or(0, |it| it.entities))
    }

    /// Restarts the standbys that have a rate limit without it. The load can exceed that limit.
    async fn lift_limits(swarm: &Swarm) -> Checked {
        for world in standbys(swarm) {
            if world.layout().config.remove("site.bytes_per_s").is_some_and(|it| it != "0") {
                world.count("rate_limits_lifted");
                world.reboot().await?;
            }
        }
        Ok(())
    }

    /// Repeats a switchover until it succeeds. With `verifies`, it is a migration if that is allowed.
    pub(crate) async fn switch_to(&self, swarm: &Swarm, world: &World, verifies: bool) -> Checked {
        let run = &swarm.run;
        let switch = |site: site::Site| async move {
            let verifying = if verifies { Some(site.verify().await) } else { None };
            let switched = match verifying {
                None | Some(Err(SiteError::Rejected(_))) => site.switchover().await,
                Some(status) => match status?.verification {
                    Some(it) if it.is_complete || it.mismatch.is_some() => site
                        .verified_switchover()
                        .await
                        .inspect(|_| run.recorder.count("migrations")),
                    _ => return Err(SiteError::Unavailable(format!("{:?}", site.status().await))),
                },
            };
            world.log_step(92, || format!("switchover: {switched:?}"));
            if let Err(error @ SiteError::Mismatch(_)) = &switched {
                run.recorder.violated(format!("C: {error}"));
            }
            switched
        };
        let (began, previous) = (tokio::time::Instant::now(), Mutex::<Option<u64>>::default());
        let attempt = async || match self.wan.operate(world, world.next_node(), switch).await {
            Err(_) if self.is_left_behind(swarm, world).await => Ok(false),
            Err(error) if began.elapsed() >= PATIENCE / 3 => {
                let progress = self.progress(world).await;
                let before = progress.and_then(|it| previous.lock().replace(it));
                let has_advanced = before.is_some() && before != progress;
                // A restart would also end a hang, which must fail the run.
                if has_advanced && began.elapsed() >= PATIENCE {
                    Self::lift_limits(swarm).await.map_err(|it| it.to_string())?;
                }
                Err(error)
            }
            switched => switched.map(|_| true),
        };
        if !world.eventually("a switchover", attempt).await? {
            return Ok(());
        }
        run.recorder.count("switchovers");
        swarm.state().primary = world.number;
        self.check_token(world).await
    }

    /// Promotes a site, and returns the time after which writes may be lost.
    pub(crate) async fn promote(&self, world: &World, rng: &mut Rng) -> Checked<Timestamp> {
        let mut options = Promotion::default();
        (options.force, options.discard_delayed) = (rng.chance(0.5), rng.chance(0.3));
        let promote = |site: site::Site| async move { site.promote(options).await };
        let attempt = async || self.wan.operate(world, world.next_node(), promote).await;
        let promoted = world.eventually("the promotion", attempt).await?;
        world.count("promotions");
        self.check_token(world).await.map(|()| promoted.lost_after.unwrap_or_default())
    }

    /// Checks that fencing tokens increase from one primary to the next.
    async fn check_token(&self, world: &World) -> Checked {
        let token = async |node: &Node| node.leader().run_if_leader(async |it| it.token()).await;
        let attempt =
            async || world.ask_on(world.leader().ok_or("there is none")?.node, token).await;
        let token = world.eventually("the new primary's leader", attempt).await?;
        world.log_step(93, || format!("it is the primary, with token {token}"));
        match self.token.swap(token, Ordering::Relaxed) {
            last if last < token => Ok(()),
            last => violated(format!("W: the leader's token went from {last} to {token}")),
        }
    }

    /// Checks that a site accepts no write, until it rejects one with the primary's name.
    pub(crate) async fn check_rejects(&self, swarm: &Swarm, world: &World) -> Checked {
        let successor = NAMES[site_of(&swarm.primary())];
        let write = async |node: &Node| match entities::touch(node).await {
            Err(AskError::Standby { primary, .. }) if primary == successor => Ok(Ok(())),
            written => written.map(|()| violated("W: two connected sites both accept writes")),
        };
        world.retry("a rejected write", write).await?
    }

    /// Checks that a former primary is fenced, and can export what it has accepted alone.
    pub(crate) async fn check_fenced(&self, swarm: &Swarm, world: &World) -> Checked {
        let role = self.until_informed(swarm, world).await?.role;
        if role != SiteRole::Fenced {
            return violated(format!("W: the former primary has the role {role:?}"));
        }
        let export = |site: site::Site| async move {
            Ok(site.divergent_events().await?.try_collect::<Vec<_>>().await?)
        };
        let attempt = async || self.wan.operate(world, world.next_node(), export).await;
        world.eventually("the divergent events", attempt).await?;
        self.check_rejects(swarm, world).await
    }

    /// Reads the diaries of a standby, from `node` where it has their shards.
    pub(crate) async fn read(
        swarm: &Swarm,
        world: &World,
        node: &Node,
    ) -> Result<Contents, AskError> {
        let mut contents = Contents::default();
        for diary in 0..swarm.diaries() {
            let shard = node.journal().shard_map().of(&entities::id_of(diary));
            let others = world.running().into_iter();
            let mut nodes = [node.clone()].into_iter().chain(others.map(|it| Node::clone(&it)));
            let replica = nodes.find(|it| it.journal().has_replica(shard));
            let node = replica.as_ref().unwrap_or(node);
            contents.diaries.push(entities::read(node, diary, true).await?);
        }
        Ok(contents)
    }

    /// Checks that every standby that is not fenced comes to equal the primary.
    pub(crate) async fn check_standbys(&self, swarm: &Swarm) -> Checked {
        let expected = swarm.contents();
        for mut world in standbys(swarm) {
            // A standby needs a few requests to notice.
            wait(if has_unseen_failover(swarm) { 2_000 } else { 0 }).await;
            if self.is_left_behind(swarm, &world).await {
                let rng = &mut Rng::new(world.number as u64);
                world = self.rebuild(swarm, site_of(&world), rng).await?;
            }
            let compare = async |node: &Node| {
                if node.site_role() == SiteRole::Fenced {
                    return Ok(());
                }
                let found =
                    Self::read(swarm, &world, node).await.map_err(|error| error.to_string())?;
                let mut both = found.diaries.iter().zip(&expected.diaries).enumerate();
                if let Some(differs) = both.find(|(_, (found, expected))| found != expected) {
                    wait(150).await;
                    return Err(format!("world {} differs: {differs:?}", world.number));
                }
                swarm.acted_on_all(Name::Sites);
                Ok(())
            };
            world.retry("a standby to catch up", compare).await?;
        }
        Ok(())
    }

    /// Checks that the multi-site entities converge, with every acknowledged event applied once.
    pub(crate) async fn check_convergence(&self, swarm: &Swarm) -> Checked {
        let worlds = swarm.worlds();
        let attempt = async || {
            let mut all = Vec::new();
            for world in &worlds {
                all.push(world.ask(multi_site::read).await?);
            }
            all.dedup();
            <[_; 1]>::try_from(all).map_err(|all| format!("they differ: {all:?}"))
        };
        let [states] = worlds[0].eventually("the multi-site entities", attempt).await?;
        let boards = || states.iter().map(|(board, ..)| board);
        let found: BTreeSet<_> = boards().flat_map(|board| &board.writes).copied().collect();
        if let Some(lost) = self.acked.lock().difference(&found).next() {
            return violated(format!("A: the multi-site write {lost} is lost"));
        }
        let count: i64 = boards().map(|board| board.count.value()).sum();
        if count == found.len() as i64 {
            return Ok(());
        }
        violated(format!("A: {} multi-site writes were applied {count} times", found.len()))
    }
}
