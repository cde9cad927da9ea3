//! Sites that get their settings in the wrong order, or lose some of them.

use duractor::{config::SiteSection, site::SiteRole};
use futures_util::TryStreamExt;

use super::{SeqCst, caught_up, has_problem, has_role, promote, settings, setup, stale, stop};
use crate::{prelude::*, support::Site as Disks};

/// Returns the settings of `a` or `b`, without a third site.
fn of_two(name: &str, follow: &str) -> SiteSection {
    let mut settings = settings(name, follow);
    settings.peers.truncate(2);
    settings
}

/// Writes a note to a directory, without site settings.
async fn fill(disks: &Disks, name: &str) {
    let node = disks.node(name).await;
    note::<KEPT>(&node, "k", "old").await;
    node.shutdown().await;
}

fn assert_unready(node: &Node, text: &str) {
    let reason = node.readiness().unwrap_err().to_string();
    assert!(reason.contains(text), "{reason}");
}

/// Between two primaries, the site with data wins, and then the older cluster.
#[tokio::test(start_paused = true)]
async fn a_source_outranks_a_target_that_became_a_primary_first() {
    for (is_written, is_cut_off) in [(false, false), (false, true), (true, false), (true, true)] {
        let (net, disks) = setup();
        fill(&disks, "b").await;
        let (target, site) = net.start_with(disks.builder("a"), of_two("a", ""), None).await;
        note::<KEPT>(&target, "k", if is_written { "stray" } else { "" }).await;
        net.set_down(is_cut_off);
        let (source, _) = net.start_with(disks.builder("b"), of_two("b", ""), None).await;
        assert_eq!(note::<KEPT>(&source, "k", "1").await, ["old", "1"]);
        net.set_down(false);
        has_role(&target, SiteRole::Fenced).await;
        assert_unready(&target, "fenced");
        let lines: Vec<_> = site.divergent_events().await.unwrap().try_collect().await.unwrap();
        assert_eq!(String::from_utf8_lossy(&lines.concat()).contains("stray"), is_written);
        assert_eq!(note::<KEPT>(&source, "k", "2").await.len(), 3);
        assert_eq!(source.readiness(), Ok(()));
        stop([source, target]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_primary_yields_to_newer_data_even_if_it_has_a_standby() {
    for name in ["data", "restored"] {
        let (net, disks) = setup();
        let (a, _) = net.start(disks.builder("a"), "a", "").await;
        note::<KEPT>(&a, "k", "").await;
        let (c, site) = net.start(disks.builder("c"), "c", "a").await;
        caught_up(&site).await;
        let b = disks.node("data").await;
        note::<KEPT>(&b, "k", "old").await;
        disks.back_up(&b).flush().await.unwrap();
        b.shutdown().await;
        disks.restore(Target::Latest, "restored").await.unwrap();

        let (b, _) = net.start(disks.builder(name), "b", "").await;
        assert_eq!(note::<KEPT>(&b, "k", "1").await, ["old", "1"]);
        assert_eq!(a.site_role(), SiteRole::Fenced);
        stop([a, b, c]).await;
    }
}

/// An empty target accepts no writes beside its source, and follows the source once the source has
/// a role.
#[tokio::test(start_paused = true)]
async fn an_empty_cluster_waits_for_a_peer_that_has_no_site_settings() {
    let (net, disks) = setup();
    fill(&disks, "a").await;
    net.has_no_settings.store(true, SeqCst);
    let (b, site) = net.start_with(disks.builder("b"), of_two("b", ""), None).await;
    has_problem(&site, "runs without site.name").await;
    assert_unready(&b, "no confirmed role");
    // The source is silent while it restarts.
    net.has_no_settings.store(false, SeqCst);
    net.is_slow.store(true, SeqCst);
    let (a, _) = net.start_with(disks.builder("a"), of_two("a", ""), None).await;
    caught_up(&site).await;
    assert_eq!(stale::<KEPT>(&b, "k").await, ["old"]);
    assert_eq!((a.readiness(), b.readiness()), (Ok(()), Ok(())));
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_site_that_cannot_get_a_role_is_not_ready() {
    let (net, disks) = setup();
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    note::<KEPT>(&a, "k", "1").await;
    fill(&disks, "used").await;
    for (data, follow, problem) in [
        ("used", "", "already a primary"),
        ("used", "a", "must start empty"),
        ("empty", "typo", "site.follow"),
    ] {
        let (b, site) = net.start(disks.builder(data), "b", follow).await;
        has_problem(&site, problem).await;
        assert_unready(&b, "no confirmed role");
        b.shutdown().await;
    }
    assert_eq!(a.readiness(), Ok(()));
    stop([a]).await;
}

/// `site.follow` must name a peer only in an empty cluster.
#[tokio::test(start_paused = true)]
async fn a_new_primary_starts_without_the_site_that_it_followed() {
    let (net, disks) = setup();
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    note::<KEPT>(&a, "k", "1").await;
    let (b, site) = net.start(disks.builder("b"), "b", "a").await;
    caught_up(&site).await;
    site.switchover().await.unwrap();
    stop([a, b]).await;

    let loader = Loader::new().set("site.name", "b").set("site.follow", "a");
    let (b, _) = net.start_with(disks.builder("b"), loader.load().unwrap().site, None).await;
    assert_eq!(note::<KEPT>(&b, "k", "2").await, ["1", "2"]);
    assert_eq!(b.readiness(), Ok(()));
    stop([b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_standby_of_a_fenced_site_follows_the_primary() {
    let (net, disks) = setup();
    let (a, _) = net.start(disks.builder("a"), "a", "").await;
    let (b, site_b) = net.start(disks.builder("b"), "b", "a").await;
    note::<KEPT>(&a, "k", "1").await;
    caught_up(&site_b).await;
    net.set_down(true);
    promote(&site_b).await;
    net.set_down(false);
    has_role(&a, SiteRole::Fenced).await;

    let mut without_b = settings("c", "a");
    without_b.peers.remove(1);
    let (c, site_c) = net.start_with(disks.builder("c"), without_b, None).await;
    has_problem(&site_c, "which is fenced").await;
    c.shutdown().await;

    let (c, site_c) = net.start(disks.builder("c"), "c", "a").await;
    note::<KEPT>(&b, "k", "2").await;
    caught_up(&site_c).await;
    assert_eq!(stale::<KEPT>(&c, "k").await, ["1", "2"]);
    stop([a, b, c]).await;
}
