//! Operations on machines: start, crash, freeze and disk replacement.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use duractor::{
    Env, Node, NodeBuilder,
    cluster::{Cluster, ClusterComponents, ClusterError, balance::Rules, discovery::Fixed},
    config::{Config, Loader},
};
use duractor_journal::{NodeId, ShardId};
use parking_lot::Mutex;
use tokio::{
    task::AbortHandle,
    time::{Instant, sleep, sleep_until},
};

use super::{Boot, Machine, Machines, Process, wires::SimLinks};
use crate::simulator::{env::SimEnv, network::Stop, recorder::Recorder, rng::Rng};

/// A timeout longer than any run, for callers that have their own bound.
const LONGEST: Duration = Duration::from_secs(3_600);

/// Number of scheduler yields that a run's tasks get to finish.
const CLOSE_YIELDS: usize = 2_000;

/// The owner of a set of machines, which defines what they run and observes what happens to them.
pub trait Site: Send + Sync + Sized + 'static {
    fn machines(&self) -> &Machines;

    fn recorder(&self) -> &Recorder;

    /// Records an invariant violation. Only the first one is reported.
    fn violated(&self, what: impl Into<String>) {
        self.recorder().violated(what.into());
    }

    /// Records that a process cannot use its disk. This is a violation unless the process has ended
    /// or a disk fault explains it.
    fn disk_unusable(self: &Arc<Self>, process: &Process, what: String) {
        if !process.is_dead() {
            self.violated(what);
        }
    }

    /// Records that a process has ended.
    fn stopped(&self, _: Boot) {}

    /// Returns the injectable dependencies of a process.
    fn env(&self, sim: &SimEnv) -> Env {
        sim.env()
    }

    /// Returns load-balancing rules that override the configured ones.
    fn rules(&self) -> Option<Rules> {
        None
    }

    /// Returns a node's configuration.
    fn config(&self, id: NodeId) -> Vec<(&'static str, String)>;

    /// Makes the changes to a configuration that have no key.
    fn adjust(&self, _: &Process, _: &mut Config, _: &Env) {}

    /// Returns whether the nodes run without a cluster.
    fn is_standalone(&self) -> bool {
        false
    }

    /// Called once a process can accept commands.
    fn started(&self, _: &Process) {}

    /// Registers the application with a node.
    fn host(self: &Arc<Self>, builder: NodeBuilder, process: &Process) -> NodeBuilder;

    // ----- recording

    /// Records a trace event: always its mark, and its text if tracing is enabled.
    fn log_step(&self, mark: u64, text: impl FnOnce() -> String) {
        self.recorder().log_step(mark, text);
    }

    fn count(&self, what: &'static str) {
        self.recorder().count(what);
    }

    fn fault(&self, kind: &'static str) {
        self.recorder().fault(kind);
    }

    // ----- accessors

    fn ids(&self) -> Vec<NodeId> {
        self.machines().nodes.keys().copied().collect()
    }

    fn any_node(&self, rng: &mut Rng) -> NodeId {
        NodeId(1 + rng.index(self.machines().nodes.len()) as u32)
    }

    fn place(&self, id: NodeId) -> &Machine {
        &self.machines().nodes[&id]
    }

    /// Returns a machine's process if it can accept commands.
    fn process(&self, id: NodeId) -> Option<(Arc<Process>, Arc<Node>)> {
        let process = self.place(id).lock().process.clone()?;
        let host = process.up().host?;
        Some((process, host))
    }

    /// Returns all processes, including those still starting.
    fn processes(&self) -> Vec<Arc<Process>> {
        let places = self.machines().nodes.values();
        places.filter_map(|place| place.lock().process.clone()).collect()
    }

    /// Returns the running process with this number.
    fn process_of(&self, boot: Boot) -> Option<Arc<Process>> {
        self.processes().into_iter().find(|process| process.boot == boot)
    }

    /// Returns the cluster handle of a node that is up.
    fn cluster(&self, id: NodeId) -> Option<Cluster> {
        self.process(id)?.0.up().cluster
    }

    /// Picks a random machine, and returns its process if it can accept commands.
    fn any_process(&self, rng: &mut Rng) -> Option<(Arc<Process>, Arc<Node>)> {
        self.process(self.any_node(rng))
    }

    /// Returns the cluster handles of all processes that have one.
    fn clusters(&self) -> impl Iterator<Item = Cluster> {
        self.processes().into_iter().filter_map(|process| process.up().cluster)
    }

    // ----- operations

    /// Starts a process running a node, unless the machine already has one.
    fn start(self: &Arc<Self>, id: NodeId, form: bool) {
        let boot = self.machines().next_boot();
        let mut state = self.place(id).lock();
        if state.process.is_some() {
            return;
        }
        let process = Arc::new(Process {
            node: id,
            boot,
            wires: SimLinks::new(&self.machines().net, id),
            dead: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            up: Mutex::default(),
        });
        (state.process, state.last_boot) = (Some(process.clone()), boot);
        let sim = state.sim.clone();
        drop(state);
        sim.disk().restart();
        // By the time that the task first runs, the disk may belong to the next process.
        let (site, env) = (self.clone(), self.env(&sim));
        let life = tokio::spawn(async move { live(&site, &process, &env, form).await });
        self.place(id).lock().life = Some(life.abort_handle());
        self.log_step(2, || format!("node {id} starts as process {boot}"));
    }

    /// Ends a node's process, if there is one.
    fn stop(&self, id: NodeId, how: Stop) {
        let place = self.place(id);
        let (process, life, sim) = {
            let mut state = place.lock();
            state.frozen = None;
            (state.process.take(), state.life.take(), state.sim.clone())
        };
        match how {
            Stop::Killed => sim.kill(),
            Stop::Crashed => sim.crash(),
        }
        if let Some(process) = process {
            process.dead.store(true, Ordering::Relaxed);
            process.wires.stop(how);
            self.stopped(process.boot);
            self.log_step(5, || format!("node {id}: process {} {how:?}", process.boot));
            tokio::spawn(reap(process, life));
        }
        place.changed.notify_waiters();
    }

    /// Shuts a node's process down gracefully.
    fn shut_down(&self, id: NodeId) -> impl Future<Output = ()> + Send {
        async move {
            let Some((process, host)) = self.process(id) else { return };
            self.log_step(6, || format!("node {id}: process {} shuts down", process.boot));
            process.stopping.store(true, Ordering::Relaxed);
            // Stop waiting if the process is killed in the meantime.
            if self.call(&process, LONGEST, host.shutdown()).await.is_none() {
                return;
            }
            let stats = host.command_stats();
            if stats.open() != 0 && !process.is_dead() {
                self.violated(format!("node {id} has pending commands after shutdown: {stats:?}"));
            }
            if let Some(cluster) = process.up().cluster {
                self.call(&process, LONGEST, cluster.shutdown()).await;
            }
            if !process.is_dead() {
                self.stop(id, Stop::Killed);
            }
        }
    }

    /// Shuts a node down gracefully in the background, and starts it again after `away_ms`.
    fn restart(self: &Arc<Self>, node: NodeId, away_ms: u64) {
        let site = self.clone();
        tokio::spawn(async move {
            site.shut_down(node).await;
            site.restart_after(node, away_ms);
        });
    }

    fn restart_after(self: &Arc<Self>, id: NodeId, ms: u64) {
        let site = self.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(ms)).await;
            site.start(id, false);
        });
    }

    /// Freezes a node for `ms` milliseconds. If it is already frozen, the later deadline applies.
    fn freeze(self: &Arc<Self>, id: NodeId, ms: u64) {
        let until = Instant::now() + Duration::from_millis(ms);
        if !self.place(id).freeze(until) {
            return;
        }
        self.log_step(7, || format!("node {id} freezes for {ms} ms"));
        self.machines().net.freeze(id);
        let site = self.clone();
        tokio::spawn(async move {
            sleep_until(until).await;
            if site.place(id).lock().frozen == Some(until) {
                site.thaw(id);
            }
        });
    }

    fn thaw(&self, id: NodeId) {
        let place = self.place(id);
        if place.lock().frozen.take().is_some() {
            self.log_step(8, || format!("node {id} resumes"));
            self.machines().net.thaw(id);
            place.changed.notify_waiters();
        }
    }

    /// Replaces a node's disk with an empty one. Its process must have ended.
    fn replace_disk(&self, id: NodeId) {
        let mut state = self.place(id).lock();
        state.disks += 1;
        state.sim.disk().scrap();
        let seed = state.sim.seed().wrapping_add(state.disks);
        state.sim = Arc::new(state.sim.emptied(seed));
        drop(state);
        self.log_step(9, || format!("node {id} has an empty disk"));
    }

    /// Clears all network and machine faults. Nodes that are down stay down.
    fn clear_faults(&self) {
        self.log_step(70, || "all faults healed".into());
        self.machines().net.heal();
        self.machines().heals.fetch_add(1, Ordering::Relaxed);
        self.machines().nodes.values().for_each(|place| self.clear_machine_faults(place));
    }

    fn clear_machine_faults(&self, place: &Machine) {
        place.sim().disk().heal();
        place.sim().disk().set_capacity(None);
        place.sim().end_stall();
        place.sim().set_skew_ms(0);
        self.thaw(place.id);
    }

    /// Clears all faults and starts every node that is down.
    fn heal(self: &Arc<Self>) {
        self.clear_faults();
        for id in self.machines().nodes.keys() {
            self.start(*id, false);
        }
    }

    /// Finishes a run by ending every process, to free as much memory as possible.
    fn close(&self) -> impl Future<Output = ()> + Send {
        async move {
            self.machines().nodes.keys().for_each(|id| self.stop(*id, Stop::Killed));
            // Let leftover tasks finish without advancing time. A task that spins because of a
            // planted bug would keep the clock from advancing.
            for _ in 0..CLOSE_YIELDS {
                tokio::task::yield_now().await;
            }
            self.machines().nodes.values().for_each(|place| place.sim().disk().scrap());
        }
    }

    /// Makes a call on a process. Returns `None` if the process ends first or does not reply within
    /// `time_limit`.
    fn call<T: Send>(
        &self,
        process: &Process,
        time_limit: Duration,
        call: impl Future<Output = T> + Send,
    ) -> impl Future<Output = Option<T>> + Send {
        self.place(process.node).call(process, time_limit, call)
    }
}

