//! Encrypted backups, and erased entities.

use std::os::unix::fs::PermissionsExt;

use duractor::{
    encryption::{Keyring, MasterKey},
    erasure::ErasureStage,
    site::internal::SiteStream,
    storage::ShardId,
    tenant::Tenant,
};
use duractor_journal::{AppendBatch, NewEvent};

use crate::prelude::*;

const MARKER: &str = "Qz7-marker-Xk2";

pub(crate) fn master_key(byte: u8) -> MasterKey {
    let key: Vec<u8> = (0..32).map(|n: u8| n.wrapping_mul(37) ^ byte).collect();
    MasterKey::from_bytes(&key).unwrap()
}

fn keyring(byte: u8) -> Option<Keyring> {
    Some(Keyring::new(master_key(byte), &Env::production()).unwrap())
}

/// Returns whether an object has the marker, as it is or after decompression.
fn has_marker(site: &Site) -> bool {
    let contains = |bytes: &[u8]| has_text(bytes, MARKER);
    site.store.objects().values().any(|object| {
        let body = (object[9] == 0).then(|| &object[10..object.len() - 8]);
        let body = body.map(|body| lz4_flex::decompress_size_prepended(body).unwrap());
        contains(object) || body.is_some_and(|body| contains(&body))
    })
}

#[tokio::test]
async fn encrypted_backup_needs_its_key() {
    let mut site = Site::new();
    site.keyring = keyring(1);
    let node = site.node("source").await;
    note::<KEPT>(&node, MARKER, MARKER).await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;
    assert!(!has_marker(&site));

    site.keyring = None;
    let error = site.restore(Target::Latest, "restored").await.unwrap_err();
    assert!(matches!(error, BackupError::KeyNeeded { .. }), "{error}");
    site.keyring = keyring(2);
    let error = site.restore(Target::Latest, "restored").await.unwrap_err();
    assert!(matches!(error, BackupError::Encryption { .. }), "{error}");
    site.keyring = keyring(1);
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<KEPT>(&node, MARKER, "").await, [MARKER]);
    node.shutdown().await;
}

