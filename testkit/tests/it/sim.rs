//! Tests of application simulation: correct applications pass, and mistakes are detected.

use std::sync::atomic::AtomicBool;

use duractor_testkit::{
    Fault as DiskFault,
    sim::{Check, Endpoint, Fault, Unreliable},
};

use crate::common::*;

#[derive(Event, Debug, PartialEq)]
enum Moved {
    Deposited { cents: u64 },
    Withdrawn { cents: u64 },
}

commands! {
    /// Replies whether the balance was sufficient.
    struct Withdraw { cents: u64 } -> bool;
    struct Balance -> u64;
}

/// A mistake that an application may make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    None,
    /// Replies to reads from a process-local cache.
    Remembers,
    /// Replies to writes from a process-local cache.
    AnswersRemembered,
    /// `apply` depends on more than its arguments.
    ImpureApply,
}

struct Account {
    mistake: Mistake,
    remembered: AtomicU64,
}

impl Account {
    fn new(mistake: Mistake) -> Self {
        Self { mistake, remembered: AtomicU64::new(0) }
    }
}

/// Number of `apply` calls in this process.
static APPLIED: AtomicU64 = AtomicU64::new(0);

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = (u64, bool);
    type Event = Moved;
    type Commands = (Deposit, Withdraw, Balance);

    fn apply((cents, impure): &mut (u64, bool), event: &Moved) {
        match event {
            // Deposits this large are made only if the mistake is enabled.
            Moved::Deposited { cents: 1_000_001.. } => *impure = true,
            Moved::Deposited { cents: more } => *cents += more,
            // An impure replay can arrive at a lower balance than the one that was checked.
            Moved::Withdrawn { cents: less } if *impure => *cents = cents.saturating_sub(*less),
            Moved::Withdrawn { cents: less } => *cents -= less,
        }
        if *impure {
            *cents += APPLIED.fetch_add(1, Ordering::Relaxed) % 2;
        }
    }
}

impl Handle<Deposit> for Account {
    fn handle(&self, _: &(u64, bool), deposit: Deposit, _: &Context) -> Effect<Self, u64> {
        let before = self.remembered.fetch_add(deposit.cents, Ordering::Relaxed);
        let impure = self.mistake == Mistake::ImpureApply;
        let cents = deposit.cents + if impure { 1_000_000 } else { 0 };
        let effect = Self::persist(Moved::Deposited { cents });
        match self.mistake {
            Mistake::AnswersRemembered => effect.reply_with(before + cents),
            _ => effect.reply(|(cents, _)| *cents),
        }
    }
}

handler!(Account, Withdraw, |(cents, _), withdraw, _| {
    sometimes!(*cents < withdraw.cents, "the balance was insufficient");
    if *cents < withdraw.cents {
        return Effect::reply(false);
    }
    Self::persist(Moved::Withdrawn { cents: withdraw.cents }).reply_with(true)
});

impl Handle<Balance> for Account {
    fn handle(&self, (cents, _): &(u64, bool), _: Balance, _: &Context) -> Effect<Self, u64> {
        match self.mistake {
            Mistake::Remembers => Effect::reply(self.remembered.load(Ordering::Relaxed)),
            _ => Effect::reply(*cents),
        }
    }
}

fn app(node: NodeBuilder, _: &World) -> NodeBuilder {
    node.register(Account::new(Mistake::None))
}

/// Spawns three clients that deposit, withdraw and read balances.
fn load(world: &World) {
    world.clients(3, |world, client| async move {
        let account = world.entity::<Account>(if client == 0 { "alice" } else { "bob" });
        // The final checks verify each outcome.
        match world.rng().below(3) {
            0 => drop(account.ask(Deposit { cents: 1 + world.rng().below(100) }).await),
            1 => drop(account.ask(Withdraw { cents: 1 + world.rng().below(50) }).await),
            _ => drop(account.ask(Balance).await),
        }
    });
}

#[sim_test(app, seeds = 5)]
async fn full_disk_loses_nothing(world: World) {
    load(&world);
    world.advance(millis(300)).await;
    world.fill_disk(2);
    world.advance(secs(1)).await;
    world.heal();
    world.crash(2);
    world.restart(2);
}

#[sim_test(app, seeds = 3)]
async fn heal_ends_disk_stalls(world: World) {
    (1..=3).for_each(|node| world.stall_disk(node, secs(600)));
    world.advance(secs(1)).await;
    world.heal();
    let account = world.entity::<Account>("carol").retry_timeout(secs(20));
    let given = account.ask(Deposit { cents: 5 }).await;
    assert!(given.is_ok(), "{given:?}");
}

/// The end of a run heals any faults that the script left.
#[sim_test(app, seeds = 3)]
async fn full_disk_is_healed_at_end_of_run(world: World) {
    load(&world);
    world.fill_disk(1);
    world.fill_disk(2);
    world.advance(secs(2)).await;
}

