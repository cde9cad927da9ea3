//! The PostgreSQL journal, on a simulated database with a synchronous standby.
//!
//! A failover loses no acknowledged write, and a restore of the database begins a lineage. With
//! encryption, no row has a diary's plaintext.

use duractor_postgres::simulated::SimulatedDatabase;
use futures_util::future::join;

use super::super::prelude::*;

pub(crate) struct Postgres {
    seed: u64,
    /// The database of each deployment that has one.
    databases: Mutex<BTreeMap<usize, SimulatedDatabase>>,
}

impl Postgres {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self { seed: rng.next_u64(), databases: Mutex::default() }
    }

    fn of(&self, world: &World) -> Option<SimulatedDatabase> {
        self.databases.lock().get(&world.number).cloned()
    }

    /// Returns a deployment's database, which is empty at first.
    fn create(&self, world: &World) -> SimulatedDatabase {
        let create = || SimulatedDatabase::new(self.seed.wrapping_add(world.number as u64));
        self.databases.lock().entry(world.number).or_insert_with(create).clone()
    }

    /// Injects one random fault, and heals it.
    async fn inject(&self, swarm: &Swarm, rng: &mut Rng) {
        let (run, world) = (&swarm.run, swarm.any_world(rng));
        let Some(database) = self.of(&world) else { return };
        match rng.below(4) {
            0 if run.injects(Fault::DatabaseLoss, 1.0, rng) => database.set_loss(50),
            1 if run.injects(Fault::DatabaseCut, 1.0, rng) => {
                database.set_reachable(world.any_node(rng).0, false);
            }
            2 if run.injects(Fault::DatabaseCrash, 1.0, rng) => database.set_running(false),
            3 if run.injects(Fault::DatabaseFailover, 1.0, rng) => {
                swarm.state().failovers.push((world.clone(), lineage_of(&world)));
                database.promote_standby();
            }
            _ => return,
        }
        wait(downtime_ms(rng)).await;
        database.heal();
    }

    /// Stops the standby, cancels the commits that wait for it, and promotes it.
    async fn cancel_commits(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let Some(database) = self.of(&swarm.primary()) else { return Ok(()) };
        database.stop_standby();
        let writes = join_all((0..4).map(|diary| {
            let mut client = Client::new(swarm, rng.fork());
            async move {
                for _ in 0..3 {
                    client.add(diary, Entry::Wrote).await;
                }
            }
        }));
        let operate = async {
            for _ in 0..8 {
                wait(1 + rng.below(100)).await;
                swarm.run.recorder.add("waits_cancelled", database.cancel_waiting_commits() as u64);
            }
            wait(rng.below(100)).await;
            database.promote_standby();
        };
        join(writes, operate).await;
        swarm.check_present().await
    }

    async fn restore_database(&self, swarm: &Swarm, mut rng: Rng) -> Checked {
        let world = swarm.primary();
        let Some(database) = self.of(&world) else { return Ok(()) };
        let (image, dumped) = (database.dump(), swarm.run.now());
        wait(1).await;
        swarm.write(&[0, 3, 6], &mut rng).await?;
        wait(1_500).await;
        let lineage = async |node: &Node| match node.knows_lineage() {
            true => Ok(node.lineage().number()),
            false => Err("it is unknown"),
        };
        let before = world.retry("the lineage", &lineage).await?;
        world.halt();
        database.restore(&image);
        world.resume().await?;
        swarm.fork(&world, Bounds { acked_before: dumped, begun_by: dumped }).await?;
        if world.retry("the lineage", &lineage).await? <= before {
            return violated("W: a restored database repeats the tokens of its lineage");
        }
        swarm.recover(&mut rng).await
    }
}

fn lineage_of(world: &World) -> Option<u64> {
    world
        .running()
        .into_iter()
        .find(|node| node.knows_lineage())
        .map(|node| node.lineage().number())
}

/// Returns whether a failover may have begun a lineage, because no node saw it.
pub(super) fn has_unseen_failover(swarm: &Swarm) -> bool {
    let failovers = swarm.state().failovers.clone();
    failovers.iter().any(|(world, before)| before.is_none() || lineage_of(world) != *before)
}

impl Feature for Postgres {
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {
        // Sites may differ in their journal.
        if !self.databases.lock().is_empty() && rng.chance(0.5) {
            layout.features.remove(&Name::Postgres);
            return;
        }
        layout.nodes = layout.nodes.max(1);
        layout.config.insert("journal.url", "postgres://simulated".into());
        layout.config.insert("journal.lease_ms", "1000".into());
        layout.config.insert("journal.timeout_ms", "2000".into());
    }

    fn configure(&self, world: &World, process: &Process, config: &mut Config, _: &Env) {
        config.journal.set_backend(self.create(world).client(process.node.0));
    }

    fn configure_tool(&self, world: &World, config: &mut Config) {
        config.journal.set_backend(self.create(world));
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            while swarm.step().await {
                if swarm.has_faults() && rng.chance(swarm.run.plan.fault_rate) {
                    self.inject(swarm, &mut rng).await;
                }
            }
            self.databases.lock().values().for_each(SimulatedDatabase::expire_deletions);
            Ok(())
        })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        let is_possible = swarm.primary().has(Name::Postgres);
        vec![
            mistake("commits_cancelled", is_possible, self.cancel_commits(swarm, rng.clone())),
            mistake("database_restored", is_possible, self.restore_database(swarm, rng)),
        ]
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let databases: Vec<_> = swarm.worlds().iter().filter_map(|world| self.of(world)).collect();
        let is_stored = |id: &_| databases.iter().any(|database| database.has_rows_of(id));
        swarm
            .run
            .acted(Name::Postgres, (0..swarm.diaries()).map(entities::id_of).filter(is_stored));
        let is_revealed = swarm.has(Name::Encryption)
            && databases.iter().any(|database| database.contains(&entities::secret_of(0)[1..]));
        Box::pin(async move {
            match is_revealed {
                true => violated("S: the database has encrypted data in plaintext"),
                false => Ok(()),
            }
        })
    }

    fn copy_of(&self, swarm: &Swarm, diary: usize) -> Option<String> {
        for world in swarm.worlds() {
            let Some(database) = self.of(&world) else { continue };
            if database.contains(&entities::secret_of(diary))
                || database.has_rows_of(&entities::id_of(diary))
            {
                return Some(format!("it is in the database of world {}", world.number));
            }
            swarm.run.acted(Name::Postgres, [entities::id_of(diary)]);
        }
        None
    }
}
