//! Tiered history on a standalone node.

use std::sync::atomic::Ordering::SeqCst;

use duractor::{config::Config, encryption::Keyring};
use duractor_backup::{BackupSetup, Location, TierLocation, Unowned};
use duractor_journal::{
    AppendBatch, CommitStatus, JournalError, LogReader, NewEvent, Position, RequestId,
    record::Request,
    tier::{CLEAN_UP, GRACE, RENEWAL, TierStatus},
};
use futures_util::StreamExt;

use crate::{prelude::*, privacy::master_key};

mod origin;

const ENTITIES: usize = 20;
const LOCAL_BYTES: u64 = 8 * SEGMENT_BYTES;

fn config(url: &str) -> Config {
    let mut config = Config::default();
    config.log.segment_bytes = SEGMENT_BYTES;
    config.log.unsealed_segments = 1;
    config.tier.url = url.into();
    config.tier.local_bytes = LOCAL_BYTES;
    config.tier.cache_bytes = 128 << 10;
    config
}

fn builder(site: &Site, name: &str) -> NodeBuilder {
    site.builder(name).env(inline_env())
}

/// Starts a node whose store is the site's.
async fn start(site: &Site, name: &str, config: &Config) -> Node {
    start_with(site, builder(site, name), config).await
}

async fn start_with(site: &Site, builder: NodeBuilder, config: &Config) -> Node {
    let node = builder.storage(config).start().await.unwrap();
    let store = TierLocation::immediate(site.remote(), node.keyring(), node.env().clone());
    store.attach(&node);
    node
}

/// Starts a node as an application does.
pub(crate) async fn start_at(site: &Site, url: &str) -> Node {
    let mut config = config(url);
    config.tier.cache_bytes = 64 << 20;
    let node = site.builder("data").storage(&config).start().await.unwrap();
    BackupSetup::new(&config).unwrap().start(&node);
    node
}

fn status(node: &Node) -> TierStatus {
    node.journal().tier().unwrap().status()
}

async fn wait_for(node: &Node, holds: impl Fn(TierStatus) -> bool) {
    eventually(async || holds(status(node))).await;
}

fn text(round: usize, entity: usize) -> String {
    let noise = |n: usize| {
        format!("{:x}", xxhash_rust::xxh3::xxh3_64(&[round, entity, n].map(|it| it as u8)))
    };
    format!("secret-of-{entity}-{}", (0..128).map(noise).collect::<String>())
}

/// Writes about 40 KB in each round, and waits until the log is within its budget.
pub(crate) async fn fill(node: &Node, rounds: usize) {
    for round in 0..rounds {
        for entity in 0..ENTITIES {
            note::<KEPT>(node, &entity.to_string(), &text(round, entity)).await;
        }
    }
    wait_for(node, |it| it.bytes > rounds as u64 * 20_000 && it.problems.is_empty()).await;
}

/// Checks what [`fill`] wrote, by entity and in commit order.
pub(crate) async fn check(node: &Node, rounds: usize) {
    for entity in 0..ENTITIES {
        let expected = Vec::from_iter((0..rounds).map(|round| text(round, entity)));
        assert!(note::<KEPT>(node, &entity.to_string(), "").await == expected, "entity {entity}");
    }
    let ids = Vec::from_iter((0..ENTITIES).map(|n| EntityId::new("kept", &n.to_string()).unwrap()));
    let map = node.journal().shard_map().get();
    for shard in map.shards() {
        let mut left = rounds * ids.iter().filter(|id| map.of(id) == shard).count();
        let mut tail = node.journal().tail(shard, Position::ZERO);
        let mut last = Position::ZERO;
        while left > 0 {
            for record in tail.next().await.unwrap().unwrap() {
                assert!(std::mem::replace(&mut last, record.position) < record.position);
                left -= usize::from(ids.contains(&record.entity));
            }
        }
    }
}

