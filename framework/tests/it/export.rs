//! Exporting events as JSON lines, and importing them.

use std::{collections::HashSet, io::Read};

use duractor::{
    Json, Metadata,
    export::{ImportReport, ImportStep, MAX_LINE_BYTES},
};
use serde_json::Value;

use crate::common::*;

const HOUR: Duration = secs(3600);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Unit {
    Piece,
    Gram(f32),
    Box { sides: (u8, i8) },
}

#[derive(Debug, Clone, PartialEq, Event)]
enum Sampled {
    Numbers { big: u64, huge: u128, low: i128, ratio: f64 },
    Nested { by_id: BTreeMap<u32, Unit>, id: uuid::Uuid, note: Option<String>, raw: Json<Value> },
    Odd { maybe: Option<Option<u8>>, nan: f64, set: HashSet<u32> },
    Single(char),
}

commands! {
    struct Record {} -> ();
    struct Remind {} -> ();
    struct Pay {} -> ();
}

struct Samples;

impl EventSourced for Samples {
    const KIND: &'static str = "sample";
    type State = ();
    type Event = Sampled;
    type Commands = (Record, Remind, Pay);

    fn apply((): &mut (), _: &Sampled) {}

    fn tags(&self, event: &Sampled) -> Vec<String> {
        vec![event.schema().name.to_lowercase()]
    }
}

/// Pays a minute after its reminder is set.
struct Debts(EntitySettings);

impl EventSourced for Debts {
    const KIND: &'static str = "debt";
    type State = ();
    type Event = Sampled;
    type Commands = (Remind, Pay);