#[sim_test(diaries, seeds = 3)]
async fn full_disk_does_not_block_shards_for_long(world: World) {
    world.fill_disk(2);
    // Write more than the log has preallocated.
    for page in 0..40 {
        let scheduler = world.entity::<Diary>(page.to_string()).retry_timeout(secs(3));
        let written = async || scheduler.ask(Note { bytes: 8_000 }).await.is_ok();
        world.until("a page is written", secs(60), written).await;
    }
}

#[sim_test(app, seeds = 3)]
async fn freeze_lasts_until_later_deadline(world: World) {
    let (began, pause) = (world.elapsed(), secs(2));
    world.freeze(1, millis(100));
    world.freeze(1, pause);
    // The final checks verify the outcome.
    let _ = world.entity::<Account>("carol").at(1).ask(Balance).await;
    assert!(world.elapsed() - began >= pause);
}

#[test]
fn nemesis_with_long_pauses_ends_with_run() {
    for seed in 0..3 {
        passes(with(Mistake::None), seed, async |world: World| {
            world.nemesis(Nemesis::of([Fault::Crash]).every(secs(600)));
            world.advance(millis(100)).await;
        });
    }
}

#[test]
fn nemesis_crashes_single_node() {
    let faults = |fault: Fault| {
        let outcome = with(Mistake::None).nodes(1).run(1, async |world: World| {
            load(&world);
            world.nemesis(Nemesis::of([fault]));
            world.advance(secs(3)).await;
        });
        outcome.passed();
        outcome.faults
    };
    assert!(faults(Fault::Crash).contains_key("crash"));
    assert!(faults(Fault::Partition).is_empty());
}

#[test]
fn panic_in_spawned_task_is_reported() {
    let outcome = with(Mistake::None).run(3, async |world: World| {
        world.spawn(async { panic!("deliberate panic") });
        world.until("it is over", secs(1), async || false).await;
    });
    let what = outcome.violation.unwrap_or_default();
    assert!(what.starts_with("panic") && what.contains("deliberate panic"), "{what}");
}

fn with(mistake: Mistake) -> Sim {
    Sim::new(move |node, _| node.register(Account::new(mistake)))
}

/// Returns the failure message for an application with this mistake.
fn found(mistake: Mistake) -> String {
    failure_message(|| {
        with(mistake).seeds(100).test("the_test", async |world: World| {
            load(&world);
            world.nemesis(Nemesis::of([Fault::Crash, Fault::Partition]));
            world.advance(secs(3)).await;
        });
    })
}

/// An invalid command fails the test, and so does a run without any checked command.
#[test]
fn test_that_checks_nothing_fails() {
    let outcome = with(Mistake::None).run(1, async |world: World| {
        let _ = world.ask::<Account, _>("", Balance).await;
    });
    assert_violation(&outcome, "account/ cannot execute Balance");
    let text = failure_message(|| {
        with(Mistake::None).seeds(2).test("the_test", async |world: World| {
            world.partition(&[1], &[2, 3]);
            let alone = world.entity::<Account>("carol").at(1).retry_timeout(Duration::ZERO);
            let _ = alone.ask(Deposit { cents: 1 }).await;
        });
    });
    assert!(text.contains("no reply was received and checked"), "{text}");
}

/// Clients start only once the script waits, so a script that never does would check nothing.
#[test]
fn test_in_which_no_time_passes_fails() {
    let text = failure_message(|| {
        with(Mistake::None).seeds(2).test("the_test", async |world: World| load(&world));
    });
    assert!(text.contains("clients did nothing because no time passed"), "{text}");
}

#[test]
fn test_whose_transactions_never_commit_fails() {
    let outcome = pockets().nodes(1).run(1, async |world: World| {
        let forwarded = world.transaction(|one| {
            one.ask::<Pocket, _>("left", Forward { to: "right".into(), cents: 5 });
        });
        let _ = forwarded.await;
    });
    assert_violation(&outcome, "an effect with deliveries, reminders or calls");
    let text = failure_message(|| {
        pockets().seeds(1).test("the_test", async |world: World| {
            (1..=3).for_each(|node| world.crash(node));
            let moved = world.transaction(|one| {
                one.ask::<Pocket, _>("left", Receive { cents: 0 });
            });
            let _ = moved.await;
        });
    });
    assert!(text.contains("transactions were started, but none was committed"), "{text}");
}

commands! {
    /// Replies with the previous value.
    struct Write { number: u64 } -> u64;
}

struct Board;

impl DurableState for Board {
    const KIND: &'static str = "board";
    type State = u64;
    type Commands = (Write,);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().keep_snapshots(1).snapshot_every(10)
    }
}

handler!(Board, Write, |number, write, _| Self::replace(write.number).reply_with(*number));

