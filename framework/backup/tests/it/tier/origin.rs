//! Directories that were renamed, moved or mounted again.

use std::io;

use duractor::cluster::NodeQuery;
use duractor_journal::{
    disk::{Disk, DiskFile, DiskLock, StdDisk},
    origin::Origin,
};

use super::*;

/// A disk without a world-wide id, in its n-th mount.
struct Mounted(u64);

macro_rules! forward {
    ($(fn $name:ident($($path:ident),*) -> $value:ty;)*) => {
        $(fn $name(&self, $($path: &Path),*) -> io::Result<$value> { StdDisk.$name($($path),*) })*
    };
}

impl Disk for Mounted {
    forward! {
        fn create_dir_all(dir) -> ();
        fn list(dir) -> Vec<String>;
        fn create(path) -> Arc<dyn DiskFile>;
        fn open(path) -> Arc<dyn DiskFile>;
        fn rename(from, to) -> ();
        fn remove(path) -> ();
        fn sync_dir(dir) -> ();
        fn lock(path) -> Box<dyn DiskLock>;
        fn identity(dir) -> u64;
    }

    fn volume(&self, _: &Path) -> io::Result<u64> {
        Ok(self.0)
    }
}

fn origin(node: &Node) -> Origin {
    node.journal().directory().unwrap().origin().unwrap().0
}

async fn until_erased(site: &Site, node: &Node) {
    eventually(async || purge(node).await.is_ok()).await;
    assert!(!stores(site, &text(0, 7)[100..140]) && stores(site, &text(0, 8)[100..140]));
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn renamed_directory_needs_no_command_and_a_moved_one_needs_either() {
    for remedy in ["none", "confirm-move", "tier clean"] {
        let site = Site::new();
        let node = start(&site, "data", &config("file:///tier")).await;
        fill(&node, 30).await;
        node.shutdown().await;
        match remedy {
            "none" => fs::rename(site.path("data"), site.path("moved")).unwrap(),
            _ => copy_dir(&site.path("data"), &site.path("moved")),
        }
        // The verdict outlasts a start without a tier, such as that of a tool.
        builder(&site, "moved").start().await.unwrap().shutdown().await;
        let node = start(&site, "moved", &config("file:///tier")).await;
        tokio::time::sleep(GRACE).await;
        let is_held = erase(&node, "7").await.is_err();
        assert_eq!(is_held, remedy != "none");
        assert_eq!(origin(&node), if is_held { Origin::Copy } else { Origin::Same });
        assert_eq!(status(&node).problems.concat().contains("confirm-move"), is_held);
        match remedy {
            "confirm-move" => duractor_backup::confirm_move(&node, None).await.unwrap(),
            "tier clean" => assert_eq!(clean(&site, &node, false).await.claims.len(), 1),
            _ => {}
        }
        let problems = status(&node).problems.concat();
        assert!(remedy != "confirm-move" || !problems.contains("tier clean"), "{problems}");
        until_erased(&site, &node).await;
    }
}

/// After each reboot, the status asked for `tier clean`.
#[tokio::test(start_paused = true)]
async fn remount_is_no_problem_and_keeps_the_objects_for_a_week() {
    let mut site = Site::new();
    let clock = site.stepped_clock();
    let start = async |mount, day: u64| {
        clock.ahead_ms.store(day * 86_400_000, SeqCst);
        let env = Env { disk: Arc::new(Mounted(mount)), clock: clock.clone(), ..inline_env() };
        let node = start_with(&site, site.builder("data").env(env), &config("file:///tier")).await;
        tokio::time::sleep(GRACE).await;
        node
    };
    let node = start(1, 0).await;
    fill(&node, 30).await;
    node.shutdown().await;

    // This may be a clone, whose original is stopped.
    let before = site.store.objects().clone();
    for (mount, day) in [(2, 0), (2, 6)] {
        let node = start(mount, day).await;
        let error = erase(&node, "7").await.unwrap_err().to_string();
        assert!(error.contains("seven days") && !error.contains("tier clean"), "{error}");
        assert_eq!((origin(&node), status(&node).problems), (Origin::Unsure, Vec::new()));
        node.shutdown().await;
    }
    let objects = site.store.objects().clone();
    assert!(before.keys().filter(|it| it.contains("/files/")).all(|it| objects.contains_key(it)));

    // Another remount does not prolong the wait.
    until_erased(&site, &start(3, 8).await).await;
}

/// The question with which a node that is unsure asks the other members.
#[derive(serde::Serialize, serde::Deserialize)]
struct OriginalSince {}

impl NodeQuery for OriginalSince {
    const NAME: &'static str = "duractor.tier.original-since";
    type Reply = Option<Timestamp>;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_member_that_has_stayed_in_place_ends_the_doubt() {
    let site = Site::new();
    let addresses = addresses(2);
    let start = async |at: usize, mount| {
        let config = member(&addresses, at, &site.path(at.to_string()))
            .set("cluster.shards", "1")
            .set("tier.url", "file:///tier");
        let env = Env { disk: Arc::new(Mounted(mount)), ..Env::production() };
        Node::clustered(config.load().unwrap()).env(env).start().await.unwrap()
    };
    let attach = |node: &Node| TierLocation::new(site.location()).unwrap().attach(node);
    let (first, second) = tokio::join!(start(0, 1), start(1, 1));
    attach(&first);
    second.shutdown().await;
    let second = start(1, 2).await;
    assert_eq!(origin(&second), Origin::Unsure);
    attach(&second);
    eventually(async || origin(&second) == Origin::Same).await;
    tokio::join!(first.shutdown(), second.shutdown());

    // In a cloned cluster, a node that has joined since then knows nothing about the original.
    let (first, second) = tokio::join!(start(0, 3), start(1, 3));
    let (asked, questions) = std::sync::mpsc::channel();
    first.cluster().unwrap().answer(move |_: OriginalSince| {
        let _ = asked.send(());
        Box::pin(async { Some(Env::production().clock.now().plus(Duration::from_hours(24))) })
    });
    attach(&second);
    for _ in 0..2 {
        eventually(async || questions.try_recv().is_ok()).await;
    }
    assert_eq!(origin(&second), Origin::Unsure);
    tokio::join!(first.shutdown(), second.shutdown());
}
