//! The trait that each feature implements, and the state of a seed that features work on.

mod calls;
mod client;
mod faults;
mod world;

use duractor::config::Config;
use futures_util::future::{LocalBoxFuture, ready};

pub(crate) use self::{
    calls::RECOVERY,
    client::Client,
    world::{Era, Layout, World},
};
use super::{
    entities::{self, DIARIES, Entry},
    history::{Bounds, Contents, History, Write},
    names::Name,
    plan::STANDALONE,
    run::Run,
};
use crate::scenarios::prelude::*;

pub(crate) const FIRST: NodeId = NodeId(1);
/// Invariant V: the time limit for entities and the leader to reply once all faults are healed.
pub(crate) const AVAILABLE_WITHIN: Duration = Duration::from_secs(10);
/// Invariant V: the time limit for transactions to be resolved once the cluster is whole again.
const RESOLVED_WITHIN: Duration = Duration::from_secs(15);
/// Invariant V: the time limit for deliveries and reminders once the cluster is whole again.
pub(crate) const DELIVERED_WITHIN: Duration = Duration::from_secs(30);
/// The interval at which faults are drawn.
const STEP: Duration = Duration::from_millis(25);

/// Something that a feature does. A violation ends the seed.
pub(crate) type Step<'a> = LocalBoxFuture<'a, Checked>;

/// A check that needs nothing that runs. See [`Swarm::defer`].
pub(crate) type Deferred = Box<dyn for<'a> FnOnce(&'a Swarm, Rng) -> Step<'a>>;

/// Something that an operator should not do.
pub(crate) struct Mistake<'a> {
    /// The name in reports.
    pub(crate) name: &'static str,
    /// Whether the deployments allow it now.
    pub(crate) is_possible: bool,
    /// Makes the mistake, checks what follows, and repairs it as the manual says.
    pub(crate) steps: Step<'a>,
}

pub(crate) fn mistake<'a>(
    name: &'static str,
    is_possible: bool,
    steps: impl Future<Output = Checked> + 'a,
) -> Mistake<'a> {
    Mistake { name, is_possible, steps: Box::pin(steps) }
}

/// A feature's part in the simulation.
///
/// A seed runs a load, heals all faults and checks the invariants. The operator then runs the drills
/// and makes some mistakes, and a second load and check follow.
#[allow(unused_variables, reason = "the names document the parameters")]
pub(crate) trait Feature: Send + Sync {
    // ----- setup

    /// Completes the layout of a new deployment.
    fn deploy(&self, layout: &mut Layout, rng: &mut Rng) {}

    /// Changes the configuration of a starting process.
    fn configure(&self, world: &World, process: &Process, config: &mut Config, env: &Env) {}

    /// Changes the configuration of a tool that runs beside the nodes.
    fn configure_tool(&self, world: &World, config: &mut Config) {}

    /// Adds to the application of a starting process.
    fn register(&self, world: &World, process: &Process, builder: NodeBuilder) -> NodeBuilder {
        builder
    }

    /// Starts the empty nodes of a new deployment, if the feature has its own way to do that.
    fn form<'a>(&'a self, world: &'a Arc<World>) -> Option<Step<'a>> {
        None
    }

    fn started(&self, world: &Arc<World>, process: &Arc<Process>, node: &Node) {}

    fn stopped(&self, world: &World, boot: Boot) {}

    // ----- workload

    /// Runs clients and injects faults until [`Swarm::is_ending`].
    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(ready(Ok(())))
    }

    // ----- operator actions

    /// Acts during each load, beside the other features. The load lasts until this is done.
    fn operate<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(ready(Ok(())))
    }

    /// Acts alone after the first load.
    fn drill<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(ready(Ok(())))
    }

    /// Does what the manual asks for after the primary has gone back to an earlier state.
    fn recover<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(ready(Ok(())))
    }

    /// Returns what a status asks the operator to do, if anything.
    fn remedy<'a>(&'a self, swarm: &'a Swarm) -> Option<Step<'a>> {
        None
    }

    /// Returns the feature's mistakes. At most one of them is run.
    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        Vec::new()
    }

    // ----- invariant

    /// Returns how much longer than [`AVAILABLE_WITHIN`] the feature's timeouts can keep the shards
    /// from serving.
    fn added_outage_ms(&self, config: &Config) -> u64 {
        0
    }

    /// Checks the feature's invariant after each load, and [records](Run::acted) the entities on
    /// which it has acted.
    fn check<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a>;

    /// Describes a copy of an erased diary in this feature's outside systems.
    fn copy_of(&self, swarm: &Swarm, diary: usize) -> Option<String> {
        None
    }
}

