//! Two or three sites, 100 ms apart.
//!
//! Standbys join the primary under load, and an operator switches between the sites. The primary
//! may then be cut off while it accepts writes, and a standby is promoted.
//!
//! - Switchovers lose and double no write, delivery or reminder.
//! - A promoted standby has an earlier state of the history, with every write that was acknowledged
//!   before the time that it reports.
//! - Two sites that can reach each other never both accept writes.
//! - Every standby that is not fenced equals the primary, and none mixes two histories.
//! - Fencing tokens increase from one primary to the next.
//! - Multi-site entities converge, with every acknowledged event applied once.

mod entities;
mod operator;
mod wan;

use std::sync::atomic::Ordering::Relaxed;

use duractor::site::SiteRole;
use duractor_backup::site;
use futures_util::future::join3;

use self::{
    operator::{NAMES, Operator, site_of, standbys},
    wan::Wan,
};
use super::{
    super::prelude::*,
    encryption::check_concealed,
    restoring::{self, Point},
};

/// The longest pause between two writes to multi-site entities.
const PAUSE_MS: u64 = 250;
const RESTARTED: &str = "former_primary_restarted";
const RESTORED: &str = "former_primary_restored";

pub(crate) struct Sites {
    operator: Operator,
    /// The number of the next write to multi-site entities.
    next: AtomicU64,
    /// A standby that was promoted during the load, and the time after which writes may be lost.
    promoted: Mutex<Option<(usize, Timestamp)>>,
    /// Whether a release has turned a multi-site kind into an ordinary one.
    is_kind_changed: AtomicBool,
    /// Whether a release has left out the replication.
    is_unlinked: AtomicBool,
}

impl Sites {
    pub(crate) fn new(run: &Run, rng: &mut Rng) -> Self {
        let has_third = rng.chance(if run.plan.preset == Preset::Sites { 0.5 } else { 0.2 });
        let operator = Operator {
            wan: Wan::new(rng),
            count: 2 + usize::from(has_third),
            token: AtomicU64::new(0),
            acked: Mutex::default(),
            sources: Mutex::default(),
        };
        let (next, promoted, is_kind_changed, is_unlinked) = Default::default();
        Self { operator, next, promoted, is_kind_changed, is_unlinked }
    }

    async fn inject_faults(&self, swarm: &Swarm, mut rng: Rng) {
        let (run, wan, count) = (&swarm.run, &self.operator.wan, self.operator.count);
        let loss = if run.injects(Fault::SiteLoss, 0.5, &mut rng) { 0.03 } else { 0.0 };
        while swarm.step().await {
            let mut state = wan.state();
            state.loss = if swarm.has_faults() { loss } else { 0.0 };
            if !swarm.has_faults() {
                state.cut.clear();
            } else if run.injects(Fault::SitePartition, run.plan.fault_rate / 4.0, &mut rng) {
                state.cut.insert((rng.index(count), rng.index(count)));
            } else if rng.chance(0.03) {
                state.cut.pop_first();
            }
        }
        wan.state().cut.clear();
        wan.state().loss = 0.0;
    }

    /// Sends the clients to any site with a node that considers it the primary, so that two
    /// primaries would both get writes. They stay with a primary that is cut off.
    async fn direct_clients(&self, swarm: &Swarm, mut rng: Rng) {
        while swarm.step().await {
            let world = swarm.any_world(&mut rng);
            let role = world.any_process(&mut rng).map(|(_, node)| node.site_role());
            let is_isolated = self.operator.wan.state().isolated.is_some();
            if is_isolated || role == Some(SiteRole::Primary) || rng.chance(0.05) {
                swarm.state().redirected = (!is_isolated).then_some(world);
            }
        }
        swarm.state().redirected = None;
    }

    async fn write_everywhere(&self, swarm: &Swarm, mut rng: Rng) {
        while !swarm.is_ending() {
            let (world, number) = (swarm.any_world(&mut rng), self.next.fetch_add(1, Relaxed));
            let id = world.any_node(&mut rng);
            if world.ask_on(id, async |node| entities::write(node, number).await).await.is_ok() {
                self.operator.acked.lock().insert(number);
                world.count("multi_site_writes");
            }
            wait(1 + rng.below(PAUSE_MS)).await;
        }
    }

