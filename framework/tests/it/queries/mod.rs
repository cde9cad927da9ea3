//! Tests of event queries on one node, and the entities that all query tests use.

mod change_streams;
mod cluster;
mod cost;
mod idle;
mod past;

use duractor::{
    Schema,
    query::{Action, Change, EventCursor, Events, QueryError, Update},
};

use crate::common::*;

const LIMIT: Duration = secs(60);

#[derive(Event, Debug, PartialEq)]
pub(crate) struct Scored(pub(crate) i64);

/// Persists one event for each number, and sets a reminder so that a system event follows.
#[derive(Command)]
#[command(reply = ())]
pub(crate) struct Score(pub(crate) Vec<i64>);

#[derive(Default)]
pub(crate) struct Player(EntitySettings);

impl EventSourced for Player {
    const KIND: &'static str = "player";
    type State = i64;
    type Event = Scored;
    type Commands = (Score,);

    fn apply(total: &mut i64, event: &Scored) {
        *total += event.0;
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }

    fn tags(&self, event: &Scored) -> Vec<String> {
        if event.0 >= 100 { vec!["big".into()] } else { Vec::new() }
    }
}

handler!(Player, Score, |_, Score(all), _| {
    let effect = Self::persist_all(all.into_iter().map(Scored).collect());
    effect.remind_after("later", secs(86_400), Score(Vec::new())).no_reply()
});

/// Another release's event, which splits each score into single points and rejects negative ones.
#[derive(Debug, PartialEq)]
struct Point(i64);

impl Event for Point {
    fn schemas() -> &'static [Schema] {
        Scored::schemas()
    }

    fn schema(&self) -> Schema {
        Scored::schemas()[0]
    }

    fn encode(&self) -> Result<Bytes, CodecError> {
        Scored(1).encode()
    }

    fn decode(name: &str, version: u16, payload: &[u8]) -> Result<Vec<Self>, CodecError> {
        match Scored::decode(name, version, payload)?[0].0 {
            ..0 => Err(CodecError::UnknownName { name: name.into() }),
            points => Ok((1..=points).map(Point).collect()),
        }
    }
}

struct Points;

stub_entity!(Points, kind = "player", state = (), event = Point, command = Score);

async fn start(world: &World) -> Node {
    let builder = world.builder().register(Player::default());
    builder.register(Account::default()).start().await.unwrap()
}

async fn score(node: &Node, key: &str, all: &[i64]) {
    let player = node.entity::<Player>(key).unwrap();
    player.ask(Score(all.to_vec())).with_generated_request_id().await.unwrap();
}

fn players() -> EventQuery<Scored> {
    EventQuery::of::<Player>()
}

async fn next<V>(events: &mut Events<V>) -> Option<Result<Change<V>, QueryError>> {
    timeout(LIMIT, events.next()).await.unwrap()
}

async fn all<V>(events: &mut Events<V>) -> Vec<Change<V>> {
    timeout(LIMIT, events.try_collect()).await.unwrap().unwrap()
}

/// Lists each entity's scores in the order of the changes. A deletion is 0.
fn scores(changes: Vec<Change<Scored>>) -> String {
    let mut by_key = BTreeMap::<String, Vec<i64>>::new();
    for change in changes {
        let score = change.event().map_or(0, |event| event.0);
        by_key.entry(change.entity.key().into()).or_default().push(score);
    }
    format!("{by_key:?}").replace(['"', '{', '}'], "")
}

/// Reads a query with a new stream for every change, passing the cursor on as JSON.
async fn one_by_one<V>(node: &Node, query: EventQuery<V>) -> Vec<Change<V>> {
    let (mut changes, mut saved) = (Vec::new(), "\"start\"".to_owned());
    for _ in 0..10_000 {
        let mut events = node.events_of(query.clone()).after(serde_json::from_str(&saved).unwrap());
        let Some(change) = next(&mut events).await else { return changes };
        changes.push(change.unwrap());
        saved = serde_json::to_string(&events.cursor()).unwrap();
    }
    panic!("the query does not end")
}

