//! The projections that the nodes run, and their comparison with the present history.

use std::{ops::RangeInclusive, sync::atomic::Ordering::Relaxed};

use duractor::projection::{ProjectionError, ProjectionPhase, ProjectionSpec, Sink};
use duractor_sinks::embedded::{ReadModel, Rows};

use super::{
    database::{Database, DatabaseSink, Simple},
    models::{FATAL, Fact, Model, Poison},
};
use crate::scenarios::everything::prelude::*;

pub(crate) struct ReadModels {
    pub(super) database: Arc<Database>,
    pub(super) models: Vec<Model>,
    /// The versions of the main projections that a starting process registers.
    pub(super) versions: Mutex<RangeInclusive<u32>>,
    /// Whether the last load has begun to install a new version.
    pub(super) is_upgrading: AtomicBool,
    /// Whether a new version may be registered beside the old one. It must then take over although
    /// it lacks deleted events.
    pub(super) has_overlaps: bool,
    /// Whether [`Model::Simple`] stores its position.
    pub(super) is_exact: bool,
    /// The models that have started over, or that a release has left out.
    pub(super) rebuilt: Mutex<BTreeSet<Model>>,
    /// The embedded read model of each process, by its deployment.
    pub(super) embedded: Mutex<BTreeMap<(usize, Boot), ReadModel>>,
}

/// Returns a diary's row in an embedded read model.
pub(super) async fn embedded_row(model: &ReadModel, diary: usize) -> Result<Vec<Entry>, String> {
    let (id, rows) = (entities::id_of(diary), model.tenant(entities::tenant_of(diary)));
    let row = rows.get::<Vec<Entry>>(id.kind(), id.local_key()).await;
    row.map(Option::unwrap_or_default).map_err(|error| error.to_string())
}

/// Discards the parked events that can never succeed, and retries the others.
pub(super) async fn empty_queues(node: &Node, name: &str) -> Result<(), ProjectionError> {
    let projections = node.projections();
    let letters = projections.dead_letters(name, 100).await?;
    let waiting = letters.iter().filter(|letter| !letter.is_retrying);
    for id in waiting.map(|letter| &letter.entity).collect::<BTreeSet<_>>() {
        if entities::diary_of(id) == Some(FATAL) {
            projections.discard(name, id).await?;
            sometimes!(true, "dead_letters_discarded");
        } else {
            projections.retry(name, Some(id)).await?;
        }
    }
    Ok(())
}

impl ReadModels {
    pub(crate) fn new(run: &Arc<Run>, rng: &mut Rng) -> Self {
        let (poison, forked) = (Poison::draw(run, rng), Mutex::new(rng.fork()));
        let (sites, live, faults) = Default::default();
        let mut models = vec![Model::Tagged, Model::Simple, Model::Local];
        models.retain(|model| run.plan.chooses(model.name(), 0.35, rng));
        models.push(Model::Entries);
        Self {
            database: Arc::new(Database {
                run: run.clone(),
                poison,
                sites,
                live,
                faults,
                rng: forked,
            }),
            models,
            versions: Mutex::new(1..=1),
            is_upgrading: AtomicBool::new(false),
            has_overlaps: run.plan.chooses("overlapping_versions", 0.3, rng),
            // The sites have separate databases, so one recorded position cannot serve them all.
            is_exact: rng.chance(0.5) || run.plan.has(Name::Sites),
            rebuilt: Mutex::default(),
            embedded: Mutex::default(),
        }
    }

    pub(super) fn newest(&self) -> u32 {
        *self.versions.lock().end()
    }

    /// Makes the processes that start from now on register a new version.
    pub(super) fn release(&self, keeps_old: bool) {
        let old = self.newest();
        *self.versions.lock() = old + u32::from(!keeps_old)..=old + 1;
        self.rebuilt.lock().insert(Model::Entries);
    }

