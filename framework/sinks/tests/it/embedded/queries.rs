//! Queries, totals, parts and versions.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use chrono::{DateTime, FixedOffset, Utc};
use duractor_sinks::embedded::{Found, Query, ReadError, Reader};

use super::*;
use crate::contract::tally::Remove;

/// A part of a tally, for one event.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Entry(i64);

const BY_BOTH: Index<Totals, (i64, i64)> = Index::new("by-both", |it| (it.events, it.sum));
const BY_DIGIT: Index<Totals, String> =
    Index::many("by-digit", |it| it.sum.abs().to_string().chars().map(String::from).collect());
const PER_EVENTS: Total<Totals, i64> =
    Total::new("per-events", |it| (it.sum != 0).then_some((it.events, it.sum)));

fn sink(model: &ReadModel) -> EmbeddedSink<Added> {
    let handler = |rows: &mut Rows<'_>, event: Added| {
        let seq = rows.seq();
        rows.part(&seq)?.put(Entry(event.amount))?;
        count(rows, event)
    };
    model.sink(handler).index(BY_BOTH).index(BY_DIGIT).total(PER_EVENTS).table::<Entry>()
}

/// Asserts a query's results in both directions, page by page, and their count.
async fn assert_results<T: Send + 'static, K: 'static, U: PartialEq + Debug>(
    model: &Reader,
    query: impl Fn() -> Query<T, K>,
    map: impl Fn(T) -> U,
    expected: &[U],
) {
    assert_eq!(model.count(query()).await.unwrap(), expected.len() as u64);
    for is_reversed in [false, true] {
        let (mut found, mut cursor) = (Vec::new(), None);
        loop {
            let query = if is_reversed { query().reverse() } else { query() };
            let page = model.find(query.limit(4).after(cursor)).await.unwrap();
            assert!(page.items.len() == 4 || page.next.is_none());
            assert!(!page.items.is_empty() || expected.is_empty());
            found.extend(page.items.into_iter().map(&map));
            let Some(next) = page.next else { break };
            cursor = Some(next.to_string().parse().unwrap());
        }
        if is_reversed {
            found.reverse();
        }
        assert_eq!(found, expected);
    }
}

/// Compares every kind of query with the amounts that were added to each tally.
async fn assert_model(model: &Reader, tallies: &BTreeMap<String, Vec<i64>>) {
    let row = |it: Found<Totals>| (it.row.events, it.row.sum, it.entity.local_key().to_owned());
    let by_key = tallies.iter().map(|(key, it)| (it.len() as i64, it.iter().sum(), key.clone()));
    let by_key: Vec<(i64, i64, String)> = by_key.collect();
    let mut sorted = by_key.clone();
    sorted.sort();
    let those = |of: &[(i64, i64, String)], keep: fn(&(i64, i64, String)) -> bool| -> Vec<_> {
        of.iter().filter(|it| keep(it)).cloned().collect()
    };
    assert_results(model, all_rows::<Totals>, row, &by_key).await;
    let prefixed = || all_rows().equal("tally").starts_with("k1");
    assert_results(model, prefixed, row, &those(&by_key, |it| it.2.starts_with("k1"))).await;
    let sevens = those(&by_key, |it| it.1.to_string().contains('7'));
    assert_results(model, || BY_DIGIT.query().equal("7"), row, &sevens).await;

    assert_results(model, || BY_BOTH.query(), row, &sorted).await;
    let some = those(&sorted, |it| (2..4).contains(&it.0));
    assert_results(model, || BY_BOTH.query().range(2..4), row, &some).await;
    let some = those(&sorted, |it| it.0 == 2 && (-30..=30).contains(&it.1));
    assert_results(model, || BY_BOTH.query().equal(&2).range(-30..=30), row, &some).await;
    assert_results(model, || BY_BOTH.query().range(2..2), row, &[]).await;

    let mut sums = BTreeMap::<i64, (u64, i128)>::new();
    for (events, sum, _) in by_key.iter().filter(|it| it.1 != 0) {
        let total = sums.entry(*events).or_default();
        *total = (total.0 + 1, total.1 + i128::from(*sum));
    }
    let sums: Vec<_> = sums.into_iter().collect();
    assert_results(model, || PER_EVENTS.query(), |it| (it.key, (it.count, it.sum)), &sums).await;

    let amounts: Vec<_> = tallies.values().flatten().copied().collect();
    assert_results(model, all_rows::<Entry>, |it| it.row.0, &amounts).await;
    let totals = model.get::<Totals>("tally", "k1").await.unwrap();
    assert_eq!(totals.map(|it| it.sum), tallies.get("k1").map(|it| it.iter().sum()));
    assert_eq!(model.get::<Entry>("tally", "k1").await, Ok(None));
}

