//! Missing and damaged objects, and resuming a restore that they interrupted.

use crate::prelude::*;

#[tokio::test]
async fn damage_to_any_object_is_reported_by_its_name() {
    let mut site = Site::new();
    site.settings.interval_ms = 60_000;
    let node = site.node("source").await;
    note::<KEPT>(&node, "a", "before").await;
    let backup = site.back_up(&node);
    let early = backup.flush().await.unwrap();
    for text in ["1", "2", "3"] {
        note::<DELETING>(&node, "b", text).await;
        backup.flush().await.unwrap();
    }
    // The sweep removes the manifest that precedes the full backup.
    eventually(async || site.count("manifests/000000000001") + site.count("erasures") == 1).await;
    node.shutdown().await;

    let intact = site.store.objects().clone();
    assert!(intact.len() >= 10, "{:?}", intact.keys());
    for (name, bytes) in &intact {
        let mut flipped = bytes.to_vec();
        flipped[bytes.len() / 2] ^= 4;
        for damaged in [None, Some(bytes.slice(..bytes.len() - 1)), Some(Bytes::from(flipped))] {
            site.store.objects().remove(name);
            site.store.objects().extend(damaged.map(|bytes| (name.clone(), bytes)));
            let found = match site.location().verify().run().await {
                Ok(verified) => format!("{:?}", verified.problems),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(name), "{name}: {found}");
            let error = site.restore(Target::Latest, "restored").await.unwrap_err();
            assert!(error.to_string().contains(name), "{name}: {error}");
            let _ = std::fs::remove_dir_all(site.path("restored"));
        }
        site.store.objects().insert(name.clone(), bytes.clone());
    }

    // Damage that keeps an object's size is found only after the restore has begun.
    let (name, bytes) = intact.iter().next().unwrap();
    site.store.objects().insert(name.clone(), vec![0; bytes.len()].into());
    site.restore(Target::Latest, "restored").await.unwrap_err();
    site.store.objects().insert(name.clone(), bytes.clone());
    assert!(site.builder("restored").start().await.is_err());
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<DELETING>(&node, "b", "").await, ["1", "2", "3"]);
    node.shutdown().await;

    let newest = intact.keys().next_back().unwrap();
    site.store.objects().retain(|name, _| name != "head" && name != newest);
    let node = site.restored(Target::Time(early), "early").await;
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["before"]);
    node.shutdown().await;
}