#[tokio::test(start_paused = true)]
async fn conditions_select_events_and_deletions() {
    let node = start(&World::new()).await;
    score(&node, "a", &[1, 100]).await;
    score(&node, "ab", &[2]).await;
    score(&node, "b", &[300]).await;
    account(&node, "a").ask(Add { by: 7 }).await.unwrap();
    score(&node, "c", &[4]).await;
    node.entity::<Player>("c").unwrap().delete().await.unwrap();
    // Lets the deletion remove the entity's events.
    sleep(millis(5)).await;
    let first = all(&mut node.events_of(players())).await;
    assert!(first.iter().any(|it| it.action == Action::Deleted && it.entity.key() == "c"));
    let (oldest, later) = (first[0].timestamp, first[4].timestamp.plus(millis(1)));
    for (query, expected) in [
        (players(), "a: [1, 100], ab: [2], b: [300], c: [0]"),
        (players().tag("big"), "a: [100], b: [300], c: [0]"),
        (players().key("a"), "a: [1, 100]"),
        (players().key_prefix("a"), "a: [1, 100], ab: [2]"),
        (players().key("a").since(oldest).until(later), "a: [1, 100]"),
        (players().since(later), ""),
        (players().until(oldest), ""),
    ] {
        assert_eq!(scores(all(&mut node.events_of(query)).await), expected);
    }
    let both = EventQuery::new().kind::<Player>(|_| 'p').kind::<Account>(|_| 'a').key("a");
    let both = all(&mut node.events_of(both)).await;
    assert_eq!(both.iter().filter(|it| it.event() == Some(&'a')).count(), 1);
    assert_eq!(both.len(), 3);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn cursor_resumes_inside_batches_and_upcast_events() {
    let node = start(&World::new()).await;
    for key in ["a", "b", "c", "d", "e"] {
        score(&node, key, &[3, 0, 1, 2]).await;
    }
    let whole = all(&mut node.events_of(EventQuery::of::<Points>())).await;
    assert_eq!(whole.len(), 30);
    assert_eq!(one_by_one(&node, EventQuery::of::<Points>()).await, whole);
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn bounded_stream_ends_where_it_started_and_continues_live() {
    let node = start(&World::new()).await;
    score(&node, "a", &[1]).await;
    let mut events = node.events_of(players()).started().await.unwrap();
    let mut new = node.events_of(players()).starting_now().live();
    score(&node, "a", &[2]).await;
    assert_eq!(scores(all(&mut events).await), "a: [1]");
    assert!(events.is_caught_up());
    let mut events = events.live();
    for events in [&mut events, &mut new] {
        assert_eq!(next(events).await.unwrap().unwrap().action, Action::Event(Scored(2)));
    }
    finish(node).await;
    assert_err!(next(&mut events).await.unwrap(), QueryError::Failed(AskError::ShuttingDown));
    assert!(next(&mut events).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn cursor_advances_when_nothing_matches() {
    let node = start(&World::new()).await;
    let mut rare = node.events_of(players().tag("big")).live().started().await.unwrap();
    score(&node, "a", &[1]).await;
    while let Ok(update) = timeout(LIMIT, rare.next_update()).await {
        assert_eq!(update.unwrap().unwrap(), Update::Progress);
    }
    score(&node, "a", &[2]).await;
    let mut unfiltered = node.events_of(players()).after(rare.cursor());
    assert_eq!(scores(all(&mut unfiltered).await), "a: [2]");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn undecodable_event_is_named_and_skipped_only_on_request() {
    let node = start(&World::new()).await;
    score(&node, "a", &[1, -1, 1]).await;
    let mut events = node.events_of(EventQuery::of::<Points>());
    next(&mut events).await.unwrap().unwrap();
    for _ in 0..2 {
        events = node.events_of(EventQuery::of::<Points>()).after(events.cursor());
        let error = next(&mut events).await.unwrap().unwrap_err();
        assert!(matches!(error, QueryError::Undecodable { seq: Seq(2), .. }), "{error}");
        assert!(error.to_string().contains("player/a"), "{error}");
    }
    assert_eq!(next(&mut events).await.unwrap().unwrap().seq, Seq(3));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn foreign_cursors_are_rejected() {
    let node = start(&World::new()).await;
    let error = async |text: &str| {
        let text = format!("{text}-{:08x}", crc32c::crc32c(text.as_bytes()));
        let mut events = node.events_of(players()).live().after(text.parse().unwrap());
        next(&mut events).await.unwrap().unwrap_err()
    };
    let lineage = error("7-0-0-0-ffffffff").await;
    assert!(matches!(lineage, QueryError::OtherLineage { cursor: 7, current: 0 }), "{lineage}");
    assert!(matches!(error("0-0-0").await, QueryError::OtherShardCount { cursor: 2, current: 4 }));
    assert!(matches!(error("0-0-0-0-ffffffff").await, QueryError::CursorAhead { .. }));
    assert!(matches!("junk".parse::<EventCursor>(), Err(QueryError::InvalidCursor)));
    finish(node).await;
}

// A query read past deleted events as if its cursor had covered them. It now reports the gap.
#[tokio::test(start_paused = true)]
async fn resumed_query_reports_deleted_events_after_its_cursor() {
    let world = World::with(1, Limits::default());
    let settings = EntitySettings::default().snapshot_every(2).keep_snapshots(1);
    let node = world.start_with(settings.delete_events(true)).await;
    let add = async |key: &str, times: usize| {
        for _ in 0..times {
            account(&node, key).ask(Add { by: 1 }).await.unwrap();
            sleep(SECOND).await;
        }
    };
    let read = async |query: EventQuery<Moved>, cursor: &EventCursor| {
        let mut events = node.events_of(query).after(cursor.clone()).started().await.unwrap();
        let has_gap = events.has_gap();
        (has_gap, all(&mut events).await.len(), events.cursor())
    };
    let accounts = EventQuery::of::<Account>;
    add("a", 3).await;
    let (has_gap, count, first) = read(accounts(), &EventCursor::default()).await;
    assert_eq!((has_gap, count), (false, 1));

    add("b", 1).await;
    let (has_gap, count, second) = read(accounts(), &first).await;
    assert_eq!((has_gap, count), (false, 1), "the cursor covers the deleted events");

    add("a", 2).await;
    let (warnings, _guard) = Warnings::capture();
    assert!(matches!(read(accounts().key("b"), &second).await, (false, 0, _)));
    assert!(warnings.lines.lock().unwrap().is_empty());
    assert!(matches!(read(accounts(), &second).await, (true, 1, _)));
    assert_mentions(&warnings.lines.lock().unwrap()[0], &["may be incomplete"]);
    finish(node).await;
}
