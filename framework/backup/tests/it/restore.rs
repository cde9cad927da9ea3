//! Restoring the newest point, a time and a named backup.

use std::sync::atomic::Ordering::SeqCst;

use duractor::{RequestId, storage::Clock};
use duractor_backup::Catalog;

use crate::prelude::*;

#[tokio::test]
async fn each_point_restores_exactly_its_prefix() {
    let site = Site::new();
    let node = site.node("source").await;
    let texts: Vec<_> = (0..6).map(|n| format!("{n}{}", "x".repeat(20_000))).collect();
    let write = async |text: &str| {
        note::<KEPT>(&node, "a", text).await;
        note::<DELETING>(&node, "b", text).await;
    };
    write(&texts[0]).await;
    let backup = site.back_up(&node);
    let mut targets = vec![Target::Time(backup.flush().await.unwrap())];
    for (n, text) in texts.iter().enumerate().skip(1) {
        write(text).await;
        targets.push(match n {
            3 => Target::Backup(backup.create().await.unwrap().name),
            5 => Target::Latest,
            _ => Target::Time(backup.flush().await.unwrap()),
        });
    }
    node.shutdown().await;
    for (n, target) in targets.into_iter().enumerate() {
        let node = site.restored(target, &n.to_string()).await;
        assert!(note::<KEPT>(&node, "a", "").await == texts[..=n], "point {n}");
        assert!(note::<DELETING>(&node, "b", "").await == texts[..=n], "point {n}");
        node.shutdown().await;
    }
    let verified = site.location().verify().deep(site.path("deep")).run().await.unwrap();
    assert!(verified.problems.is_empty() && verified.compared >= Some(6), "{verified:?}");
    for time in [0, u64::MAX] {
        let error = site.restore(Target::Time(Timestamp(time)), "none").await.unwrap_err();
        assert!(matches!(error, BackupError::NotRestorable { .. }), "{error}");
    }
}

/// The log drops deleted events when it seals a segment, so a lagging archiver cannot read them.
#[tokio::test]
async fn archiver_catches_up_on_events_that_were_deleted_meanwhile() {
    let site = Site::new();
    let node = site.node("source").await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;

    let (node, id) = (site.node("source").await, EntityId::new("deleting", "a").unwrap());
    let request = RequestId::new("once").unwrap();
    let once = async |node: &duractor::Node| {
        ask::<KEPT>(node, "a", "once").request_id(request.clone()).await.unwrap()
    };
    once(&node).await;
    for _ in 0..4 {
        note::<DELETING>(&node, "a", "text").await;
    }
    eventually(async || node.journal().head(&id).await.unwrap().deleted_to >= Seq(2)).await;
    for n in 0..20 {
        note::<KEPT>(&node, &n.to_string(), &"x".repeat(40_000)).await;
    }
    let is_sealed = |file: std::io::Result<std::fs::DirEntry>| {
        file.unwrap().file_name().to_string_lossy().ends_with(".sealed")
    };
    eventually(async || std::fs::read_dir(site.path("source/log")).unwrap().any(is_sealed)).await;
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;

    assert_eq!(site.location().catalog().await.unwrap().fulls.len(), 1);
    let node = site.restored(Target::Latest, "restored").await;
    assert!(node.journal().head(&id).await.unwrap().deleted_to >= Seq(2));
    assert_eq!(note::<DELETING>(&node, "a", "more").await.len(), 5);
    assert_eq!(once(&node).await, ["once"]);
    node.shutdown().await;
}