#[test]
fn durable_state_is_checked_from_oldest_retained_state() {
    let sim = Sim::new(|node, _: &World| node.register(Board));
    let some_are_checked = |seed| {
        let outcome = sim.run(seed, async |world: World| {
            for number in 1..=25 {
                world.ask::<Board, _>("one", Write { number }).await?;
            }
            // Wait until superseded states are deleted.
            world.advance(secs(1)).await;
            Ok::<(), AskError>(())
        });
        outcome.passed();
        (1..25).contains(&outcome.checked)
    };
    assert!((0..5).any(some_are_checked));
}

#[derive(Event)]
struct Filled {
    items: HashMap<u32, u32>,
}

#[derive(Command)]
#[command(reply = ())]
struct Fill;

struct Basket;

impl EventSourced for Basket {
    const KIND: &'static str = "basket";
    type State = u64;
    type Event = Filled;
    type Commands = (Fill,);

    fn apply(items: &mut u64, event: &Filled) {
        *items += event.items.len() as u64;
    }
}

handler!(Basket, Fill, |_, _, _| {
    Self::persist(Filled { items: (0..50).map(|item| (item, 1)).collect() }).no_reply()
});

#[test]
fn hash_map_in_event_is_explained() {
    let sim = Sim::new(|node, _: &World| node.register(Basket));
    let outcome = sim.run(1, async |world: World| {
        world.ask::<Basket, _>("red", Fill).await.map_err(|error| error.to_string())
    });
    assert_violation(&outcome, "use a `BTreeMap`");
}

#[derive(Event)]
struct Numbered {
    number: u64,
}

commands! {
    struct Number -> ();
    /// Has a reply that cannot be encoded.
    struct Buy -> Receipt;
}

#[derive(Deserialize)]
struct Receipt;

impl Serialize for Receipt {
    fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("out of paper"))
    }
}

/// The next number, shared by all counters.
static NEXT: AtomicU64 = AtomicU64::new(1);

/// An entity whose handler depends on more than its state.
struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = u64;
    type Event = Numbered;
    type Commands = (Number, Buy);

    fn apply(last: &mut u64, event: &Numbered) {
        *last = event.number;
    }
}

handler!(Counter, Number, |_, _, _| {
    Self::persist(Numbered { number: NEXT.fetch_add(1, Ordering::Relaxed) }).no_reply()
});

handler!(Counter, Buy, |_, _, _| Self::persist(Numbered { number: 1 }).reply(|_| Receipt));

fn counters() -> Sim {
    Sim::new(|node, _: &World| node.register(Counter))
}

/// The message names generated ids and clocks before the order of a `HashMap`.
#[test]
fn id_generated_in_handler_is_explained() {
    let outcome = counters().run(1, async |world: World| {
        world.ask::<Counter, _>("red", Number).await.map_err(|error| error.to_string())
    });
    assert_violation(&outcome, "random numbers or ids");
}

/// No fault makes a handler fail, so a command that always fails is a violation.
#[test]
fn always_failing_command_is_reported() {
    let outcome = counters().run(1, async |world: World| {
        let _ = world.ask::<Counter, _>("red", Buy).await;
    });
    assert_violation(&outcome, "cannot execute Buy");
}

#[derive(Event)]
enum Turned {
    Opened,
    Closed,
}

commands! {
    /// Opens and closes the gate.
    struct Turn -> ();
    /// Replies with the time.
    struct Knock -> u64;
}

struct Gate;

impl EventSourced for Gate {
    const KIND: &'static str = "gate";
    type State = bool;
    type Event = Turned;
    type Commands = (Turn, Knock);

    fn apply(open: &mut bool, event: &Turned) {
        *open = matches!(event, Turned::Opened);
    }
}

handler!(Gate, Turn, |_, _, _| Self::persist_all(vec![Turned::Opened, Turned::Closed]).no_reply());

handler!(Gate, Knock, |open, _, context| {
    sometimes!(*open, "the gate was open");
    assert!(!*open, "handlers never see the gate open");
    Effect::reply(context.now().0)
});

/// The check runs a handler again only at the revision and time at which it first ran.
#[test]
fn handlers_are_checked_on_states_they_saw() {
    let sim = Sim::new(|node, _: &World| node.register(Gate));
    for seed in 0..3 {
        let outcome = sim.run(seed, async |world: World| {
            world.clients(3, |world, client| async move {
                let gate = world.entity::<Gate>("north");
                match client {
                    0 => drop(gate.ask(Turn).await),
                    _ => drop(gate.ask(Knock).await),
                }
            });
            world.advance(secs(1)).await;
        });
        outcome.passed();
        assert!(outcome.checked > 20, "{} commands", outcome.checked);
        assert_eq!(outcome.marks["the gate was open"], 0);
    }
}