/// Stops the leftover tasks of an ended process. They can reach neither the disk nor the network.
async fn reap(process: Arc<Process>, life: Option<AbortHandle>) {
    if let Some(life) = life {
        life.abort();
    }
    let up = std::mem::take(&mut *process.up.lock());
    if let Some(host) = up.host {
        host.kill().await;
    }
    if let Some(cluster) = up.cluster {
        cluster.shutdown().await;
    }
}

/// Retries startup until the process is up.
async fn live<S: Site>(site: &Arc<S>, process: &Process, env: &Env, mut form: bool) {
    loop {
        let error = match try_start(site, process, env, form).await {
            Ok(()) => return,
            Err(error) => error,
        };
        form &= !matches!(error, ClusterError::AlreadyFormed { .. });
        site.log_step(3, || format!("node {} failed to start: {error}", process.node));
        if let ClusterError::Journal(error) = &error {
            let what = format!("S: node {} failed to open its journal: {error}", process.node);
            site.disk_unusable(process, what);
        }
        if let ClusterError::TimedOut { .. } = &error {
            stop_waiting_for(site, process.node);
        }
        site.count("starts_failed");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Acts as the operator when a node has lost its disk and cannot rejoin: replicas that discarded a
/// log tail may be waiting for that disk, and the node needs them in order to be admitted.
fn stop_waiting_for<S: Site>(site: &Arc<S>, lost: NodeId) {
    for cluster in site.clusters() {
        let groups = cluster.groups();
        let mut absent = (0..groups.shards()).flat_map(|n| groups.group(ShardId(n)).waiting_for);
        if absent.all(|member| member.node == lost) {
            cluster.skip_absent_voters();
        }
    }
}

async fn try_start<S: Site>(
    site: &Arc<S>,
    process: &Process,
    env: &Env,
    form: bool,
) -> Result<(), ClusterError> {
    let values = site.config(process.node).into_iter();
    let mut config =
        values.fold(Loader::new(), |loader, (key, value)| loader.set(key, value)).load()?;
    site.adjust(process, &mut config, env);
    let builder = Node::builder("/data").env(env.clone());
    if site.is_standalone() {
        let builder = builder.storage(&config).shards(config.cluster.shards);
        host(site, process, builder).await;
        return Ok(());
    }
    let mut parts = ClusterComponents::new(config, env.clone(), process.wires.clone());
    parts.discovery = vec![Arc::new(Fixed(parts.config.discovery.seeds.clone()))];
    parts.rules = site.rules();
    let cluster = match form {
        true => Cluster::bootstrap_with(parts).await?,
        false => Cluster::start_with(parts).await?,
    };
    process.up.lock().cluster = Some(cluster.clone());
    host(site, process, builder.cluster(&cluster)).await;
    Ok(())
}

/// Starts the entity runtime.
async fn host<S: Site>(site: &Arc<S>, process: &Process, builder: NodeBuilder) {
    match site.host(builder, process).start().await {
        Ok(host) => {
            site.log_step(4, || match host.cluster() {
                Some(cluster) => format!("node {} is up as {}", process.node, cluster.me()),
                None => format!("node {} is up", process.node),
            });
            process.up.lock().host = Some(Arc::new(host));
            site.started(process);
        }
        Err(error) => {
            let what =
                format!("S: node {} failed to start its entity runtime: {error}", process.node);
            site.disk_unusable(process, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{
        run_sim,
        simulator::{disk::DiskFaults, network::NetConfig},
    };

    /// A machine that records whether each of its processes can use the disk.
    struct Probe {
        machines: Machines,
        recorder: Recorder,
        has_disk: Mutex<Vec<(Boot, bool)>>,
    }

    impl Site for Probe {
        fn machines(&self) -> &Machines {
            &self.machines
        }

        fn recorder(&self) -> &Recorder {
            &self.recorder
        }

        fn config(&self, id: NodeId) -> Vec<(&'static str, String)> {
            self.machines.config(id, 1)
        }

        fn adjust(&self, process: &Process, _: &mut Config, env: &Env) {
            self.has_disk.lock().push((process.boot, env.disk.sync_dir(Path::new("/")).is_ok()));
        }

        fn is_standalone(&self) -> bool {
            true
        }

        fn host(self: &Arc<Self>, builder: NodeBuilder, _: &Process) -> NodeBuilder {
            builder
        }
    }

    #[test]
    fn process_that_ends_before_it_runs_cannot_use_the_disk() {
        run_sim(1, async |_| {
            let (net, disk) = (NetConfig::default(), DiskFaults::default());
            let machines = Machines::new(1, net, &disk, &mut Rng::new(1));
            let recorder = Recorder::new(false);
            let site = Arc::new(Probe { machines, recorder, has_disk: Mutex::default() });
            site.start(NodeId(1), false);
            site.stop(NodeId(1), Stop::Crashed);
            site.start(NodeId(1), false);
            sleep(Duration::from_secs(1)).await;
            assert_eq!(*site.has_disk.lock(), [(1, false), (2, true)]);
            site.close().await;
        });
    }
}
