//! Releases that would break workflows, and functions that are not deterministic, fail in tests.

use std::{cell::Cell, collections::HashSet};

use duractor::{
    NodeError, RequestId, SchemaFile,
    activity::ActivitySettings,
    schema::{SchemaFileError, golden_reply},
    testing::always_replay,
    workflow::*,
};
use duractor_testkit::{
    entity::EntityTestKitBuilder,
    recorded::{record, replay},
};

use crate::common::*;

commands! {
    struct Reserve -> ();
    struct Ship -> ();
    struct Bill(u64) -> ();
    /// Tells a run whether to continue as new.
    struct Go(bool) -> ();
    struct Order -> Result<(), StepError>;
    struct BillAll -> Result<(), StepError>;
}

thread_local! {
    static IS_REORDERED: Cell<bool> = const { Cell::new(false) };
    static DELETES_EVENTS: Cell<bool> = const { Cell::new(false) };
    static STARTS: Cell<u32> = const { Cell::new(0) };
}

impl Workflow for Order {
    const KIND: &'static str = "order";
    type Activities = (Reserve, Ship);
    type Signals = (Go,);

    async fn run(self, flow: Flow) -> Result<(), StepError> {
        STARTS.set(STARTS.get() + 1);
        flow.signal::<Go>().await?;
        if IS_REORDERED.get() {
            flow.call(Ship).await?;
            flow.call(Reserve).await?;
        } else {
            flow.call(Reserve).await?;
            flow.call(Ship).await?;
        }
        let Go(continues) = flow.signal().await?;
        if continues { flow.continue_as_new(Order).await } else { Ok(()) }
    }

    fn settings() -> EntitySettings {
        EntitySettings::default().delete_events(DELETES_EVENTS.get())
    }
}

impl Workflow for BillAll {
    const KIND: &'static str = "bill-all";
    type Activities = (Bill,);
    type Signals = ();

    async fn run(self, flow: Flow) -> Result<(), StepError> {
        for customer in (0..16).collect::<HashSet<_>>() {
            flow.call(Bill(customer)).await?;
        }
        Ok(())
    }
}

const REORDERED: &str =
    "workflow step 1 was a call to Reserve, but the code now has a call to Ship";

fn kit<W: Workflow>() -> EntityTestKitBuilder<Run<W>> {
    EntityTestKit::builder(Run::default())
        .activity(ActivitySettings::default(), |_: Reserve, _| async { Ok(()) })
        .activity(ActivitySettings::default(), |_: Ship, _| async { Ok(()) })
        .activity(ActivitySettings::default(), |_: Bill, _| async { Ok(()) })
}

fn app(node: NodeBuilder, _: &World) -> NodeBuilder {
    node.workflow::<Order>()
        .workflow::<BillAll>()
        .activity(ActivitySettings::default(), |_: Reserve, _| async { Ok(()) })
        .activity(ActivitySettings::default(), |_: Ship, _| async { Ok(()) })
        .activity(ActivitySettings::default(), |_: Bill, _| async { Ok(()) })
}

fn recording(signals: &[bool]) -> String {
    IS_REORDERED.set(false);
    let mut kit = kit::<Order>().start();
    kit.run(Start(Order));
    for continues in signals {
        kit.run(Signal(Go(*continues)));
        kit.advance(secs(1));
    }
    kit.block_on(record(&kit.node().entity::<Run<Order>>("test").unwrap())).unwrap()
}

#[track_caller]
fn assert_reordering_fails(recording: &str) {
    assert_eq!(replay::<Run<Order>>(recording).len(), 1);
    IS_REORDERED.set(true);
    let failure = failure_message(|| replay::<Run<Order>>(recording));
    assert_mentions(&failure, &["order/test", REORDERED]);
}

#[test]
fn reordered_steps_fail_the_recording_of_a_running_finished_or_continued_run() {
    for (signals, event) in
        [(&[true][..], "step-ended"), (&[true, false], "finished"), (&[true, true], "continued")]
    {
        let recording = recording(signals);
        assert_mentions(&recording, &[event]);
        assert_reordering_fails(&recording);
    }
}