/// Each start leaves the earlier changes in the file, and has the later ones in memory.
#[tokio::test]
async fn queries_equal_a_fold_across_restarts_and_resets() {
    let (dir, mut tallies) = (tempfile::tempdir().unwrap(), BTreeMap::<_, Vec<_>>::new());
    let mut random = 7u64;
    let mut below = move |n: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (random >> 33) % n
    };
    for start in 0..3 {
        let model = model();
        let node = builder(dir.path(), sink(&model)).start().await.unwrap();
        assert_model(&model, &tallies).await;
        for _ in 0..60 {
            let key = format!("k{}", below(30));
            let entity = node.entity::<Tally>(&key).unwrap();
            if below(8) == 0 && tallies.remove(&key).is_some() {
                entity.ask(Remove).await.unwrap();
            } else {
                let amount = below(81) as i64 - 40;
                entity.ask(Add(amount)).await.unwrap();
                tallies.entry(key).or_default().push(amount);
            }
            settle(&node, entity.id()).await;
        }
        assert_model(&model, &tallies).await;
        if start == 1 {
            node.projections().reset(NAME).await.unwrap();
            assert_model(&model, &tallies).await;
        }
        node.shutdown().await;
        assert!(matches!(model.version(), Err(ReadError::Unavailable { .. })));
    }
}

#[tokio::test]
async fn tenants_share_nothing() {
    let (dir, model) = (tempfile::tempdir().unwrap(), model());
    let node = builder(dir.path(), sink(&model)).start().await.unwrap();
    let tenants = [Tenant::DEFAULT, Tenant::new("a").unwrap(), Tenant::new("ab").unwrap()];
    for (tenant, amount) in tenants.iter().zip(1..) {
        let entity = node.tenant(tenant.clone()).entity::<Tally>("k1").unwrap();
        entity.ask(Add(amount)).await.unwrap();
        settle(&node, entity.id()).await;
    }
    for (tenant, amount) in tenants.iter().zip(1..) {
        let reader = model.tenant(tenant.clone());
        assert_model(&reader, &[("k1".into(), vec![amount])].into()).await;
        assert!(tenant.owns(&reader.find(BY_BOTH.query()).await.unwrap().items[0].entity));
    }
    assert_eq!(model.get::<Totals>("tally", "a\u{1f}k1").await, Ok(None));
    assert_eq!(model.tenants().await.unwrap(), tenants[1..]);
    node.shutdown().await;
}

