//! Directories that were renamed, moved or mounted again.

use std::io;

use duractor_journal::{
    disk::{Disk, DiskFile, DiskLock, StdDisk},
    env::Clock,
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

/// A clock that is some days ahead.
struct Later(u64);

impl Clock for Later {
    fn now(&self) -> Timestamp {
        Env::production().clock.now().plus(Duration::from_secs(self.0 * 86_400))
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
        // The verdict outlasts a restart.
        start(&site, "moved", &config("file:///tier")).await.shutdown().await;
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
        until_erased(&site, &node).await;
    }
}

/// After each reboot, the status asked for `tier clean`.
#[tokio::test(start_paused = true)]
async fn remount_is_no_problem_and_keeps_the_objects_for_a_week() {
    let site = Site::new();
    let start = async |mount, day| {
        let env =
            Env { disk: Arc::new(Mounted(mount)), clock: Arc::new(Later(day)), ..inline_env() };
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
