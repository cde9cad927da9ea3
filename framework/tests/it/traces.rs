//! The spans of commands, deliveries, calls and workflows.

use std::fmt::Debug;

use duractor::{
    Metadata, TraceContext,
    activity::{ActivityError, ActivitySettings, Attempt, Finished},
    entities::Tracer,
    entity,
    workflow::{Flow, Run, Signal, Start, Workflow},
};
use tracing::{
    Dispatch, Instrument, Span, Subscriber, field::Field, span, subscriber::set_default,
};
use tracing_subscriber::{Layer, layer, prelude::*, registry};

use crate::common::*;

/// An exporter that keeps the spans of one trace in memory. Like a real one, it knows neither the
/// spans that are only for logs nor those outside the trace.
#[derive(Clone, Default)]
struct Exporter(Arc<Mutex<Vec<Exported>>>);

struct Exported {
    id: span::Id,
    /// Its name, and the number and the error of an attempt.
    text: String,
    /// The index of its parent, counted from 1, once it is in the trace.
    parent: Option<u64>,
}

/// The span of the caller, in another process.
const CALLER: u64 = u64::MAX;

impl Exporter {
    fn find<T>(&self, id: &span::Id, access: impl FnOnce(u64, &mut Exported) -> T) -> Option<T> {
        let mut all = self.0.lock().unwrap();
        let index = all.iter().rposition(|span| span.id == *id)?;
        Some(access(index as u64 + 1, &mut all[index]))
    }

    /// Returns the texts of a span's ancestors and its own.
    fn path(&self, number: u64) -> String {
        let all = self.0.lock().unwrap();
        let span = |number: u64| all.get(number as usize - 1);
        let spans = std::iter::successors(span(number), |it| span(it.parent?));
        let mut texts: Vec<_> = spans.map(|it| it.text.as_str()).collect();
        texts.reverse();
        texts.join(" > ")
    }

    /// Returns the paths of all spans in the trace, in the order in which they began.
    fn paths(&self) -> Vec<String> {
        let traced = |(number, span): (u64, &Exported)| span.parent.map(|_| number);
        let numbers: Vec<_> = (1..).zip(self.0.lock().unwrap().iter()).filter_map(traced).collect();
        numbers.into_iter().map(|number| self.path(number)).collect()
    }

    /// Returns the user and the span in the metadata of each of an entity's events.
    async fn events<E: EventSourced>(&self, entity: &EntityRef<E>) -> Vec<String> {
        let events = entity.history_with_metadata(Seq(1), 100).await.unwrap();
        let describe = |(_, metadata): (_, Metadata)| {
            let path = metadata.trace().map(|trace| self.path(trace.span_id()));
            format!("{}: {}", metadata.get("user").unwrap_or("nobody"), path.unwrap_or_default())
        };
        events.into_iter().map(describe).collect()
    }
}

fn describe(text: &mut String) -> impl FnMut(&Field, &dyn Debug) {
    move |field, value| match field.name() {
        "otel.name" => *text = format!("{value:?}"),
        "attempt" | "error" => *text += &format!(" {value:?}"),
        _ => {}
    }
}

impl<S: Subscriber> Layer<S> for Exporter {
    fn on_new_span(&self, span: &span::Attributes<'_>, id: &span::Id, _: layer::Context<'_, S>) {
        let mut text = span.metadata().name().to_owned();
        span.record(&mut describe(&mut text));
        self.0.lock().unwrap().push(Exported { id: id.clone(), text, parent: None });
    }

    fn on_record(&self, id: &span::Id, values: &span::Record<'_>, _: layer::Context<'_, S>) {
        self.find(id, |_, span| values.record(&mut describe(&mut span.text)));
    }
}

impl Tracer for Exporter {
    fn context(&self, span: &Span) -> Option<TraceContext> {
        let number = self.find(&span.id()?, |number, span| span.parent.map(|_| number))??;
        TraceContext::new(7, number, true)
    }

    fn set_parent(&self, span: &Span, parent: &TraceContext) {
        self.find(&span.id().unwrap(), |_, span| span.parent = Some(parent.span_id()));
    }
}

fn from(user: &str) -> Metadata {
    Metadata::new().with("user", user).unwrap().with_trace(TraceContext::new(7, CALLER, true))
}

#[derive(Event)]
struct Noted;

commands! {
    /// Fails in this many attempts, and then sends a command.
    struct Charge(u32) -> ();
}

outcomes! {
    struct Passed(Outcome<Note>) -> ();
}

struct Shop {
    settings: EntitySettings,
}