/// Uses a test that fails whenever a node is partitioned, regardless of other faults.
#[test]
fn failing_faults_are_minimized() {
    let test = async |world: World| {
        world.nemesis(Nemesis::default().every(millis(100)));
        for _ in 0..100 {
            world.advance(millis(20)).await;
            assert!(!world.faults().contains_key("partition"), "a node was cut off");
        }
    };
    let sim = with(Mistake::None).seeds(50);
    let text = failure_message(|| sim.test("the_test", test));
    assert_mentions(&text, &["violation: panic: ", "a node was cut off"]);
    assert!(text.contains("\n1 of the "), "one fault is enough: {text}");
}

#[test]
fn test_without_seeds_fails() {
    let text =
        failure_message(|| with(Mistake::None).seeds(0).test("the_test", async |_: World| ()));
    assert!(text.contains("is empty, so nothing would be tested"), "{text}");
}

#[test]
fn always_invariant_is_checked_after_script() {
    let broken = Arc::new(AtomicBool::new(false));
    let looked_at = broken.clone();
    let sim = with(Mistake::None).always("it is intact", move |_| {
        let broken = looked_at.load(Ordering::Relaxed);
        std::future::ready(if broken { Err("it is broken".to_owned()) } else { Ok(()) })
    });
    let outcome = sim.run(1, async |world: World| {
        world.advance(millis(10)).await;
        broken.store(true, Ordering::Relaxed);
    });
    assert_violation(&outcome, "it is broken");
}

/// Runs a test of this binary with these environment variables and returns its output.
fn run_with_env<const N: usize>(test: &str, variables: [(&str, &str); N]) -> String {
    let program = std::env::current_exe().expect("the path of the test binary is known");
    let mut again = std::process::Command::new(program);
    again.args(["--exact", test, "--nocapture", "--include-ignored"]).envs(variables);
    let output = again.output().expect("the test binary starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    text(&output.stdout) + &text(&output.stderr)
}

/// Number of runs of the next test in this process. It is not derived from the seed.
static RUNS: AtomicU64 = AtomicU64::new(0);

#[sim_test(app, seeds = 1)]
#[ignore = "fails when its runs are compared; run by the next test"]
async fn trace_differs_between_runs(world: World) {
    world.trace(format!("this is run {}", RUNS.fetch_add(1, Ordering::Relaxed)));
}

#[test]
fn sim_twice_compares_two_runs() {
    let printed = run_with_env("sim::trace_differs_between_runs", [("SIM_TWICE", "1")]);
    for part in ["two runs of the seed differ, first in\n", "this is run 0\n", "this is run 1\n"] {
        assert!(printed.contains(part), "{printed}");
    }
}

/// Prefix of the line that prints a map's key order.
const ORDER: &str = "the order is";

/// Prints a map's key order after a command was handled and a node has recovered.
#[sim_test(app, seeds = 3)]
#[ignore = "run by the next test, in separate processes"]
async fn traces_hash_map_order(world: World) {
    let deposit = world.ask::<Account, _>("red", Deposit { cents: 1 });
    deposit.await.expect("no fault has been injected yet");
    world.crash(1);
    world.restart(1);
    world.advance(secs(1)).await;
    let map: HashMap<u8, ()> = (0..32).map(|key| (key, ())).collect();
    println!("{ORDER} {:?}", map.keys());
}

/// A seed that failed as the third run of one process must replay as the first run of another, with
/// logging enabled.
#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn hash_map_order_is_derived_from_seed() {
    let orders = |printed: String| -> Vec<String> {
        printed.lines().filter_map(|line| Some(line.split_once(ORDER)?.1.to_owned())).collect()
    };
    let test = "sim::traces_hash_map_order";
    let all = orders(run_with_env(test, [("SIM_THREADS", "1")]));
    let distinct = all.iter().collect::<BTreeSet<_>>().len();
    assert_eq!(distinct, 3, "each seed has its own order: {all:?}");
    let replayed = orders(run_with_env(test, [("SIM_SEED", "2"), ("RUST_LOG", "duractor=debug")]));
    assert_eq!(replayed.first(), Some(&all[2]));
}

#[test]
fn seed_replays_with_selected_faults() {
    let test = "sim::slow::accounts_under_everything";
    let variables = [("SIM_SEED", "3"), ("SIM_FAULTS", "none"), ("RUST_LOG", "duractor=info")];
    let printed = run_with_env(test, variables);
    assert_mentions(&printed, &[&format!("{test}: 1 seeds, "), ", faults {}, ", "INFO"]);
}

#[test]
fn nondeterministic_test_is_explained() {
    let runs = AtomicU64::new(0);
    let text = failure_message(|| {
        with(Mistake::None).seeds(1).test("the_test", async |_: World| {
            assert!(runs.fetch_add(1, Ordering::Relaxed) > 0, "this is the first run");
        });
    });
    assert_mentions(&text, &["a second run of the seed differs", "without `biased;`"]);
}

