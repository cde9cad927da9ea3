//! The backups from before a clock went back to before all restore points.

use std::sync::atomic::Ordering::SeqCst;

use duractor_backup::{Backup, FullBackup};
use tokio::time::sleep;

use crate::{
    format::{golden, save},
    prelude::*,
};

const STEP: Duration = Duration::from_secs(120);

/// A running node that took two full backups, and wrote once more after its clock went back.
struct Behind {
    site: Site,
    node: Node,
    backup: Backup,
    fulls: Vec<FullBackup>,
    /// The indexes of the full backups from before the step. Only the last is listed again.
    indexes: Vec<String>,
}

async fn behind() -> Behind {
    let pause = || sleep(Duration::from_secs(2));
    let mut site = Site::paused();
    site.settings.interval_ms = 1000;
    let clock = site.stepped_clock();
    clock.ahead_ms.store(STEP.as_millis() as u64, SeqCst);
    let node = site.node("source").await;
    note::<KEPT>(&node, "a", "0").await;
    let backup = site.back_up(&node);
    let mut fulls = vec![backup.create().await.unwrap()];
    pause().await;
    note::<KEPT>(&node, "a", "1").await;
    fulls.push(backup.create().await.unwrap());
    pause().await;
    let indexes = site.store.objects().keys().filter(|it| it.ends_with("index")).cloned().collect();

    clock.ahead_ms.store(0, SeqCst);
    pause().await;
    note::<KEPT>(&node, "a", "2").await;
    backup.flush().await.unwrap();
    Behind { site, node, backup, fulls, indexes }
}

async fn restored_notes(site: &Site, target: Target, dir: &str) -> String {
    let node = site.restored(target, dir).await;
    let notes = note::<KEPT>(&node, "a", "").await;
    node.shutdown().await;
    notes.concat()
}

async fn assert_each_name_restores_its_own_state(site: &Site) {
    let error = site.restore(Target::Backup("none".into()), "none").await.unwrap_err();
    let BackupError::NoSuchBackup { known, .. } = error else { panic!("{error}") };
    let mut states = Vec::new();
    for name in known {
        states.push(restored_notes(site, Target::Backup(name.clone()), &name).await);
    }
    states.dedup();
    assert_eq!(states, ["0", "01", "012"]);
}

#[tokio::test(start_paused = true)]
async fn name_selects_a_backup_whose_time_has_come_again() {
    let Behind { site, node, backup, fulls, .. } = behind().await;
    sleep(STEP).await;
    backup.create().await.unwrap();
    node.shutdown().await;
    if std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() {
        save(&site);
    }
    assert_eq!(restored_notes(&site, Target::Time(fulls[0].time), "later").await, "012");
    assert_each_name_restores_its_own_state(&site).await;
}

#[tokio::test]
async fn fixture_restores() {
    assert_each_name_restores_its_own_state(&golden("format-1-superseded").await).await;
}

#[tokio::test(start_paused = true)]
async fn verify_finds_a_lost_object() {
    let Behind { site, node, indexes, .. } = behind().await;
    node.shutdown().await;
    site.store.objects().remove(&indexes[0]);
    let problems = site.location().verify().run().await.unwrap().problems;
    assert!(format!("{problems:?}").contains(&indexes[0]), "{problems:?}");
}

#[tokio::test(start_paused = true)]
async fn points_outlast_the_loss_of_the_backup_that_was_listed_again() {
    let Behind { site, node, fulls, indexes, .. } = behind().await;
    let lost = indexes.last().unwrap();
    site.store.objects().remove(lost);
    eventually(async || site.count(lost.trim_end_matches("index")) == 0).await;
    node.shutdown().await;

    assert!(site.location().verify().run().await.unwrap().problems.is_empty());
    for (target, notes) in [
        (Target::Backup(fulls[0].name.clone()), "0"),
        (Target::Time(fulls[1].time), "01"),
        (Target::Latest, "012"),
    ] {
        assert_eq!(restored_notes(&site, target, notes).await, notes);
    }
}