#[entity(kind = "shop")]
impl Shop {
    fn apply((): &mut (), _: &Noted) {}

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }

    #[command]
    fn note() -> Effect<Self, ()> {
        Self::persist(Noted).no_reply()
    }

    #[command]
    fn pass() -> Effect<Self, ()> {
        Self::persist(Noted).deliver_then::<Self, _, Passed>("b", Note {}).no_reply()
    }

    #[handle]
    fn passed(_: Passed) -> Effect<Self, ()> {
        Self::persist(Noted).no_reply()
    }

    #[command]
    fn pay(failures: u32) -> Effect<Self, ()> {
        Self::persist(Noted).call(Charge(failures)).no_reply()
    }

    #[handle]
    fn paid(_: Finished<Charge>) -> Effect<Self, ()> {
        Self::persist(Noted).no_reply()
    }

    #[command]
    fn look(#[lookup(current_span)] span: Option<String>) -> Option<String> {
        span
    }

    async fn current_span(&self) -> Option<String> {
        Span::current().metadata().map(|span| span.target().to_owned())
    }
}

async fn charge(Charge(failures): Charge, attempt: Attempt) -> Result<(), ActivityError> {
    if attempt.number() <= failures {
        return Err(ActivityError::retry("down"));
    }
    Ok(attempt.node().await.entity::<Shop>("bank")?.note().await?)
}

commands! {
    struct Shipped -> ();
    /// Continues once if it is true.
    struct Order(bool) -> ();
    struct Invoice -> ();
}

impl Workflow for Order {
    const KIND: &'static str = "order";
    type Activities = (Charge,);
    type Signals = (Shipped,);
    const RETENTION: Option<Duration> = Some(Duration::from_secs(600));

    async fn run(self, flow: Flow) {
        if !self.0 {
            flow.sleep(secs(60)).await.unwrap();
            return flow.child("i", Invoice).await.unwrap();
        }
        flow.signal::<Shipped>().await.unwrap();
        flow.call(Charge(0)).await.unwrap();
        flow.signal::<Shipped>().await.unwrap();
        flow.ask::<Shop, _>("a", Note {}).await.unwrap();
        flow.continue_as_new(Self(false)).await
    }
}

impl Workflow for Invoice {
    const KIND: &'static str = "invoice";
    type Activities = (Charge,);
    type Signals = ();

    async fn run(self, flow: Flow) {
        flow.call(Charge(0)).await.unwrap();
    }
}

/// The stores, the clock and the exporter, which outlive a node.
struct Rig {
    world: World,
    clock: Arc<WallClock>,
    settings: EntitySettings,
    exporter: Exporter,
    /// The subscribers of this thread. See [`Warnings::capture`] for the second.
    _installed: (DefaultGuard, Dispatch),
}

impl Rig {
    fn new(settings: EntitySettings) -> Self {
        let (exporter, second) = (Exporter::default(), Dispatch::new(registry()));
        let _installed = (set_default(registry().with(exporter.clone())), second);
        let clock = WallClock::starting_at(1_700_000_000_000);
        Self { world: World::new(), clock, settings, exporter, _installed }
    }

    fn app(&self, node: NodeBuilder) -> NodeBuilder {
        let node = node.env(env_with(self.clock.clone())).tracer(self.exporter.clone());
        let node = node.register(Shop { settings: self.settings.clone() });
        let retries = ActivitySettings::default().backoff(secs(20), secs(20));
        node.workflow::<Order>().workflow::<Invoice>().activity(retries, charge)
    }

    async fn start(&self) -> Node {
        self.app(self.world.builder()).start().await.unwrap()
    }

    async fn restart(&self, node: Node) -> Node {
        sleep(SECOND).await;
        node.kill().await;
        self.start().await
    }
}

fn shop(node: &Node, key: &str) -> EntityRef<Shop> {
    node.entity(key).unwrap()
}

#[tokio::test(start_paused = true)]
async fn trace_links_request_command_delivery_and_outcome() {
    let rig = Rig::new(EntitySettings::default());
    let node = rig.start().await;
    let request = tracing::info_span!("request");
    rig.exporter.set_parent(&request, &from("ada").trace().unwrap());
    async { shop(&node, "a").pass().await.unwrap() }.instrument(request).await;
    sleep(SECOND).await;
    let sender = ["nobody: request > shop Pass", "nobody: request > shop Pass > shop Passed"];
    assert_eq!(rig.exporter.events(&shop(&node, "a")).await, sender);
    let receiver = ["nobody: request > shop Pass > shop Note"];
    assert_eq!(rig.exporter.events(&shop(&node, "b")).await, receiver);
}