    fn apply((): &mut (), _: &Sampled) {}

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

impl Handle<Remind> for Debts {
    fn handle(&self, (): &(), _: Remind, _: &Context) -> Effect<Self, ()> {
        Self::persist(Sampled::Single('r')).remind_after("pay", secs(60), Pay {}).no_reply()
    }
}

impl Handle<Pay> for Debts {
    fn handle(&self, (): &(), _: Pay, _: &Context) -> Effect<Self, ()> {
        Effect::nothing().deliver::<Account, _>("paid", Add { by: 7 }).no_reply()
    }
}

fn samples() -> Vec<Sampled> {
    let units = [(2, Unit::Piece), (10, Unit::Gram(0.1)), (300, Unit::Box { sides: (255, -1) })];
    let (id, raw) = (uuid::Uuid::from_u128(0xab << 120), Json(json!({ "a": [1], "b": null })));
    vec![
        Sampled::Numbers { big: u64::MAX, huge: u128::MAX, low: i128::MIN, ratio: 0.1 + 0.2 },
        Sampled::Nested { by_id: units.into(), id, note: None, raw },
        Sampled::Single('é'),
        Sampled::Odd { maybe: Some(None), nan: f64::NAN, set: (0..20).collect() },
    ]
}

handler!(Samples, Record, |(), _, _| Self::persist_all(samples()).no_reply());

handler!(Samples, Remind, |(), _, _| {
    Effect::nothing().remind_after("pay", HOUR, Pay {}).no_reply()
});

handler!(Samples, Pay, |(), _, _| {
    Effect::nothing().deliver::<Account, _>("paid", Add { by: 7 }).no_reply()
});

fn deleting() -> EntitySettings {
    EntitySettings::default().snapshot_every(5).keep_snapshots(2).delete_events(true)
}

fn world(shards: u16) -> World {
    World::with(shards, Limits::default())
}

async fn start(world: &World, settings: EntitySettings) -> Node {
    world.builder().register(Account { settings }).register(Samples).start().await.unwrap()
}

async fn fresh() -> Node {
    start(&world(3), EntitySettings::default()).await
}

async fn export(node: &Node, selection: Selection) -> String {
    let chunks: Vec<_> = node.export(selection).await.unwrap().try_collect().await.unwrap();
    String::from_utf8(chunks.concat()).unwrap()
}

/// Returns the events and snapshots of an export, in an order that does not depend on the shards.
fn records(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().filter(|it| !it.starts_with("{\"export\"")).collect();
    lines.sort_unstable();
    lines
}

fn read(input: impl Read) -> Result<Import, ImportError> {
    Import::read(input, || Ok(Cursor::new(Vec::<u8>::new())))
}

async fn import(node: &Node, text: impl AsRef<[u8]>) -> Result<ImportReport, ImportError> {
    node.import(read(text.as_ref())?).await
}

fn added(key: &str, by: i64) -> String {
    format!(
        "{}\n",
        json!({ "kind": "account", "key": key, "name": "Added", "payload": { "by": by } })
    )
}

fn numbered(key: &str, seq: u64, by: i64) -> String {
    added(key, by).replacen('{', &format!("{{\"seq\":{seq},"), 1)
}

async fn add(node: &Node, key: &str, times: usize) {
    for _ in 0..times {
        account(node, key).ask(Add { by: 1 }).await.unwrap();
        sleep(millis(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn round_trip_keeps_everything_with_another_number_of_shards() {
    let (source, target) = (start(&world(4), deleting()).await, start(&world(7), deleting()).await);
    add(&source, "long", 13).await;
    let metadata = Metadata::new().with("user", "ada").unwrap();
    let pay = async |node: &Node| {
        let ask = account(node, "short").ask(Add { by: 5 }).request_id(request("r"));
        ask.metadata(metadata.clone()).await.unwrap()
    };
    pay(&source).await;
    source.entity::<Samples>("s").unwrap().ask(Record {}).await.unwrap();
    let _guard = source.lock("not exported").unwrap().try_acquire(HOUR).await.unwrap();
    let text = export(&source, Selection::default()).await;
    assert!(text.ends_with("{\"export\":\"end\",\"lines\":14}\n"), "{text}");

    let dry = target.import(read(text.as_bytes()).unwrap().dry_run(true)).await.unwrap();
    assert_eq!(records(&export(&target, Selection::default()).await), [""; 0]);
    let report = import(&target, &text).await.unwrap();
    assert_eq!((report.events, report.snapshots, report.skipped), (13, 1, 0));
    assert_eq!(dry, report);
    assert_eq!(records(&export(&target, Selection::default()).await), records(&text));
    let again = import(&target, &text).await.unwrap();
    assert_eq!((again.events, again.snapshots, again.skipped, again.uncompared), (0, 0, 14, 0));
    assert_eq!(total(&target, "long").await, 13);
    assert_eq!((pay(&target).await, total(&target, "short").await), (5, 5), "a duplicate request");

    let other = fresh().await;
    add(&other, "long", 2).await;
    assert_err_contains(import(&other, &text).await, "cannot be compared with this snapshot");
    let edited = text.replace("\"total\":5", "\"total\":6");
    let error = import(&fresh().await, edited).await.unwrap_err().to_string();
    assert!(error.contains("`state` and `snapshot_hex` disagree"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn lines_have_a_stable_format_and_are_selected() {
    let node = fresh().await;
    let line = concat!(
        r#"{"kind":"account","key":"a","seq":1,"at_ms":1000,"name":"Added","version":1,"#,
        r#""payload":{"by":-2},"payload_hex":"03","tags":["t"],"metadata":{"m":"v"},"#,
        r#""request_id":"r","reply_hex":"00"}"#
    );
    let later = r#"{"kind":"sample","key":"a","time":"1970-01-01T01:00:02+0100","name":"Single","payload":"x"}"#;
    import(&node, format!("{line}\n{later}\n{}", added("b", 1))).await.unwrap();
    let all = Selection::default;
    assert_eq!(records(&export(&node, all().kind("account").key("a")).await), [line]);
    assert_eq!(records(&export(&node, all().until(Timestamp(2000))).await), [line]);
    for (selection, count) in [
        (all().key("a"), 2),
        (all().kind("account").kind("account"), 2),
        (all().since(Timestamp(2000)).until(Timestamp(2001)), 1),
        (all().kind("sample").key("b"), 0),
    ] {
        assert_eq!(records(&export(&node, selection).await).len(), count);
    }
    for kind in ["acount", "duractor.schemas", ""] {
        assert!(node.export(all().kind(kind)).await.is_err(), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn json_is_encoded_exactly_as_the_application_encodes_it() {
    let node = fresh().await;
    let payloads = [
        (
            "Numbers",
            format!(
                r#"{{"ratio": 0.30000000000000004, "low": "{}", "huge": {}, "big": {}}}"#,
                i128::MIN,
                u128::MAX,
                u64::MAX
            ),
        ),
        (
            "Nested",
            r#"{"by_id": {"300": {"Box": {"sides": [255, -1]}}, "10": {"Gram": 0.1}, "2": "Piece"},
                "id": "ab000000-0000-0000-0000-000000000000", "raw": {"b": null, "a": [1]}}"#
                .replace('\n', ""),
        ),
        ("Single", r#"["\u00e9"]"#.to_owned()),
        ("Odd", r#"{"nan": "NaN", "set": [5, 4, 3, 2, 1, 0]}"#.to_owned()),
    ];
    let line = |(name, payload): &(&str, String)| {
        format!(r#"{{"kind": "sample", "key": 17, "event": "{name}", "payload": {payload}}}"#)
    };
    let text = payloads.iter().map(line).collect::<Vec<_>>().join("\n");
    assert_eq!(import(&node, &text).await.unwrap().events, 4);
    assert_eq!(import(&node, &text).await.unwrap().skipped, 4);
    let id = EntityId::new("sample", "17").unwrap();
    let stored = node.journal().replay(&id, ReplayRange::ALL);
    let stored: Vec<_> = stored.try_concat().await.unwrap();
    for (record, sample) in stored.iter().zip(&samples()[..3]) {
        assert_eq!(record.event.payload, sample.encode().unwrap(), "{sample:?}");
        assert_eq!(record.event.tags, Samples.tags(sample));
    }
}

#[tokio::test(start_paused = true)]
async fn bad_line_is_named_and_nothing_is_written() {
    let node = fresh().await;
    import(&node, added("old", 1)).await.unwrap();
    let before = export(&node, Selection::default()).await;
    let good = added("x", 1);
    let with = |field: &str| good.replacen('{', &format!("{{{field},"), 1);
    for (line, cause) in [
        ("{\"kind\":".to_owned(), "invalid JSON at column 8"),
        ("[1]".to_owned(), "expected one JSON object"),
        (with("\"sequence\":1"), "unknown field `sequence`"),
        (with("\"seq\":0"), "`seq` must be an integer from 1"),
        (with("\"time\":\"2025-03-01T12:00:00\""), "with an offset"),
        (with("\"version\":2"), "no shape is recorded"),
        (with("\"payload_hex\":\"04\""), "`payload` and `payload_hex` disagree"),
        (with("\"payload_hex\":\"0\""), "pairs of hexadecimal digits"),
        (with(&format!("\"tags\":[\"{}\"]", "t".repeat(256))), "tag"),
        (good.replace("\"payload\":{\"by\":1}", "\"payload_hex\":\"0202\""), "trailing bytes"),
        (good.replace("account", "acount"), "unknown kind \"acount\""),
        (good.replace("account", "duractor.lock"), "belongs to Duractor"),
        (good.replace("Added", "Add"), "unknown event \"Add\""),
        (good.replace("\"key\":\"x\",", ""), "`key` is missing"),
        (good.replace("\"by\":1", ""), "the field \"by\" is missing"),
        (good.replace("\"by\"", "\"bye\""), "unknown field \"bye\""),
        (good.replace(":1", ":1.5"), "payload.by: expected an integer that fits i64"),
        (good.replace(":1", ":9223372036854775808"), "fits i64"),
        (numbered("x", 2, 1), "has event 1"),
        (numbered("a", 1, 2), "line 1 differs"),
        (numbered("old", 1, 2), "the stored event 1 of account/old has another payload"),
        (added("old", 2), "\"seq\": 2"),
    ] {
        let text = format!("{}\n{}\n{}", numbered("a", 1, 1), line.trim(), added("z", 1));
        let error = import(&node, text).await.unwrap_err();
        let [bad] = error.bad_lines() else { panic!("{line}: {error}") };
        assert!(bad.line == 3 && bad.reason.contains(cause), "{line}: {bad}");
        assert_eq!(error.commit_status(), CommitStatus::None);
    }
    assert_eq!(records(&export(&node, Selection::default()).await), records(&before));
}

#[tokio::test(start_paused = true)]
async fn files_are_read_as_people_save_them() {
    let node = fresh().await;
    // The lines are out of order, one is repeated, and one continues without a number.
    let lines = [numbered("😀", 2, 2), numbered("😀", 1, 1), numbered("😀", 2, 2), added("😀", 3)];
    let text = format!("\u{feff}{}", lines.join(" \n").replace('\n', "\r\n").trim_end());
    assert_eq!(import(&node, &text).await.unwrap().events, 3);
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let bytes: Vec<u8> = text.encode_utf16().flat_map(unit).collect();
        assert_eq!(import(&node, &bytes).await.unwrap().skipped, 4);
        assert_eq!(import(&node, &bytes[2..]).await.unwrap().skipped, 4);
    }
    assert_eq!(total(&node, "😀").await, 6);
    assert_eq!(import(&node, "").await.unwrap(), ImportReport::default());
    let error = import(&node, b"\n{\"kind\":\"\xe9\"}").await.unwrap_err().to_string();
    assert!(error.starts_with("line 2: the text is not valid UTF-8"), "{error}");

    let mut endless = io::repeat(b'x').take(u64::MAX);
    let error = read(b"\n\n".chain(&mut endless)).unwrap_err().to_string();
    assert!(error.starts_with("line 3: the line is longer than the limit of 32 MiB"), "{error}");
    assert!(u64::MAX - endless.limit() < MAX_LINE_BYTES as u64 + (1 << 20));
}

#[tokio::test(start_paused = true)]
async fn incomplete_export_is_rejected() {
    let (source, target) = (fresh().await, fresh().await);
    add(&source, "a", 3).await;
    let text = export(&source, Selection::default()).await;
    let lines: Vec<_> = text.lines().collect();
    for part in [&lines[..4], &[lines[0], lines[1], lines[2], lines[4]]] {
        assert_err_contains(import(&target, part.join("\n")).await, "the export is incomplete");
    }
    assert_eq!(import(&target, text.repeat(2)).await.unwrap().events, 3);
}

#[tokio::test(start_paused = true)]
async fn entity_in_memory_sees_imported_events_and_loses_no_command() {
    let world = world(1);
    let node = start(&world, EntitySettings::default()).await;
    add(&node, "a", 1).await;
    import(&node, numbered("a", 2, 10)).await.unwrap();
    assert_eq!(total(&node, "a").await, 11);

    // Each round races a command with an import of the same two sequence numbers.
    let (mut expected, mut outcomes) = (11, HashSet::new());
    for yields in 0..60 {
        let id = account(&node, "a").id().clone();
        let head = world.journal.head(&id).await.unwrap().last_seq.0;
        let text = numbered("a", head + 1, 100) + &numbered("a", head + 2, 100);
        let mut import = read(text.as_bytes()).unwrap();
        let check = import.next_batch().unwrap().unwrap();
        import.record(node.import_batch(check).await.unwrap());
        let write = import.next_batch().unwrap().unwrap();
        assert_eq!(write.step, ImportStep::Write);
        let command = async {
            yield_times(yields * yields).await;
            if yields % 10 == 9 {
                sleep(millis(1)).await;
            }
            account(&node, "a").ask(Add { by: 1 }).await.unwrap();
        };
        let ((), report) = tokio::join!(command, node.import_batch(write));
        import.record(report.unwrap());
        let result = import.finish();
        assert!(matches!(result, Ok(_) | Err(ImportError::Overtaken(_))), "{result:?}");
        outcomes.insert(result.is_ok());
        expected += if result.is_ok() { 201 } else { 1 };
        assert_eq!(total(&node, "a").await, expected);
    }
    assert_eq!(outcomes.len(), 2, "each side must win some rounds");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn imported_work_waits_across_restarts_until_it_is_resumed() {
    let (source, home) = (fresh().await, world(3));
    let target = start(&home, EntitySettings::default()).await;
    source.entity::<Samples>("s").unwrap().ask(Remind {}).await.unwrap();
    let mut text = export(&source, Selection::default()).await;
    source.kill().await;
    // Make the reminder due.
    let mut line: Value = serde_json::from_str(records(&text)[0]).unwrap();
    (line["payload"]["due"], line["payload_hex"]) = (json!(0), Value::Null);
    text = format!("{line}\n{}", added("paid", 1));
    let report = import(&target, &text).await.unwrap();
    assert_eq!((report.events, report.paused), (2, 1));
    assert!(!export(&target, Selection::default()).await.contains("duractor.import"));
    target.kill().await;

    let target = start(&home, EntitySettings::default()).await;
    target.entity::<Samples>("own").unwrap().ask(Pay {}).await.unwrap();
    sleep(secs(600)).await;
    assert_eq!(total(&target, "paid").await, 8, "only the cluster's own work runs");
    assert!(target.is_imported_work_paused().await.unwrap() && target.resume_work().await.unwrap());
    sleep(secs(20)).await;
    assert_eq!(total(&target, "paid").await, 15);
    let report = import(&target, &text).await.unwrap();
    assert_eq!((report.skipped, report.paused), (2, 0));
    assert!(!target.is_imported_work_paused().await.unwrap());

    line["key"] = json!("later");
    assert_eq!(import(&target, line.to_string()).await.unwrap().paused, 1);
    sleep(secs(20)).await;
    assert_eq!(total(&target, "paid").await, 15, "a later import is paused again");
}

#[tokio::test(start_paused = true)]
async fn work_in_an_imported_snapshot_waits_until_it_is_resumed() {
    struct Past;
    impl duractor_journal::env::Clock for Past {
        fn now(&self) -> Timestamp {
            Timestamp(1_000)
        }
    }
    let start = async |env| {
        let debts = Debts(deleting().snapshot_every(1).keep_snapshots(1));
        let builder = world(3).builder().env(env).register(Account { settings: deleting() });
        builder.register(debts).start().await.unwrap()
    };
    // The source's reminder is overdue in the target.
    let source =
        start(duractor::Env { clock: Arc::new(Past), ..duractor::Env::production() }).await;
    let target = start(duractor::Env::production()).await;
    for _ in 0..2 {
        source.entity::<Debts>("d").unwrap().ask(Remind {}).await.unwrap();
        sleep(secs(1)).await;
    }
    let text = export(&source, Selection::default()).await;
    assert!(text.contains("snapshot_hex") && !text.contains("duractor.remind"), "{text}");
    assert_eq!(import(&target, &text).await.unwrap().paused, 1);
    sleep(secs(600)).await;
    assert_eq!(total(&target, "paid").await, 0);
    target.resume_work().await.unwrap();
    sleep(secs(20)).await;
    assert_eq!(total(&target, "paid").await, 7);
}

#[tokio::test(start_paused = true)]
async fn erased_entity_is_neither_imported_nor_exported() {
    let world = world(1);
    let (id, epoch) = (EntityId::new("account", "a").unwrap(), world.journal.claim(ShardId(0)));
    let erasure = duractor::erasure::Erasure::of(&id, 1);
    duractor::erasure::record(&*world.journal, erasure, epoch.await.unwrap(), Timestamp(1))
        .await
        .unwrap();
    let node = start(&world, EntitySettings::default()).await;
    let system =
        r#"{"kind":"account","key":"a","name":"duractor.delivered","payload":{"number":1}}"#;
    let report = import(&node, added("a", 1) + &added("b", 1) + system).await.unwrap();
    assert_eq!((report.events, report.erased), (1, 2));
    let text = export(&node, Selection::default().kind("account").key("a")).await;
    assert_eq!(records(&text), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn snapshot_reaches_a_quorum_before_its_events_are_skipped() {
    let stores = world(2);
    let source = start(&stores, deleting()).await;
    add(&source, "a", 12).await;
    let id = account(&source, "a").id().clone();
    // Only a snapshot that is ahead of the deleted events remains.
    assert_eq!(stores.snapshots.delete(&id, Criteria::at(Seq(5))).await.unwrap(), 1);
    let text = export(&source, Selection::default()).await;
    assert!(text.contains("\"seq\":10,\"deleted_to\":5,"), "{text}");
    let error = read(text.lines().nth(1).unwrap().as_bytes()).unwrap_err().to_string();
    assert!(error.contains("needs the events of account/a up to 10"), "{error}");

    let app = |node: NodeBuilder, _| node.register(Account { settings: deleting() });
    let three = MockCluster::start(3, secs(5), app).await.led().await;
    let MockCluster { group, wires, views, nodes, .. } = &three;
    assert_eq!(account(&nodes[1], "a").ask(Get {}).stale().await.unwrap().reply, 0);
    views[1..].iter().for_each(|view| wires.cut(views[0].me, view.me));
    assert_err!(import(&nodes[0], &text).await, ImportError::Interrupted(_));
    assert_eq!(group.memory.head(&id).await.unwrap().last_seq, Seq::ZERO);
    wires.heal();
    assert_eq!(import(&nodes[0], &text).await.unwrap().snapshots, 1);
    assert_eq!(account(&nodes[1], "a").ask(Get {}).stale().await.unwrap().reply, 12);
    three.elect(2).await;
    assert_eq!(total(&nodes[2], "a").await, 12);
    join_all(three.nodes.into_iter().map(finish)).await;
}

// Only the write rejected multi-site kinds, so a dry run passed, and an import failed after other
// shards had written. The check now rejects their lines.
#[tokio::test(start_paused = true)]
async fn multi_site_lines_fail_the_check() {
    let node = start(&world(3), EntitySettings::default().multi_site(true)).await;
    let sample = r#"{"kind":"sample","key":"s","name":"Single","payload":"x"}"#;
    assert_eq!(
        node.import(read(sample.as_bytes()).unwrap().dry_run(true)).await.unwrap().events,
        1
    );
    let text = format!("{sample}\n{}", added("a", 1));
    for dry_run in [true, false] {
        let result = node.import(read(text.as_bytes()).unwrap().dry_run(dry_run)).await;
        let error = assert_err!(result, ImportError::BadLines(_));
        assert_mentions(&error.to_string(), &["line 2", "account/a", "be imported"]);
    }
    assert!(records(&export(&node, Selection::default()).await).is_empty());
}

#[tokio::test(start_paused = true)]
async fn full_disk_fails_the_check() {
    let world = world(3);
    let node = start(&world, EntitySettings::default()).await;
    import(&node, added("old", 1)).await.unwrap();
    world.journal.set_full(true);
    for dry_run in [true, false] {
        let result = node.import(read(added("new", 1).as_bytes()).unwrap().dry_run(dry_run)).await;
        assert_mentions(&assert_err!(result, ImportError::Unavailable(_)).to_string(), &["full"]);
    }
    assert_eq!(import(&node, added("old", 1)).await.unwrap().skipped, 1);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn long_streams_span_batches_and_reads() {
        let node = fresh().await;
        let text: String =
            (0..17_000).map(|n| added(["a", "b"][usize::from(n % 100 == 0)], 1)).collect();
        let error = import(&node, format!("{text}{}", added("a", 1).replace("by", "to"))).await;
        assert_eq!(error.unwrap_err().bad_lines()[0].line, 17_001);
        assert_eq!(import(&node, text).await.unwrap().events, 17_000);
        assert_eq!((total(&node, "a").await, total(&node, "b").await), (16_830, 170));
        assert!(export(&node, Selection::default()).await.ends_with(":17000}\n"));
    }
}

#[tokio::test(start_paused = true)]
async fn export_reads_all_entities_as_they_were_when_it_began() {
    let node = start(&world(4), deleting().keep_snapshots(1)).await;
    let keys = || (0..12).map(|key| key.to_string());
    for key in keys() {
        add(&node, &key, 7).await;
    }
    let before = export(&node, Selection::default()).await;
    let mut chunks = node.export(Selection::default()).await.unwrap();
    let mut text = Vec::new();
    while let Some(chunk) = chunks.try_next().await.unwrap() {
        // The first chunk is the start marker.
        if !text.is_empty() {
            sleep(secs(20)).await;
            for key in keys().chain([format!("new-{}", text.len())]) {
                add(&node, &key, 5).await;
            }
        }
        text.extend(chunk);
    }
    assert_eq!(records(&String::from_utf8(text).unwrap()), records(&before));

    sleep(secs(20)).await;
    add(&node, "0", 10).await;
    let head = node.journal().head(account(&node, "0").id()).await.unwrap();
    assert!(head.last_seq.0 - head.deleted_to.0 < 5, "events are deleted again: {head:?}");
}