    pub(super) fn project(
        &self,
        world: &World,
        process: Arc<Process>,
        mut builder: NodeBuilder,
    ) -> NodeBuilder {
        let (site, era, embedded) = (world.layout().site, world.era(), ReadModel::new());
        for &model in &self.models {
            let versions = if model.is_main() { self.versions.lock().clone() } else { 1..=1 };
            for version in versions {
                let (database, process) = (self.database.clone(), process.clone());
                let sink =
                    DatabaseSink { database, model, site, era, process, seen_active: 0.into() };
                builder = match model {
                    Model::Simple => builder.projection(Simple { sink, is_exact: self.is_exact }),
                    Model::Entries | Model::Tagged => {
                        builder.project(self.spec(model, version, sink))
                    }
                    Model::Local => {
                        let sink = embedded.sink(move |rows: &mut Rows<'_>, fact: Fact| {
                            sink.database.poison.screen(model, rows.entity(), &fact)?;
                            rows.upsert(|row: &mut Vec<Entry>| match fact {
                                Fact::Added(entry) => row.push(entry),
                                Fact::Replaced(entries) => *row = entries,
                            })
                        });
                        builder.project(self.spec(model, version, sink.table::<Vec<Entry>>()))
                    }
                };
            }
        }
        if self.models.contains(&Model::Local) {
            self.embedded.lock().insert((world.number, process.boot), embedded);
        }
        builder
    }

    fn spec<S: Sink<Fact>>(&self, model: Model, version: u32, sink: S) -> ProjectionSpec<Fact, S> {
        let spec = ProjectionSpec::new(model.name(), model.query(), sink).version(version);
        let spec = spec.on_failure(self.database.poison.policy);
        if self.has_overlaps { spec.allow_missed_events() } else { spec }
    }

    /// Does what the status of a projection asks for, and fails unless it has caught up. Returns
    /// whether it admits to lacking deleted events. It may ask for a reset only if `is_expected`.
    async fn settle(&self, node: &Node, model: Model, is_expected: bool) -> Result<bool, BoxError> {
        let (projections, name) = (node.projections(), model.name());
        let mut all = projections.status().await;
        all.retain(|status| status.name == name);
        for status in all.iter().filter(|status| status.is_paused) {
            projections.resume((name, status.version)).await?;
        }
        if all.iter().any(|status| status.parked() > 0) {
            empty_queues(node, name).await?;
        }
        let status = all.last().ok_or("the projection has no status")?;
        let errors: Vec<_> = status.workers.iter().filter_map(|it| it.error.as_ref()).collect();
        if is_expected && errors.iter().any(|error| error.contains("projections reset")) {
            projections.reset(name).await?;
            sometimes!(true, "resets_after_a_fork");
            wait(500).await;
        }
        let behind = (status.missing_workers, status.lag_events(), status.parked(), errors.len());
        match status.phase == ProjectionPhase::Active && behind == (0, 0, 0, 0) {
            true => Ok(status.is_incomplete()),
            false => Err(format!("{status:?}").into()),
        }
    }

    /// Returns the rows that a model must have.
    fn expected(&self, swarm: &Swarm, model: Model) -> Vec<(usize, Vec<Entry>)> {
        let diaries =
            swarm.contents().diaries.into_iter().map(Option::unwrap_or_default).enumerate();
        let mut rows: Vec<_> =
            diaries.filter(|it| model.kinds().contains(&entities::kind_of(it.0))).collect();
        for (diary, entries) in &mut rows {
            entries.retain(|entry| self.database.poison.belongs_in(model, *diary, *entry));
        }
        rows
    }

    /// Compares a model in the primary's database with the present history.
    async fn compare(
        &self,
        swarm: &Swarm,
        node: &Node,
        model: Model,
        may_lack_deleted: bool,
    ) -> Result<(), BoxError> {
        let site = swarm.primary().layout().site;
        let row =
            |id: &EntityId| Some(self.database.sites.lock().get(&site)?.shown(model)?.row(id));
        let rows = self.expected(swarm, model).into_iter();
        let rows = rows.map(|(diary, it)| (entities::id_of(diary), entities::kind_of(diary), it));
        let draft = (EntityId::new("draft", "draft")?, 3, swarm.contents().draft);
        for (id, kind, mut expected) in rows.chain((model == Model::Entries).then_some(draft)) {
            let found = row(&id).ok_or("there is no table")?;
            if may_lack_deleted && matches!(kind, 1 | 3) && found != expected {
                let undeleted = match kind {
                    1 => entities::undeleted::<1>(node, &id).await?,
                    _ => entities::undeleted::<3>(node, &id).await?,
                };
                expected.retain(|entry| found.contains(entry) || undeleted.contains(entry));
            }
            if found != expected {
                return Err(format!("{model:?} has {found:?} for {id}, not {expected:?}").into());
            }
            swarm.run.acted(Name::ReadModels, [id]);
        }
        Ok(())
    }

    /// Lets the primary's projections catch up, and checks those in the database.
    pub(super) async fn check_database(&self, swarm: &Swarm, may_reset: bool) -> Checked {
        let world = swarm.primary();
        for &model in &self.models {
            let compare = async |node: &Node| -> Result<_, BoxError> {
                let is_incomplete = self.settle(node, model, may_reset).await?;
                // A new lineage starts over, and replays what an earlier one may not have handled.
                let is_original = node.lineage().number() == 0 && swarm.forks() == 0;
                let is_rebuilt =
                    !is_original || swarm.has(Name::Sites) || self.rebuilt.lock().contains(&model);
                if model != Model::Local {
                    let may_lack_deleted = is_rebuilt && (is_incomplete || self.has_overlaps);
                    self.compare(swarm, node, model, may_lack_deleted).await?;
                }
                Ok(is_original)
            };
            let attempt = async || {
                let compared = world.ask(&compare).await;
                wait(if compared.is_ok() { 0 } else { 150 }).await;
                compared
            };
            if world.eventually("a read model", attempt).await? {
                self.check_live(swarm, model)?;
            }
        }
        Ok(())
    }

    /// Checks that each entry that is kept has had its external effect, unless it was discarded.
    fn check_live(&self, swarm: &Swarm, model: Model) -> Checked {
        let (live, has_effects) =
            (self.database.live.lock(), matches!(model, Model::Entries | Model::Tagged));
        for (diary, entries) in self.expected(swarm, model).into_iter().filter(|_| has_effects) {
            let was_live = |it: &&Entry| live.contains(&(model, entities::id_of(diary), **it));
            if let Some(entry) =
                entries.iter().find(|it| entities::kind_of(diary) == 0 && !was_live(it))
            {
                return violated(format!(
                    "A: {entry:?} of diary {diary} was never live in {model:?}"
                ));
            }
        }
        Ok(())
    }

    /// Compares the embedded read models of the primary and its standbys with the present history.
    pub(super) async fn check_embedded(&self, swarm: &Swarm) -> Checked {
        let (rows, models) = (self.expected(swarm, Model::Local), self.embedded.lock().clone());
        for world in swarm.worlds() {
            for process in world.processes() {
                let Some(model) = models.get(&(world.number, process.boot)) else { continue };
                let compare = async |node: &Node| {
                    let is_fenced = node.site_role() == duractor::site::SiteRole::Fenced;
                    for (diary, expected) in rows.iter().filter(|_| !is_fenced) {
                        let found = embedded_row(model, *diary).await?;
                        if found != *expected {
                            return Err(format!(
                                "world {} has {found:?} for diary {diary}",
                                world.number
                            ));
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

    /// Restarts all deployments with only the newest version.
    pub(super) async fn restart_all(&self, swarm: &Swarm) -> Checked {
        let newest = self.newest();
        *self.versions.lock() = newest..=newest;
        for world in swarm.worlds() {
            world.reboot().await?;
        }
        Ok(())
    }

    /// Drops the primary's tables of earlier versions and forgets them, so that erasures continue.
    pub(super) async fn drop_retired(&self, swarm: &Swarm) -> Checked {
        let (world, model) = (swarm.primary(), Model::Entries);
        for version in 1..self.newest() {
            let site = world.layout().site;
            self.database.sites.lock().entry(site).or_default().all.remove(&(model, version));
            let forget =
                async |node: &Node| match node.projections().forget(model.name(), version).await {
                    Err(ProjectionError::Unknown { .. }) => Ok(()),
                    forgotten => forgotten,
                };
            world.retry("a retired read model to be forgotten", forget).await?;
        }
        Ok(())
    }

    /// Makes the curable poison succeed up to this number.
    pub(super) fn cure(&self, number: u64) {
        self.database.poison.cured.store(number, Relaxed);
    }
}
