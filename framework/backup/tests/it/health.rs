//! Reading the location back, and repairing it.

use duractor::{
    config::BackupSection,
    encryption::{EncryptionError, KeyProvider, Keyring, MasterKey},
};
use duractor_backup::{Backup, Location};

use crate::{prelude::*, privacy::master_key};

/// Flips a bit in each object with this prefix.
fn flip(site: &Site, prefix: &str) {
    let mut objects = site.store.objects();
    let mut chosen = objects.iter_mut().filter(|(name, _)| name.starts_with(prefix)).peekable();
    assert!(chosen.peek().is_some(), "{prefix}");
    for (_, object) in chosen {
        let mut bytes = object.to_vec();
        bytes[12] ^= 1;
        *object = bytes.into();
    }
}

async fn start(site: &Site) -> (Node, Backup) {
    let node = site.node("source").await;
    let backup = site.back_up(&node);
    for text in ["1", "2"] {
        note::<PRIVATE>(&node, "a", text).await;
        backup.flush().await.unwrap();
    }
    (node, backup)
}

async fn is_intact(site: &Site) -> bool {
    site.location().verify().run().await.is_ok_and(|verified| verified.problems.is_empty())
}

async fn assert_heals(site: &Site, node: Node, backup: &Backup) {
    eventually(async || {
        is_intact(site).await && backup.status().await.unwrap().problems.is_empty()
    })
    .await;
    backup.flush().await.unwrap();
    node.shutdown().await;
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<PRIVATE>(&node, "a", "").await, ["1", "2"]);
    node.shutdown().await;
}

#[tokio::test]
async fn emptied_location_gets_a_new_backup() {
    let site = Site::new();
    let (node, backup) = start(&site).await;
    site.store.objects().clear();
    backup.create().await.unwrap();
    assert_heals(&site, node, &backup).await;
}

#[tokio::test]
async fn directory_that_is_away_is_an_outage_and_not_damage() {
    let outage = async |leaves_directory: bool| {
        let site = Site::new();
        let (share, away) = (site.path("share"), site.path("away"));
        let url = format!("file://{}", share.display());
        let location = Location::open(&url, None, Env::production()).unwrap();
        let node = site.node("source").await;
        let backup = Backup::start(&node, location.clone(), &site.settings);
        backup.create().await.unwrap();

        fs::rename(&share, &away).unwrap();
        if leaves_directory {
            fs::create_dir(&share).unwrap();
        }
        let problems = async || {
            note::<KEPT>(&node, "a", "more").await;
            let problems = backup.status().await.unwrap().problems.concat();
            assert!(!problems.contains("cannot be restored"), "{problems}");
            problems
        };
        eventually(async || problems().await.contains("may not be mounted")).await;
        assert_eq!(fs::read_dir(&share).ok().map(Iterator::count), leaves_directory.then_some(0));
        fs::rename(&away, &share).unwrap();
        eventually(async || problems().await.is_empty()).await;
        backup.flush().await.unwrap();
        node.shutdown().await;
        assert!(location.verify().run().await.unwrap().problems.is_empty());
    };
    futures_util::future::join_all([false, true].map(outage)).await;
}

#[tokio::test]
async fn store_without_conditional_writes_is_reported() {
    let site = Site::new();
    site.link.lock().unwrap().ignores_conditions = true;
    let (node, backup) = start(&site).await;
    wait_for_problem(&backup, "ignores conditional writes").await;
    node.shutdown().await;
}

#[tokio::test]
async fn object_that_is_deleted_during_the_probe_does_not_make_the_store_unsafe() {
    let site = Site::new();
    site.link.lock().unwrap().loses_manifest = true;
    let (node, backup) = start(&site).await;
    assert!(!site.link.lock().unwrap().loses_manifest);
    let problems = backup.status().await.unwrap().problems;
    assert!(!problems.concat().contains("conditional writes"), "{problems:?}");
    assert_heals(&site, node, &backup).await;
}

#[tokio::test]
async fn damage_while_the_node_was_stopped_heals() {
    let heal = async |prefix| {
        let site = Site::new();
        start(&site).await.0.shutdown().await;
        flip(&site, prefix);
        let node = site.node("source").await;
        let backup = site.back_up(&node);
        if prefix == "manifests" {
            wait_for_problem(&backup, "take-over").await;
            eventually(async || backup.take_over().await.unwrap().active).await;
        }
        assert_heals(&site, node, &backup).await;
    };
    let prefixes = ["head", "erasures", "data", "full", "manifests"];
    futures_util::future::join_all(prefixes.map(heal)).await;
}

#[tokio::test]
async fn damage_to_an_unfinished_full_backup_heals() {
    let site = Site::new();
    let (node, backup) = start(&site).await;
    site.link.lock().unwrap().truncates_full = true;
    backup.create().await.unwrap();
    assert!(!site.link.lock().unwrap().truncates_full);
    assert_heals(&site, node, &backup).await;
}

