//! Deterministic simulation of two or three sites, 100 ms apart, with the backup scenario's workload.
//!
//! Standbys join a primary under load, and an operator switches between the sites amid crashes and
//! partitions. In most runs, the primary is then cut off and a standby is promoted.
//!
//! - Switchovers lose and double no write, delivery or reminder.
//! - A promoted standby conserves the money, has a prefix of each history, and has every write that
//!   was acknowledged before the time that it reports.
//! - The former primary is fenced, and every standby that is not fenced equals the new primary.
//! - Fencing tokens increase from one primary to the next.
//! - Multi-site entities converge, with every acknowledged event applied once.

mod background;
mod entities;
mod planted;
mod wan;

use std::sync::atomic::Ordering::Relaxed;

use duractor::site::SiteRole;
use duractor_backup::site::{Promotion, SiteError, SiteStatus};

use self::{
    background::{Writes, direct_clients, inject_faults},
    wan::{NAMES, Wan},
};
use super::{
    check::{Bounds, Contents},
    entities::{ERASED, read, touch},
    load::Load,
    run::Run,
};
use crate::scenarios::{
    deployment::{Deployment, RECOVERY},
    prelude::*,
    seed::run_seed,
};

pub use self::planted::Defect;

const FIRST: NodeId = NodeId(1);
const FOREVER: Timestamp = Timestamp(u64::MAX);

/// Runs one seed. If `trace` is set, prints a trace to standard error.
#[must_use]
pub fn run(seed: u64, defect: Option<Defect>, trace: bool) -> Report {
    let scenario = async |run: &Arc<Run>, rng: &mut Rng| {
        let mut operator = Operator { wan: Wan::new(run, rng), primary: 0, token: 0 };
        let checked = operator.run(rng).await;
        operator.wan.finish().await;
        checked
    };
    run_seed("sites", seed, defect, trace, || super::simulate(seed, trace, scenario))
}

struct Operator {
    wan: Arc<Wan>,
    primary: usize,
    /// The last primary's leader token.
    token: u64,
}

impl Operator {
    async fn run(&mut self, rng: &mut Rng) -> Checked {
        let (wan, load, writes) =
            (self.wan.clone(), Arc::new(Load::slowing_down()), Arc::<Writes>::default());
        let plan = &wan.run.plan;
        wan.create(0, None, rng).await?;
        let mut clients = load.start(&wan.world(0), rng);
        clients.spawn(writes.clone().write_everywhere(wan.clone(), load.clone(), rng.fork()));
        for site in wan.sites().skip(1) {
            sleep(Duration::from_millis(rng.below(500))).await;
            wan.create(site, Some(rng.index(site)), rng).await?;
        }
        clients.spawn(wan.world(rng.index(2)).split_some(plan.splits, plan.load_ms));
        let director = tokio::spawn(direct_clients(wan.clone(), load.clone(), rng.fork()));
        let faults = tokio::spawn(inject_faults(wan.clone(), plan.load_ms, rng.fork()));
        for _ in 0..rng.below(3) {
            sleep(Duration::from_millis(rng.below(1_000))).await;
            self.switch_to(self.other_site(rng), rng.chance(0.5)).await?;
        }
        director.abort();
        let former = self.primary;
        load.redirect(wan.world(former));
        let _ = faults.await;

        let mut lost_after = None;
        if rng.chance(0.7) {
            let successor = self.other_site(rng);
            self.until(successor, |it| it.primary == NAMES[former] && it.lag.is_some()).await?;
            clients.spawn(inject_faults(wan.clone(), 1_500, rng.fork()));
            sleep(Duration::from_millis(rng.below(1_000))).await;
            wan.state().isolated = Some(former);
            lost_after = Some(self.promote(successor, rng).await?);
        }
        load.end();
        if timeout(RECOVERY, clients.join_all()).await.is_err() {
            return violated("V: the clients do not finish");
        }
        wan.worlds().iter().for_each(|world| world.heal());
        let mut contents = Contents::settled(&wan.world(former), FIRST).await?;
        load.book.check(&contents.purses).map_err(Violation)?;
        contents
            .check_writes(&load.writes(), Bounds { acked_before: FOREVER, begun_by: FOREVER })?;
        if let Some(lost_after) = lost_after {
            let promoted = Contents::settled(&wan.world(self.primary), FIRST).await?;
            promoted.check_prefix_of(&contents, false)?;
            // Each site on the way can have misjudged the cut's age by two clock steps.
            let acked_before = Timestamp(lost_after.0.saturating_sub(6 * plan.skew_ms + 1));
            promoted.check_writes(&load.writes(), Bounds { acked_before, begun_by: FOREVER })?;
            wan.state().isolated = None;
            self.check_fenced(former).await?;
            contents = promoted;
        }
        self.check_convergence(&writes).await?;
        self.finish_on_another_site(&contents, rng).await?;
        self.check_convergence(&writes).await?;

        let (world, last) = (wan.world(self.primary), writes.next.load(Relaxed));
        let have_rung = async || world.on(FIRST, |it| entities::check_alarms(it, last)).await;
        world.eventually("the alarms", have_rung).await?;
        if plan.erases && lost_after.is_none() {
            let is_erased = async |node: Arc<Node>| match read(&node, ERASED).await {
                Err(AskError::Erased { .. }) => Ok(()),
                other => Err(format!("the diary is {other:?}")),
            };
            world.eventually("the erasure", async || world.on(FIRST, is_erased).await).await?;
        }
        Ok(())
    }