fn stores(site: &Site, text: &str) -> bool {
    site.store.objects().values().any(|it| has_text(it, text))
}

async fn purge(node: &Node) -> Result<u64, JournalError> {
    node.journal().purger().unwrap().purge(Vec::new()).await
}

async fn erase(node: &Node, key: &str) -> Result<u64, JournalError> {
    node.erase(&EntityId::new("kept", key).unwrap()).await.unwrap();
    purge(node).await
}

async fn clean(site: &Site, node: &Node, dry_run: bool) -> Unowned {
    site.location().clean_tier(node, dry_run).await.unwrap()
}

fn files(site: &Site) -> usize {
    site.store.objects().keys().filter(|name| name.contains("/files/")).count()
}

#[tokio::test(start_paused = true)]
async fn events_leave_the_disk_and_come_back() {
    let site = Site::new();
    let node = start(&site, "data", &config("file:///tier")).await;
    fill(&node, 40).await;
    assert!(node.journal().stats().unwrap().log_bytes <= LOCAL_BYTES);
    node.shutdown().await;

    let before = files(&site);
    let node = start(&site, "data", &config("")).await;
    check(&node, 40).await;
    wait_for(&node, |it| it.bytes == 0 && it.problems.concat().contains("tier clean")).await;
    assert_eq!(files(&site), before);
    assert_eq!(clean(&site, &node, false).await.claims.len(), 1);
    eventually(async || node.journal().tier().is_none()).await;
    node.shutdown().await;
    assert!(site.store.objects().is_empty());
    let node = builder(&site, "data").start().await.unwrap();
    assert!(node.journal().tier().is_none());
    check(&node, 40).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn files_are_merged_on_their_way_to_the_store() {
    let site = Site::new();
    let mut config = config("file:///tier");
    (config.tier.local_bytes, config.tier.cache_bytes) = (13 * SEGMENT_BYTES, 64 << 20);
    let node = start(&site, "data", &config).await;
    fill(&node, 40).await;
    let TierStatus { bytes, uploaded_bytes, downloaded_bytes, .. } = status(&node);
    assert_eq!((uploaded_bytes, downloaded_bytes), (bytes, 0));
    let files = site.store.objects().keys().filter(|name| name.ends_with("/data-0-0")).count();
    assert!(bytes > 3 * SEGMENT_BYTES * files as u64, "{bytes} bytes in {files} files");
    check(&node, 40).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn outage_fails_only_reads_of_tiered_events() {
    let site = Site::new();
    let node = start(&site, "data", &config("file:///tier")).await;
    for text in ["1", "2", "3"] {
        note::<DELETING>(&node, "saved", text).await;
    }
    // Passivation adds the last event to the snapshot.
    tokio::time::sleep(Duration::from_secs(600)).await;
    fill(&node, 30).await;
    node.shutdown().await;

    site.link.lock().unwrap().is_down = true;
    let node = start(&site, "data", &config("file:///tier")).await;
    assert_eq!(note::<DELETING>(&node, "saved", "4").await, ["1", "2", "3", "4"]);
    for round in 0..300 {
        note::<KEPT>(&node, "new", &text(round, 0)).await;
    }
    let error = ask::<KEPT>(&node, "0", "").await.unwrap_err();
    assert!(matches!(error, AskError::Journal(JournalError::Tier { .. })), "{error}");
    assert!(error.is_transient());
    let problems = status(&node).problems.concat();
    assert!(problems.contains("503") && problems.contains("tier.local_bytes"), "{problems}");

    site.link.lock().unwrap().is_down = false;
    wait_for(&node, |it| it.problems.is_empty()).await;
    check(&node, 30).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn repeated_request_does_not_stall_its_shard_in_an_outage() {
    let site = Site::new();
    let append = async |node: &Node, expected| {
        let (journal, entity) = (node.journal(), EntityId::new("raw", "a").unwrap());
        let epoch = journal.claim(journal.shard_map().get().of(&entity)).await.unwrap();
        let id = RequestId::new(&format!("request-{expected}")).unwrap();
        let batch = AppendBatch {
            entity,
            epoch,
            expected_seq: Seq(expected),
            timestamp: Timestamp(1),
            request: Some(Request { id, reply: Bytes::new() }),
            events: vec![NewEvent::new("raw", 1, "payload")],
        };
        tokio::time::timeout(Duration::from_secs(1), journal.append(batch)).await.unwrap()
    };
    let node = start(&site, "data", &config("file:///tier")).await;
    let first = append(&node, 0).await.unwrap();
    node.shutdown().await;
    let node = start(&site, "data", &config("file:///tier")).await;
    fill(&node, 30).await;
    node.shutdown().await;

    site.link.lock().unwrap().is_down = true;
    let node = start(&site, "data", &config("file:///tier")).await;
    assert_eq!(append(&node, 0).await.unwrap_err().commit_status(), CommitStatus::Unknown);
    assert_eq!(append(&node, 1).await.unwrap().last_seq, Seq(2));
    site.link.lock().unwrap().is_down = false;
    wait_for(&node, |it| it.problems.is_empty()).await;
    assert_eq!(append(&node, 0).await.unwrap(), first);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn erasure_outlasts_an_upload_that_arrives_late() {
    let site = Site::new();
    site.link.lock().unwrap().held = Some(Vec::new());
    let node = start(&site, "data", &config("file:///tier")).await;
    for round in 0..300 {
        note::<KEPT>(&node, "a", &text(round, 0)).await;
    }
    tokio::time::sleep(2 * GRACE).await;
    let late = site.link.lock().unwrap().held.take().unwrap();
    assert!(!late.is_empty());
    node.erase(&EntityId::new("kept", "a").unwrap()).await.unwrap();
    let arrive = async {
        tokio::time::sleep(Duration::from_secs(10)).await;
        site.store.objects().extend(late);
    };
    tokio::join!(arrive, eventually(async || purge(&node).await.is_ok()));
    assert!(!stores(&site, &text(0, 0)[100..140]));
    // That wait must not count as work, which would delay the next erasure by three times as much.
    assert!(node.journal().purger().unwrap().waited() >= Duration::from_secs(10));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn events_move_at_an_age() {
    let site = Site::new();
    let mut config = config("file:///tier");
    (config.tier.local_bytes, config.tier.after_ms) = (1 << 30, 3_600_000);
    let node = start(&site, "data", &config).await;
    for round in 0..300 {
        note::<KEPT>(&node, "a", &round.to_string().repeat(200)).await;
    }
    node.journal().purger().unwrap().purge(Vec::new()).await.unwrap();
    assert_eq!(files(&site), 0);
    node.shutdown().await;
    config.tier.after_ms = 1;
    let node = start(&site, "data", &config).await;
    wait_for(&node, |it| it.bytes > 100_000).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn erasure_and_key_rotation_reach_the_store() {
    let mut site = Site::new();
    let node = start(&site, "data", &config("file:///tier")).await;
    fill(&node, 30).await;
    let id = EntityId::new("kept", "7").unwrap();
    let (erased, other) = (&text(0, 7)[100..140], &text(0, 8)[100..140]);
    assert!(stores(&site, erased));
    node.erase(&id).await.unwrap();
    node.journal().purger().unwrap().purge(Vec::new()).await.unwrap();
    assert!(!stores(&site, erased) && stores(&site, other));
    node.shutdown().await;

    for keys in [vec![master_key(1)], vec![master_key(2), master_key(1)], vec![master_key(2)]] {
        site.keyring = Some(Keyring::new(keys, &Env::production()).unwrap());
        let node = start(&site, "data", &config("file:///tier")).await;
        eventually(async || node.encryption_status().is_complete()).await;
        tokio::time::sleep(RENEWAL + 2 * GRACE).await;
        assert!(!stores(&site, other));
        assert_eq!(note::<KEPT>(&node, "8", "").await[0], text(0, 8));
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn wrong_location_is_not_taken_for_a_loss() {
    let site = Site::new();
    let node = start(&site, "data", &config("file:///tier")).await;
    fill(&node, 30).await;
    node.shutdown().await;

    let node = builder(&site, "data").start().await.unwrap();
    assert!(ask::<KEPT>(&node, "0", "").await.unwrap_err().to_string().contains("no store"));
    node.shutdown().await;

    let objects = std::mem::take(&mut *site.store.objects());
    let node = start(&site, "data", &config("file:///other")).await;
    let error = ask::<KEPT>(&node, "0", "").await.unwrap_err();
    assert!(error.is_transient() && error.to_string().contains("check tier.url"), "{error}");
    assert!(site.store.objects().is_empty());
    *site.store.objects() = objects;
    wait_for(&node, |it| it.problems.is_empty()).await;
    check(&node, 30).await;

    // The scrub finds a real loss.
    site.store.objects().retain(|name, _| !name.ends_with("data-2-0"));
    node.journal().start_scrub();
    let damage = || node.journal().scrub_status().unwrap().unrepaired.concat();
    eventually(async || damage().contains("data-2-0 is missing")).await;
    assert!(status(&node).problems.concat().contains("data-2-0 is missing"));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn copy_of_a_directory_leaves_the_originals_objects() {
    let site = Site::new();
    let node = start(&site, "data", &config("file:///tier")).await;
    fill(&node, 30).await;
    // The copy has the original's current claim, and the original keeps running.
    copy_dir(&site.path("data"), &site.path("copy"));
    let before = files(&site);
    let copy = start(&site, "copy", &config("")).await;
    wait_for(&copy, |it| it.bytes == 0 && it.has_leftovers).await;
    // Not even an operator can take them from an original that is running.
    assert_eq!(clean(&site, &copy, false).await, Unowned::default());
    tokio::time::sleep(2 * GRACE).await;
    copy.shutdown().await;
    assert!(files(&site) >= before);
    check(&node, 30).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn erased_events_do_not_return_with_a_copy_of_the_location() {
    let site = Site::new();
    let node = start(&site, "data", &config("file:///tier")).await;
    fill(&node, 30).await;
    let copied = site.store.objects().clone();
    tokio::time::sleep(GRACE).await;
    erase(&node, "7").await.unwrap();
    node.shutdown().await;
    let is_gone = async || !stores(&site, &text(0, 7)[100..140]);

    // The copy was made before the erasure.
    site.store.objects().extend(copied.clone());
    assert!(!is_gone().await);
    let node = start(&site, "data", &config("file:///tier")).await;
    // The search is slow, so it runs once in each virtual second.
    eventually(async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        is_gone().await
    })
    .await;
    // The operator repeats it for another node.
    site.store.objects().extend(copied);
    tokio::time::sleep(CLEAN_UP + 2 * GRACE).await;
    assert!(is_gone().await);
    assert_eq!(note::<KEPT>(&node, "8", "").await.len(), 30);
    node.shutdown().await;
}

/// Each node made 42 requests a minute.
#[tokio::test(start_paused = true)]
async fn idle_node_makes_few_requests() {
    let site = Site::new();
    let node = start(&site, "data", &config("file:///tier")).await;
    fill(&node, 30).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    site.link.lock().unwrap().requests = 0;
    tokio::time::sleep(2 * CLEAN_UP).await;
    let per_minute = site.link.lock().unwrap().requests as f64 / 8.0;
    assert!((2.0..20.0 / 3.0).contains(&per_minute), "{per_minute}");
    assert!(site.count(&format!("{}/claims", status(&node).prefix)) <= 13);

    // It still notices an outage, and writes nothing to a share that is not mounted.
    let objects = std::mem::take(&mut *site.store.objects());
    wait_for(&node, |it| it.problems.concat().contains("check tier.url")).await;
    assert!(site.store.objects().is_empty());
    *site.store.objects() = objects;
    wait_for(&node, |it| it.problems.is_empty()).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn replaced_objects_are_kept_for_a_snapshot_of_the_volume() {
    let mut site = Site::new();
    let clock = site.stepped_clock();
    let node = start(&site, "data", &config("file:///tier")).await;
    fill(&node, 30).await;
    node.shutdown().await;
    let before = files(&site);
    let mut larger = config("file:///tier");
    larger.tier.local_bytes = 1 << 30;
    for (keep_ms, expected) in [(3_600_000, before), (3_600_000, before), (1, 0)] {
        larger.tier.keep_ms = keep_ms;
        let env = Env { clock: site.env.clock.clone(), ..inline_env() };
        let node = start_with(&site, site.builder("data").env(env), &larger).await;
        wait_for(&node, |it| it.bytes == 0).await;
        clock.ahead_ms.store(2 * keep_ms, SeqCst);
        tokio::time::sleep(10 * GRACE).await;
        clock.ahead_ms.store(0, SeqCst);
        assert_eq!((files(&site), status(&node).problems), (expected, Vec::new()));
        node.shutdown().await;
    }
}

#[tokio::test]
async fn mirror_is_added_and_either_of_two_can_be_lost() {
    let site = Site::new();
    let url = |name| format!("file://{}", site.path(name).display());
    let node = start_at(&site, &url("single")).await;
    fill(&node, 15).await;
    node.shutdown().await;

    let node = start_at(&site, &format!("{}, {}", url("single"), url("b"))).await;
    wait_for(&node, |it| it.problems.concat().contains("duractor backup copy")).await;
    node.shutdown().await;
    assert!(!site.path("b").exists());

    let mirrors = format!("{}, {}", url("a"), url("b"));
    let open = |url: &str| Location::open(url, None, Env::production()).unwrap();
    let copy = async || open(&url("single")).copy_to(&open(&mirrors)).await.unwrap().objects;
    assert!(copy().await > 0 && copy().await == 0);
    fs::remove_dir_all(site.path("single")).unwrap();
    for lost in ["a", "b"] {
        fs::rename(site.path(lost), site.path("away")).unwrap();
        let node = start_at(&site, &mirrors).await;
        wait_for(&node, |it| it.problems.concat().contains("needs 2 locations")).await;
        check(&node, 15).await;
        node.shutdown().await;
        fs::rename(site.path("away"), site.path(lost)).unwrap();
    }
}

#[tokio::test]
async fn redundant_locations_survive_a_loss_and_are_repaired() {
    let site = Site::new();
    let urls = (0..3).map(|n| format!("file://{}", site.path(n.to_string()).display()));
    let url = format!("{}, parity=1", Vec::from_iter(urls).join(", "));
    let node = start_at(&site, &url).await;
    fill(&node, 15).await;
    let lost = site.path("1").join(status(&node).prefix).join("files");
    node.shutdown().await;

    // The last location may still receive a write that did not wait for it.
    eventually(async || fs::remove_dir_all(&lost).is_ok()).await;
    let node = start_at(&site, &url).await;
    check(&node, 15).await;
    eventually(async || lost.exists()).await;
    node.shutdown().await;
}

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/tier-1");

#[tokio::test]
async fn fixture_opens() {
    if std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() {
        let site = Site::new();
        let mut config = config(&format!("file://{GOLDEN}/store"));
        config.log.segment_bytes = 16 << 10;
        config.tier.after_ms = 1;
        config.tier.cache_bytes = 1 << 20;
        let node = site.builder("data").storage(&config).start().await.unwrap();
        for round in 0..40 {
            note::<KEPT>(&node, "a", &round.to_string()).await;
        }
        BackupSetup::new(&config).unwrap().start(&node);
        let purge = async || node.journal().purger().unwrap().purge(Vec::new()).await.is_ok();
        eventually(async || purge().await && status(&node).bytes > 0).await;
        node.shutdown().await;
        fs::remove_file(site.path("data/log/TIER")).unwrap();
        copy_dir(&site.path("data/log"), &Path::new(GOLDEN).join("log"));
    }
    let log = LogReader::open(&Path::new(GOLDEN).join("log"), None).unwrap();
    let id = EntityId::new("kept", "a").unwrap();
    assert!(matches!(log.entity(&id).next(), Some(Err(JournalError::Tier { .. }))));
    let location = Location::open(&format!("file://{GOLDEN}/store"), None, Env::production());
    log.attach_tier(Arc::new(TierLocation::new(location.unwrap()).unwrap()));
    assert!(log.verify().all(|(_, frames)| frames.is_ok()));
    let events: Vec<_> = log.entity(&id).flat_map(Result::unwrap).collect();
    assert!(
        events.iter().zip(0..).all(|(it, n)| it.event.payload.ends_with(format!("{n}").as_bytes()))
    );
    assert_eq!(events.len(), 40);
    let in_order = log.shard(log.shard_map().of(&id)).flat_map(Result::unwrap);
    assert!(in_order.filter(|it| it.entity == id).eq(events));
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn copy_leaves_the_objects_of_a_stopped_original() {
        for url in ["", "file:///tier"] {
            let site = Site::new();
            let node = start(&site, "data", &config("file:///tier")).await;
            fill(&node, 30).await;
            node.shutdown().await;
            copy_dir(&site.path("data"), &site.path("copy"));
            // The second start finds a record that the copy has written itself.
            for key in ["7", "8"] {
                let copy = start(&site, "copy", &config(url)).await;
                tokio::time::sleep(GRACE).await;
                let error = erase(&copy, key).await.unwrap_err().to_string();
                assert!(error.contains("after a copy") && error.contains("tier clean"), "{error}");
                tokio::time::sleep(10 * GRACE).await;
                copy.shutdown().await;
            }
            let node = start(&site, "data", &config("file:///tier")).await;
            check(&node, 30).await;
            node.shutdown().await;
        }
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "slow; .ci/full runs it"]
    async fn erasure_waits_for_the_logs_that_nobody_owns() {
        let site = Site::new();
        let lost = start(&site, "lost", &config("file:///tier")).await;
        fill(&lost, 30).await;
        let log = status(&lost).prefix;
        let node = start(&site, "restored", &config("file:///tier")).await;
        fill(&node, 30).await;
        // Another deployment that is running answers for its own objects.
        let waited = || node.journal().purger().unwrap().waited();
        tokio::time::sleep(2 * GRACE).await;
        erase(&node, "6").await.unwrap();
        assert!(waited() >= Duration::from_secs(4), "watching its claim is no work");
        assert_eq!(clean(&site, &node, false).await, Unowned::default());
        check(&lost, 30).await;
        lost.shutdown().await;

        let error = erase(&node, "7").await.unwrap_err().to_string();
        assert!(error.contains(&log) && status(&node).problems.concat().contains(&log), "{error}");
        let id = EntityId::new("kept", "7").unwrap();
        let is_complete =
            async || node.erasure_status(&id).await.unwrap().unwrap().purged.is_some();
        let unowned = clean(&site, &node, true).await;
        assert_eq!(unowned.logs, [(log.clone(), site.count(&format!("{log}/files")))].into());
        tokio::time::sleep(Duration::from_secs(120)).await;
        assert!(stores(&site, &text(0, 7)[100..140]) && !is_complete().await);

        assert_eq!(clean(&site, &node, false).await, unowned);
        eventually(is_complete).await;
        assert!(site.count(&log) == 0 && !stores(&site, &text(0, 7)[100..140]));
        assert_eq!(status(&node).problems, Vec::<String>::new());
        assert_eq!(note::<KEPT>(&node, "8", "").await.len(), 30);
        node.shutdown().await;
    }
}
