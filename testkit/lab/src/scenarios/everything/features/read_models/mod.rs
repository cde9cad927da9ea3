//! Projections into an outside database that is slow and fails, and an embedded read model on every
//! node. An operator pauses, resets and upgrades them, and retries and discards poison events.
//!
//! - A read model has exactly the present history's entries, in order, without the discarded ones.
//!   One that was rebuilt may lack deleted events, and no others, if its status says so.
//! - Each entry is live at least once, unless it was discarded.
//! - After `wait_for`, readers see the write, also across a takeover, until a reset.
//! - After a load, the newest versions are active and have no lag, errors or dead letters.

mod application;
mod database;
mod load;
mod models;
mod tables;

use duractor::query::EventCursor;
use futures_util::future::{join, try_join};

pub(crate) use self::application::ReadModels;
use self::models::Model;
use super::super::prelude::*;

const NAME: &str = Model::Entries.name();

impl ReadModels {
    /// Parks some events, fixes the sink, and rebuilds with a reset or with a new version.
    async fn rebuild_while_parked(&self, swarm: &Swarm, upgrades: bool, mut rng: Rng) -> Checked {
        let (world, contents) = (swarm.primary(), swarm.contents());
        let Some(diary) = [0, 6].into_iter().find(|it| !contents.is_erased(*it)) else {
            return Ok(());
        };
        *self.database.poison.diary.lock() = Some(diary);
        swarm.write(&[diary, diary, 1, 3, 4, 6, 7], &mut rng).await?;
        let is_parked = async |node: &Node| match node
            .projections()
            .status()
            .await
            .iter()
            .rfind(|it| it.name == NAME)
        {
            Some(status) if status.parked() > 0 && status.lag_events() == 0 => Ok(()),
            status => Err(format!("{status:?}")),
        };
        world.retry("parked events", is_parked).await?;
        // The cluster records how far the projection has come.
        wait(1_500).await;
        *self.database.poison.diary.lock() = None;
        if upgrades {
            self.release(false);
            self.restart_all(swarm).await?;
        } else {
            self.rebuilt.lock().insert(Model::Entries);
            world.retry("a reset", async |node| node.projections().reset(NAME).await).await?;
        }
        self.check_database(swarm, false).await?;
        self.drop_retired(swarm).await
    }

    /// Lets a release without the projection delete events. The projection and an earlier cursor
    /// must both show that they have missed some.
    async fn omit_projection(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let (world, diary) = (swarm.primary(), 7);
        let read = async |node: &Node, cursor: EventCursor| {
            let query = entities::query::<1>().tenant(&entities::tenant_of(diary)).key("7");
            let mut events = node.events_of(query).after(cursor).started().await?;
            let mut count = 0;
            while events.try_next().await?.is_some() {
                count += 1;
            }
            Ok::<_, duractor::query::QueryError>((count, events.has_gap(), events.cursor()))
        };
        let first = async |node: &Node| read(node, EventCursor::default()).await;
        let (_, _, cursor) = world.retry("a query", first).await?;
        let plan = &swarm.run.plan;
        let writes = (2 + plan.keep_snapshots) * plan.snapshot_every as usize;
        self.rebuilt.lock().extend(&self.models);
        world.layout().features.remove(&Name::ReadModels);
        world.reboot().await?;
        swarm.write(&vec![diary; writes], &mut rng).await?;
        wait(500).await;
        world.layout().features.insert(Name::ReadModels);
        world.reboot().await?;
        let rest = async |node: &Node| read(node, cursor.clone()).await;
        let (count, has_gap, _) = world.retry("a resumed query", rest).await?;
        sometimes!(has_gap, "gaps_reported");
        if count < writes && !has_gap && !swarm.contents().is_erased(diary) {
            return violated(format!("S: a cursor passed {} events silently", writes - count));
        }
        self.check_database(swarm, false).await
    }
}

impl Feature for ReadModels {
    fn register(&self, world: &World, process: &Process, builder: NodeBuilder) -> NodeBuilder {
        let Some(process) = world.process_of(process.boot) else { return builder };
        self.project(world, process, builder)
    }

    fn stopped(&self, world: &World, boot: Boot) {
        self.embedded.lock().remove(&(world.number, boot));
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let faults = self.inject_faults(swarm, rng.fork());
        let mut client = || Client::new(swarm, rng.fork());
        let operator = join(faults, self.tend_queues(swarm, client())).map(Ok);
        let readers = [client(), client()].map(|client| self.read_own_writes(swarm, client));
        Box::pin(
            try_join(futures_util::future::try_join_all(readers), operator).map(|it| it.map(drop)),
        )
    }

    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let order = self.give_order(swarm, rng.fork());
            if swarm.run.plan.chooses("upgrade", 0.2, &mut rng) {
                self.is_upgrading.store(true, Ordering::Relaxed);
                join(order, self.upgrade(swarm, rng)).await;
            } else {
                order.await;
            }
            Ok(())
        })
    }

    fn recover<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            // Without a position, it cannot notice that the data has gone back.
            if self.models.contains(&Model::Simple) && !self.is_exact {
                let reset =
                    async |node: &Node| node.projections().reset(Model::Simple.name()).await;
                swarm.retry("a reset", reset).await?;
            }
            self.check_database(swarm, true).await?;
            self.drop_retired(swarm).await
        })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        let parks = self.database.poison.parks();
        vec![
            mistake(
                "reset_while_parked",
                parks,
                self.rebuild_while_parked(swarm, false, rng.clone()),
            ),
            mistake(
                "upgrade_while_parked",
                parks,
                self.rebuild_while_parked(swarm, true, rng.clone()),
            ),
            mistake("release_without_projection", true, self.omit_projection(swarm, rng)),
        ]
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            // Faults may have kept nodes from their upgrade, and the standbys have had none.
            if self.is_upgrading.swap(false, Ordering::Relaxed) {
                self.restart_all(swarm).await?;
            }
            self.check_database(swarm, false).await?;
            self.database.sites.lock().values_mut().for_each(|tables| tables.promises.clear());
            self.drop_retired(swarm).await?;
            self.check_embedded(swarm).await
        })
    }

    /// Looks at the primary's tables. A standby runs no projection that could clean its own.
    fn copy_of(&self, swarm: &Swarm, diary: usize) -> Option<String> {
        let (primary, sites) = (swarm.primary(), self.database.sites.lock());
        let site = primary.layout().site;
        let (key, _) = sites.get(&site)?.all.iter().find(|((model, version), table)| {
            // An operator who rebuilds a site drops its retired read models.
            let is_retired = model.is_main() && *version < self.newest();
            let is_dropped = is_retired && site.is_some() && table.world != primary.number;
            !is_dropped && !table.row(&entities::id_of(diary)).is_empty()
        })?;
        Some(format!("it is in the read model {key:?}"))
    }
}