    fn other_site(&self, rng: &mut Rng) -> usize {
        let count = self.wan.sites().len();
        (self.primary + 1 + rng.index(count - 1)) % count
    }

    /// Waits until a site has a status.
    async fn until(&self, site: usize, holds: impl Fn(&SiteStatus) -> bool) -> Checked<SiteStatus> {
        let attempt = async || {
            let status = self.wan.operate(site, async |it| it.status().await).await?;
            if holds(&status) { Ok(status) } else { Err(format!("{status:?}")) }
        };
        self.wan.world(site).eventually("a site's status", attempt).await
    }

    /// Repeats a switchover until it succeeds. With `verifies`, it is a migration if that is allowed.
    async fn switch_to(&mut self, site: usize, verifies: bool) -> Checked {
        let (wan, run) = (&self.wan, &self.wan.run);
        let switch = async |site: duractor_backup::site::Site| {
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
            run.recorder.log_step(92, || format!("switchover: {switched:?}"));
            if let Err(error @ SiteError::Mismatch(_)) = &switched {
                run.recorder.violated(format!("C: {error}"));
            }
            switched
        };
        let attempt = async || wan.operate(site, switch).await;
        wan.world(site).eventually("a switchover", attempt).await?;
        run.recorder.count("switchovers");
        self.note_primary(site).await
    }

    /// Promotes a site, and returns the time after which writes may be lost.
    async fn promote(&mut self, site: usize, rng: &mut Rng) -> Checked<Timestamp> {
        let (wan, mut options) = (&self.wan, Promotion::default());
        (options.force, options.discard_delayed) = (rng.chance(0.5), rng.chance(0.3));
        let attempt = async || wan.operate(site, async |it| it.promote(options).await).await;
        let promoted = wan.world(site).eventually("the promotion", attempt).await?;
        wan.run.recorder.count("promotions");
        self.note_primary(site).await.map(|()| promoted.lost_after.unwrap_or_default())
    }

    async fn note_primary(&mut self, site: usize) -> Checked {
        let world = self.wan.world(site);
        let token =
            async |node: Arc<Node>| node.leader().run_if_leader(async |it| it.token()).await;
        let attempt = async || world.on(world.leader().ok_or("there is none")?.node, token).await;
        let token = world.eventually("the new primary's leader", attempt).await?;
        world.log_step(93, || format!("{} is the primary, with token {token}", NAMES[site]));
        if token <= self.token {
            return violated(format!("W: the leader's token went from {} to {token}", self.token));
        }
        (self.primary, self.token) = (site, token);
        Ok(())
    }

    /// Checks that a former primary rejects writes, and can export what it has accepted alone.
    async fn check_fenced(&self, site: usize) -> Checked {
        let (wan, world, successor) = (&self.wan, self.wan.world(site), NAMES[self.primary]);
        let role = self.until(site, |it| it.primary == successor).await?.role;
        if role != SiteRole::Fenced {
            return violated(format!("W: the former primary has the role {role:?}"));
        }
        let export = async |site: duractor_backup::site::Site| {
            Ok(site.divergent_events().await?.try_collect::<Vec<_>>().await?)
        };
        world.eventually("the divergent events", async || wan.operate(site, export).await).await?;
        let write = async |node: Arc<Node>| match touch(&node).await {
            Err(AskError::Standby { primary, .. }) if primary == successor => Ok(Ok(())),
            written => written.map(|()| violated("W: a fenced site has accepted a write")),
        };
        world.eventually("a rejected write", async || world.on(FIRST, write).await).await?
    }

    /// Migrates to another site, after rebuilding the fenced ones, and checks what arrives there.
    async fn finish_on_another_site(&mut self, expected: &Contents, rng: &mut Rng) -> Checked {
        let last = self.other_site(rng);
        if self.until(last, |it| it.primary == NAMES[self.primary]).await?.role == SiteRole::Fenced
        {
            self.wan.create(last, Some(self.primary), rng).await?;
            self.wan.run.recorder.count("sites_rebuilt");
        }
        self.switch_to(last, true).await?;
        match Contents::read(&self.wan.world(last), FIRST).await? {
            found if found == *expected => Ok(()),
            found => violated(format!("C: the last site has {found:?}, not {expected:?}")),
        }
    }

    async fn check_convergence(&self, writes: &Writes) -> Checked {
        let worlds = self.wan.worlds();
        let attempt = async || {
            let mut all = Vec::new();
            for world in &worlds {
                all.push(world.on(FIRST, entities::read).await?);
            }
            all.dedup();
            <[_; 1]>::try_from(all).map_err(|all| format!("they differ: {all:?}"))
        };
        let [states] = worlds[0].eventually("the multi-site entities", attempt).await?;
        let boards = || states.iter().map(|(board, ..)| board);
        let found: BTreeSet<_> = boards().flat_map(|board| &board.writes).copied().collect();
        if let Some(lost) = writes.acked.lock().difference(&found).next() {
            return violated(format!("A: the multi-site write {lost} is lost"));
        }
        let count: i64 = boards().map(|board| board.count.value()).sum();
        if count == found.len() as i64 {
            return Ok(());
        }
        violated(format!("A: {} multi-site writes were applied {count} times", found.len()))
    }
}