/// The deployments of a seed, and the histories that they have had.
pub(crate) struct Swarm {
    pub(crate) run: Arc<Run>,
    pub(crate) features: Vec<(Name, Arc<dyn Feature>)>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    worlds: Vec<Arc<World>>,
    /// The deployment that has the present history.
    pub(crate) primary: usize,
    /// Where the clients send their writes, if not to the primary.
    pub(crate) redirected: Option<Arc<World>>,
    /// The number of writes that await a reply from each deployment.
    pub(crate) attempts: BTreeMap<usize, usize>,
    pub(crate) present: History,
    past: Vec<History>,
    /// The diaries that the operator has tried to erase. No other may be erased anywhere.
    pub(crate) erasing: BTreeSet<usize>,
    /// The diaries whose erasure was reported as complete. They must be erased everywhere.
    pub(crate) erased: BTreeSet<usize>,
    /// The writes that were not safe when a history ended. A client's retry makes each a new one.
    pub(crate) unsafe_writes: BTreeSet<Write>,
    /// The number of the load that runs or ran last, from 0.
    pub(crate) load: usize,
    /// The number of histories that had ended when that load began.
    forks_before_load: usize,
    /// The entries whose only attempt failed with an error that promises no effect.
    pub(crate) rejected: BTreeSet<Entry>,
    /// The deployments whose database has failed over, each with its lineage at that time.
    pub(crate) failovers: Vec<(Arc<World>, Option<u64>)>,
    /// When the faults of the current load end.
    pub(crate) faults_until: Option<Instant>,
    /// When a client last gave up on a write.
    pub(crate) abandoned: Option<Instant>,
    last_number: u64,
    /// The numbers of the records that a broker has for each diary.
    pub(crate) records: BTreeMap<usize, Vec<u64>>,
    pub(crate) deferred: Vec<Deferred>,
}