#[test]
fn application_invariants_are_checked() {
    let sim = with(Mistake::None).invariant("no account is rich", |world: World| async move {
        let balance = world.ask::<Account, _>("alice", Balance).await;
        match balance.map_err(|error| error.to_string())? {
            0..100 => Ok(()),
            balance => Err(format!("alice has {balance}")),
        }
    });
    let give = |cents| {
        sim.run(1, async move |world: World| {
            let given = world.ask::<Account, _>("alice", Deposit { cents }).await;
            given.map(drop).map_err(|error| error.to_string())
        })
    };
    give(99).passed();
    assert_eq!(give(100).violation.as_deref(), Some("no account is rich: alice has 100"));
}

#[test]
fn always_invariant_is_checked_during_script() {
    let sim = with(Mistake::None).always("no account is rich", |world: World| async move {
        match world.ask::<Account, _>("alice", Balance).await {
            Ok(100..) => Err("alice is".to_owned()),
            _ => Ok(()),
        }
    });
    let outcome = sim.run(1, async |world: World| {
        let alice = world.entity::<Account>("alice");
        alice.ask(Deposit { cents: 100 }).await?;
        world.advance(secs(1)).await;
        alice.ask(Withdraw { cents: 100 }).await.map(drop)
    });
    assert_eq!(outcome.violation.as_deref(), Some("no account is rich: alice is"));
}

#[derive(Event)]
struct Rang {
    at: u64,
}

commands! {
    struct Wind -> ();
    struct Ring -> ();
    /// Replies with the time at which it last rang, or 0 if it never has.
    struct RangAt -> u64;
}

struct Alarm;

/// Delay between winding the alarm and its ringing.
const NIGHT: Duration = secs(8 * 3_600);

impl EventSourced for Alarm {
    const KIND: &'static str = "alarm";
    type State = u64;
    type Event = Rang;
    type Commands = (Wind, Ring, RangAt);

    fn apply(rang: &mut u64, event: &Rang) {
        *rang = event.at;
    }
}

handler!(Alarm, Wind, |_, _, _| Effect::nothing().remind_after("ring", NIGHT, Ring).no_reply());
handler!(Alarm, Ring, |_, _, context| Self::persist(Rang { at: context.now().0 }).no_reply());
handler!(Alarm, RangAt, |rang, _, _| Effect::reply(*rang));

#[sim_test(|node: NodeBuilder, _: &World| node.register(Account::new(Mistake::None)), seeds = 1)]
async fn request_ids_expire_when_the_wall_clocks_advance(world: World) {
    let deposit = async || {
        let account = world.node(1).unwrap().entity::<Account>("ann").unwrap();
        let id = duractor::RequestId::new("once").unwrap();
        account.ask(Deposit { cents: 5 }).request_id(id).await.unwrap()
    };
    assert_eq!(deposit().await, 5);
    for (hours, balance) in [(23, 5), (2, 10)] {
        world.advance_wall_clock(secs(hours * 3_600));
        assert_eq!(deposit().await, balance);
    }
}

/// The wall clocks skip hours without the cluster being simulated for that long.
#[sim_test(|node: NodeBuilder, _: &World| node.register(Alarm), seeds = 3)]
async fn reminder_fires_after_wall_clock_advances(world: World) -> Result<(), AskError> {
    let (alarm, set) = (world.entity::<Alarm>("bedroom"), world.now());
    alarm.ask(Wind).await?;
    world.advance_wall_clock(NIGHT);
    let rang = async || matches!(alarm.ask(RangAt).await, Ok(1..));
    world.until("it rings", secs(20), rang).await;
    assert!(alarm.ask(RangAt).await? >= set.0 + NIGHT.as_millis() as u64);
    assert!(world.elapsed() < secs(60));
    Ok(())
}

#[derive(Event)]
struct Shifted {
    by: i64,
}

commands! {
    /// Withdraws money and sends it ten seconds later.
    struct Pay { to: String, cents: i64 } -> ();
    struct Forward { to: String, cents: i64 } -> ();
    struct Receive { cents: i64 } -> ();
    struct Count -> i64;
}

struct Pocket;

impl EventSourced for Pocket {
    const KIND: &'static str = "pocket";
    type State = i64;
    type Event = Shifted;
    type Commands = (Pay, Forward, Receive, Count);

    fn apply(cents: &mut i64, event: &Shifted) {
        *cents += event.by;
    }
}

handler!(Pocket, Pay, |_, Pay { to, cents }, _| {
    Self::persist(Shifted { by: -cents })
        .remind_after("forward", secs(10), Forward { to, cents })
        .no_reply()
});

handler!(Pocket, Forward, |_, Forward { to, cents }, _| {
    Effect::nothing().deliver::<Pocket, _>(to, Receive { cents }).no_reply()
});

handler!(Pocket, Receive, |_, Receive { cents }, _| {
    Self::persist(Shifted { by: cents }).no_reply()
});

