//! Workflows. This file has the activities, and a workflow whose code each test supplies.

mod clock_steps;
mod cost;
mod endings;
mod giving_up;
mod processes;
mod property;
mod replays;
mod steps;
mod stopping;
mod stored;
mod trees;
mod updates;

use std::{cell::RefCell, collections::HashSet, rc::Rc};

use duractor::{
    activity::{ActivityError, ActivitySettings, Attempt},
    config::Loader,
    tenant::Tenant,
    testing::always_replay,
    workflow::*,
};
use duractor_journal::LogJournal;
use duractor_testkit::{SimEnv, entity::EntityTestKitBuilder, run_sim};
use futures_util::{
    FutureExt,
    future::{LocalBoxFuture, join, join_all, try_join_all},
};
use tokio::time::{sleep, timeout};

use crate::common::*;

const DAY: Duration = secs(86_400);

type Output = Result<Vec<u64>, StepError>;

commands! {
    /// Takes this many milliseconds, and fails forever if that is 0.
    struct Work(u64) -> u64;
    struct Tally(HashMap<u64, HashSet<u64>>) -> ();
    /// Replies with this many bytes.
    struct Fetch(usize) -> String;
    struct Note(u64) -> ();
    struct Memo(String) -> ();
    /// Runs the code of the last [`deploy`] on this number.
    struct Job(u64) -> Output;
}

/// Charges a customer such as `cust-12`, and replies with the number of calls so far.
#[derive(Command)]
#[command(reply = u64, version = 2, oldest = 2)]
struct Charge(String);

fn charge(customer: u64) -> Charge {
    Charge(format!("cust-{customer}"))
}

type Code = Rc<dyn Fn(Flow, u64) -> LocalBoxFuture<'static, Output>>;

thread_local! {
    static CODE: RefCell<Option<Code>> = const { RefCell::new(None) };
}

/// Sets the code of [`Job`] on this thread. A run in memory keeps its code until it is replayed.
fn deploy(code: impl AsyncFn(Flow, u64) -> Output + 'static) {
    let code = Rc::new(code);
    CODE.set(Some(Rc::new(move |flow, input| {
        let code = code.clone();
        async move { code(flow, input).await }.boxed_local()
    })));
}

impl Workflow for Job {
    const KIND: &'static str = "job";
    const RETENTION: Option<Duration> = Some(DAY);
    type Activities = (Work, Tally, Fetch, Charge);
    type Signals = (Note, Memo);

    fn run(self, flow: Flow) -> impl Future<Output = Output> {
        CODE.with_borrow(Clone::clone).unwrap()(flow, self.0)
    }

    fn settings() -> EntitySettings {
        EntitySettings::default().idle_timeout(secs(10)).delete_events(true)
    }
}

impl Progress for Job {
    type Value = u64;
}

struct Till;

impl DurableState for Till {
    const KIND: &'static str = "till";
    type State = u64;
    type Commands = (Deposit,);
}

handler!(Till, Deposit, |total, Deposit { cents }, _| Self::replace(total + cents).reply(|it| *it));

/// The input of each call, by idempotency key, in the order of their first attempts.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<(String, u64)>>>);

impl Calls {
    async fn work(self, Work(ms): Work, attempt: Attempt) -> Result<u64, ActivityError> {
        let call = (attempt.idempotency_key().to_owned(), ms);
        if !self.0.lock().unwrap().contains(&call) {
            self.0.lock().unwrap().push(call);
        }
        tokio::time::sleep(millis(ms)).await;
        if ms == 0 { Err("it is down".into()) } else { Ok(ms) }
    }

    async fn charge(self, Charge(name): Charge, attempt: Attempt) -> Result<u64, ActivityError> {
        let mut calls = self.0.lock().unwrap();
        calls.push((attempt.idempotency_key().to_owned(), name[5..].parse().unwrap()));
        Ok(calls.len() as u64)
    }

    fn keys(&self) -> Vec<String> {
        self.0.lock().unwrap().iter().map(|(key, _)| key.clone()).collect()
    }

    fn inputs(&self) -> Vec<u64> {
        self.0.lock().unwrap().iter().map(|(_, ms)| *ms).collect()
    }
}

fn app(node: NodeBuilder, calls: &Calls) -> NodeBuilder {
    let (works, charges, settings) = (calls.clone(), calls.clone(), ActivitySettings::default());
    updates::register(node)
        .workflow::<Job>()
        .workflow::<replays::Racer>()
        .register(Till)
        .activity(settings, move |it, attempt| works.clone().work(it, attempt))
        .activity(settings, move |it, attempt| charges.clone().charge(it, attempt))
        .activity(settings, |_: Tally, _| async { Ok(()) })
        .activity(settings, |Fetch(bytes), _| async move { Ok("x".repeat(bytes)) })
}

/// A plain node, because the test kits never keep a suspended function. Its methods address the run
/// with the key `1`.
struct Host {
    sim: SimEnv,
    node: Node,
    calls: Calls,
}

/// Runs a test with suspended functions, and then with a replay at every event.
fn in_both_modes(test: impl AsyncFn(Host)) {
    for replays in [false, true] {
        println!("replays at every event: {replays}");
        let before = always_replay(replays);
        on_host(&test);
        always_replay(before);
    }
}

fn on_host<T>(test: impl AsyncFnOnce(Host) -> T) -> T {
    run_sim(1, async |sim| {
        let calls = Calls::default();
        let node = boot(&sim, &calls).await;
        test(Host { sim, node, calls }).await
    })
}

/// Returns the builder of a node that starts quickly.
async fn small_node(sim: &SimEnv) -> NodeBuilder {
    let loader = Loader::new().set("node.data_dir", "/data").set("log.segment_bytes", "262144");
    let mut log = loader.load().unwrap().log_config();
    log.shards = 1;
    let journal = LogJournal::open(log, sim.env()).await.unwrap();
    Node::builder("/data").env(sim.env()).journal(journal)
}

async fn boot(sim: &SimEnv, calls: &Calls) -> Node {
    app(small_node(sim).await, calls).start().boxed_local().await.unwrap()
}

/// Returns the output of a run that ends within two minutes.
async fn output_of(run: &EntityRef<Run<Job>>) -> Output {
    timeout(secs(120), run.result()).await.unwrap().unwrap()
}

impl Host {
    fn run(&self, key: &str) -> EntityRef<Run<Job>> {
        self.node.entity(key).unwrap()
    }

    /// Sends a command that must be accepted, and lets short steps end.
    async fn send<C: Command<Reply = bool>>(&self, command: C)
    where
        Run<Job>: Handle<C>,
    {
        assert!(self.run("1").ask(command).await.unwrap());
        sleep(millis(100)).await;
    }

    async fn output(&self) -> Output {
        output_of(&self.run("1")).await
    }

    async fn quarantine(&self) -> String {
        match timeout(secs(5), self.run("1").result()).await.unwrap() {
            Err(WorkflowError::Quarantined(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }

    async fn crash_for(&mut self, time: Duration) {
        self.node.kill().await;
        self.sim.kill();
        sleep(time).await;
        self.node = boot(&self.sim, &self.calls).await;
    }

    async fn crash(&mut self) {
        self.crash_for(Duration::ZERO).await;
    }
}
