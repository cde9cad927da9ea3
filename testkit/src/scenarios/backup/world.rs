//! One deployment: the original nodes, or a restored copy.

use duractor::config::Config;
use duractor_backup::Backup;

use super::{entities, run::Run, store::Bucket};
use crate::scenarios::{deployment::Deployment, prelude::*};

/// What another scenario adds to the nodes.
pub(super) trait Extension: Send + Sync {
    fn shards(&self) -> u16;

    fn config(&self) -> &[(&'static str, String)];

    fn register(&self, builder: NodeBuilder) -> NodeBuilder;

    fn started(&self, process: Arc<Process>, node: &Node);
}

pub(super) struct World {
    pub(super) run: Arc<Run>,
    /// Where the nodes back up to, if they do.
    bucket: Option<Arc<Bucket>>,
    machines: Machines,
    is_finished: AtomicBool,
    extension: Option<Box<dyn Extension>>,
}

impl World {
    /// Creates machines with empty disks.
    pub(super) fn new(
        run: &Arc<Run>,
        nodes: u32,
        bucket: Option<Arc<Bucket>>,
        rng: &mut Rng,
    ) -> Arc<Self> {
        Self::extended(run, nodes, bucket, None, rng)
    }

    pub(super) fn extended(
        run: &Arc<Run>,
        nodes: u32,
        bucket: Option<Arc<Bucket>>,
        extension: Option<Box<dyn Extension>>,
        rng: &mut Rng,
    ) -> Arc<Self> {
        let disk = DiskFaults { unordered_names: rng.chance(0.5), ..DiskFaults::default() };
        let machines = Machines::new(nodes, NetConfig::default(), &disk, rng);
        for place in machines.nodes.values() {
            place.sim().advance_wall_clock(run.recorder.elapsed());
        }
        let is_finished = AtomicBool::new(false);
        Arc::new(Self { run: run.clone(), bucket, extension, machines, is_finished })
    }

    pub(super) fn leader(&self) -> Option<Arc<Process>> {
        let nodes = self.ids().into_iter().filter_map(|id| self.process(id));
        nodes.filter(|(_, node)| node.leader().is_leader()).map(|(process, _)| process).next()
    }

    /// Stops all nodes permanently, and completes the trace.
    pub(super) async fn finish(&self) {
        self.is_finished.store(true, Ordering::Relaxed);
        Deployment::finish(self).await;
    }
}

impl Deployment for World {
    fn shards(&self) -> u16 {
        self.extension.as_ref().map_or(self.run.plan.shards, |it| it.shards())
    }
}

impl Site for World {
    fn machines(&self) -> &Machines {
        &self.machines
    }

    fn recorder(&self) -> &Recorder {
        &self.run.recorder
    }

    fn restart_after(self: &Arc<Self>, id: NodeId, ms: u64) {
        let world = self.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            if !world.is_finished.load(Ordering::Relaxed) {
                world.start(id, false);
            }
        });
    }

    fn is_standalone(&self) -> bool {
        self.machines.nodes.len() == 1
    }

    fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
        let mut config = self.base_config(id, self.run.plan.segment_bytes);
        config.extend(self.extension.iter().flat_map(|it| it.config()).cloned());
        config
    }

    fn adjust(&self, config: &mut Config, env: &Env) {
        if let Some(keyring) = self.run.keyring(env) {
            config.encryption.set_keyring(keyring);
        }
    }

    fn host(self: &Arc<Self>, builder: NodeBuilder, _: &Process) -> NodeBuilder {
        let builder = self.extension.iter().fold(builder, |builder, it| it.register(builder));
        entities::register(builder, self.run.plan.settings())
    }

    fn started(&self, process: &Process) {
        let up = self.process(process.node).filter(|(it, _)| it.boot == process.boot);
        if let (Some(extension), Some((process, node))) = (&self.extension, &up) {
            extension.started(process.clone(), node);
        }
        if let (Some(bucket), Some((process, node))) = (&self.bucket, up) {
            let location = bucket.location(node.env().clone(), Some(process));
            drop(Backup::start(&node, location, &self.run.plan.backup));
        }
    }
}
