//! Runs random trees of workflows with continuations and bursts, and stops each root in a random way,
//! at a random time and among crashes. Nothing that the stop must reach may run afterwards, and no run
//! may be quarantined.
//!
//! Each tree runs twice, with its orders in opposite sequences, as if a restore had lost them. Each
//! order must be booked with the same key both times. `SIM_SEED` replays one seed.

use super::{property::check_all, *};

/// More steps than fit in a batch.
const BURST: u64 = 1_300;

commands! {
    /// Fails for ever.
    struct Failing(String) -> ();
    struct Book(u64) -> ();
    /// Makes the root return if it is `None`.
    struct Order(Option<u64>) -> ();
    struct Branch { seed: u64, depth: u64, round: u64 } -> ();
}

/// A child or a failing call.
#[derive(Debug, Clone)]
struct Started {
    parent: String,
    is_child: bool,
    policy: ClosePolicy,
    is_shielded: bool,
}

#[derive(Default)]
struct Observed {
    started: BTreeMap<String, Started>,
    /// The failing calls that have had an attempt since this was cleared.
    attempted: BTreeSet<String>,
    keys: BTreeMap<u64, BTreeSet<String>>,
    rotation: u64,
}

thread_local! {
    static OBSERVED: RefCell<Observed> = RefCell::default();
}

/// Begins a child or a failing call, and drops its step.
async fn begin(flow: &Flow, rng: &mut Rng, name: String, depth: u64) {
    let policies = [ClosePolicy::Abandon, ClosePolicy::Cancel, ClosePolicy::Terminate];
    let chosen = policies.get(rng.index(4)).copied();
    let policy = chosen.unwrap_or(ClosePolicy::Cancel);
    let (is_child, is_shielded, seed) =
        (depth > 0 && rng.chance(0.6), rng.chance(0.2), rng.next_u64());
    let started = Started { parent: flow.key(), is_child, policy, is_shielded };
    OBSERVED.with_borrow_mut(|all| all.started.insert(name.clone(), started));
    let flow = chosen.map_or_else(|| flow.clone(), |policy| flow.with_close_policy(policy));
    let step = async {
        match is_child {
            true => drop(flow.child(&name, Branch { seed, depth: depth - 1, round: 0 })),
            false => drop(flow.call(Failing(name))),
        }
    };
    if is_shielded { flow.shield(step).await } else { step.await }
}

impl Workflow for Branch {
    const KIND: &'static str = "branch";
    type Activities = (Failing, Book, Fetch);
    type Signals = (Order,);

    async fn run(self, flow: Flow) {
        let Self { seed, depth, round } = self;
        let mut rng = Rng::new(seed.wrapping_add(round));
        let name = |part| format!("{}.{round}-{part}", flow.key());
        if round < 2 {
            for part in 0..rng.below(3) {
                begin(&flow, &mut rng, name(part), depth).await;
            }
            if rng.chance(0.04) {
                // Steps that begin together may do so in another order in each replay.
                let first = OBSERVED.with_borrow_mut(|all| {
                    all.rotation += 500;
                    all.rotation
                });
                let step = |it| match it % 50 {
                    0 => flow.call(Fetch(it as usize)).map(drop).left_future(),
                    _ => flow.sleep_until(duractor::Timestamp(it)).map(drop).right_future(),
                };
                join_all(Vec::from_iter((0..BURST).map(|it| step((first + it) % BURST)))).await;
            }
            if round == 0 && rng.chance(0.5) {
                _ = flow.sleep(millis(rng.below(300))).await;
                return flow.continue_as_new(Self { round: 1, ..self }).await;
            }
        }
        match flow.signal_within(DAY).await {
            Ok(Order(Some(order))) => {
                _ = flow.call(Book(order)).await;
                flow.continue_as_new(Self { round: round + 2, ..self }).await
            }
            _ => begin(&flow, &mut rng, name(9), depth).await,
        }
    }
}

async fn boot(sim: &SimEnv) -> Node {
    let fail = |Failing(name), _| async {
        OBSERVED.with_borrow_mut(|all| all.attempted.insert(name));
        Err("it is down".into())
    };
    let book = |Book(order), attempt: Attempt| async move {
        let key = attempt.idempotency_key().to_owned();
        OBSERVED.with_borrow_mut(|all| all.keys.entry(order).or_default().insert(key));
        Ok(())
    };
    let settings = ActivitySettings::default().backoff(secs(2), secs(2));
    let node = small_node(sim).await.workflow::<Branch>();
    let node = node.activity(settings, |_: Fetch, _| async { Ok(String::new()) });
    node.activity(settings, fail).activity(settings, book).start().boxed_local().await.unwrap()
}