handler!(Pocket, Count, |cents, _, _| Effect::reply(*cents));

fn pockets() -> Sim {
    let sim = Sim::new(|node, _: &World| node.register(Pocket));
    sim.invariant("money is conserved", |world: World| async move {
        let mut sum = 0;
        for pocket in ["left", "right"] {
            let cents = world.ask::<Pocket, _>(pocket, Count).await;
            sum += cents.map_err(|error| error.to_string())?;
        }
        if sum == 0 { Ok(()) } else { Err(format!("the total is off by {sum} cents")) }
    })
}

/// An entity whose state no journal can reproduce: the number of `apply` calls in this process.
struct Odd;

impl EventSourced for Odd {
    const KIND: &'static str = "odd";
    type State = u64;
    type Event = Shifted;
    type Commands = (Receive,);

    fn apply(state: &mut u64, _: &Shifted) {
        *state = APPLIED.fetch_add(1, Ordering::Relaxed) + 1;
    }
}

handler!(Odd, Receive, |_, Receive { cents }, _| Self::persist(Shifted { by: cents }).no_reply());

/// An entity that only receives deliveries is checked if the test watches it.
#[test]
fn watched_entity_is_checked() {
    let run = |watch| {
        let sim = Sim::new(|node, _: &World| node.register(Odd));
        sim.run(1, async move |world: World| {
            let node = world.node(1).expect("it is up");
            let odd = node.entity::<Odd>("one").expect("it is registered");
            odd.ask(Receive { cents: 1 }).await.expect("the command succeeds");
            if watch {
                world.entity::<Odd>("one").watch();
            }
        })
    };
    run(false).passed();
    let text = "the in-memory state differs from the state replayed from the journal";
    assert_violation(&run(true), text);
}

/// Money in transit between entities must not be reported as missing.
#[test]
fn invariants_wait_for_deliveries() {
    passes(pockets(), 1, async |world: World| {
        let paid = world.ask::<Pocket, _>("left", Pay { to: "right".into(), cents: 5 }).await;
        paid.map_err(|error| error.to_string())
    });
}

#[test]
fn test_that_never_ends_is_reported() {
    let sim = with(Mistake::None).ends_within(secs(3));
    let text = failure_message(|| {
        sim.clone().seeds(1).test("the_test", async |_: World| {
            let lock = tokio::sync::Mutex::new(());
            let _held = lock.lock().await;
            drop(lock.lock().await);
        });
    });
    assert!(text.contains("violation: V: the script did not finish within 3s"), "{text}");
    assert!(text.contains("replay: SIM_SEED=0 cargo test the_test"), "{text}");
    let sim = sim.invariant("no account is rich", |_| std::future::pending());
    let what = sim.run(1, async |_| ()).violation;
    assert_eq!(
        what.as_deref(),
        Some("V: no account is rich: the invariant did not return within 3s")
    );
}

#[test]
fn checks_can_be_disabled() {
    let run = |sim: Sim| {
        sim.run(3, async |world: World| {
            load(&world);
            world.advance(secs(1)).await;
        })
    };
    assert!(run(with(Mistake::Remembers)).violation.is_some());
    run(with(Mistake::Remembers).without(Check::Linearizable)).passed();
}

/// An unreliable endpoint rejects, loses and duplicates calls, and records each one that it
/// handles.
#[test]
fn unreliable_endpoint_injects_faults() {
    let sim = with(Mistake::None);
    passes(sim, 5, async |world: World| {
        let faults = Unreliable { refused: 0.2, lost: 0.2, doubled: 0.2, ..Unreliable::default() };
        let seen = Arc::new(AtomicU64::new(0));
        let count = seen.clone();
        let mailer = Endpoint::new(&world, faults, move |mail: &u64| {
            count.fetch_add(*mail, Ordering::Relaxed)
        });
        let (mut rejected, mut lost) = (0, 0);
        for mail in 0..200_u64 {
            match mailer.call(mail).await {
                Ok(_) => {}
                Err(duractor_testkit::sim::CallFailed::Refused) => rejected += 1,
                Err(duractor_testkit::sim::CallFailed::TimedOut) => lost += 1,
            }
        }
        let received = mailer.received();
        let doubled = received.windows(2).filter(|two| two[0] == two[1]).count();
        assert!(rejected > 10 && lost > 10 && doubled > 10, "{rejected} {lost} {doubled}");
        assert_eq!(received.iter().sum::<u64>(), seen.load(Ordering::Relaxed));
        mailer.set_down(true);
        assert!(mailer.call(7).await.is_err());
    });
}

