//! Backups that span six directories.

use duractor::encryption::Keyring;
use duractor_backup::{Backup, Location};
use tokio::time::Instant;

use crate::{prelude::*, privacy::master_key};

pub(crate) fn location(site: &Site) -> Location {
    let urls = (0..6).map(|n| format!("file://{}, ", site.path(format!("l{n}")).display()));
    let list = urls.collect::<String>() + "parity=2";
    Location::open(&list, site.keyring.clone(), Env::production()).unwrap()
}

async fn start(site: &Site) -> (Node, Backup) {
    let node = site.node("source").await;
    let backup = Backup::start(&node, location(site), &site.settings);
    (node, backup)
}

/// Returns the contents of the files below a directory.
fn files(dir: &Path) -> Vec<Vec<u8>> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let read =
        |path: &Path| if path.is_dir() { files(path) } else { Vec::from_iter(fs::read(path)) };
    paths.flat_map(|path| read(&path)).collect()
}

#[tokio::test]
async fn backups_and_erasures_outlast_two_lost_locations() {
    let mut site = Site::new();
    site.keyring = Some(Keyring::new(master_key(1), &Env::production()).unwrap());
    let (node, backup) = start(&site).await;
    note::<PRIVATE>(&node, "a", "1").await;
    note::<PRIVATE>(&node, "erased", "1").await;
    backup.flush().await.unwrap();
    node.shutdown().await;

    fs::rename(site.path("l0"), site.path("unmounted")).unwrap();
    fs::remove_dir_all(site.path("l3")).unwrap();
    let old_keys = files(&site.path("unmounted/erasures"));
    assert!(!old_keys.is_empty());
    let (node, backup) = start(&site).await;
    note::<PRIVATE>(&node, "a", "2").await;
    let erased = [EntityId::new("private", "erased").unwrap()];
    node.erase(&erased[0]).await.unwrap();
    backup.flush().await.unwrap();
    wait_for_problem(&backup, "l3 is lost").await;
    assert_eq!(backup.status().await.unwrap().spare_locations, Some(0));
    let error = backup.check_erased(&erased).await.unwrap_err().to_string();
    assert!(error.contains("may still have the keys") && error.contains("l0"), "{error}");
    node.shutdown().await;
    assert!(!site.path("l0").exists(), "an unmounted share was written to");

    let verified = location(&site).verify().deep(site.path("deep")).run().await.unwrap();
    assert!(verified.problems.is_empty(), "{verified:?}");
    assert_eq!(verified.redundancy.unwrap().faults.len(), 2);

    fs::rename(site.path("unmounted"), site.path("l0")).unwrap();
    location(&site).init().await.unwrap();
    let (node, backup) = start(&site).await;
    eventually(async || backup.check_erased(&erased).await.is_ok()).await;
    assert!(files(&site.path("l0")).iter().all(|file| !old_keys.contains(file)));
    eventually(async || backup.status().await.unwrap().spare_locations == Some(2)).await;
    node.shutdown().await;

    ["l1", "l2"].iter().for_each(|name| fs::remove_dir_all(site.path(name)).unwrap());
    location(&site).restore(Target::Latest).run(site.path("restored")).await.unwrap();
    let node = site.node("restored").await;
    assert_eq!(note::<PRIVATE>(&node, "a", "").await, ["1", "2"]);
    assert_erased::<PRIVATE>(&node, "erased").await;
    node.shutdown().await;

    let one = format!("file://{}", site.path("l0").display());
    let error = Location::open(&one, None, Env::production()).unwrap().catalog().await.unwrap_err();
    assert!(error.to_string().contains("give the whole list"), "{error}");
}

fn at(site: &Site, names: &[&str]) -> Location {
    let urls = names.iter().map(|name| format!("file://{}", site.path(name).display()));
    Location::open(&Vec::from_iter(urls).join(", "), None, Env::production()).unwrap()
}

/// Writes a note, and stops once the location has it.
async fn archive(site: &Site, location: Location, text: &str) {
    let node = site.node("source").await;
    let backup = Backup::start(&node, location, &site.settings);
    note::<KEPT>(&node, "a", text).await;
    tokio::time::timeout(Duration::from_secs(60), backup.flush()).await.unwrap().unwrap();
    node.shutdown().await;
}

#[tokio::test]
async fn mirror_is_added_and_backups_continue_in_either_of_two() {
    let site = Site::new();
    let mirrors = || at(&site, &["a", "b"]);
    archive(&site, at(&site, &["single"]), "1").await;
    at(&site, &["single"]).copy_to(&mirrors()).await.unwrap();
    for (lost, text) in [("a", "2"), ("b", "3")] {
        fs::rename(site.path(lost), site.path("away")).unwrap();
        archive(&site, mirrors(), text).await;
        fs::rename(site.path("away"), site.path(lost)).unwrap();
        let node = site.node("source").await;
        let backup = Backup::start(&node, mirrors(), &site.settings);
        eventually(async || backup.status().await.unwrap().spare_locations == Some(1)).await;
        node.shutdown().await;
    }
    let error = at(&site, &["single"]).copy_to(&mirrors()).await.unwrap_err();
    assert!(matches!(error, BackupError::InUse { .. }), "{error}");

    fs::remove_dir_all(site.path("a")).unwrap();
    assert_eq!(mirrors().catalog().await.unwrap().fulls.len(), 1);
    let restored = mirrors().restore(Target::Latest).run(site.path("restored")).await.unwrap();
    assert!(restored.unread_mirror.unwrap().ends_with("/a"));
    let node = site.node("restored").await;
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["1", "2", "3"]);
    node.shutdown().await;
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn repair_keeps_to_the_rate_limit() {
        let mut site = Site::new();
        let (node, backup) = start(&site).await;
        for _ in 0..10 {
            note::<KEPT>(&node, "a", "text").await;
            backup.flush().await.unwrap();
        }
        node.shutdown().await;
        let bytes = files(&site.path("l0")).concat().len() as u64;
        fs::remove_dir_all(site.path("l0")).unwrap();
        location(&site).init().await.unwrap();

        // Reading five locations and writing one takes three seconds.
        site.settings.bytes_per_s = 2 * bytes;
        let began = Instant::now();
        let (node, backup) = start(&site).await;
        eventually(async || backup.status().await.unwrap().spare_locations == Some(2)).await;
        assert!(began.elapsed() >= Duration::from_secs(2));
        node.shutdown().await;
        let verified = location(&site).verify().run().await.unwrap();
        assert_eq!(verified.redundancy.unwrap().spare_locations, 2);
    }
}