impl Swarm {
    pub(crate) fn new(run: &Arc<Run>, features: Vec<(Name, Arc<dyn Feature>)>) -> Self {
        Self { run: run.clone(), features, state: Mutex::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn has(&self, name: Name) -> bool {
        self.run.plan.has(name)
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.run.is_ending()
    }

    pub(crate) fn begin_load(&self, load: usize) {
        let forks = self.forks();
        (self.state().load, self.state().forks_before_load) = (load, forks);
        self.run.set_ending(false);
        self.extend_faults(self.load_ms());
    }

    /// Returns a new number, which is higher than all earlier ones.
    pub(crate) fn number(&self) -> u64 {
        let mut state = self.state();
        state.last_number += 1;
        state.last_number
    }

    /// Records that a feature has acted on a whole deployment, and so on all of its diaries.
    pub(crate) fn acted_on_all(&self, feature: Name) {
        self.run.acted(feature, (0..self.diaries()).map(entities::id_of));
    }

    /// Injects faults for at least this much longer.
    pub(crate) fn extend_faults(&self, ms: u64) {
        let until = &mut self.state().faults_until;
        *until = (*until).max(Some(Instant::now() + Duration::from_millis(ms)));
    }

    pub(crate) fn has_faults(&self) -> bool {
        self.state().faults_until > Some(Instant::now())
    }

    /// Waits for the next moment at which faults are drawn, and returns whether the load goes on.
    pub(crate) async fn step(&self) -> bool {
        sleep(STEP).await;
        !self.is_ending()
    }

    /// Runs a check after all deployments have ended, because their idle time is the main cost.
    pub(crate) fn defer(&self, check: impl for<'a> FnOnce(&'a Swarm, Rng) -> Step<'a> + 'static) {
        self.state().deferred.push(Box::new(check));
    }

    /// Returns the least duration of the current load.
    pub(crate) fn load_ms(&self) -> u64 {
        self.run.plan.loads_ms[self.state().load]
    }

    /// Returns the number of diaries in use.
    pub(crate) fn diaries(&self) -> usize {
        if self.has(Name::Tenants) { 2 * DIARIES } else { DIARIES }
    }

    // ----- deployments

    /// Draws the layout of a new deployment with all of the seed's features.
    pub(crate) fn layout(&self, rng: &mut Rng) -> Layout {
        let plan = &self.run.plan;
        let nodes = plan.sizes[rng.index(plan.sizes.len())];
        let shards = 1 + rng.below(4) as u16;
        // The fourth node has no replica of shard 0.
        let wants_fourth = plan.has(Name::Splits) || plan.has(Name::Maintenance);
        let nodes = if (nodes, shards) == (3, 4) && wants_fourth { 4 } else { nodes };
        let mut layout = Layout::new(nodes, shards, plan.features.clone());
        layout.net = plan.network(rng);
        self.features.iter().for_each(|(_, feature)| feature.deploy(&mut layout, rng));
        layout
    }

    /// Returns the layout of a standalone node that only holds a copy of the data.
    pub(crate) fn scratch_layout(&self) -> Layout {
        let mut features = self.run.plan.features.clone();
        // These features register kinds, or provide the keys.
        features.retain(|name| {
            matches!(
                name,
                Name::Deliveries
                    | Name::Reminders
                    | Name::Activities
                    | Name::Requests
                    | Name::Releases
                    | Name::Export
                    | Name::Encryption
                    | Name::Sites
                    | Name::Brokers
            )
        });
        Layout { is_scratch: true, ..Layout::new(STANDALONE, 2, features) }
    }

    /// Creates machines with empty disks.
    pub(crate) fn add_world(&self, layout: Layout, rng: &mut Rng) -> Arc<World> {
        let number = self.state().worlds.len();
        let world = World::new(&self.run, number, layout, self.features.clone(), rng);
        self.state().worlds.push(world.clone());
        world
    }

    pub(crate) fn began_as_cluster(&self) -> bool {
        self.state().worlds.first().is_some_and(|world| world.layout().nodes > 1)
    }

    /// Returns the deployments that still exist.
    pub(crate) fn worlds(&self) -> Vec<Arc<World>> {
        self.state().worlds.iter().filter(|world| !world.is_finished()).cloned().collect()
    }

    /// Picks a deployment that has been set up, and is meant to run.
    pub(crate) fn any_world(&self, rng: &mut Rng) -> Arc<World> {
        let mut worlds = self.worlds();
        worlds.retain(|world| world.is_released());
        rng.pick(&worlds).cloned().unwrap_or_else(|| self.primary())
    }

    pub(crate) fn primary(&self) -> Arc<World> {
        let state = self.state();
        state.worlds[state.primary].clone()
    }

    /// Returns the deployment to which the clients send their writes.
    pub(crate) fn destination(&self) -> Arc<World> {
        let redirected = self.state().redirected.clone();
        redirected.unwrap_or_else(|| self.primary())
    }

    /// Repeats a call on the nodes of whichever deployment is the primary, until it succeeds.
    pub(crate) async fn retry<T, E: ToString>(
        &self,
        what: &str,
        call: impl AsyncFn(&Node) -> Result<T, E>,
    ) -> Checked<T> {
        let attempt = async || self.primary().ask(&call).await;
        self.primary().eventually(what, attempt).await
    }

    /// Repeats an attempt until it succeeds. The operator meanwhile does what a status asks for,
    /// after which the time limit begins again.
    pub(crate) async fn attended<T>(
        &self,
        what: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Checked<T> {
        let remedy = || self.features.iter().find_map(|(_, feature)| feature.remedy(self));
        for _ in 0..3 {
            let attempt = async || match attempt().await {
                Ok(done) => Ok(Ok(done)),
                Err(error) => remedy().map(Err).ok_or(error),
            };
            match self.primary().eventually(what, attempt).await? {
                Ok(done) => return Ok(done),
                Err(remedy) => remedy.await?,
            }
        }
        self.primary().eventually(what, attempt).await
    }

    // ----- histories

    pub(crate) fn contents(&self) -> Contents {
        self.state().present.contents.clone()
    }

    /// Returns the number of histories that have ended.
    pub(crate) fn forks(&self) -> usize {
        self.state().past.len()
    }

    /// Returns whether a history, and some of its writes, has ended since the last load began.
    pub(crate) fn has_forked(&self) -> bool {
        let state = self.state();
        state.past.len() > state.forks_before_load
    }

    /// Invariant V: soon after the faults are healed, all shards reply through every node.
    pub(crate) async fn check_available(&self) -> Checked {
        // A shutdown has limits of its own, which it reaches if the other nodes are stopping too.
        let world = self.primary();
        let have_ended = async || (!world.is_any_stopping()).then_some(()).ok_or("pending".into());
        world.eventually("the shutdowns", have_ended).await?;
        let config = world.tool_config()?;
        let added_ms: u64 = self.features.iter().map(|(_, it)| it.added_outage_ms(&config)).sum();
        let time_limit = AVAILABLE_WITHIN + Duration::from_millis(added_ms);
        world.retry_on_all(time_limit, "the shards", entities::probe).await
    }

    /// Invariant V: soon after the primary is whole again, no transaction locks an entity, and
    /// every delivery is applied.
    pub(crate) async fn check_drained(&self) -> Checked {
        let (world, began) = (self.primary(), Instant::now());
        let read = async |node: &Node| Contents::read(node, self.diaries()).await;
        world.within(RESOLVED_WITHIN, "the transactions", async || world.ask(&read).await).await?;
        let are_applied = async || -> Result<Checked, String> {
            let unfinished = world.ask(&read).await?.unfinished();
            let is_delivery = |entry: &&Entry| matches!(entry, Entry::Sent { .. });
            match unfinished.iter().flatten().find(is_delivery).copied() {
                Some(entry) => Err(format!("{entry:?} is pending")),
                None => Ok(unfinished.map(drop)),
            }
        };
        let left = DELIVERED_WITHIN.saturating_sub(began.elapsed());
        world.within(left, "the deliveries", are_applied).await?
    }

    /// Reads a deployment's entities.
    pub(crate) async fn read(&self, world: &World) -> Checked<Contents> {
        let read = async |node: &Node| Contents::read(node, self.diaries()).await;
        let contents = world.retry("the entities", read).await?;
        let is_wrong =
            |diary: &usize| contents.is_erased(*diary) && !self.state().erasing.contains(diary);
        match (0..self.diaries()).find(is_wrong) {
            Some(diary) => violated(format!("A: diary {diary} is erased, but nobody asked for it")),
            None => Ok(contents),
        }
    }

    /// Reads a deployment's entities once every delivery, answer and record has been applied.
    pub(crate) async fn settled(&self, world: &World) -> Checked<Contents> {
        let attempt = async || {
            let read = self.read(world).await;
            let pending = |contents: &Contents| -> Checked<_> {
                let record = contents.unconsumed(&self.state().records)?.map(Entry::Consumed);
                let reads_records = world.has(Name::Brokers) && !world.layout().is_scratch;
                Ok(contents.unfinished()?.pop().or(record.filter(|_| reads_records)))
            };
            match read.and_then(|contents| Ok((pending(&contents)?, contents))) {
                Ok((Some(entry), _)) => Err(format!("{entry:?} is pending")),
                checked => Ok(checked.map(|(_, contents)| contents)),
            }
        };
        world.eventually("the pending work", attempt).await?
    }

    /// Checks that the primary has every acknowledged write, and remembers its states.
    pub(crate) async fn check_present(&self) -> Checked {
        let contents = self.settled(&self.primary()).await?;
        let State { present, rejected, .. } = &mut *self.state();
        if let Some((diary, entry)) = contents.entries().find(|it| rejected.contains(&it.1)) {
            return violated(format!("A: {entry:?} was rejected, but diary {diary} has it"));
        }
        let writes = present.check_writes(&contents, Bounds::ALL)?;
        self.run.recorder.update(|report| report.checked += writes.len() as u64);
        // What was read once must not change either.
        present.contents.check_prefix_of(&contents, true)?;
        present.contents = contents;
        Ok(())
    }

    /// Applies a check to each history, the newest first, until one passes. `only` selects the one
    /// that was the present after that many [`forks`](Self::forks).
    pub(crate) fn in_some_history<T>(
        &self,
        only: Option<usize>,
        check: impl Fn(&History) -> Checked<T>,
    ) -> Checked<T> {
        let state = self.state();
        let all: Vec<_> = state.past.iter().chain([&state.present]).collect();
        let mut failures = Vec::new();
        for history in only.map_or(&all[..], |only| &all[only..=only]).iter().rev() {
            match check(history) {
                Ok(passed) => return Ok(passed),
                Err(Violation(what)) => failures.push(what),
            }
        }
        violated(failures.join("; in an earlier history: "))
    }

    /// Checks that a deployment has an earlier state of some history, and makes it the primary.
    pub(crate) async fn fork(&self, world: &World, bounds: Bounds) -> Checked {
        let contents = self.settled(world).await?;
        let next = self.in_some_history(None, |history| history.fork_at(&contents, bounds))?;
        let mut state = self.state();
        let ended = std::mem::replace(&mut state.present, next);
        let lost = ended
            .writes
            .iter()
            .filter(|(_, it)| it.acked.is_none_or(|at| at >= bounds.acked_before));
        state.unsafe_writes.extend(lost.map(|(write, _)| *write));
        state.past.push(ended);
        state.primary = world.number;
        Ok(())
    }

    /// Writes an entry to each of some diaries, and checks the result.
    pub(crate) async fn write(&self, diaries: &[usize], rng: &mut Rng) -> Checked {
        let mut client = Client::new(self, rng.fork());
        for diary in diaries {
            client.insist(*diary).await?;
        }
        self.check_present().await
    }

    /// Follows a [`fork`](Self::fork): callers write again before the operator sees to the rest.
    pub(crate) async fn recover(&self, rng: &mut Rng) -> Checked {
        self.write(&[0, 1, 2, 3, 6].repeat(8), rng).await?;
        for (_, feature) in &self.features {
            feature.recover(self, rng.fork()).await?;
        }
        Ok(())
    }
}