/// Ranges bridged gaps of up to 30 s, so such a time restored the state from before the outage.
#[tokio::test]
async fn time_without_a_restore_point_is_not_listed() {
    let site = Site::new();
    let node = site.node("source").await;
    let backup = site.back_up(&node);
    backup.flush().await.unwrap();
    site.link.lock().unwrap().is_down = true;
    for _ in 0..4 {
        note::<DELETING>(&node, "a", "text").await;
    }
    let now = || node.env().clock.now();
    let time = now().plus(Duration::from_millis(1200));
    let id = EntityId::new("deleting", "a").unwrap();
    eventually(async || node.journal().head(&id).await.unwrap().deleted_to >= Seq(2)).await;
    // An erasure rewrites the log.
    node.erase(&id).await.unwrap();
    note::<KEPT>(&node, "b", "written").await;
    for n in 0..20 {
        note::<KEPT>(&node, &n.to_string(), &"x".repeat(40_000)).await;
    }
    let is_sealed = |file: std::io::Result<fs::DirEntry>| {
        file.unwrap().file_name().to_string_lossy().ends_with(".sealed")
    };
    eventually(async || fs::read_dir(site.path("source/log")).unwrap().any(is_sealed)).await;
    eventually(async || now() > time).await;
    site.link.lock().unwrap().is_down = false;
    backup.flush().await.unwrap();
    node.shutdown().await;

    let ranges = site.location().catalog().await.unwrap().ranges;
    assert!(ranges.iter().all(|it| !(it.from..=it.to).contains(&time)), "{time:?}: {ranges:?}");
    let error = site.restore(Target::Time(time), "restored").await.unwrap_err();
    assert!(matches!(error, BackupError::NotRestorable { .. }), "{error}");
}