#[tokio::test(start_paused = true)]
async fn lookup_runs_in_the_span_of_its_command() {
    let rig = Rig::new(EntitySettings::default());
    let node = rig.start().await;
    let target = shop(&node, "a").look().metadata(from("ada")).await.unwrap();
    assert_eq!(target.as_deref(), Some("duractor::trace"));
}

/// Asserts that a call which has failed once has kept its trace and its metadata.
async fn assert_second_attempt_continues_the_trace(node: &Node, rig: &Rig) {
    sleep(secs(60)).await;
    let paths = [
        "shop Pay",
        r#"shop Pay > activity Charge 1 "down""#,
        "shop Pay > activity Charge 2",
        "shop Pay > activity Charge 2 > shop Note",
        "shop Pay > shop Charge#finished",
    ];
    assert_eq!(rig.exporter.paths(), paths);
    let events = ["ada: shop Pay", "ada: shop Pay > shop Charge#finished"];
    assert_eq!(rig.exporter.events(&shop(node, "a")).await, events);
}

#[tokio::test(start_paused = true)]
async fn call_keeps_its_trace_across_a_restart() {
    for settings in [EntitySettings::default(), EntitySettings::default().snapshot_every(1)] {
        let rig = Rig::new(settings);
        let node = rig.start().await;
        shop(&node, "a").pay(1).metadata(from("ada")).await.unwrap();
        assert_second_attempt_continues_the_trace(&rig.restart(node).await, &rig).await;
    }
}

#[tokio::test(start_paused = true)]
async fn call_keeps_its_trace_when_its_shard_moves() {
    let rig = Rig::new(EntitySettings::default().snapshot_every(1));
    let three = MockCluster::start(3, SECOND, |node, _| rig.app(node)).await.led().await;
    shop(&three.nodes[2], "a").pay(1).metadata(from("ada")).await.unwrap();
    sleep(SECOND).await;
    three.elect(1).await;
    assert_second_attempt_continues_the_trace(&three.nodes[2], &rig).await;
}

#[tokio::test(start_paused = true)]
async fn snapshot_has_the_metadata_of_pending_work() {
    for deletes in [false, true] {
        let rig = Rig::new(EntitySettings::default().snapshot_every(1).delete_events(deletes));
        let node = rig.start().await;
        let shop = shop(&node, "a");
        shop.pay(9).metadata(from("ada lovelace")).await.unwrap();
        sleep(SECOND).await;
        let snapshot = node.covering_snapshot(shop.id(), Seq(1)).await.unwrap().unwrap();
        assert!(String::from_utf8_lossy(&snapshot.state).contains("ada lovelace"));
    }
}

#[tokio::test(start_paused = true)]
async fn workflow_stays_in_the_trace_of_its_start() {
    let rig = Rig::new(EntitySettings::default());
    let run = |node: &Node| node.entity::<Run<Order>>("o").unwrap();
    let node = rig.start().await;
    run(&node).ask(Start(Order(true))).metadata(from("ada")).await.unwrap();
    let node = rig.restart(node).await;
    run(&node).ask(Signal(Shipped)).await.unwrap();
    sleep(SECOND).await;
    run(&node).ask(Signal(Shipped)).metadata(from("bob")).await.unwrap();
    // The run has continued, and sleeps. It recovers from a snapshot.
    let node = rig.restart(node).await;
    sleep(secs(120)).await;
    assert!(node.covering_snapshot(run(&node).id(), Seq(1)).await.unwrap().is_some());
    assert_eq!(rig.exporter.events(&shop(&node, "a")).await, ["ada: order start > shop Note"]);
    let events = rig.exporter.events(&run(&node)).await;
    assert!(events.contains(&"bob: order Shipped".to_owned()), "{events:#?}");
    assert!(events.last().unwrap().starts_with("ada: "), "{events:#?}");

    // The deletion after the retention period is outside the trace.
    sleep(secs(600)).await;
    let child = "order start > invoice workflow.adopt";
    let expected = [
        "order start",
        "order start > activity Charge 1",
        "order start > activity Charge 1 > shop Note",
        "order start > order Charge#finished",
        "order Shipped",
        "order start > shop Note",
        "order start > order workflow.answered",
        "order start > order workflow.resume",
        child,
        "order start > order workflow.answered",
        &format!("{child} > activity Charge 1"),
        &format!("{child} > activity Charge 1 > shop Note"),
        &format!("{child} > invoice Charge#finished"),
        &format!("{child} > order workflow.child-ended"),
    ];
    let (mut paths, mut expected) = (rig.exporter.paths(), expected.to_vec());
    paths.sort();
    expected.sort_unstable();
    assert_eq!(paths, expected);
}
