//! Restarts, restores and rollbacks leave one primary, and mix no histories.

use duractor::{BoxError, site::SiteRole};
use duractor_backup::site::{Promotion, Site, SiteError, SiteLink};
use futures_util::future::BoxFuture;

use super::{
    Network, SeqCst, caught_up, has_problem, has_role, promote, settings, setup, stale, stop,
};
use crate::{prelude::*, support::Site as Disks};

/// Starts the primary `a` with one note, and its standby `b`.
async fn pair(net: &Arc<Network>, disks: &Disks) -> (Node, Node, Site) {
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    note::<KEPT>(&a, "k", "1").await;
    let (b, site) = net.start(disks.builder("b"), "b", "a").await;
    caught_up(&site).await;
    (a, b, site)
}

/// Backs up a node, stops it, and restores it to the directory `restored`.
async fn lose_and_restore(node: Node, disks: &Disks) {
    let backup = disks.back_up(&node);
    eventually(async || backup.flush().await.is_ok()).await;
    node.shutdown().await;
    disks.restore(Target::Latest, "restored").await.unwrap();
}

async fn assert_refers_to(node: &Node, primary: &str) {
    let error = ask::<KEPT>(node, "k", "x").await.unwrap_err();
    assert!(error.to_string().contains(&format!("the site {primary} at")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_former_primary_accepts_no_write() {
    let (net, disks) = setup();
    let (a, b, site) = pair(&net, &disks).await;
    a.shutdown().await;
    promote(&site).await;

    net.is_slow.store(true, SeqCst);
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    assert_refers_to(&a, "b").await;
    assert_eq!(a.site_role(), SiteRole::Fenced);
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_waits_for_a_silent_peer_only_as_long_as_configured() {
    let (net, disks) = setup();
    let mut waiting = settings("a", "");
    waiting.startup_wait_ms = 300;
    let began = tokio::time::Instant::now();
    let (a, _) = net.start_with(disks.builder("a"), waiting, None).await;
    assert_eq!(note::<KEPT>(&a, "k", "1").await, ["1"]);
    assert!(began.elapsed() >= Duration::from_millis(300));
    eventually(async || a.leader().is_leader()).await;
    stop([a]).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_run_the_replication_accepts_no_write() {
    let disks = Disks::paused();
    let a = disks.builder("a").site(settings("a", "")).start().await.unwrap();
    let error = ask::<KEPT>(&a, "k", "x").timeout(Duration::from_secs(3600)).await.unwrap_err();
    assert!(error.to_string().contains("start_with_admin"), "{error}");
    assert!(!a.leader().is_leader());
    stop([a]).await;
}

#[tokio::test(start_paused = true)]
async fn a_forced_promotion_stops_a_primary_that_responds() {
    for has_restarted in [false, true] {
        let (net, disks) = setup();
        let (a, mut b, mut site) = pair(&net, &disks).await;
        let mut options = Promotion::default();
        options.force = true;
        net.is_slow.store(true, SeqCst);
        if has_restarted {
            stop([b]).await;
            (b, site) = net.start(disks.builder("b"), "b", "a").await;
        }
        site.promote(options).await.unwrap();
        assert!(ask::<KEPT>(&a, "k", "x").await.is_err());
        has_role(&a, SiteRole::Fenced).await;
        stop([a, b]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_reports_only_the_silent_sites_as_silent() {
    let (net, disks) = setup();
    let (a, b, _) = pair(&net, &disks).await;
    stop([b]).await;
    net.is_slow.store(true, SeqCst);
    let (b, site) = net.start(disks.builder("b"), "b", "a").await;
    let peers = site.status().await.unwrap().peers;
    let roles = Vec::from_iter(peers.iter().map(|it| (&*it.name, it.role)));
    assert_eq!(roles, [("a", Some(SiteRole::Primary)), ("c", None)]);
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_former_primary_is_fenced() {
    for is_cut_off in [false, true] {
        let (net, disks) = setup();
        let (a, b, site) = pair(&net, &disks).await;
        lose_and_restore(a, &disks).await;
        promote(&site).await;
        net.set_down(is_cut_off);
        net.is_slow.store(!is_cut_off, SeqCst);
        let (a, _) = net.start(disks.builder("restored"), "a", "").await;
        if is_cut_off {
            note::<KEPT>(&a, "k", "alone").await;
            net.set_down(false);
            has_role(&a, SiteRole::Fenced).await;
        }
        assert_refers_to(&a, "b").await;
        assert_eq!(note::<KEPT>(&b, "k", "2").await, ["1", "2"]);
        stop([a, b]).await;
    }
}

/// A link on which the request after each of the first three rejections fails.
struct SlowRival(Arc<Network>, Arc<Mutex<(bool, u32)>>);

impl SiteLink for SlowRival {
    fn call(&self, url: &str, request: Bytes) -> BoxFuture<'static, Result<Bytes, BoxError>> {
        let (call, state) = (self.0.call(url, request), self.1.clone());
        Box::pin(async move {
            if std::mem::take(&mut state.lock().unwrap().0) {
                return Err("timed out".into());
            }
            let reply = call.await?;
            let (fails_next, rejections) = &mut *state.lock().unwrap();
            if String::from_utf8_lossy(&reply).contains("unrelated") {
                (*fails_next, *rejections) = (*rejections < 3, *rejections + 1);
            }
            Ok(reply)
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_former_primary_waits_for_a_rival_that_is_slow() {
    let (net, disks) = setup();
    let (a, b, site) = pair(&net, &disks).await;
    lose_and_restore(a, &disks).await;
    promote(&site).await;
    let mut settings = settings("a", "");
    settings.peers.retain(|peer| peer.site != "c");
    let a = disks.builder("restored").site(settings).start().await.unwrap();
    let state = Arc::<Mutex<(bool, u32)>>::default();
    let _site = Site::start(&a, Arc::new(SlowRival(net, state.clone())), None).unwrap();
    assert_refers_to(&a, "b").await;
    assert!(state.lock().unwrap().1 > 3);
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_primary_serves_and_its_standby_does_not_continue() {
    let (net, disks) = setup();
    let (a, b, site) = pair(&net, &disks).await;
    lose_and_restore(a, &disks).await;
    let (a, _) = net.start(disks.builder("restored"), "a", "").await;
    assert_eq!(note::<KEPT>(&a, "k", "2").await, ["1", "2"]);
    has_problem(&site, "unrelated").await;
    assert_eq!(stale::<KEPT>(&b, "k").await, ["1"]);
    promote(&site).await;
    has_role(&a, SiteRole::Fenced).await;
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_promoted_standby_is_still_the_primary_after_a_restore() {
    let (net, disks) = setup();
    let (a, b, site) = pair(&net, &disks).await;
    a.shutdown().await;
    promote(&site).await;
    note::<KEPT>(&b, "k", "2").await;
    lose_and_restore(b, &disks).await;
    let (b, _) = net.start(disks.builder("restored"), "b", "a").await;
    assert_eq!(note::<KEPT>(&b, "k", "3").await, ["1", "2", "3"]);
    eventually(async || b.leader().is_leader()).await;

    // This site has never heard of the promotion, and its history is the older one.
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    assert_refers_to(&a, "b").await;
    assert_eq!(note::<KEPT>(&b, "k", "4").await.len(), 4);
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_replacement_does_not_become_a_second_primary() {
    let (net, disks) = setup();
    let (a, b, site) = pair(&net, &disks).await;
    a.shutdown().await;
    let (a, replacement) = net.start(disks.builder("empty"), "a", "").await;
    has_problem(&replacement, "the site b has data").await;
    assert!(!a.leader().is_leader());
    promote(&site).await;
    caught_up(&replacement).await;
    assert_refers_to(&a, "b").await;
    assert_eq!(stale::<KEPT>(&a, "k").await, ["1"]);

    net.set_down(true);
    let (c, _) = net.start(disks.builder("c"), "c", "").await;
    note::<KEPT>(&c, "k", "alone").await;
    net.set_down(false);
    has_role(&c, SiteRole::Fenced).await;
    assert_eq!(note::<KEPT>(&b, "k", "2").await, ["1", "2"]);
    stop([a, b, c]).await;
}

#[tokio::test(start_paused = true)]
async fn of_two_unrelated_primaries_the_later_one_yields() {
    let (net, disks) = setup();
    let used = disks.node("used").await;
    note::<KEPT>(&used, "k", "mine").await;
    used.shutdown().await;
    net.set_down(true);
    let (b, _) = net.start(disks.builder("b"), "b", "").await;
    note::<KEPT>(&b, "k", "1").await;
    let began = b.env().clock.now();
    eventually(async || b.env().clock.now() > began).await;
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    note::<KEPT>(&a, "k", "alone").await;
    net.set_down(false);
    has_role(&a, SiteRole::Fenced).await;

    let (c, site) = net.start(disks.builder("used"), "c", "").await;
    has_problem(&site, "already a primary").await;
    assert_eq!(note::<KEPT>(&b, "k", "2").await, ["1", "2"]);
    stop([a, b, c]).await;
}

#[tokio::test(start_paused = true)]
async fn a_standby_does_not_continue_from_an_old_copy_of_its_source() {
    let (net, disks) = setup();
    let (a, b, site) = pair(&net, &disks).await;
    a.shutdown().await;
    copy_dir(&disks.path("a"), &disks.path("copy"));
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    note::<KEPT>(&a, "k", "undone").await;
    caught_up(&site).await;
    a.shutdown().await;

    // Every shard passes the standby's cursor before the standby can see that it was behind.
    net.set_down(true);
    let (a, _) = net.start(disks.builder("copy"), "a", "").await;
    for n in 0..60 {
        note::<KEPT>(&a, &n.to_string(), "live").await;
    }
    note::<KEPT>(&a, "k", "2").await;
    note::<KEPT>(&a, "k", "3").await;
    net.set_down(false);
    has_problem(&site, "rolled back").await;
    assert_eq!(stale::<KEPT>(&b, "k").await, ["1", "undone"]);
    assert!(matches!(site.follow("c").await, Err(SiteError::Rejected(_))));
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_standby_does_not_continue_from_the_backups_of_an_old_copy() {
    let (net, disks) = setup();
    let mut unlisted = settings("b", "a");
    unlisted.peers.clear();
    let a = disks.node("a").await;
    note::<KEPT>(&a, "k", "1").await;
    disks.back_up(&a).flush().await.unwrap();
    a.shutdown().await;
    copy_dir(&disks.path("a"), &disks.path("copy"));
    let a = disks.node("a").await;
    note::<KEPT>(&a, "k", "undone").await;
    disks.back_up(&a).flush().await.unwrap();
    let (b, site) = net.start_with(disks.builder("b"), unlisted, Some(disks.location())).await;
    eventually(async || stale::<KEPT>(&b, "k").await == ["1", "undone"]).await;
    a.shutdown().await;

    let a = disks.node("copy").await;
    note::<KEPT>(&a, "k", "2").await;
    note::<KEPT>(&a, "k", "3").await;
    let backup = disks.back_up(&a);
    eventually(async || backup.take_over().await.is_ok_and(|status| status.active)).await;
    backup.flush().await.unwrap();
    has_problem(&site, "rolled back").await;
    assert_eq!(stale::<KEPT>(&b, "k").await, ["1", "undone"]);
    stop([a, b]).await;
}