#[tokio::test]
async fn no_restore_brings_back_an_erased_entity() {
    let site = Site::new();
    let node = site.node("source").await;
    let backup = site.back_up(&node);
    for text in [MARKER; 3] {
        note::<PRIVATE>(&node, MARKER, text).await;
        note::<PRIVATE>(&node, "other", text).await;
    }
    let before = backup.create().await.unwrap();
    assert!(!has_marker(&site), "entity keys hide their entities");
    note::<KEPT>(&node, "plain", MARKER).await;
    backup.flush().await.unwrap();
    assert!(has_marker(&site));

    let keys =
        || site.store.objects().keys().filter(|it| it.starts_with("erasures")).cloned().collect();
    let old: Vec<_> = keys();
    node.erase(&EntityId::new("private", MARKER).unwrap()).await.unwrap();
    node.erase(&EntityId::new("kept", "plain").unwrap()).await.unwrap();
    backup.flush().await.unwrap();
    eventually(async || keys().len() == 1 && !old.contains(&keys()[0])).await;
    node.shutdown().await;

    let verified = site.location().verify().deep(site.path("deep")).run().await.unwrap();
    assert!(verified.problems.is_empty(), "{verified:?}");
    for (target, name) in [(Target::Backup(before.name), "before"), (Target::Latest, "after")] {
        let node = site.restored(target, name).await;
        assert_eq!(note::<PRIVATE>(&node, "other", "").await.len(), 3);
        assert_erased::<PRIVATE>(&node, MARKER).await;
        assert_erased::<KEPT>(&node, "plain").await;
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn erasure_is_complete_only_once_no_backup_has_the_data() {
    let mut site = Site::paused();
    (site.settings.keep_ms, site.settings.keep_count) = (0, 2);
    let node = site.node("source").await;
    let backup = site.back_up(&node);
    note::<KEPT>(&node, MARKER, MARKER).await;
    backup.create().await.unwrap();
    let id = EntityId::new("kept", MARKER).unwrap();
    node.erase(&id).await.unwrap();
    node.wait_erased(&id).await.unwrap();
    let status = async || node.erasure_status(&id).await.unwrap().unwrap();
    for _ in 0..2 {
        assert!(has_marker(&site));
        assert_eq!(status().await.stage, ErasureStage::Expiring);
        assert_eq!(node.erase(&id).await.unwrap().stage, ErasureStage::Expiring);
        backup.flush().await.unwrap();
        backup.create().await.unwrap();
    }
    eventually(async || status().await.stage == ErasureStage::Complete).await;
    assert!(!has_marker(&site));

    site.link.lock().unwrap().is_down = true;
    assert_eq!(status().await.stage, ErasureStage::Expiring, "the location cannot be checked");
}

#[tokio::test]
async fn only_the_owner_can_access_a_directory_of_backups() {
    let site = Site::new();
    let url = format!("file://{}", site.path("share/orders").display());
    let location = duractor_backup::Location::open(&url, None, Env::production()).unwrap();
    let node = site.node("source").await;
    let backup = duractor_backup::Backup::start(&node, location, &site.settings);
    note::<KEPT>(&node, "a", "text").await;
    backup.flush().await.unwrap();
    node.shutdown().await;
    let (mut paths, mut files) = (vec![site.path("share")], 0);
    while let Some(path) = paths.pop() {
        let Ok(metadata) = fs::metadata(&path) else { continue };
        assert_eq!(metadata.permissions().mode() & 0o077, 0, "{}", path.display());
        match fs::read_dir(&path) {
            Ok(entries) => paths.extend(entries.map(|it| it.unwrap().path())),
            Err(_) => files += 1,
        }
    }
    assert!(files > 0);
}

#[tokio::test]
async fn restore_before_a_tenants_erasure_keeps_it_closed() {
    let site = Site::new();
    let node = site.node("source").await;
    let backup = site.back_up(&node);
    let write = async |node: &Node, key: &str| {
        let acme = node.tenant(Tenant::new("acme").unwrap());
        acme.entity::<Notes<KEPT>>(key).unwrap().ask(Note(MARKER.into())).await
    };
    write(&node, "old").await.unwrap();
    let before = backup.create().await.unwrap();
    node.tenant(Tenant::new("acme").unwrap()).erase_all().await.unwrap();
    backup.flush().await.unwrap();
    node.shutdown().await;

    assert!(site.location().repeat_erasures().await.unwrap() > 0);
    let node = site.restored(Target::Backup(before.name), "restored").await;
    for key in ["old", "a", "b", "c", "d"] {
        assert!(matches!(write(&node, key).await, Err(AskError::Erased { .. })), "{key}");
    }
    node.shutdown().await;
}

/// `object_store` hides the files of unfinished uploads, so no sweep removed their keys.
#[tokio::test]
async fn erasure_removes_the_temporary_files_of_a_killed_process() {
    let site = Site::new();
    let url = format!("file://{}", site.path("share").display());
    let location = duractor_backup::Location::open(&url, None, Env::production()).unwrap();
    let node = site.node("source").await;
    let backup = duractor_backup::Backup::start(&node, location, &site.settings);
    note::<PRIVATE>(&node, "a", "text").await;
    backup.flush().await.unwrap();
    let left = site.path("share/erasures/000000000001-0123456789abcdef#1");
    fs::write(&left, "keys").unwrap();
    let id = [EntityId::new("private", "a").unwrap()];
    assert!(backup.check_erased(&id).await.is_err());
    node.erase(&id[0]).await.unwrap();
    eventually(async || backup.check_erased(&id).await.is_ok()).await;
    assert!(!left.exists());
    node.shutdown().await;
}

/// An entity was erased before its newest events were archived. The next restore point had its
/// older events and not the erasure, which was a state that never existed.
#[tokio::test(start_paused = true)]
async fn point_before_an_erasure_has_no_partial_entity() {
    let site = Site::paused();
    let node = site.node("source").await;
    let backup = site.back_up(&node);
    note::<KEPT>(&node, "a", "first").await;
    backup.create().await.unwrap();

    site.link.lock().unwrap().is_down = true;
    note::<KEPT>(&node, "a", "second").await;
    wait_for_problem(&backup, "cannot archive new events").await;
    node.erase(&EntityId::new("kept", "a").unwrap()).await.unwrap();
    *site.link.lock().unwrap() = Link { manifests_left: Some(1), ..Link::default() };
    wait_for_problem(&backup, "no more manifests").await;

    let restored = site.restored(Target::Latest, "restored").await;
    assert_erased::<KEPT>(&restored, "a").await;
}

/// The archiver stored its erasures just after the location was emptied. The new backups were
/// numbered from 1, so that object stayed, with the keys of entities that were erased later.
#[tokio::test]
async fn keys_from_before_the_location_was_emptied_are_removed() {
    let site = Site::new();
    let orphan = "erasures/000000000900-0000000000000000";
    site.store.objects().insert(orphan.into(), Bytes::from("keys"));
    let node = site.node("source").await;
    let id = EntityId::new("private", "a").unwrap();
    note::<PRIVATE>(&node, "a", "secret").await;
    let backup = site.back_up(&node);
    backup.create().await.unwrap();
    node.erase(&id).await.unwrap();
    eventually(async || backup.check_erased(std::slice::from_ref(&id)).await.is_ok()).await;
    assert_eq!(site.count(orphan), 0);
}

#[tokio::test]
async fn erasure_waits_for_an_archiver_that_is_missing() {
    let site = Site::new();
    let mut config = duractor::config::Config::default();
    config.backup.url = "file:///backups".into();
    let node = site.builder("source").storage(&config).start().await.unwrap();
    note::<KEPT>(&node, "a", "1").await;
    let id = EntityId::new("kept", "a").unwrap();
    node.erase(&id).await.unwrap();
    let status = async || node.erasure_status(&id).await.unwrap().unwrap();
    eventually(async || format!("{:?}", status().await).contains("no archiver runs")).await;
    let _backup = site.back_up(&node);
    eventually(async || status().await.purged.is_some()).await;
    node.shutdown().await;
}

/// Purges succeed even if the restored register marks the inbox as deleted up to an event that the
/// new inbox has not reached.
#[tokio::test(start_paused = true)]
async fn erasure_completes_in_a_restored_site_that_becomes_a_standby_again() {
    let site = Site::paused();
    let node = site.node("source").await;
    note::<KEPT>(&node, "a", "1").await;
    node.site_runtime().trim(SiteStream::Inbox, Seq(5), true).await.unwrap();
    site.back_up(&node).create().await.unwrap();
    node.shutdown().await;

    let node = site.restored(Target::Latest, "restored").await;
    let runtime = node.site_runtime();
    let frame = AppendBatch {
        entity: runtime.stream(SiteStream::Inbox).unwrap(),
        epoch: runtime.confirm(ShardId(0)).await.unwrap(),
        expected_seq: Seq::ZERO,
        timestamp: Timestamp(1),
        request: None,
        events: vec![NewEvent::new("begin", 1, "")],
    };
    node.journal().append(frame).await.unwrap();
    let id = EntityId::new("kept", "a").unwrap();
    node.erase(&id).await.unwrap();
    eventually(async || node.erasure_status(&id).await.unwrap().unwrap().purged.is_some()).await;
    node.shutdown().await;
}