    async fn change_primary(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (operator, plan) = (&self.operator, &swarm.run.plan);
        let is_first = swarm.state().load == 0;
        let is_preset = plan.preset == Preset::Sites;
        if is_first {
            for site in 1..operator.count {
                wait(rng.below(500)).await;
                let source = swarm.any_world(&mut rng);
                operator.create(swarm, site, &source, |_| {}, &mut rng).await?;
            }
            swarm.extend_faults(swarm.load_ms());
        }
        let any_standby = |rng: &mut Rng| {
            rng.pick(&standbys(swarm)).cloned().ok_or(Violation("S: there is no standby".into()))
        };
        for _ in 0..if is_preset { rng.below(3) } else { u64::from(rng.chance(0.3)) } {
            wait(rng.below(1_000)).await;
            let standby = any_standby(&mut rng)?;
            operator.switch_to(swarm, &standby, rng.chance(0.5)).await?;
        }
        let is_wanted = [RESTARTED, RESTORED].map(Some).contains(&plan.first_mistake);
        let promotes = is_first && (is_wanted || rng.chance(if is_preset { 0.7 } else { 0.4 }));
        if !promotes {
            return Ok(());
        }
        let (former, successor) = (site_of(&swarm.primary()), any_standby(&mut rng)?);
        let has_copy = async || {
            let status = operator.status(&successor).await?;
            match status.primary == NAMES[former] && status.lag.is_some() {
                true => Ok(true),
                false if operator.is_left_behind(swarm, &successor).await => Ok(false),
                false => Err(format!("{status:?}")),
            }
        };
        // The final check rebuilds a standby that has stopped.
        if !successor.eventually("a standby's first copy", has_copy).await? {
            return Ok(());
        }
        let faults_ms = if is_preset { 1_500 } else { 600 };
        swarm.extend_faults(faults_ms);
        if is_preset {
            // A standby with a rate limit is then often in the middle of a cut.
            let primary = swarm.primary();
            let fill = |number| {
                primary.ask(async move |node| super::super::entities::fill(node, number).await)
            };
            futures_util::future::join_all((0..16).map(fill)).await;
            wait(500).await;
        }
        wait(rng.below(faults_ms * 2 / 3)).await;
        operator.wan.state().isolated = Some(former);
        swarm.state().redirected = None;
        // The successor's history begins after the load, so it must accept no client's write yet.
        while swarm.state().attempts.get(&successor.number) > Some(&0) {
            wait(10).await;
        }
        let lost_after = operator.promote(&successor, &mut rng).await?;
        *self.promoted.lock() = Some((successor.number, lost_after));
        Ok(())
    }

    /// Makes the promoted standby's history the present one, and lets the former primary return.
    async fn complete_promotion(&self, swarm: &Swarm, rng: &mut Rng) -> Checked {
        let Some((number, lost_after)) = self.promoted.lock().take() else { return Ok(()) };
        let (operator, run, mut former) = (&self.operator, &swarm.run, swarm.primary());
        // Each site on the way can have misjudged the cut's age by two clock steps.
        let bounds =
            Bounds::before(Timestamp(lost_after.0.saturating_sub(6 * run.plan.skew_ms + 1)));
        for successor in standbys(swarm).iter().filter(|world| world.number == number) {
            swarm.fork(successor, bounds).await?;
        }
        let select = |catalog: &duractor_backup::Catalog, _: &mut Rng| Point::latest(catalog);
        if run.plan.makes(RESTARTED, 0.4, rng) {
            run.recorder.fault(RESTARTED);
            former.halt();
        } else if swarm.has(Name::Restores)
            && run.plan.makes(RESTORED, 0.7, rng)
            && let Some((restored, _)) =
                restoring::replace(swarm, &former, select, false, rng).await?
        {
            run.recorder.fault(RESTORED);
            // The multi-site writes that only the former primary had are lost with it.
            operator.acked.lock().clear();
            former = restored;
        }
        operator.wan.state().isolated = None;
        if !former.is_released() {
            futures_util::future::try_join(former.resume(), operator.check_rejects(swarm, &former))
                .await?;
        }
        operator.check_fenced(swarm, &former).await?;
        // A site that had no role yet may have followed the restored one before that was fenced.
        let stale = NAMES[site_of(&former)];
        for world in standbys(swarm) {
            let is_settled = |it: &site::SiteStatus| {
                it.primary != stale || it.problems.iter().any(|it| it.contains("unrelated"))
            };
            if operator.until(&world, is_settled).await?.primary == stale {
                operator.rebuild(swarm, site_of(&world), rng).await?;
            }
        }
        Ok(())
    }

    /// Replaces a standby with one that is set up wrongly, and then with a proper one.
    async fn misconfigure_standby(&self, swarm: &Swarm, has_key: bool, mut rng: Rng) -> Checked {
        let (operator, primary) = (&self.operator, swarm.primary());
        let adjust = |layout: &mut Layout| match has_key {
            true => layout.config.retain(|key, _| *key != "site.follow"),
            false => layout.features.retain(|name| *name != Name::Encryption),
        };
        let sites: Vec<_> = standbys(swarm).iter().map(|world| site_of(world)).collect();
        let world = operator.create(swarm, sites[0], &primary, adjust, &mut rng).await?;
        if has_key {
            operator.check_rejects(swarm, &world).await?;
        } else {
            wait(2_500).await;
            check_concealed(&world)?;
        }
        for site in sites.into_iter().skip(usize::from(has_key)) {
            operator.rebuild(swarm, site, &mut rng).await?;
        }
        operator.check_standbys(swarm).await
    }

