//! The nodes, their application and its database.

use duractor::projection::ProjectionSpec;
use duractor_sinks::embedded::{ReadError, ReadModel, Rows, View};

use super::{
    database::{Database, DatabaseSink, Simple},
    entities::{self, Entity, Fact, Lists},
    run::{Model, Release, Run},
    tables::Promise,
};
use crate::scenarios::{deployment::Deployment, prelude::*};

pub(super) struct World {
    pub(super) run: Arc<Run>,
    pub(super) database: Arc<Database>,
    machines: Machines,
    hosts: Mutex<Hosts>,
}

#[derive(Default)]
pub(super) struct Hosts {
    /// The release that each upgraded node runs from its next start.
    pub(super) releases: BTreeMap<NodeId, Release>,
    /// Each process's embedded read model, and the writes that were awaited in it.
    pub(super) local: BTreeMap<Boot, (ReadModel, Vec<Promise>)>,
}

impl World {
    /// Creates machines with empty disks.
    pub(super) fn new(run: &Arc<Run>, rng: &mut Rng) -> Arc<Self> {
        let disk = DiskFaults { unordered_names: rng.chance(0.5), ..DiskFaults::default() };
        let machines = Machines::new(run.plan.nodes, NetConfig::default(), &disk, rng);
        let database = Database::new(run, rng);
        Arc::new(Self { run: run.clone(), database, machines, hosts: Mutex::default() })
    }

    pub(super) fn hosts(&self) -> MutexGuard<'_, Hosts> {
        self.hosts.lock()
    }

    /// Returns the version and the rows that readers of a process's embedded read model see.
    pub(super) async fn read_local(&self, process: &Process) -> Result<(u32, Lists), String> {
        let model = self.hosts().local.get(&process.boot).map(|it| it.0.clone());
        let model = model.ok_or("the process has ended")?;
        let read = |view: &View| {
            let mut lists = Lists::new();
            for entity in Entity::all() {
                let list = view.get(entity.kind.name(), &entity.key.to_string())?;
                lists.extend(list.map(|list| (entity, list)));
            }
            Ok::<_, ReadError>((view.version(), lists))
        };
        model.read(read).await.map_err(|error| format!("node {}: {error}", process.node))
    }
}

impl Deployment for World {
    fn shards(&self) -> u16 {
        self.run.plan.shards
    }
}

impl Site for World {
    fn machines(&self) -> &Machines {
        &self.machines
    }

    fn recorder(&self) -> &Recorder {
        &self.run.recorder
    }

    fn stopped(&self, boot: Boot) {
        self.hosts().local.remove(&boot);
    }

    fn is_standalone(&self) -> bool {
        self.machines.nodes.len() == 1
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        self.base_config(id, self.run.plan.segment_bytes)
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, process: &Process) -> NodeBuilder {
        let (plan, local) = (&self.run.plan, ReadModel::new());
        let mut builder = entities::register(builder, plan.snapshot_every);
        let Some(process) = self.process_of(process.boot) else {
            return builder;
        };
        let sink = |model| DatabaseSink::new(&self.database, &process, model);
        let release: Release = self.hosts().releases.get(&process.node).copied().unwrap_or(&[1]);
        for &version in release {
            let run = self.run.clone();
            let embedded = local.sink(move |rows: &mut Rows<'_>, fact: Fact| {
                run.screen(Entity::of(rows.entity()), &fact)?;
                rows.upsert(|list: &mut Vec<u64>| fact.fold_into(list))
            });
            let (table, embedded) = (sink(Model::Table), embedded.table::<Vec<u64>>());
            builder = builder
                .project(spec(Model::Table, table).version(version).on_failure(plan.on_failure))
                .project(spec(Model::Local, embedded).version(version).on_failure(plan.on_failure));
        }
        self.hosts().local.insert(process.boot, (local, Vec::new()));
        builder
            .project(spec(Model::Tagged, sink(Model::Tagged)))
            .projection(Simple(sink(Model::Simple)))
    }
}

fn spec<S: duractor::projection::Sink<Fact>>(model: Model, sink: S) -> ProjectionSpec<Fact, S> {
    // Rebuilds must take over and answer, although `Kind::Trimmed` has deleted events by then.
    ProjectionSpec::new(model.name(), model.query(), sink).allow_missed_events()
}