#[test]
fn command_is_not_resent_without_deduplication() {
    let settings = EntitySettings::default().dedup_count(0);
    let sim = Sim::new(move |node, _: &World| node.register(Diary(settings.clone())));
    passes(sim.nodes(1), 1, async |world: World| {
        // Crashes the node as soon as the script waits for a reply.
        let crash = || {
            let later = world.clone();
            world.spawn(async move { later.crash(1) });
        };
        let began = world.elapsed();
        crash();
        let noted = world.ask::<Diary, _>("red", Note { bytes: 1 }).await;
        assert_eq!(noted.map_err(|error| error.commit_status()), Err(CommitStatus::Unknown));
        assert!(world.elapsed() - began < secs(1));
        world.restart(1);
        world.until("it is up", secs(20), async || world.is_up(1)).await;
        let began = world.elapsed();
        crash();
        let noted = world.transaction(|one| {
            one.ask::<Diary, _>("red", Note { bytes: 1 });
        });
        assert!(noted.await.is_err());
        assert!(world.elapsed() - began < secs(1));
    });
}

mod slow {
    use super::*;

    /// Each of these faults is injected in some seed, and the cluster loses no acknowledged data.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn disk_failures_lose_nothing() {
        let kinds = [
            (vec![Fault::FailedSync, Fault::LostDisk], vec!["sync_failed", "disk_replaced"]),
            (vec![Fault::FullDisk], vec!["disk_full"]),
        ];
        for (kinds, names) in kinds {
            let mut injected = BTreeSet::new();
            for seed in 0..5 {
                let outcome = with(Mistake::None).run(seed, async |world: World| {
                    load(&world);
                    world.nemesis(Nemesis::of(kinds.clone()));
                    world.advance(secs(3)).await;
                });
                outcome.passed();
                injected.extend(outcome.faults.into_keys());
            }
            assert!(names.iter().all(|name| injected.contains(name)), "{injected:?}");
        }
    }

    #[sim_test(app, nodes = 3, seeds = 60)]
    #[ignore = "slow; .ci/full runs it"]
    async fn accounts_under_everything(world: World) {
        load(&world);
        world.nemesis(Nemesis::default().every(millis(300)));
        world.advance(secs(3)).await;
    }

    #[sim_test(app, seeds = 40, without = Check::Linearizable)]
    #[ignore = "slow; .ci/full runs it"]
    async fn nemesis_does_not_heal_scripted_faults(world: World) {
        world.nemesis(Nemesis::default().every(millis(50)));
        world.advance(millis(500)).await;
        world.partition(&[1], &[2, 3]);
        world.crash(3);
        for _ in 0..40 {
            world.advance(millis(50)).await;
            assert!(!world.is_up(3), "node 3 was restarted");
        }
        let alone = world.entity::<Account>("carol").at(1).retry_timeout(millis(100));
        assert!(alone.ask(Deposit { cents: 3 }).await.is_err(), "node 1 is not isolated");
    }

    /// A command with an unknown outcome may or may not be in the journal; both are valid.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn unknown_outcomes_are_checked_too() {
        let mut unknown = 0;
        for seed in 0..20 {
            let outcome = with(Mistake::None).run(seed, async |world: World| {
                let account = world.entity::<Account>("alice").retry_timeout(Duration::ZERO);
                for _ in 0..20 {
                    let later = world.clone();
                    world.spawn(async move {
                        later.advance(millis(1)).await;
                        later.crash(1);
                    });
                    if let Err(error) = account.ask(Deposit { cents: 1 }).await {
                        sometimes!(
                            error.commit_status() == CommitStatus::Unknown,
                            "the outcome was unknown"
                        );
                    }
                    world.restart(1);
                    world.advance(millis(400)).await;
                }
            });
            unknown += outcome.marks.get("the outcome was unknown").copied().unwrap_or(0);
            outcome.passed();
        }
        assert!(unknown > 0);
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn mark_that_is_never_true_fails_test() {
        let seeds = |most| {
            with(Mistake::None).seeds(50).test("the_test", async move |world: World| {
                let drawn = world.rng().below(most);
                sometimes!(drawn == 0, "a zero was drawn");
            });
        };
        seeds(2);
        let text = failure_message(|| seeds(u64::MAX));
        assert!(text.contains(r#"never true in 50 seeds: ["a zero was drawn"]"#), "{text}");
    }

    #[sim_test(sim = pockets(), seeds = 30)]
    #[ignore = "slow; .ci/full runs it"]
    async fn transactions_survive_all_faults(world: World) {
        world.clients(3, |world, _| async move {
            let cents = world.rng().below(50) as i64;
            let moved = world.transaction(|both| {
                both.ask::<Pocket, _>("left", Receive { cents: -cents });
                both.ask::<Pocket, _>("right", Receive { cents });
            });
            // The invariant must hold whatever the outcome.
            sometimes!(moved.await.is_ok(), "money was moved");
        });
        world.nemesis(Nemesis::default().every(millis(300)));
        world.advance(secs(3)).await;
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn runs_of_a_seed_are_equal() {
        let run = |seed| {
            with(Mistake::None).run(seed, async |world: World| {
                load(&world);
                world.nemesis(Nemesis::default());
                world.advance(secs(2)).await;
            })
        };
        for seed in 0..5 {
            let (one, other) = (run(seed), run(seed));
            one.passed();
            assert_eq!(one, other);
            assert!(one.checked > 20, "{} commands", one.checked);
        }
        assert_ne!(run(1).trace_hash, run(2).trace_hash);
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn application_mistakes_are_detected() {
        for (mistake, sign) in [
            (Mistake::Remembers, "violation: A/L: "),
            (Mistake::AnswersRemembered, "got a reply that differs from its handler's decision"),
            (Mistake::ImpureApply, "violation: "),
        ] {
            let text = found(mistake);
            assert!(text.contains(sign), "{mistake:?}: {text}");
            assert!(text.contains(" of account/"), "{mistake:?}: {text}");
            assert!(text.contains("replay: SIM_SEED="), "{mistake:?}: {text}");
        }
    }

    /// A cluster that cannot form is reported like any other violation.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn cluster_that_cannot_form_is_reported() {
        let sim = with(Mistake::None).config("timing.heartbeat_ms", 0);
        let outcome = sim.run(1, async |_| ());
        assert_violation(&outcome, "never became fully replicated");
        assert!(
            outcome.trace.iter().any(|line| line.contains("heartbeat_ms")),
            "{:?}",
            outcome.trace
        );
    }

    /// A node whose log fails counts as down: others own its shards, and it is part of no quorum.
    #[sim_test(app, seeds = 10)]
    #[ignore = "slow; .ci/full runs it"]
    async fn node_with_failed_disk_counts_as_down(world: World) {
        load(&world);
        world.advance(millis(300)).await;
        world.disk(2).inject(Rule::on(Op::Sync, DiskFault::DropPages));
        let is_out = async || {
            let status = world.cluster(1).map(|cluster| cluster.status());
            status.is_some_and(|status| {
                let others = status.members.iter().filter(|member| member.up).count();
                others == 2
                    && status.groups.iter().all(|group| group.leader.as_deref() != Some("2.1"))
            })
        };
        world.until("the other nodes continue without it", secs(10), is_out).await;
        let status = world.cluster(2).map(|cluster| cluster.status());
        assert!(
            status.is_some_and(|status| !status.ready),
            "the node reports that it is not ready"
        );
        world.disk(2).heal();
        world.kill(2);
        world.restart(2);
    }

    #[sim_test(app, seeds = 5, shards = 1)]
    #[ignore = "slow; .ci/full runs it"]
    async fn scripted_faults(world: World) -> Result<(), String> {
        load(&world);
        let account = world.entity::<Account>("carol");
        account.ask(Deposit { cents: 5 }).await.map_err(|error| error.to_string())?;
        world.partition(&[1], &[2, 3]);
        world.skew_clock(2, 3_600_000);
        world.slow_link(2, 3, millis(20));
        let alone = account.clone().at(1).retry_timeout(millis(100));
        if let Ok(balance) = alone.ask(Deposit { cents: 3 }).await {
            return Err(format!("an isolated node acknowledged a deposit: {balance}"));
        }
        world.freeze(3, millis(300));
        world.stall_disk(2, millis(300));
        world.advance(secs(1)).await;
        world.heal();
        world.crash(2);
        world.kill(3);
        assert!(!world.is_up(2) && !world.is_up(3) && world.is_up(1));
        world.restart(2);
        let is_up = async || world.is_up(2);
        world.until("node 2 is up", secs(20), is_up).await;
        world.shut_down(1).await;
        world.restart(1);
        world.restart(3);
        world.replace_disk(3);
        world.advance(secs(2)).await;
        let balance = account.ask(Balance).await.map_err(|error| error.to_string())?;
        if balance == 5 || balance == 8 {
            Ok(())
        } else {
            Err(format!("the balance is {balance} cents"))
        }
    }

    /// With fewer faults, a panic at another location must not pass for the same failure.
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn minimization_preserves_the_failure() {
        let test = async |world: World| {
            let kinds = [Fault::Crash, Fault::Partition];
            world.nemesis(Nemesis::of(kinds).every(millis(100)));
            world.advance(secs(2)).await;
            let injected = world.faults();
            let was_cut = injected.contains_key("partition");
            assert!(!(was_cut && injected.contains_key("crash")), "both were injected");
            assert!(!was_cut, "one was injected");
        };
        let sim = with(Mistake::None);
        let both = |seed: &u64| {
            let violation = sim.run(*seed, test).violation;
            violation.is_some_and(|what| what.contains("both were injected"))
        };
        let seed = (0..50).find(both).expect("a seed with both");
        let text =
            failure_message(|| sim.clone().seed_range(seed..seed + 1).test("the_test", test));
        assert!(text.contains("both were injected"), "{text}");
    }
}