#[test]
fn recording_of_a_run_that_deletes_its_events_begins_with_a_state() {
    DELETES_EVENTS.set(true);
    let recording = recording(&[true; 6]);
    assert_mentions(recording.lines().next().unwrap(), &["duractor.state"]);
    assert_reordering_fails(&recording);
    let given = failure_message(|| kit::<Order>().given_recorded(&recording));
    assert_mentions(&given, &["the first events of order/test were deleted"]);
}

/// Leaves a run waiting, without making it a subject of the simulation, and reorders its steps.
async fn upgrade_with_a_waiting_run(world: &World) {
    let run = world.node(1).unwrap().entity::<Run<Order>>("17").unwrap();
    run.ask(Start(Order)).await.unwrap();
    run.ask(Signal(Go(true))).await.unwrap();
    world.advance(secs(1)).await;
    let reordered = |node, world: &World| {
        IS_REORDERED.set(true);
        app(node, world)
    };
    world.upgrade(reordered).await;
}

#[test]
fn reordered_steps_fail_an_upgrade_although_the_run_is_not_addressed() {
    let outcome = Sim::new(app).run(0, async |world| upgrade_with_a_waiting_run(&world).await);
    assert_violation(&outcome, &format!("order/17 is quarantined: {REORDERED}"));
}

#[test]
fn simulation_passes_with_a_quarantine_that_is_allowed_or_repaired() {
    for is_repaired in [false, true] {
        passes(Sim::new(app).nodes(1), 0, async |world: World| {
            upgrade_with_a_waiting_run(&world).await;
            let status = world.ask::<Run<Order>, _>("17", Status::default()).await;
            assert!(matches!(status, Err(AskError::Quarantined { .. })), "{status:?}");
            if is_repaired {
                IS_REORDERED.set(false);
                world.upgrade(app).await;
            } else {
                world.allow_quarantine::<Order>("17");
            }
        });
    }
}

#[test]
fn entity_kit_exposes_a_loop_over_a_hash_set() {
    let bill = |kit: EntityTestKitBuilder<Run<BillAll>>| {
        let mut kit = kit.start();
        kit.run(Start(BillAll));
        kit.advance(secs(5));
        assert_eq!(kit.run(Status::default()).reply(), &WorkflowStatus::Finished(Ok(())));
    };
    for kit in [kit(), kit().without_checks()] {
        assert_mentions(&failure_message(|| bill(kit)), &["a call to Bill with another input"]);
    }
    bill(kit().without_checks().cache_workflows());
}

#[test]
fn simulation_exposes_a_loop_over_a_hash_set() {
    let script = async |world: World| {
        let run = world.node(1).unwrap().entity::<Run<BillAll>>("may").unwrap();
        run.ask(Start(BillAll)).await.unwrap();
        world.advance(secs(1)).await;
    };
    let sim = Sim::new(app).nodes(1);
    assert_violation(&sim.run(0, script), "a call to Bill with another input");
    passes(sim.cache_workflows(), 0, script);
}