#[tokio::test]
async fn incomplete_models_and_invalid_queries_are_errors() {
    let (dir, model) = (tempfile::tempdir().unwrap(), model());
    assert!(matches!(model.version(), Err(ReadError::Building { built: 0, .. })));
    let node = builder(dir.path(), model.sink(count).index(BY_BOTH)).start().await.unwrap();
    add(&node, "a", 1).await;
    add(&node, "b", 2).await;

    let undeclared = model.find(BY_DIGIT.query()).await;
    assert!(matches!(undeclared, Err(ReadError::Undeclared { name: "by-digit", .. })));
    let cursor = model.find(BY_BOTH.query().equal(&1).limit(1)).await.unwrap().next;
    for other in [BY_BOTH.query().equal(&2), BY_BOTH.query().equal(&1).reverse()] {
        assert_eq!(model.find(other.after(cursor.clone())).await, Err(ReadError::InvalidCursor));
    }

    node.projections().pause(NAME).await.unwrap();
    assert_eq!(model.count(BY_BOTH.query()).await, Ok(2));
    node.projections().reset(NAME).await.unwrap();
    let building = model.clone().build_timeout(Duration::ZERO).count(BY_BOTH.query()).await;
    assert!(matches!(building, Err(ReadError::Building { .. })), "{building:?}");
    assert_eq!(model.clone().allow_incomplete().count(BY_BOTH.query()).await, Ok(0));
    node.projections().resume(NAME).await.unwrap();
    model.wait_built().await.unwrap();
    assert_eq!(model.count(BY_BOTH.query()).await, Ok(2));
    node.shutdown().await;
}

#[tokio::test]
async fn row_that_cannot_be_read_back_is_rejected() {
    let (dir, model) = (tempfile::tempdir().unwrap(), model());
    let sink = model.sink(|rows, _| rows.put(serde_json::json!(1))).table::<serde_json::Value>();
    let node = builder(dir.path(), sink).start().await.unwrap();
    node.entity::<Tally>("a").unwrap().ask(Add(1)).await.unwrap();
    let is_reported =
        async || errors(&node).await.iter().any(|it| it.contains("cannot be decoded again"));
    eventually("the error is reported", is_reported).await;
    node.shutdown().await;
}

#[tokio::test]
async fn new_version_with_other_rows_takes_over_and_removes_the_old_file() {
    let (dir, model) = (tempfile::tempdir().unwrap(), model());
    let node = builder(dir.path(), model.sink(count).table::<Totals>()).start().await.unwrap();
    add(&node, "a", 5).await;
    node.shutdown().await;

    let model = super::model();
    let latest = |rows: &mut Rows<'_>, event: Added| -> Result<(), SinkError> {
        rows.put(Entry(event.amount))
    };
    let next = model.sink(latest).table::<Entry>().keep_deleted();
    let next = ProjectionSpec::new(NAME, EventQuery::of::<Tally>(), next).version(2);
    let builder = builder(dir.path(), model.sink(count).table::<Totals>());
    let node = builder.project(next).start().await.unwrap();
    let old = dir.path().join("read-models/tallies/v1.redb");
    let is_replaced = async || {
        let read = model.read(|view| match view.version() {
            1 => Ok(view.get::<Totals>("tally", "a")?.map(|it| it.sum)),
            _ => Ok(view.get::<Entry>("tally", "a")?.map(|it| it.0)),
        });
        assert_eq!(read.await, Ok(Some(5)));
        !old.exists()
    };
    eventually("the old file is removed", is_replaced).await;
    assert_eq!(model.version(), Ok(2));

    node.entity::<Tally>("a").unwrap().ask(Remove).await.unwrap();
    settle(&node, &id("a")).await;
    assert_eq!(model.get("tally", "a").await, Ok(Some(Entry(5))));
    node.shutdown().await;
}

/// Returns the time that is this many milliseconds after the start of February 2027.
fn time(ms: i64) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(1_801_440_000_000 + ms).unwrap()
}

/// Returns the same time with an offset that differs between neighboring times.
fn local_time(ms: i64) -> DateTime<FixedOffset> {
    time(ms).with_timezone(&FixedOffset::west_opt(3600 * (ms % 7) as i32).unwrap())
}

const BY_TIME: Index<Totals, (DateTime<Utc>,)> = Index::new("by-time", |it| (time(it.sum),));
const BY_LOCAL_TIME: Index<Totals, (DateTime<FixedOffset>,)> =
    Index::new("by-local-time", |it| (local_time(it.sum),));