/// The points kept that clock's time, so none could be restored by its own until two days later.
#[tokio::test(start_paused = true)]
async fn points_have_true_times_after_a_clock_was_ahead() {
    let pause = || tokio::time::sleep(Duration::from_secs(2));
    let cases = [[false; 3], [true, false, false], [false, true, false], [false, true, true]];
    for [is_idle, restarts, is_new] in cases {
        let mut site = Site::paused();
        let clock = site.stepped_clock();
        clock.ahead_ms.store(u64::from(is_new) * 2 * 86_400_000, SeqCst);
        let mut node = site.node("source").await;
        let mut backup = site.back_up(&node);
        let mut texts = note::<KEPT>(&node, "a", "before").await;
        let mut points = vec![(backup.flush().await.unwrap(), texts.clone())];
        points.retain(|_| !is_new);
        clock.ahead_ms.store(2 * 86_400_000, SeqCst);
        if !is_idle {
            note::<KEPT>(&node, "a", "during").await;
        }
        pause().await;
        if restarts {
            node.shutdown().await;
            clock.ahead_ms.store(0, SeqCst);
            node = site.node("source").await;
            backup = site.back_up(&node);
        }
        clock.ahead_ms.store(0, SeqCst);
        for text in ["after", "later"] {
            texts = note::<KEPT>(&node, "a", text).await;
            pause().await;
            points.push((clock.now(), texts.clone()));
            pause().await;
        }
        assert!(backup.flush().await.unwrap() <= clock.now());
        node.shutdown().await;

        assert!(site.location().verify().run().await.unwrap().problems.is_empty());
        let fulls = site.location().catalog().await.unwrap().fulls;
        assert!(fulls.len() >= 2 - usize::from(is_new), "{fulls:?}");
        assert!(fulls.iter().all(|it| it.time <= clock.now()), "{fulls:?}");
        for (n, (time, mut expected)) in points.into_iter().enumerate() {
            let node = site.restored(Target::Time(time), &n.to_string()).await;
            expected.push("new".to_owned());
            assert_eq!(note::<KEPT>(&node, "a", "new").await, expected);
            node.shutdown().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn points_outlast_a_clock_that_is_behind_all_of_them() {
    const DAYS: u64 = 2 * 86_400_000;
    let pause = || tokio::time::sleep(Duration::from_secs(2));
    let mut site = Site::paused();
    let clock = site.stepped_clock();
    clock.ahead_ms.store(DAYS, SeqCst);
    let node = site.node("source").await;
    let backup = site.back_up(&node);
    let mut points = Vec::new();
    for (n, ahead_ms) in [DAYS, DAYS, 0, DAYS].into_iter().enumerate() {
        clock.ahead_ms.store(ahead_ms, SeqCst);
        pause().await;
        let texts = note::<KEPT>(&node, "a", &n.to_string()).await;
        pause().await;
        points.push((backup.flush().await.unwrap(), texts));
        if n == 0 {
            backup.create().await.unwrap();
        }
    }
    node.shutdown().await;

    let Catalog { fulls, ranges: listed, .. } = site.location().catalog().await.unwrap();
    assert!(fulls.iter().any(|it| it.time <= points[1].0 && it.time >= points[0].0), "{fulls:?}");
    for (n, (time, mut expected)) in points.into_iter().enumerate() {
        assert!(listed.iter().any(|it| (it.from..=it.to).contains(&time)), "{n}: {listed:?}");
        let node = site.restored(Target::Time(time), &n.to_string()).await;
        expected.push("new".to_owned());
        assert_eq!(note::<KEPT>(&node, "a", "new").await, expected);
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn reading_outlasts_an_outage_of_the_store() {
    let site = crate::format::golden("format-1").await;
    site.link.lock().unwrap().is_down = true;
    let recover = async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        site.link.lock().unwrap().is_down = false;
    };
    let restore = site.location().restore(Target::Backup("none".into())).run(site.path("none"));
    let (verified, restored, ()) = tokio::join!(site.location().verify().run(), restore, recover);
    assert!(verified.unwrap().problems.is_empty());
    assert!(matches!(restored, Err(BackupError::NoSuchBackup { .. })), "{restored:?}");
    site.link.lock().unwrap().is_down = true;
    assert!(matches!(site.location().verify().run().await, Err(BackupError::Store { .. })));
}

/// A node took an unmounted share for a location without backups, and started empty.
#[tokio::test]
async fn restore_at_startup_needs_a_marked_directory() {
    let site = Site::new();
    let url = format!("file://{}", site.path("share").display());
    let location = duractor_backup::Location::open(&url, None, Env::production()).unwrap();
    let start = || {
        site.builder("node").restore_if_empty(Arc::new(location.restore(Target::Latest))).start()
    };
    for _ in ["missing", "empty"] {
        let error = start().await.err().unwrap().to_string();
        assert!(error.contains("duractor backup init"), "{error}");
        fs::create_dir_all(site.path("share")).unwrap();
    }
    location.init().await.unwrap();
    start().await.unwrap().shutdown().await;
}

/// An unmounted share looked emptied, so backups began again on the local disk.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn unmounted_share_is_not_written() {
    let site = Site::new();
    // A link to another file system stands for the mount.
    let (share, mount_point) = (tempfile::tempdir_in("/dev/shm").unwrap(), site.path("share"));
    let mount = || std::os::unix::fs::symlink(&share, &mount_point).unwrap();
    let url = format!("file://{}/orders", mount_point.display());
    let location = duractor_backup::Location::open(&url, None, Env::production()).unwrap();
    mount();
    location.init().await.unwrap();

    fs::remove_file(&mount_point).unwrap();
    fs::create_dir(&mount_point).unwrap();
    let error = location.init().await.unwrap_err().to_string();
    assert!(error.contains("share is no longer mounted"), "{error}");
    fs::remove_dir(&mount_point).expect("nothing is written to the mount point");

    mount();
    location.init().await.unwrap();
}

/// Backups begin again in a share that was not mounted at the start only if an operator says so.
#[tokio::test]
async fn known_directory_that_is_empty_is_an_outage() {
    let site = Site::new();
    let (share, away) = (site.path("share"), site.path("away"));
    let url = format!("file://{}", share.display());
    let open = || duractor_backup::Location::open(&url, None, Env::production()).unwrap();
    let start = async || {
        let node = site.node("node").await;
        let backup = duractor_backup::Backup::start(&node, open(), &site.settings);
        (node, backup)
    };
    let (node, backup) = start().await;
    note::<KEPT>(&node, "a", "first").await;
    backup.create().await.unwrap();
    node.shutdown().await;

    fs::rename(&share, &away).unwrap();
    let (node, backup) = start().await;
    note::<KEPT>(&node, "a", "second").await;
    wait_for_problem(&backup, "may not be mounted").await;
    assert!(backup.check_erased(&[EntityId::new("kept", "a").unwrap()]).await.is_err());
    assert!(!share.exists());
    fs::rename(&away, &share).unwrap();
    backup.flush().await.unwrap();
    node.shutdown().await;
    open()
        .restore(Target::Latest)
        .segment_bytes(SEGMENT_BYTES)
        .run(site.path("copy"))
        .await
        .unwrap();
    let copy = site.node("copy").await;
    assert_eq!(note::<KEPT>(&copy, "a", "").await, ["first", "second"]);
    copy.shutdown().await;

    for takes_over in [false, true] {
        fs::remove_dir_all(&share).unwrap();
        let (node, backup) = start().await;
        wait_for_problem(&backup, "may not be mounted").await;
        match takes_over {
            true => drop(backup.take_over().await.unwrap()),
            false => open().init().await.unwrap(),
        }
        backup.create().await.unwrap();
        node.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn restore_at_startup_runs_the_work_only_if_it_continues_a_running_deployment() {
    let site = Site::paused();
    // Each node restores what the one before it has backed up.
    for (disk, name, resumes, is_paused) in [
        ("first", "production", false, false),
        ("second", "production", false, false),
        ("copy", "staging", false, true),
        ("restarted", "staging", true, true),
        ("resumed", "staging", false, false),
    ] {
        let location = duractor_backup::Location::new(name, site.remote(), None, site.env.clone());
        let restore = location.restore(Target::Latest).segment_bytes(SEGMENT_BYTES);
        let node = site.builder(disk).restore_if_empty(Arc::new(restore)).start().await.unwrap();
        let backup = duractor_backup::Backup::start(&node, location, &site.settings);
        assert_eq!(node.is_work_paused(), is_paused, "{disk}");
        backup.create().await.unwrap();
        if resumes {
            node.resume_work().await.unwrap();
        }
        node.try_shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn retention_removes_old_backups_and_keeps_the_rest_whole() {
    let mut site = Site::new();
    (site.settings.keep_ms, site.settings.keep_count) = (0, 2);
    let node = site.node("source").await;
    let (backup, mut names) = (site.back_up(&node), Vec::new());
    for n in 0..4 {
        note::<DELETING>(&node, "a", &n.to_string()).await;
        names.push(backup.create().await.unwrap().name);
    }
    let indexes = || site.store.objects().keys().filter(|name| name.ends_with("index")).count();
    eventually(async || indexes() == 2 && site.count("erasures") == 1).await;
    node.shutdown().await;

    assert!(site.location().verify().run().await.unwrap().problems.is_empty());
    let error = site.restore(Target::Backup(names[1].clone()), "none").await.unwrap_err();
    assert!(matches!(error, BackupError::NoSuchBackup { known, .. } if known == names[2..]));
    let node = site.restored(Target::Backup(names[2].clone()), "restored").await;
    assert_eq!(note::<DELETING>(&node, "a", "").await, ["0", "1", "2"]);
    node.shutdown().await;
}

#[tokio::test]
async fn restore_at_startup_applies_only_to_an_empty_directory() {
    let site = Site::new();
    let start = async |name: &str| {
        let restore = site.location().restore(Target::Latest).segment_bytes(64 << 10);
        site.builder(name).restore_if_empty(Arc::new(restore)).start().await.unwrap()
    };
    let node = start("first").await;
    assert_eq!(note::<KEPT>(&node, "a", "1").await, ["1"]);
    site.back_up(&node).flush().await.unwrap();
    node.shutdown().await;
    for expected in [2, 3] {
        let node = start("second").await;
        assert_eq!(note::<KEPT>(&node, "a", "more").await.len(), expected);
        node.shutdown().await;
    }
}
