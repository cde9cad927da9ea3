//! Disaster recovery: a restore replaces the primary, and all other features go on from there.

use super::{
    super::prelude::*,
    restoring::{self, Point},
};

pub(crate) struct Restores;

impl Feature for Restores {
    fn register(&self, world: &World, process: &Process, builder: NodeBuilder) -> NodeBuilder {
        let restores = world.layout().config.contains_key("backup.restore_if_empty");
        let Some(bucket) = world.bucket().filter(|_| restores) else { return builder };
        let location = bucket.for_tool(world.place(process.node).sim().env());
        builder.restore_if_empty(Arc::new(location.restore(duractor_backup::Target::Latest)))
    }

    /// Follows the runbook. The primary may be a promoted standby, which still has `site.follow`.
    fn drill<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            restoring::archived(swarm, false, &mut rng).await?;
            let select = |catalog: &duractor_backup::Catalog, rng: &mut Rng| {
                // An earlier range may be from before another site was the primary.
                let mut catalog = catalog.clone();
                if swarm.has(Name::Sites) {
                    catalog.ranges.drain(..catalog.ranges.len().saturating_sub(1));
                    catalog.fulls.clear();
                }
                Point::draw(&catalog, &swarm.run, rng).or(Point::latest(&catalog))
            };
            let (old, is_paused) = (swarm.primary(), rng.chance(0.5));
            let Some((world, bounds)) =
                restoring::replace(swarm, &old, select, is_paused, &mut rng).await?
            else {
                return violated("S: a healthy backup has nothing to restore");
            };
            world.resume().await?;
            world.retry("the work to resume", async |node| node.resume_work().await).await?;
            swarm.fork(&world, bounds).await?;
            swarm.run.recorder.count("primaries_restored");
            let erased = swarm.state().erased.clone();
            swarm.run.acted(Name::Restores, erased.into_iter().map(entities::id_of));
            swarm.run.acted(Name::Restores, swarm.contents().written());
            swarm.recover(&mut rng).await
        })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        // A site's peers would have to stop too, and a database is not ephemeral.
        let has_own_disks = !swarm.has(Name::Postgres) && !swarm.has(Name::Sites);
        vec![
            mistake("share_unmounted", true, start_without_share(swarm, rng.clone())),
            mistake("ephemeral_restart", has_own_disks, restart_on_new_disks(swarm, rng)),
        ]
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            let lineage = async |node: &Node| Ok::<_, String>(node.lineage().number());
            if swarm.state().load > 0 && swarm.retry("the lineage", lineage).await? == 0 {
                return violated("W: a restored primary is in the original lineage");
            }
            Ok(())
        })
    }
}

/// Shuts all nodes down, together or in turn, and starts them on empty disks, where they restore
/// themselves. The second round stops them right after their first writes.
async fn restart_on_new_disks(swarm: &Swarm, mut rng: Rng) -> Checked {
    for _ in 0..2 {
        let old = swarm.primary();
        swarm.write(&[0, 1, 3], &mut rng).await?;
        let stop = async |id: NodeId| {
            let Some((process, node)) = old.process(id) else { return Ok(()) };
            process.stopping.store(true, Ordering::Relaxed);
            let stopped = old.place(id).call(&process, 2 * RECOVERY, node.try_shutdown()).await;
            old.shut_down(id).await;
            match stopped {
                Some(Ok(())) => Ok(()),
                other => violated(format!("S: the shutdown of node {id} gave {other:?}")),
            }
        };
        let ids = old.ids();
        if rng.chance(0.5) {
            futures_util::future::try_join_all(ids.iter().map(|id| stop(*id))).await?;
        } else {
            for id in ids {
                stop(id).await?;
            }
        }
        old.finish().await;
        let layout = old.layout().clone();
        let world = swarm.add_world(layout, &mut rng);
        restoring::restore_at_startup(&world).await?;
        world.resume().await?;
        swarm.fork(&world, Bounds::ALL).await?;
    }
    swarm.recover(&mut rng).await
}

/// Starts an empty node with `restore_if_empty` whose share is not mounted, and then mounts it.
async fn start_without_share(swarm: &Swarm, mut rng: Rng) -> Checked {
    let archive = restoring::archived(swarm, false, &mut rng).await?;
    let (bounds, history) = (Bounds::before(swarm.run.now()), swarm.forks());
    swarm.defer(move |swarm, mut rng| {
        Box::pin(async move {
            let share = Bucket::new(&swarm.run, &mut rng);
            share.make_share();
            let mut layout = Layout { bucket: Some(share.clone()), ..swarm.scratch_layout() };
            layout.features.insert(Name::Restores);
            layout.config.insert("backup.url", "file:///simulated".into());
            layout.config.insert("backup.restore_if_empty", "true".into());
            let world = swarm.add_world(layout, &mut rng);
            if world.try_start().await?.is_none() {
                return violated("S: a node started empty because its share was not mounted");
            }
            world.halt();
            share.objects().clone_from(&archive.objects());
            world.resume().await?;
            let found = swarm.settled(&world).await?;
            world.finish().await;
            swarm.in_some_history(Some(history), |it| it.fork_at(&found, bounds)).map(drop)
        })
    });
    Ok(())
}
