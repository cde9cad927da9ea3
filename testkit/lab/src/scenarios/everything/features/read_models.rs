//! A projection into an outside database, and in some seeds an embedded read model on every node.
//!
//! A read model has exactly the present history's entries, unless its status says that it lacks
//! deleted ones. Each entry is live at least once. The `projections` scenario tests the workers in
//! depth; this feature tests them beside restores, sites and erasures.

use duractor::{
    projection::{
        Batch, FailurePolicy, ProjectionError, ProjectionPhase, ProjectionSpec, ProjectionStatus,
        Resume, Sink, SinkError, Worker,
    },
    query::{Action, EventCursor},
};
use duractor_sinks::embedded::{ReadModel, Rows};

use super::super::prelude::*;

const NAME: &str = "entries";

/// The rows of one version of the projection, in one site's database.
#[derive(Default)]
struct Table {
    /// The entries of each diary, with the shard that delivered them.
    rows: BTreeMap<usize, BTreeMap<Seq, (ShardId, Entry)>>,
    positions: BTreeMap<ShardId, Position>,
    /// The deployment that has written last.
    world: usize,
}

#[derive(Default)]
struct Outside {
    /// The tables by site and version.
    tables: BTreeMap<(Option<usize>, u32), Table>,
    /// The entries that had their external effect.
    live: BTreeSet<(usize, Entry)>,
    /// The diary whose events the sink rejects.
    poisoned: Option<usize>,
    /// The number of releases that have raised the version.
    upgrades: u32,
}

struct DatabaseSink {
    outside: Arc<Mutex<Outside>>,
    site: Option<usize>,
    world: usize,
    process: Option<Arc<Process>>,
}

impl DatabaseSink {
    /// Runs a transaction, unless the process has ended.
    fn commit<T>(
        &self,
        worker: &Worker,
        change: impl FnOnce(&mut Table, &mut Outside) -> Result<T, SinkError>,
    ) -> Result<T, SinkError> {
        if self.process.as_ref().is_none_or(|process| process.is_dead()) {
            return Err(SinkError::unavailable("the process has ended"));
        }
        let (outside, key) = (&mut *self.outside.lock(), (self.site, worker.version()));
        let mut table = outside.tables.remove(&key).unwrap_or_default();
        table.world = self.world;
        let result = change(&mut table, outside);
        outside.tables.insert(key, table);
        result
    }
}

impl Sink<Entry> for DatabaseSink {
    async fn resume(&self, worker: &Worker) -> Result<Resume, SinkError> {
        self.commit(worker, |table, _| {
            Ok(Resume::After(table.positions.get(&worker.shard()).copied().unwrap_or_default()))
        })
    }

    async fn apply(&self, batch: Batch<Entry>, worker: &Worker) -> Result<(), SinkError> {
        self.commit(worker, |table, outside| {
            if *table.positions.entry(batch.shard).or_default() != batch.after {
                return Err(SinkError::unavailable("another worker has moved the position"));
            }
            let changes = || {
                batch.changes.iter().filter_map(|it| Some((entities::diary_of(&it.entity)?, it)))
            };
            if changes().any(|(diary, _)| Some(diary) == outside.poisoned) {
                return Err(SinkError::rejected("the event is poison"));
            }
            for (diary, change) in changes() {
                let Action::Event(entry) = change.action else {
                    table.rows.remove(&diary);
                    continue;
                };
                table.rows.entry(diary).or_default().insert(change.seq, (batch.shard, entry));
                outside.live.extend((!change.is_replay).then_some((diary, entry)));
            }
            table.positions.insert(batch.shard, batch.through);
            Ok(())
        })
    }

    async fn reset(&self, worker: &Worker) -> Result<(), SinkError> {
        // A restore may have undone the splits that made the later shards.
        let stays = |shard: ShardId| shard != worker.shard() && shard.0 < worker.shards();
        self.commit(worker, |table, _| {
            table.rows.values_mut().for_each(|row| row.retain(|_, (shard, _)| stays(*shard)));
            table.positions.retain(|shard, _| stays(*shard));
            Ok(())
        })
    }
}

pub(crate) struct ReadModels {
    outside: Arc<Mutex<Outside>>,
    is_embedded: bool,
    /// The embedded read model of each process, by its deployment.
    embedded: Mutex<BTreeMap<(usize, Boot), ReadModel>>,
}

