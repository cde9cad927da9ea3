//! Calls whose input or reply cannot be stored or read, and workflows' calls that end early.

use std::cell::Cell;

use duractor::{
    activity::{ActivityError, ActivityFailure, ActivitySettings, Attempt, Finished, Interruption},
    inspect::{CallChange, CallInfo, Cursor},
    workflow::{Flow, Run, Start, Status, StepError, Workflow, WorkflowChange, WorkflowStatus},
};
use serde::{Deserializer, de::Error};

use crate::common::*;

thread_local! {
    /// Whether this release can decode a [`Url`].
    static CAN_DECODE: Cell<bool> = const { Cell::new(true) };
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Page {
    Large,
    Unencodable,
    Down,
    /// Loads until the attempt is interrupted.
    Endless,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Url(#[serde(deserialize_with = "decode_page")] Page);

fn decode_page<'de, D: Deserializer<'de>>(input: D) -> Result<Page, D::Error> {
    if CAN_DECODE.get() { Page::deserialize(input) } else { Err(D::Error::custom("a new format")) }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Body {
    Text(String),
    #[serde(skip)]
    Unencodable,
}

type Fetched = Result<Body, ActivityFailure>;

commands! {
    struct Fetch(Url) -> Body;
    struct Read(Page) -> ();
    struct Pages -> Vec<Fetched>;
    struct Crawl(Page) -> Result<Body, StepError>;
}

#[derive(Event)]
struct Stored(Fetched);

/// An entity that stores each result, and an earlier release of it without the activity.
struct Reader;
struct OldReader;

impl EventSourced for Reader {
    const KIND: &'static str = "reader";
    type State = Vec<Fetched>;
    type Event = Stored;
    type Commands = (Read, Pages, Finished<Fetch>);

    fn apply(pages: &mut Vec<Fetched>, Stored(page): &Stored) {
        pages.push(page.clone());
    }
}

impl EventSourced for OldReader {
    const KIND: &'static str = "reader";
    type State = Vec<Fetched>;
    type Event = Stored;
    type Commands = (Pages,);

    fn apply(pages: &mut Vec<Fetched>, event: &Stored) {
        Reader::apply(pages, event);
    }
}

handler!(Reader, Read, |_, Read(page), _| Effect::reply(()).call(Fetch(Url(page))));
handler!(Reader, Finished<Fetch>, |_, done, _| Self::persist(Stored(done.result)).no_reply());
handler!(Reader, Pages, |pages, _, _| Effect::reply(pages.clone()));
handler!(OldReader, Pages, |pages, _, _| Effect::reply(pages.clone()));

impl Workflow for Crawl {
    const KIND: &'static str = "crawl";
    type Activities = (Fetch,);
    type Signals = ();

    async fn run(self, flow: Flow) -> Result<Body, StepError> {
        let call = flow.call(Fetch(Url(self.0)));
        flow.sleep(secs(10)).await?;
        call.cancel().await
    }
}

/// A web server that keeps every attempt.
#[derive(Clone, Default)]
struct Web(Arc<Mutex<Vec<Attempt>>>);

impl Web {
    async fn fetch(self, Fetch(Url(page)): Fetch, attempt: Attempt) -> Result<Body, ActivityError> {
        self.0.lock().unwrap().push(attempt.clone());
        match page {
            Page::Large => Ok(Body::Text("x".repeat(1_100_000))),
            Page::Unencodable => Ok(Body::Unencodable),
            Page::Down => Err("it is down".into()),
            Page::Endless => Err(attempt.interrupted().await.into()),
        }
    }

    /// Returns the interruption of each attempt.
    fn attempts(&self) -> Vec<Option<Interruption>> {
        self.0.lock().unwrap().iter().map(Attempt::interruption).collect()
    }
}

fn kit<E: EventSourced>(entity: E, settings: ActivitySettings) -> (EntityTestKit<E>, Web) {
    let web = Web::default();
    let seen = web.clone();
    let fetch = move |fetch, attempt| seen.clone().fetch(fetch, attempt);
    (
        EntityTestKit::builder(entity).key("1").activity(settings, fetch).without_checks().start(),
        web,
    )
}

fn thrice() -> ActivitySettings {
    ActivitySettings::default().max_attempts(3)
}

async fn calls(node: &Node) -> Vec<CallInfo> {
    node.inspect().calls(Cursor::default(), 100).await.items
}

/// Fails the only call as an operator, and returns its last error.
async fn fail_call(node: &Node) -> String {
    let CallInfo { from, number, last_error, .. } = calls(node).await.remove(0);
    let change = CallChange::Fail { reason: "stuck".into() };
    assert!(node.inspect().change_call(&from, number, change).await.unwrap());
    tokio::time::sleep(secs(1)).await;
    assert_eq!(calls(node).await, []);
    last_error.unwrap()
}

/// The entity receives a failure in place of a result that it cannot store.
#[test]
fn reply_that_cannot_be_stored_ends_its_call_after_one_attempt() {
    for settings in [ActivitySettings::default(), thrice()] {
        for (page, cause) in [(Page::Large, "bytes"), (Page::Unencodable, "Unencodable")] {
            let (mut kit, web) = kit(Reader, settings);
            kit.run(Read(page));
            kit.advance(secs(60));
            let [Err(ActivityFailure::Exhausted(error))] = &kit.state()[..] else {
                panic!("{page:?} has not failed")
            };
            assert_mentions(error, &["succeeded, but its reply cannot be stored", cause]);
            assert_eq!((web.attempts().len(), kit.block_on(calls(kit.node()))), (1, vec![]));
        }
    }
}

#[test]
fn operator_ends_a_call_whose_input_cannot_be_decoded() {
    let (mut kit, web) = kit(Reader, thrice());
    kit.run(Read(Page::Down));
    CAN_DECODE.set(false);
    kit.advance(secs(600));
    assert_mentions(&kit.block_on(fail_call(kit.node())), &["cannot handle the result", "Fetch"]);
    assert_eq!((kit.state(), web.attempts().len()), (vec![], 1));
}

#[test]
fn call_outlasts_a_release_without_its_activity_or_is_ended_by_an_operator() {
    let (web, release) = (Web::default(), Arc::new(AtomicU64::new(2)));
    let (seen, deployed) = (web.clone(), release.clone());
    let app = move |node: NodeBuilder, _: &World| {
        if deployed.load(Ordering::SeqCst) == 1 {
            return node.register(OldReader);
        }
        let (seen, settings) = (seen.clone(), thrice().backoff(secs(10), secs(10)));
        node.register(Reader).activity(settings, move |it, at| seen.clone().fetch(it, at))
    };
    passes(Sim::new(app).nodes(1).shards(1), 1, async |world: World| {
        let deploy = async |next| {
            world.shut_down(1).await;
            release.store(next, Ordering::SeqCst);
            world.restart(1);
            world.advance(secs(60)).await;
        };
        world.ask::<Reader, _>("ended", Read(Page::Down)).await.unwrap();
        world.ask::<Reader, _>("kept", Read(Page::Down)).await.unwrap();
        world.advance(secs(1)).await;
        deploy(1).await;
        let node = world.node(1).unwrap();
        let call = calls(&node).await.into_iter().find(|it| it.from.key() == "ended").unwrap();
        assert_mentions(&call.last_error.unwrap(), &["not registered"]);
        let change = CallChange::Fail { reason: "stuck".into() };
        assert!(node.inspect().change_call(&call.from, call.number, change).await.unwrap());
        world.advance(secs(1)).await;
        assert_eq!(calls(&node).await.len(), 1);
        drop(node);
        deploy(2).await;
        let down = Err(ActivityFailure::Exhausted("it is down".into()));
        assert_eq!(world.ask::<Reader, _>("kept", Pages).await.unwrap(), [down]);
    });
    assert_eq!(web.attempts().len(), 3);
}

fn crawl(page: Page) -> (EntityTestKit<Run<Crawl>>, Web) {
    let (mut kit, web) = kit(Run::default(), thrice());
    kit.run(Start(Crawl(page)));
    (kit, web)
}

fn error_of(kit: &mut EntityTestKit<Run<Crawl>>) -> StepError {
    kit.advance(secs(20));
    let run = kit.node().entity::<Run<Crawl>>("1").unwrap();
    match kit.block_on(async { run.ask(Status::default()).await }).unwrap() {
        WorkflowStatus::Finished(Err(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn workflow_learns_that_a_reply_was_too_large() {
    let (mut kit, web) = crawl(Page::Large);
    assert_eq!((error_of(&mut kit), web.attempts().len()), (StepError::ReplyLost, 1));
}

#[test]
fn attempt_sees_that_its_step_was_cancelled_or_its_run_terminated() {
    let (mut kit, web) = crawl(Page::Endless);
    assert_eq!(error_of(&mut kit), StepError::Activity(ActivityFailure::Cancelled));
    assert_eq!(web.attempts(), [Some(Interruption::Cancelled)]);

    let (mut kit, web) = crawl(Page::Endless);
    let id = kit.node().entity::<Run<Crawl>>("1").unwrap().id().clone();
    let inspector = kit.node().inspect();
    assert!(kit.block_on(inspector.change_workflow(&id, WorkflowChange::Terminate, "no")).unwrap());
    kit.advance(secs(1));
    assert_eq!(web.attempts(), [Some(Interruption::Cancelled)]);
    assert_eq!(kit.block_on(calls(kit.node())), []);
}