#[test]
fn each_kit_has_its_own_replay_setting_and_restores_that_of_the_thread() {
    let starts = |kit: &mut EntityTestKit<Run<Order>>| {
        STARTS.set(0);
        kit.run(Start(Order));
        let run = kit.node().entity::<Run<Order>>("test").unwrap();
        kit.block_on(async { run.ask(Signal(Go(true))).await }).unwrap();
        kit.advance(secs(1));
        STARTS.get()
    };
    for outside in [false, true] {
        always_replay(outside);
        let mut replaying = kit().without_checks().start();
        let mut caching = kit().without_checks().cache_workflows().start();
        assert_eq!((starts(&mut replaying), starts(&mut caching)), (4, 1));
        drop((replaying, caching));
        assert_eq!(always_replay(false), outside);
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct OldReceipt {
    number: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Receipt {
    number: u64,
    url: Option<String>,
}

impl From<u64> for OldReceipt {
    fn from(number: u64) -> Self {
        Self { number }
    }
}

impl From<u64> for Receipt {
    fn from(number: u64) -> Self {
        Self { number, url: Some("new".to_owned()) }
    }
}

impl From<OldReceipt> for Receipt {
    fn from(OldReceipt { number }: OldReceipt) -> Self {
        Self { number, url: None }
    }
}

impl From<i64> for Receipt {
    fn from(number: i64) -> Self {
        upcast(number.unsigned_abs())
    }
}

fn upcast(number: u64) -> Receipt {
    OldReceipt { number }.into()
}

/// Defines a release by the attributes of its activity, its command and its workflows' output.
macro_rules! release {
    ($name:ident, $charge:tt, $issue:tt, $output:tt) => {
        mod $name {
            use super::*;

            #[derive(Command)]
            #[command $charge]
            pub(super) struct Charge;

            #[derive(Command)]
            #[command $issue]
            pub(super) struct Issue;

            /// Has a child if it is true. Its output is the sum of its receipts' numbers.
            #[derive(Command)]
            #[command $output]
            pub(super) struct Invoice(pub(super) bool);

            pub(super) struct Book;

            impl DurableState for Book {
                const KIND: &'static str = "book";
                type State = u64;
                type Commands = (Issue,);
            }

            handler!(Book, Issue, |last, Issue, _| Self::replace(last + 1).reply(|it| (*it).into()));

            impl Workflow for Invoice {
                const KIND: &'static str = "invoice";
                type Activities = (Charge,);
                type Signals = (Go,);

                async fn run(self, flow: Flow) -> Self::Reply {
                    if !self.0 {
                        return 100u64.into();
                    }
                    let charged = flow.call(Charge).await.unwrap();
                    let issued = flow.ask::<Book, _>("book", Issue).await.unwrap();
                    let child = flow.child("child", Invoice(false)).await.unwrap();
                    flow.signal::<Go>().await.unwrap();
                    (charged.number + issued.number + child.number).into()
                }
            }

            pub(super) fn app(node: NodeBuilder) -> NodeBuilder {
                let charge = |_: Charge, _| async { Ok(10u64.into()) };
                node.workflow::<Invoice>()
                    .register(Book)
                    .activity(ActivitySettings::default(), charge)
            }
        }
    };
}

release!(first, (reply = OldReceipt), (reply = OldReceipt), (reply = OldReceipt));
release!(
    upcasting,
    (reply = Receipt, version = 2, reply_version = 2, reply_upcast(1 = OldReceipt)),
    (reply = Receipt, version = 2, reply_version = 2, reply_upcast(1 = OldReceipt)),
    (reply = Receipt, version = 2, reply_version = 2, reply_upcast(1 = OldReceipt))
);
release!(
    without_upcast,
    (reply = Receipt, version = 2, reply_version = 2, oldest = 2),
    (reply = Receipt, version = 2, reply_version = 2, reply_upcast(1 = OldReceipt)),
    (reply = Receipt, version = 2, reply_version = 2, reply_upcast(1 = OldReceipt))
);
release!(unversioned, (reply = Receipt), (reply = OldReceipt), (reply = OldReceipt));
release!(unversioned_output, (reply = OldReceipt), (reply = OldReceipt), (reply = Receipt));
release!(
    raised_charge,
    (reply = Receipt, version = 2, reply_version = 2, oldest = 2),
    (reply = OldReceipt),
    (reply = OldReceipt)
);
release!(
    raised_issue,
    (reply = OldReceipt),
    (reply = Receipt, version = 2, reply_version = 2, oldest = 2),
    (reply = OldReceipt)
);
release!(
    raised_output,
    (reply = OldReceipt),
    (reply = OldReceipt),
    (reply = Receipt, version = 2, reply_version = 2, oldest = 2)
);
release!(
    wrong_type,
    (reply = Receipt, version = 2, reply_version = 2, reply_upcast(1 = i64)),
    (reply = OldReceipt),
    (reply = Receipt, version = 2, reply_version = 2, reply_upcast(1 = i64))
);

/// The storage of a single node, which successive releases open.
struct Storage(tempfile::TempDir);

impl Storage {
    /// Runs the first release until a run waits with all its replies, or until that has finished.
    async fn with_run(is_finished: bool) -> Self {
        let storage = Self(tempfile::tempdir().unwrap());
        let node = storage.start(first::app).await.unwrap();
        let run = |key| node.entity::<Run<first::Invoice>>(key).unwrap();
        run("17").ask(Start(first::Invoice(true))).await.unwrap();
        run("child").result().await.unwrap();
        if is_finished {
            run("17").ask(Signal(Go(false))).await.unwrap();
            run("17").result().await.unwrap();
        }
        node.shutdown().await;
        storage
    }

    async fn start(&self, app: impl Fn(NodeBuilder) -> NodeBuilder) -> Result<Node, NodeError> {
        app(Node::builder(self.0.path())).start().await
    }

    async fn refusal(&self, app: fn(NodeBuilder) -> NodeBuilder) -> String {
        self.start(app).await.map(drop).unwrap_err().to_string()
    }
}

#[test]
fn upcasts_keep_runs_outputs_and_duplicates_readable() {
    passes(Sim::new(|node, _: &World| first::app(node)), 0, async |world: World| {
        let id = RequestId::new("once").unwrap();
        let book = world.node(1).unwrap().entity::<first::Book>("other").unwrap();
        book.ask(first::Issue).request_id(id.clone()).await.unwrap();
        world.ask::<Run<first::Invoice>, _>("17", Start(first::Invoice(true))).await.unwrap();
        world.advance(secs(2)).await;
        world.upgrade(|node, _| upcasting::app(node)).await;
        for node in (1..=3).map(|node| world.node(node).unwrap()) {
            let book = node.entity::<upcasting::Book>("other").unwrap();
            assert_eq!(book.ask(upcasting::Issue).request_id(id.clone()).await.unwrap(), upcast(1));
        }
        let run = |key| world.node(1).unwrap().entity::<Run<upcasting::Invoice>>(key).unwrap();
        assert_eq!(run("child").result().await.unwrap(), upcast(100));
        run("17").ask(Signal(Go(false))).await.unwrap();
        assert_eq!(run("17").result().await.unwrap(), Receipt::from(111u64));
    });
}

#[tokio::test]
async fn node_refuses_a_release_that_cannot_read_the_replies_of_a_run() {
    let storage = Storage::with_run(false).await;
    let advice = "add `reply_upcast(1 = Old)`";
    assert_mentions(&storage.refusal(unversioned::app).await, &["Charge", "reply_version", advice]);
    for (app, name) in [
        (raised_charge::app as fn(_) -> _, "Charge"),
        (raised_issue::app, "Issue"),
        (raised_output::app, "status"),
    ] {
        assert_mentions(&storage.refusal(app).await, &[name, "workflows store version 1", advice]);
    }
    let parts = ["Charge", "status", "give the type in `reply_upcast(1 = ..)` the recorded shape"];
    assert_mentions(&storage.refusal(wrong_type::app).await, &parts);

    let Err(NodeError::ChangedShapes { conflicts }) = storage.start(raised_charge::app).await
    else {
        panic!("the release was not refused")
    };
    let accepting = |node| raised_charge::app(node).accept_shape(conflicts[0].fingerprint());
    storage.start(accepting).await.unwrap().shutdown().await;
    // A release that has started before keeps starting.
    storage.start(raised_charge::app).await.unwrap().shutdown().await;
}

#[tokio::test]
async fn node_refuses_a_release_that_removes_an_upcast_until_no_run_needs_it() {
    let storage = Storage::with_run(false).await;
    storage.start(upcasting::app).await.unwrap().shutdown().await;
    let parts = ["Charge", "workflows store version 1", "add `reply_upcast(1 = Old)`"];
    assert_mentions(&storage.refusal(without_upcast::app).await, &parts);
    let node = storage.start(upcasting::app).await.unwrap();
    let run = node.entity::<Run<upcasting::Invoice>>("17").unwrap();
    run.signal(Go(false)).await.unwrap();
    run.result().await.unwrap();
    node.shutdown().await;
    storage.start(without_upcast::app).await.unwrap().shutdown().await;
}

#[tokio::test]
async fn finished_runs_need_only_their_output() {
    let storage = Storage::with_run(true).await;
    assert_mentions(&storage.refusal(raised_output::app).await, &["workflows store version 1"]);
    assert_mentions(&storage.refusal(unversioned_output::app).await, &["status", "url"]);
    for app in [raised_charge::app, raised_issue::app] {
        storage.start(app).await.unwrap().shutdown().await;
    }
}

#[test]
fn cluster_refuses_a_raised_reply_version_only_if_a_run_has_stored_the_reply() {
    let upgrade = |calls: bool| {
        Sim::new(|node, _: &World| first::app(node)).run(0, async move |world: World| {
            let run = world.node(1).unwrap().entity::<Run<first::Invoice>>("17").unwrap();
            run.ask(Start(first::Invoice(calls))).await.unwrap();
            run.ask(Signal(Go(false))).await.unwrap();
            run.result().await.unwrap();
            world.upgrade(|node, _| raised_charge::app(node)).await;
        })
    };
    assert_violation(&upgrade(true), "workflows store version 1");
    upgrade(false).passed();
}

#[test]
fn schema_file_refuses_a_raised_reply_version_without_an_upcast() {
    fn with<W: Workflow>(path: &Path) -> SchemaFile {
        SchemaFile::new(path).update(true).register(&Run::<W>::default())
    }
    let directory = tempfile::tempdir().unwrap();
    let [path, other] = ["1.jsonl", "2.jsonl"].map(|name| directory.path().join(name));
    for path in [&path, &other] {
        with::<first::Invoice>(path).check().unwrap();
    }
    let refusal = |file: SchemaFile| match file.check() {
        Err(SchemaFileError::ChangedShapes { mut conflicts }) => conflicts.remove(0),
        other => panic!("{other:?}"),
    };
    let [charge, output, wrong] = [
        with::<raised_charge::Invoice>,
        with::<raised_output::Invoice>,
        with::<wrong_type::Invoice>,
    ]
    .map(|file| refusal(file(&path)));
    assert_mentions(&charge.to_string(), &["Charge", "reply_upcast(1 = Old)"]);
    assert_mentions(&output.to_string(), &["status", "reply_upcast(1 = Old)"]);
    assert_mentions(&wrong.to_string(), &["the recorded shape"]);
    with::<upcasting::Invoice>(&other).check().unwrap();
    let removed = refusal(with::<without_upcast::Invoice>(&other));
    assert_mentions(&removed.to_string(), &["Charge", "reply_upcast(1 = Old)"]);
    with::<raised_charge::Invoice>(&path).accept_shape(charge.fingerprint()).check().unwrap();
    with::<raised_charge::Invoice>(&path).check().unwrap();
}

#[test]
fn upcasts_form_a_chain_and_skip_versions_that_are_not_listed() {
    #[derive(Deserialize)]
    struct Second(Option<u64>);

    impl From<u8> for Second {
        fn from(number: u8) -> Self {
            Self(Some(number.into()))
        }
    }

    impl From<Second> for Option<Receipt> {
        fn from(old: Second) -> Self {
            old.0.map(upcast)
        }
    }

    #[derive(Command)]
    #[command(reply = Option<Receipt>, version = 4, reply_version = 4)]
    #[command(reply_upcast(2 = Second, 1 = u8))]
    struct Find {
        #[command(since = 3)]
        _is_exact: bool,
    }

    assert!((1..=2).all(|version| Find::decode(version, &[]).is_ok()));
    let found = Some(upcast(7));
    golden_reply::<Find>(&[(&found, 1, "07"), (&found, 2, "0107"), (&found, 4, "010700")]);
    for (version, hex, failure) in [
        (1, "08", "Correct the upcast"),
        (1, "0700", "trailing bytes"),
        (3, "0107", "the current reply version is 4"),
    ] {
        let rows = [(&found, version, hex)];
        assert_mentions(&failure_message(|| golden_reply::<Find>(&rows)), &[failure]);
    }
}