impl ReadModels {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self { outside: Arc::default(), is_embedded: rng.chance(0.4), embedded: Mutex::default() }
    }

    fn version(&self) -> u32 {
        1 + self.outside.lock().upgrades
    }

    /// Returns the status of the newest version. If it `is_expected` to, it may ask for a reset.
    async fn status(&self, node: &Node, is_expected: bool) -> Result<ProjectionStatus, String> {
        let all = node.projections().status().await;
        for status in &all {
            let mut errors = status.workers.iter().filter_map(|worker| worker.error.as_ref());
            if is_expected && errors.any(|error| error.contains("projections reset")) {
                node.projections()
                    .reset(status.name.as_str())
                    .await
                    .map_err(|it| it.to_string())?;
                sometimes!(true, "resets_after_a_fork");
                wait(500).await;
                return Err("the projection was reset".into());
            }
        }
        let mut all = all.into_iter().filter(|it| it.name == NAME && it.version == self.version());
        all.next().ok_or_else(|| "the projection has no status".into())
    }

    /// Compares the database with the present history, once the projection has caught up.
    async fn check_database(&self, swarm: &Swarm, may_reset: bool) -> Checked {
        let (contents, world) = (swarm.contents(), swarm.primary());
        let key = (world.layout().site, self.version());
        let compare = async |node: &Node| {
            let status = self.status(node, may_reset).await?;
            if status.phase != ProjectionPhase::Active
                || (status.missing_workers, status.lag_events(), status.parked()) != (0, 0, 0)
                || status.workers.iter().any(|worker| worker.error.is_some())
            {
                return Err(format!("{status:?}"));
            }
            let outside = self.outside.lock();
            for diary in (0..swarm.diaries()).filter(|diary| entities::kind_of(*diary) < 2) {
                let row = outside.tables.get(&key).and_then(|table| table.rows.get(&diary));
                let found: Vec<_> = row.into_iter().flatten().map(|(_, (_, it))| *it).collect();
                let mut expected = contents.diaries[diary].clone().unwrap_or_default();
                if entities::kind_of(diary) == 1 && status.is_incomplete() {
                    expected.retain(|entry| found.contains(entry));
                }
                if found != expected {
                    return Err(format!("diary {diary} has the rows {found:?}, not {expected:?}"));
                }
                swarm.run.acted(Name::ReadModels, [entities::id_of(diary)]);
            }
            Ok(node.lineage().number())
        };
        let attempt = async || {
            let compared = world.ask(&compare).await;
            wait(if compared.is_ok() { 0 } else { 150 }).await;
            compared
        };
        // A new lineage replays what an earlier one may not have handled.
        if world.eventually("a read model", attempt).await? > 0 || swarm.forks() > 0 {
            return Ok(());
        }
        let outside = self.outside.lock();
        for diary in (0..swarm.diaries()).filter(|diary| entities::kind_of(*diary) == 0) {
            let mut entries = contents.diaries[diary].iter().flatten();
            if let Some(entry) = entries.find(|it| !outside.live.contains(&(diary, **it))) {
                return violated(format!("A: {entry:?} of diary {diary} was never live"));
            }
        }
        Ok(())
    }

    /// Compares the embedded read models of the primary and its standbys with the present history.
    async fn check_embedded(&self, swarm: &Swarm) -> Checked {
        let (contents, models) = (swarm.contents(), self.embedded.lock().clone());
        for world in swarm.worlds() {
            for process in world.processes() {
                let Some(model) = models.get(&(world.number, process.boot)) else { continue };
                let compare = async |node: &Node| {
                    if node.site_role() == duractor::site::SiteRole::Fenced {
                        return Ok(());
                    }
                    for diary in (0..swarm.diaries()).filter(|it| entities::kind_of(*it) == 0) {
                        let (id, rows) =
                            (entities::id_of(diary), model.tenant(entities::tenant_of(diary)));
                        let row = rows.get::<Vec<Entry>>(id.kind(), id.local_key()).await;
                        let found = row.map_err(|error| error.to_string())?;
                        if found != contents.diaries[diary].clone().filter(|it| !it.is_empty()) {
                            return Err(format!("world {} has {found:?} for {id}", world.number));
                        }
                    }
                    Ok(())
                };
                let attempt = async || world.ask_on(process.node, &compare).await;
                world.eventually("an embedded read model", attempt).await?;
            }
        }
        Ok(())
    }

    /// Parks some events, fixes the sink, and rebuilds with a reset or with a new version.
    async fn rebuild_while_parked(&self, swarm: &Swarm, upgrades: bool, mut rng: Rng) -> Checked {
        let (world, contents) = (swarm.primary(), swarm.contents());
        let Some(diary) = [0, 3, 6].into_iter().find(|it| !contents.is_erased(*it)) else {
            return Ok(());
        };
        self.outside.lock().poisoned = Some(diary);
        swarm.write(&[diary, diary, 1, 3, 4, 6, 7], &mut rng).await?;
        let is_parked = async |node: &Node| match self.status(node, false).await? {
            status if status.parked() > 0 && status.lag_events() == 0 => Ok(()),
            status => Err(format!("{status:?}")),
        };
        world.retry("parked events", is_parked).await?;
        // The cluster records how far the projection has come.
        wait(1_500).await;
        self.outside.lock().poisoned = None;
        if upgrades {
            self.outside.lock().upgrades += 1;
            for world in swarm.worlds() {
                world.halt();
                world.resume().await?;
            }
        } else {
            world.retry("a reset", async |node| node.projections().reset(NAME).await).await?;
        }
        self.check_database(swarm, false).await?;
        self.drop_retired(swarm).await
    }

    /// Drops the primary's tables of earlier versions and forgets them, so that erasures continue.
    async fn drop_retired(&self, swarm: &Swarm) -> Checked {
        let world = swarm.primary();
        for version in 1..self.version() {
            let site = world.layout().site;
            self.outside.lock().tables.remove(&(site, version));
            let forget = async |node: &Node| match node.projections().forget(NAME, version).await {
                Err(ProjectionError::Unknown { .. }) => Ok(()),
                forgotten => forgotten,
            };
            world.retry("a retired read model to be forgotten", forget).await?;
        }
        Ok(())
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
        let writes = 3 * swarm.run.plan.snapshot_every as usize;
        world.layout().features.remove(&Name::ReadModels);
        world.halt();
        world.resume().await?;
        swarm.write(&vec![diary; writes], &mut rng).await?;
        wait(500).await;
        world.layout().features.insert(Name::ReadModels);
        world.halt();
        world.resume().await?;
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
    fn register(&self, world: &World, process: &Process, mut builder: NodeBuilder) -> NodeBuilder {
        if self.is_embedded {
            let model = ReadModel::new();
            let sink = model.sink(|rows: &mut Rows<'_>, entry: Entry| {
                rows.upsert(|entries: &mut Vec<Entry>| entries.push(entry))
            });
            let sink = sink.table::<Vec<Entry>>();
            builder = builder.project(ProjectionSpec::new("local", entities::query::<0>(), sink));
            self.embedded.lock().insert((world.number, process.boot), model);
        }
        let (outside, site) = (self.outside.clone(), world.layout().site);
        let sink = DatabaseSink {
            outside,
            site,
            world: world.number,
            process: world.process_of(process.boot),
        };
        let query = entities::query::<0>().kind::<entities::Diary<1>>(|added| added.entry);
        let spec = ProjectionSpec::new(NAME, query, sink).version(self.version());
        builder.project(spec.on_failure(FailurePolicy::Park { attempts: 1 }))
    }

    fn stopped(&self, world: &World, boot: Boot) {
        self.embedded.lock().remove(&(world.number, boot));
    }

    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            if rng.chance(0.15) {
                wait(rng.below(swarm.load_ms())).await;
                swarm.run.recorder.fault("reset");
                // It may fail, and still take effect.
                let _ =
                    swarm.primary().ask(async |node| node.projections().reset(NAME).await).await;
            }
            Ok(())
        })
    }

    fn recover<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            self.check_database(swarm, true).await?;
            self.drop_retired(swarm).await
        })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        vec![
            mistake(
                "reset_while_parked",
                true,
                self.rebuild_while_parked(swarm, false, rng.clone()),
            ),
            mistake(
                "upgrade_while_parked",
                true,
                self.rebuild_while_parked(swarm, true, rng.clone()),
            ),
            mistake("release_without_projection", true, self.omit_projection(swarm, rng)),
        ]
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            self.check_database(swarm, false).await?;
            self.drop_retired(swarm).await?;
            self.check_embedded(swarm).await
        })
    }

    /// Looks at the primary's tables. A standby runs no projection that could clean its own.
    fn copy_of(&self, swarm: &Swarm, diary: usize) -> Option<String> {
        let (primary, newest) = (swarm.primary(), self.version());
        let (site, outside) = (primary.layout().site, self.outside.lock());
        // An operator who rebuilds a site drops its retired read models.
        let is_dropped = |version: u32, table: &Table| {
            site.is_some() && version < newest && table.world != primary.number
        };
        let mut tables = outside
            .tables
            .iter()
            .filter(|((of, version), it)| *of == site && !is_dropped(*version, it));
        let ((_, version), _) =
            tables.find(|(_, table)| table.rows.get(&diary).is_some_and(|row| !row.is_empty()))?;
        Some(format!("it is in version {version} of the read model"))
    }
}
