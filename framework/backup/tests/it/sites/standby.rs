//! Following, switching and promoting.

use duractor::{
    RequestId, Singleton, TransactionError,
    coordination::CoordinationError,
    projection::{Batch, ProjectionSpec, Resume, Sink, SinkError, Worker},
    query::{Action, EventQuery},
    site::{SiteRole, internal::SiteStream},
    storage::Position,
};
use duractor_backup::site::{Promotion, SiteError};
use duractor_journal::{AppendBatch, NewEvent, ReplayRange};
use futures_util::TryStreamExt;

use super::{caught_up, contains, has_problem, settings, setup, stale, stop, until};
use crate::{format::GOLDEN, prelude::*, support::Site as Disks};

async fn rejection(node: &Node) -> String {
    let error = ask::<KEPT>(node, "k", "x").await.unwrap_err();
    assert!(matches!(error, AskError::Standby { .. }), "{error}");
    let locked = node.lock("l").unwrap().try_acquire(Duration::from_secs(60)).await.map(drop);
    assert!(matches!(locked, Err(CoordinationError::Ask(AskError::Standby { .. }))), "{locked:?}");
    error.to_string()
}

/// Appends an event behind the node's back.
async fn append(node: &Node, entity: EntityId, event: NewEvent) {
    let (journal, timestamp) = (node.journal(), node.env().clock.now());
    let epoch = node.site_runtime().confirm(journal.shard_map().of(&entity)).await.unwrap();
    let (expected_seq, events) = (journal.head(&entity).await.unwrap().last_seq, vec![event]);
    let batch = AppendBatch { entity, epoch, expected_seq, timestamp, request: None, events };
    journal.append(batch).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_standby_does_not_retry_a_transaction_with_a_request_id() {
    let (net, disks) = setup();
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    let (b, site) = net.start(disks.builder("b"), "b", "a").await;
    caught_up(&site).await;
    for keys in [1, 6] {
        let transaction = b.transaction().timeout(Duration::from_secs(3600));
        let mut transaction = transaction.request_id(RequestId::new("id").unwrap());
        for key in 0..keys {
            transaction.ask(&b.entity::<Notes<KEPT>>(&key.to_string()).unwrap(), Note("x".into()));
        }
        let outcome = tokio::time::timeout(Duration::from_secs(60), transaction.run()).await;
        let error = outcome.expect("no retries").err().unwrap();
        let TransactionError::OutcomeUnknown { error } = error else { panic!("{error}") };
        assert!(matches!(error, AskError::Standby { .. }), "{error}");
    }
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn roles_and_tokens_follow_a_switchover_and_outlast_the_settings() {
    let ((net, disks), runs) = (setup(), Arc::new(Mutex::new(Vec::new())));
    let builder = |name: &'static str| {
        let runs = runs.clone();
        disks.builder(name).singleton("job", move |job: Singleton| {
            runs.lock().unwrap().push((name, job.token()));
            async move {
                job.ending().await;
                Ok(())
            }
        })
    };
    let lock_token = async |node: &Node| {
        let guard = node.lock("l").unwrap().acquire().await.unwrap();
        let token = guard.token();
        guard.release().await.unwrap();
        token
    };
    let (a, _) = net.start(builder("a"), "a", "").await;
    for text in ["1", "2", "3"] {
        note::<DELETING>(&a, "k", text).await;
    }
    let (b, site_b) = net.start(builder("b").shards(5), "b", "a").await;
    let first = lock_token(&a).await;
    caught_up(&site_b).await;
    assert_eq!(stale::<DELETING>(&b, "k").await, ["1", "2", "3"]);
    assert!(rejection(&b).await.ends_with("the site a at https://a.example.org"));
    assert!(b.erase(&EntityId::new("deleting", "k").unwrap()).await.is_err());
    assert!(!b.leader().is_leader() && runs.lock().unwrap().iter().all(|run| run.0 == "a"));

    let lineage = site_b.switchover().await.unwrap().lineage;
    let second = lock_token(&b).await;
    stop([a, b]).await;
    let (a, b) =
        (builder("a").start().await.unwrap(), builder("b").shards(5).start().await.unwrap());
    assert!(rejection(&a).await.contains("the site b"));
    assert_eq!(note::<DELETING>(&b, "k", "4").await.len(), 4);
    assert!(first < second && second < lock_token(&b).await && b.lineage().number() == lineage);
    stop([a, b]).await;
    let runs = runs.lock().unwrap();
    assert!(runs.len() >= 3 && runs.is_sorted_by(|a, b| a.0 <= b.0 && a.1 < b.1), "{runs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_standby_follows_backups_and_takes_its_own_once_promoted() {
    let ((net, disks), other) = (setup(), Disks::paused());
    // The primary needs no site settings for this.
    let a = disks.node("a").await;
    note::<PRIVATE>(&a, "k", "1").await;
    disks.back_up(&a).flush().await.unwrap();
    let (b, site) =
        net.start_with(other.builder("b"), settings("b", "a"), Some(disks.location())).await;
    let backup = other.back_up(&b);
    until(&site, |status| status.lag.is_some()).await;
    note::<PRIVATE>(&a, "k", "2").await;
    eventually(async || stale::<PRIVATE>(&b, "k").await == ["1", "2"]).await;
    assert_eq!(other.count(""), 0);
    site.promote(Promotion::default()).await.unwrap();
    backup.flush().await.unwrap();
    let restored = other.restored(Target::Latest, "restored").await;
    assert_eq!(note::<PRIVATE>(&restored, "k", "3").await, ["1", "2", "3"]);
    assert!(restored.lineage().number() > b.lineage().number());
    stop([a, b, restored]).await;
}

/// An emptied location reuses its manifest numbers, so a standby recognizes a chain by its random
/// ID.
#[tokio::test(start_paused = true)]
async fn a_standby_starts_over_if_its_backups_were_emptied() {
    let (net, disks) = setup();
    let a = disks.node("a").await;
    let backup = disks.back_up(&a);
    let archive = async |key: &str| {
        note::<PRIVATE>(&a, key, "1").await;
        backup.flush().await.unwrap();
    };
    let standby = || net.start_with(disks.builder("b"), settings("b", "a"), Some(disks.location()));
    archive("first").await;
    let (b, _site) = standby().await;
    archive("second").await;
    eventually(async || stale::<PRIVATE>(&b, "second").await == ["1"]).await;
    b.shutdown().await;

    let manifests = disks.count("manifests");
    note::<PRIVATE>(&a, "missed", "1").await;
    disks.store.objects().clear();
    backup.create().await.unwrap();
    for _ in 0..manifests {
        archive("filler").await;
    }
    archive("last").await;
    let (b, _site) = standby().await;
    eventually(async || stale::<PRIVATE>(&b, "last").await == ["1"]).await;
    assert_eq!(stale::<PRIVATE>(&b, "missed").await, ["1"]);
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_standby_changes_its_source_and_is_fenced_if_it_is_ahead_of_the_new_primary() {
    let (net, disks) = setup();
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    let (b, _) = net.start(disks.builder("b"), "b", "a").await;
    let (c, site_c) = net.start(disks.builder("c"), "c", "b").await;
    // This frame needs several events in the inbox.
    note::<KEPT>(&a, "large", &(0..150_000).map(|n| n.to_string()).collect::<String>()).await;
    caught_up(&site_c).await;
    b.shutdown().await;
    note::<KEPT>(&a, "large", "2").await;
    site_c.follow("a").await.unwrap();
    caught_up(&site_c).await;
    assert!(stale::<KEPT>(&c, "large").await == note::<KEPT>(&a, "large", "").await);

    a.shutdown().await;
    let (b, site_b) = net.start(disks.builder("b"), "b", "a").await;
    site_b.promote(Promotion::default()).await.unwrap();
    until(&site_c, |status| status.role == SiteRole::Fenced).await;
    assert!(matches!(site_c.switchover().await, Err(SiteError::Rejected(_))));
    stop([b, c]).await;
}

#[tokio::test(start_paused = true)]
async fn of_two_promoted_standbys_only_one_stays_the_primary() {
    let (net, disks) = setup();
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    let (b, site_b) = net.start(disks.builder("b"), "b", "a").await;
    let (c, site_c) = net.start(disks.builder("c"), "c", "a").await;
    tokio::join!(caught_up(&site_b), caught_up(&site_c));
    net.set_down(true);
    for site in [site_b, site_c] {
        site.promote(Promotion::default()).await.unwrap();
    }
    net.set_down(false);
    let nodes = [a, b, c];
    let count = |role| nodes.iter().filter(|node| node.site_role() == role).count();
    eventually(async || (count(SiteRole::Primary), count(SiteRole::Fenced)) == (1, 2)).await;
    stop(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn verification_finds_a_changed_event_before_and_after_its_scan() {
    for is_after_scan in [false, true] {
        let (net, disks) = setup();
        let (a, _) = net.start(disks.builder("a"), "a", "").await;
        let (b, site) = net.start(disks.builder("b"), "b", "a").await;
        caught_up(&site).await;
        assert!(matches!(site.verified_switchover().await, Err(SiteError::Rejected(_))));
        if is_after_scan {
            eventually(async || site.verify().await.unwrap().verification.unwrap().is_complete)
                .await;
        }
        append(&b, EntityId::new("kept", "k").unwrap(), NewEvent::new("noted", 1, "\x01x")).await;
        note::<KEPT>(&a, "k", "1").await;
        caught_up(&site).await;
        eventually(async || site.verify().await.unwrap().verification.unwrap().mismatch.is_some())
            .await;
        let error = site.verified_switchover().await.unwrap_err();
        assert!(matches!(&error, SiteError::Mismatch(text) if text.contains("kept/k")), "{error}");
        assert_eq!(note::<KEPT>(&a, "k", "2").await.len(), 2);
        stop([a, b]).await;
    }
}

#[derive(Event)]
#[event(name = "noted")]
struct Numbered {
    number: u64,
}

/// The kind `kept` of another application.
struct Numbers;

impl EventSourced for Numbers {
    const KIND: &'static str = "kept";
    type State = ();
    type Event = Numbered;
    type Commands = (Note,);

    fn apply((): &mut (), _: &Numbered) {}
}

impl Handle<Note> for Numbers {
    fn handle(&self, (): &(), _: Note, _: &Context) -> Effect<Self, Vec<String>> {
        Effect::reply(Vec::new())
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_rejects_own_data_other_shapes_and_a_replaced_source() {
    let (net, disks) = setup();
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    note::<KEPT>(&a, "k", "theirs").await;
    let used = disks.node("used").await;
    note::<KEPT>(&used, "k", "mine").await;
    used.shutdown().await;
    let (used, site) = net.start(disks.builder("used"), "b", "a").await;
    has_problem(&site, "must start empty").await;
    used.shutdown().await;
    let used = disks.node("used").await;
    assert_eq!(note::<KEPT>(&used, "k", "").await, ["mine"]);

    let (c, site) = net
        .start(Node::builder(disks.path("c")).env(disks.env.clone()).register(Numbers), "c", "a")
        .await;
    has_problem(&site, "another shape").await;
    assert!(matches!(site.promote(Promotion::default()).await, Err(SiteError::Rejected(_))));
    assert!(matches!(site.answer(b"\x01\xff").await, Err(SiteError::Rejected(_))));

    let (b, site) = net.start(disks.builder("b"), "b", "a").await;
    caught_up(&site).await;
    a.shutdown().await;
    net.set_down(true);
    let (emptied, _) = net.start(disks.builder("emptied"), "a", "").await;
    note::<KEPT>(&emptied, "k", "new").await;
    net.set_down(false);
    has_problem(&site, "was replaced").await;
    assert_eq!(stale::<KEPT>(&b, "k").await, ["theirs"]);
    stop([used, b, c, emptied]).await;
}

/// A local read model that records whether each change is an erasure.
#[derive(Clone, Default)]
struct Seen(Arc<Mutex<Vec<bool>>>);

impl Sink<Noted> for Seen {
    fn is_local(&self) -> bool {
        true
    }

    async fn resume(&self, _: &Worker) -> Result<Resume, SinkError> {
        Ok(Resume::After(Position::ZERO))
    }

    async fn apply(&self, batch: Batch<Noted>, _: &Worker) -> Result<(), SinkError> {
        let erased = batch.changes.iter().map(|it| matches!(it.action, Action::Erased));
        self.0.lock().unwrap().extend(erased);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_reaches_the_files_and_the_read_model_of_a_standby() {
    let ((net, disks), seen, mut plain) = (setup(), Seen::default(), settings("b", "a"));
    plain.compress = false;
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    let spec = ProjectionSpec::new("seen", EventQuery::of::<Notes<KEPT>>(), seen.clone());
    let (b, _) = net.start_with(disks.builder("b").shards(4).project(spec), plain, None).await;
    note::<KEPT>(&a, "k", "Qz8secret7Xw").await;
    eventually(async || *seen.0.lock().unwrap() == [false]).await;
    assert!(contains(&disks.path("b"), "Qz8secret7Xw"));
    a.erase(&EntityId::new("kept", "k").unwrap()).await.unwrap();
    eventually(async || *seen.0.lock().unwrap() == [false, true]).await;
    eventually(async || !contains(&disks.path("b"), "Qz8secret7Xw")).await;
    stop([a, b]).await;
}

const STREAMS: [SiteStream; 3] = [SiteStream::Inbox, SiteStream::Progress, SiteStream::Role];

/// The names and payloads of the events of each stream.
type Fixture = Vec<Vec<(String, Vec<u8>)>>;

#[tokio::test(start_paused = true)]
async fn a_delayed_standby_in_format_1_applies_its_inbox_when_promoted() {
    let (net, disks) = setup();
    let fixture = fs::read(Path::new(GOLDEN).join("standby-1.bin")).unwrap();
    let b = disks.node("b").await;
    for (stream, events) in
        STREAMS.into_iter().zip(postcard::from_bytes::<Fixture>(&fixture).unwrap())
    {
        for (name, payload) in events {
            append(&b, b.site_runtime().stream(stream).unwrap(), NewEvent::new(name, 1, payload))
                .await;
        }
    }
    b.shutdown().await;
    let mut delayed = settings("b", "");
    delayed.delay_ms = 3_600_000;
    let (b, site) = net.start_with(disks.builder("b"), delayed, None).await;
    assert!(site.status().await.unwrap().primary == "a" && stale::<KEPT>(&b, "k").await.is_empty());
    site.promote(Promotion::default()).await.unwrap();
    assert_eq!(note::<KEPT>(&b, "k", "").await, ["1"]);
    stop([b]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "writes the fixture for a new format to tests/golden/standby-new.bin"]
async fn write_fixture() {
    let ((net, disks), mut delayed) = (setup(), settings("b", "a"));
    delayed.delay_ms = 3_600_000;
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    let (b, site) = net.start_with(disks.builder("b"), delayed, None).await;
    until(&site, |status| status.lag.is_some()).await;
    note::<KEPT>(&a, "k", "1").await;
    let entities = STREAMS.map(|stream| b.site_runtime().stream(stream).unwrap());
    eventually(async || b.journal().head(&entities[0]).await.unwrap().last_seq >= Seq(4)).await;
    let mut fixture = Fixture::new();
    for entity in entities {
        let records = b.journal().replay(&entity, ReplayRange::ALL).try_concat().await.unwrap();
        let events =
            records.iter().map(|it| (it.event.name.to_string(), it.event.payload.to_vec()));
        fixture.push(events.collect());
    }
    fs::write(Path::new(GOLDEN).join("standby-new.bin"), postcard::to_stdvec(&fixture).unwrap())
        .unwrap();
    stop([a, b]).await;
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn a_switchover_names_the_source_that_holds_it_back() {
        let (net, disks) = setup();
        let (a, _) = net.start(disks.builder("a"), "a", "").await;
        let mut limited = settings("b", "a");
        limited.bytes_per_s = 1 << 10;
        let (b, _) = net.start_with(disks.builder("b"), limited, None).await;
        let (c, site) = net.start(disks.builder("c"), "c", "b").await;
        caught_up(&site).await;
        let backlog: String = (0..150_000).map(|n| n.to_string()).collect();
        note::<KEPT>(&a, "k", &backlog).await;
        until(&site, |status| status.lag.is_some_and(|lag| lag.as_secs() >= 2)).await;

        let error = site.switchover().await.unwrap_err().to_string();
        assert!(error.contains("make it follow a") && error.contains("source b"), "{error}");
        note::<KEPT>(&a, "k", "2").await;
        site.follow("a").await.unwrap();
        site.switchover().await.unwrap();
        assert!(note::<KEPT>(&c, "k", "").await == [&backlog, "2"]);
        stop([a, b, c]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_follows_redundant_backups_again_once_enough_locations_return() {
    let (net, disks) = setup();
    let backups = || crate::redundant::location(&disks);
    let a = disks.node("a").await;
    note::<KEPT>(&a, "k", "1").await;
    duractor_backup::Backup::start(&a, backups(), &disks.settings).flush().await.unwrap();
    a.shutdown().await;
    for n in 0..3 {
        fs::rename(disks.path(format!("l{n}")), disks.path(format!("unmounted{n}"))).unwrap();
    }

    let mut unlisted = settings("b", "a");
    unlisted.peers.clear();
    let (b, site) = net.start_with(disks.builder("b"), unlisted, Some(backups())).await;
    has_problem(&site, "too few locations").await;
    fs::rename(disks.path("unmounted0"), disks.path("l0")).unwrap();
    until(&site, |status| status.problems.is_empty() && status.lag.is_some()).await;
    assert_eq!(stale::<KEPT>(&b, "k").await, ["1"]);
    stop([b]).await;
}