/// What has reached a run for certain.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Stop {
    Return,
    Cancel,
    Terminate,
    Delete,
    Erase,
}

/// Returns what must reach a run or a call if this has reached the root.
fn reaches(root: Stop, all: &BTreeMap<String, Started>, name: &str) -> Option<Stop> {
    let Some(work) = all.get(name) else { return Some(root) };
    Some(match (reaches(root, all, &work.parent)?, work.policy) {
        (Stop::Terminate, ClosePolicy::Abandon) if work.is_child => return None,
        (Stop::Terminate, _) => Stop::Terminate,
        // A cancellation may make the child return before its termination arrives.
        (_, ClosePolicy::Terminate) => Stop::Return,
        (_, ClosePolicy::Cancel) => Stop::Cancel,
        (Stop::Cancel, _) if work.is_child && !work.is_shielded => Stop::Cancel,
        _ => return None,
    })
}

async fn stop(node: &Node, how: Stop) -> Result<(), duractor::BoxError> {
    let (root, inspector) = (node.entity::<Run<Branch>>("root")?, node.inspect());
    let change = async |change| inspector.change_workflow(root.id(), change, "a test").await;
    match how {
        Stop::Return => _ = root.signal(Order(None)).await?,
        Stop::Cancel => _ = root.cancel().await?,
        Stop::Terminate => _ = change(WorkflowChange::Terminate).await?,
        Stop::Delete => _ = root.delete().await?,
        Stop::Erase => _ = node.force_erase(root.id()).await?,
    }
    Ok(())
}

/// Checks one run of the tree, and returns the keys of its orders.
async fn observe(
    sim: SimEnv,
    is_reversed: bool,
) -> Result<BTreeMap<u64, BTreeSet<String>>, duractor::BoxError> {
    OBSERVED.take();
    let (mut rng, mut node) = (Rng::new(sim.seed()), boot(&sim).await);
    let run = |node: &Node, key: &str| node.entity::<Run<Branch>>(key);
    run(&node, "root")?.start(Branch { seed: rng.next_u64(), depth: 2, round: 0 }).await?;
    let mut orders = Vec::from_iter((0..rng.below(5)).map(|_| rng.below(3)));
    if is_reversed {
        orders.reverse();
    }
    for order in &orders {
        run(&node, "root")?.signal(Order(Some(*order))).await?;
    }
    let stops = [Stop::Return, Stop::Cancel, Stop::Terminate, Stop::Delete, Stop::Erase];
    let (how, crash_at) = (stops[rng.index(stops.len())], rng.below(3));
    // Without orders, the stop can arrive while the tree still grows.
    sleep(millis(if orders.is_empty() { rng.below(200) } else { 3_000 })).await;
    for phase in 0..2 {
        if phase == crash_at {
            node.kill().await;
            sim.kill();
            node = boot(&sim).await;
        }
        if phase == 0 {
            stop(&node, how).await?;
            sleep(millis(rng.below(20))).await;
        }
    }
    sleep(secs(10)).await;
    OBSERVED.with_borrow_mut(|all| all.attempted.clear());
    sleep(secs(3)).await;
    let Observed { started, attempted, keys, .. } = OBSERVED.take();
    for (name, work) in &started {
        let status = match work.is_child {
            true => run(&node, name)?.status().await?,
            false if attempted.contains(name) => WorkflowStatus::Running,
            false => WorkflowStatus::Finished(()),
        };
        let reached = reaches(how, &started, name);
        let is_spared = reached.is_none() && work.is_child && work.parent == "root";
        let is_stopped = !matches!(status, WorkflowStatus::Running | WorkflowStatus::NotStarted);
        if reached.is_some() && status == WorkflowStatus::Running || is_spared && is_stopped {
            return Err(format!("after {how:?}, {name} is {status:?}: {work:?}").into());
        }
    }
    let booked = keys.iter().flat_map(|(order, keys)| keys.iter().map(|_| *order));
    orders.sort_unstable();
    if !booked.eq(orders.iter().copied()) {
        return Err(format!("the orders {orders:?} have the keys {keys:?}").into());
    }
    Ok(keys)
}

pub(super) fn check(seed: u64) -> Result<(), String> {
    let [first, second] = [false, true].map(|is_reversed| {
        let before = always_replay(is_reversed);
        let keys = run_sim(seed, async |sim| observe(sim, is_reversed).await);
        always_replay(before);
        keys.map_err(|error| error.to_string())
    });
    let (first, second) = (first?, second?);
    if first == second { Ok(()) } else { Err(format!("the keys {first:?} became {second:?}")) }
}

#[test]
fn stopped_tree_runs_nothing() {
    check_all(0..6, check);
}