#[cfg(feature = "planted")]
#[tokio::test]
async fn without_reading_back_a_broken_location_is_healthy() {
    use duractor_backup::planted::{Bug, plant};

    plant(Some(Bug::UnreadHealth));
    let site = Site::new();
    let (node, backup) = start(&site).await;
    site.store.objects().clear();
    note::<KEPT>(&node, "a", "more").await;
    backup.flush().await.unwrap();
    assert!(backup.status().await.unwrap().problems.is_empty() && !is_intact(&site).await);
    node.shutdown().await;
    plant(None);
}

#[derive(Clone)]
struct Keys(Arc<Mutex<Vec<MasterKey>>>);

impl KeyProvider for Keys {
    fn keys(&self) -> Result<Vec<MasterKey>, EncryptionError> {
        Ok(self.0.lock().unwrap().clone())
    }
}

/// A removed key stays in the node's memory, so nothing noticed that no backup could be restored.
#[tokio::test]
async fn removed_key_is_reported_and_the_newest_point_restores_without_it() {
    let mut site = Site::new();
    let keys = Keys(Arc::new(Mutex::new(vec![master_key(1)])));
    let keyring = Keyring::new(keys.clone(), &Env::production()).unwrap();
    site.keyring = Some(keyring.clone());
    let (node, backup) = start(&site).await;
    let provide = |bytes: &[u8]| {
        *keys.0.lock().unwrap() = bytes.iter().copied().map(master_key).collect();
        keyring.reload().unwrap();
    };
    provide(&[2]);
    wait_for_problem(&backup, &master_key(1).id().to_string()).await;
    eventually(async || backup.status().await.unwrap().catalog.fulls.len() == 2).await;
    provide(&[2, 1]);
    eventually(async || backup.status().await.unwrap().problems.is_empty()).await;
    node.shutdown().await;

    assert!(is_intact(&site).await);
    site.keyring = Some(Keyring::new(master_key(2), &Env::production()).unwrap());
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<PRIVATE>(&node, "a", "").await, ["1", "2"]);
    node.shutdown().await;
}

#[tokio::test]
async fn head_is_not_written_with_each_manifest() {
    let site = Site::new();
    let began = tokio::time::Instant::now();
    let (node, backup) = start(&site).await;
    for _ in 0..10 {
        note::<KEPT>(&node, "a", "text").await;
        backup.flush().await.unwrap();
    }
    let heads = site.link.lock().unwrap().puts.iter().filter(|name| *name == "head").count();
    assert!(heads as u64 <= 1 + began.elapsed().as_secs() / 5, "{heads}");
    node.shutdown().await;
}

async fn start_paused(site: &Site, settings: &BackupSection) -> (Node, Backup) {
    let node = site.builder("source").env(paused_env()).start().await.unwrap();
    let location = Location::new("memory", site.remote(), None, node.env().clone());
    let backup = Backup::start(&node, location, settings);
    backup.flush().await.unwrap();
    (node, backup)
}

#[tokio::test(start_paused = true)]
async fn erasures_that_arrive_late_are_removed_soon() {
    let site = Site::new();
    let (node, _backup) = start_paused(&site, &BackupSection::default()).await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    let current = site.store.objects().keys().find(|it| it.starts_with("erasures/")).cloned();
    let late = current.unwrap() + "0";
    site.store.objects().insert(late.clone(), "an erased key".into());
    tokio::time::sleep(Duration::from_secs(90)).await;
    assert!(!site.store.objects().contains_key(&late));
    node.shutdown().await;
}

/// Two further busy nodes would add one request each for every manifest.
#[tokio::test(start_paused = true)]
async fn archiver_makes_few_requests() {
    let site = Site::new();
    let mut settings = BackupSection::default();
    settings.read_back_interval_ms = 180_000;
    let (node, backup) = start_paused(&site, &settings).await;
    let requests = || std::mem::take(&mut site.link.lock().unwrap().requests);
    let minute = Duration::from_secs(60);
    assert_eq!(backup.status().await.unwrap().read_back, None);
    for limit in [60, 47, 37] {
        requests();
        tokio::time::sleep(minute).await;
        let made = requests();
        assert!(made <= limit, "{made} requests in an idle minute");
    }
    assert!(backup.status().await.unwrap().read_back.is_some());

    // The next pass begins during the first of these minutes.
    for _ in 0..2 {
        requests();
        for n in 0..360 {
            note::<KEPT>(&node, &n.to_string(), "text").await;
            tokio::time::sleep(minute / 360).await;
        }
        let made = requests();
        assert!((120..=232).contains(&made), "{made} requests in a busy minute");
    }
    node.shutdown().await;
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn damage_to_an_idle_location_heals_by_itself() {
        let heal = async |prefix| {
            let site = Site::new();
            let (node, backup) = start(&site).await;
            match prefix {
                "" => site.store.objects().clear(),
                _ => flip(&site, prefix),
            }
            assert_heals(&site, node, &backup).await;
        };
        let prefixes = ["", "head", "erasures", "data", "full", "manifests/000000000002"];
        futures_util::future::join_all(prefixes.map(heal)).await;
    }
}