#[tokio::test]
async fn times_sort_by_their_instant() {
    let (dir, model) = (tempfile::tempdir().unwrap(), model());
    let sink = model.sink(count).index(BY_TIME).index(BY_LOCAL_TIME);
    let node = builder(dir.path(), sink).start().await.unwrap();
    let all = [-1000, -500, 0, 500, 1000, 1001];
    for ms in all {
        add(&node, &ms.to_string(), ms).await;
    }
    let sum = |it: Found<Totals>| it.row.sum;
    assert_results(&model, || BY_TIME.query().range(..time(0)), sum, &all[..2]).await;
    let widest = || BY_TIME.query().range(DateTime::<Utc>::MIN_UTC..DateTime::<Utc>::MAX_UTC);
    assert_results(&model, widest, sum, &all).await;
    assert_results(&model, || BY_LOCAL_TIME.query(), sum, &all).await;
    node.shutdown().await;
}

/// A time as earlier releases encoded it in a key.
const BY_TEXT: Index<Totals, (String,)> =
    Index::new(
        "by-time",
        |it| (time(it.sum).to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true),),
    );

#[tokio::test]
async fn index_that_has_times_as_text_is_rebuilt() {
    let (dir, old, model) = (tempfile::tempdir().unwrap(), model(), model());
    let node = builder(dir.path(), old.sink(count).index(BY_TEXT)).start().await.unwrap();
    add(&node, "january", -500).await;
    add(&node, "february", 500).await;
    node.shutdown().await;
    let node = builder(dir.path(), model.sink(count).index(BY_TIME)).start().await.unwrap();
    for key in ["january", "february"] {
        settle(&node, &id(key)).await;
    }
    assert_results(&model, || BY_TIME.query().range(..time(0)), |it| it.row.sum, &[-500]).await;
    node.shutdown().await;
}

/// A tally that deletes its events.
struct Trimmed;

impl duractor::EventSourced for Trimmed {
    const KIND: &'static str = "trimmed";
    type State = ();
    type Event = Added;
    type Commands = (Add,);

    fn apply((): &mut (), _: &Added) {}

    fn settings(&self) -> duractor::EntitySettings {
        duractor::EntitySettings::default().snapshot_every(2).keep_snapshots(1).delete_events(true)
    }
}

impl duractor::Handle<Add> for Trimmed {
    fn handle(&self, (): &(), add: Add, _: &duractor::Context) -> duractor::Effect<Self, Totals> {
        duractor::Effect::persist(Added { amount: add.0 }).reply_with(Totals::default())
    }
}

#[tokio::test]
async fn model_that_lacks_deleted_events_answers_only_if_that_is_allowed() {
    let dir = tempfile::tempdir().unwrap();
    let builder = || Node::builder(dir.path()).shards(1).register(Trimmed);
    let node = builder().start().await.unwrap();
    let tally = node.entity::<Trimmed>("a").unwrap();
    for amount in [1, 2, 4] {
        tally.ask(Add(amount)).await.unwrap();
    }
    let is_trimmed = async || node.journal().head(tally.id()).await.unwrap().deleted_to.0 == 2;
    eventually("events are deleted", is_trimmed).await;
    node.shutdown().await;

    let rest = Ok(Some(Totals { events: 1, sum: 4 }));
    // The second run finds the file of the first.
    for is_allowed in [false, false, true] {
        let model = model();
        let sink = model.sink(count).table::<Totals>();
        let spec = ProjectionSpec::new(NAME, EventQuery::of::<Trimmed>(), sink);
        let spec = if is_allowed { spec.allow_missed_events() } else { spec };
        let node = builder().project(spec).start().await.unwrap();
        let expected = if is_allowed { rest.clone() } else { Err(ReadError::Incomplete) };
        assert_eq!(model.get::<Totals>("trimmed", "a").await, expected);
        assert_eq!(model.allow_incomplete().get::<Totals>("trimmed", "a").await, rest);
        node.shutdown().await;
    }
}