    async fn change_kind(&self, swarm: &Swarm) -> Checked {
        let world = swarm.primary();
        world.halt();
        self.is_kind_changed.store(true, Relaxed);
        if world.try_start().await?.is_none() {
            return violated("S: a node started although a kind's `multi_site` has changed");
        }
        self.is_kind_changed.store(false, Relaxed);
        world.reboot().await
    }

    /// Starts a primary that neither copies its data nor can be fenced.
    async fn omit_replication(&self, swarm: &Swarm) -> Checked {
        if swarm.primary().is_ready_while(|it| self.is_unlinked.store(it, Relaxed)).await? {
            return violated("S: a node with site.name is ready without replication");
        }
        Ok(())
    }
}

impl Feature for Sites {
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {
        self.operator.describe(layout, 0, rng);
    }

    fn register(&self, _: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        entities::register(builder, !self.is_kind_changed.load(Relaxed))
    }

    fn started(&self, world: &Arc<World>, process: &Arc<Process>, node: &Node) {
        let site = world.layout().site.filter(|_| !self.is_unlinked.load(Relaxed));
        let (Some(site), wan) = (site, &self.operator.wan) else { return };
        let source = self.operator.sources.lock().get(&world.number).cloned();
        let backups = source.map(|bucket| bucket.for_node(process, node));
        match site::Site::start(node, wan.link(site, process), backups) {
            Ok(handle) => {
                let mut state = wan.state();
                state.worlds.insert(site, Arc::downgrade(world));
                state.handles.insert((world.number, process.boot), handle);
            }
            Err(error) => world.violated(format!("S: a site cannot start: {error}")),
        }
    }

    fn stopped(&self, world: &World, boot: Boot) {
        self.operator.wan.state().handles.remove(&(world.number, boot));
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let faults = self.inject_faults(swarm, rng.fork());
        let clients = self.direct_clients(swarm, rng.fork());
        Box::pin(join3(faults, clients, self.write_everywhere(swarm, rng)).map(|_| Ok(())))
    }

    fn operate<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(self.change_primary(swarm, rng))
    }

    /// Rebuilds the fenced sites, and may migrate to another site, where everything must arrive.
    fn drill<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let (operator, primary) = (&self.operator, NAMES[site_of(&swarm.primary())]);
            for world in standbys(swarm).iter().filter(|_| swarm.forks() > 0) {
                let status = operator.until_informed(swarm, world).await?;
                if status.role == SiteRole::Fenced || status.source.as_deref() != Some(primary) {
                    operator.rebuild(swarm, site_of(world), &mut rng).await?;
                }
            }
            let migrates = swarm.run.plan.preset == Preset::Sites || rng.chance(0.15);
            if let Some(last) = rng.pick(&standbys(swarm)).filter(|_| migrates) {
                let expected = swarm.contents();
                operator.switch_to(swarm, last, true).await?;
                let found = swarm.read(last).await?;
                if found != expected {
                    return violated(format!("C: the last site has {found:?}, not {expected:?}"));
                }
            }
            self.check(swarm, rng).await
        })
    }

    fn recover<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            // The standbys try to follow the new history.
            wait(2_000).await;
            for world in standbys(swarm) {
                let read = async |node: &Node| Operator::read(swarm, &world, node).await;
                let found = world.retry("a standby's diaries", read).await?;
                swarm.in_some_history(None, |it| found.check_diaries(&it.contents, true))?;
            }
            for world in standbys(swarm) {
                world.halt();
            }
            for world in standbys(swarm) {
                self.operator.rebuild(swarm, site_of(&world), &mut rng).await?;
            }
            self.operator.acked.lock().clear();
            self.operator.check_standbys(swarm).await
        })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        let is_standalone = swarm.primary().is_standalone();
        let has_key = swarm.has(Name::Encryption);
        vec![
            mistake(
                "site_without_follow",
                true,
                self.misconfigure_standby(swarm, true, rng.clone()),
            ),
            mistake("standby_without_key", has_key, self.misconfigure_standby(swarm, false, rng)),
            mistake("multi_site_changed", is_standalone, self.change_kind(swarm)),
            mistake("no_site_replication", is_standalone, self.omit_replication(swarm)),
        ]
    }

    /// A primary that has restarted waits for silent peers, and one whose switchover has failed
    /// stays paused.
    fn added_outage_ms(&self, config: &Config) -> u64 {
        config.site.startup_wait_ms + config.site.max_pause_ms
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            self.complete_promotion(swarm, &mut rng).await?;
            for world in standbys(swarm) {
                self.operator.check_rejects(swarm, &world).await?;
            }
            self.operator.check_standbys(swarm).await?;
            self.operator.check_convergence(swarm).await
        })
    }
}
