//! Chains of standbys that do not lead to a primary.

use duractor::Node;
use duractor_backup::site::{Site, SiteError};
use futures_util::future::join_all;

use super::{Network, caught_up, has_problem, promote, settings, setup, stale, stop, until};
use crate::{prelude::*, support::Site as Disks};

async fn start(net: &Arc<Network>, disks: &Disks, name: &str, follow: &str) -> (Node, Site) {
    let mut settings = settings(name, follow);
    settings.peers.push("d=d".parse().unwrap());
    net.start_with(disks.builder(name), settings, None).await
}

/// Starts the primary `a`, and the standbys `b`, `c` and `d` with these sources.
async fn chain(net: &Arc<Network>, disks: &Disks, sources: [&str; 3]) -> ([Node; 4], [Site; 3]) {
    let (a, _) = start(net, disks, "a", "").await;
    let (b, site_b) = start(net, disks, "b", sources[0]).await;
    let (c, site_c) = start(net, disks, "c", sources[1]).await;
    let (d, site_d) = start(net, disks, "d", sources[2]).await;
    let sites = [site_b, site_c, site_d];
    join_all(sites.iter().map(caught_up)).await;
    ([a, b, c, d], sites)
}

/// Asserts that a new source is rejected with this text, and that the old one stays.
async fn assert_rejected(site: &Site, source: &str, text: &str) {
    let before = site.status().await.unwrap().source;
    let result = site.follow(source).await;
    assert!(matches!(&result, Err(SiteError::Rejected(why)) if why.contains(text)), "{result:?}");
    assert_eq!(site.status().await.unwrap().source, before);
}

/// Asserts that a new write reaches every standby, and that none reports a problem.
async fn assert_replicating([a, standbys @ ..]: &[Node; 4], sites: &[Site; 3]) {
    let notes = note::<KEPT>(a, "k", "more").await;
    for (node, site) in standbys.iter().zip(sites) {
        eventually(async || stale::<KEPT>(node, "k").await == notes).await;
        until(site, |status| status.problems.is_empty()).await;
    }
}

/// The check covers the whole chain of sources, so standbys cannot follow each other.
#[tokio::test(start_paused = true)]
async fn a_source_that_would_close_a_cycle_is_rejected() {
    let (net, disks) = setup();
    let (nodes, sites) = chain(&net, &disks, ["a", "b", "c"]).await;
    let [b, c, d] = &sites;
    assert_rejected(b, "b", "cannot follow itself").await;
    assert_rejected(b, "c", "b -> c -> b has a cycle").await;
    assert_rejected(b, "d", "b -> d -> c -> b has a cycle").await;
    assert_replicating(&nodes, &sites).await;

    // The chain can be reversed from its end.
    for (site, source) in [(d, "a"), (c, "d"), (b, "c")] {
        site.follow(source).await.unwrap();
    }
    assert_replicating(&nodes, &sites).await;
    stop(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn commands_that_race_form_no_cycle() {
    let (net, disks) = setup();
    let (nodes, sites) = chain(&net, &disks, ["a"; 3]).await;
    net.is_slow.store(true, super::SeqCst);
    for sources in [&["c", "b"][..], &["c", "d", "b"]] {
        let commands = sites.iter().zip(sources).map(|(site, source)| site.follow(source));
        let errors: Vec<_> = join_all(commands).await.into_iter().filter_map(Result::err).collect();
        assert!(!errors.is_empty());
        assert!(errors.iter().all(|it| matches!(it, SiteError::Rejected(_))), "{errors:?}");
        assert_replicating(&nodes, &sites).await;
    }
    stop(nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_chain_whose_primary_is_lost_is_named_until_a_promotion() {
    let (net, disks) = setup();
    let ([a, b, c, d], [site_b, site_c, site_d]) = chain(&net, &disks, ["a", "b", "c"]).await;
    a.shutdown().await;
    has_problem(&site_d, "d -> c -> b -> a ends at a site that does not respond").await;
    assert_rejected(&site_d, "b", "d -> b -> a ends at a site that does not respond").await;
    assert_rejected(&site_d, "a", "d -> a ends at a site that does not respond").await;
    promote(&site_b).await;
    for site in [&site_c, &site_d] {
        until(site, |it| it.problems.iter().all(|it| it.starts_with("cannot reach a:"))).await;
    }

    let (a, _) = start(&net, &disks, "a", "").await;
    super::has_role(&a, duractor::site::SiteRole::Fenced).await;
    assert_rejected(&site_d, "a", "d -> a ends at a fenced site").await;
    stop([a, b, c, d]).await;
}

#[tokio::test(start_paused = true)]
async fn a_cycle_in_the_settings_of_new_sites_is_named() {
    let (net, disks) = setup();
    let (b, site_b) = start(&net, &disks, "b", "c").await;
    let (c, site_c) = start(&net, &disks, "c", "b").await;
    has_problem(&site_b, "b -> c -> b has a cycle").await;
    has_problem(&site_c, "c -> b -> c has a cycle").await;
    stop([b, c]).await;
}

#[tokio::test(start_paused = true)]
async fn a_cycle_that_a_rebuilt_standby_closes_is_named_until_it_is_opened() {
    let (net, disks) = setup();
    let ([a, b, c, d], [_, site_c, site_d]) = chain(&net, &disks, ["a", "b", "c"]).await;
    b.shutdown().await;
    fs::remove_dir_all(disks.path("b")).unwrap();
    let (b, site_b) = start(&net, &disks, "b", "c").await;
    has_problem(&site_b, "b -> c -> b has a cycle").await;
    has_problem(&site_d, "d -> c -> b -> c has a cycle").await;
    assert_rejected(&site_b, "c", "has a cycle").await;

    // The source of `c` was replaced, so `c` stays behind even if that source follows the primary.
    site_b.follow("a").await.unwrap();
    has_problem(&site_d, "the site c cannot follow the source").await;
    has_problem(&site_c, "run `duractor site follow a`").await;
    assert!(!site_c.status().await.unwrap().problems.concat().contains("promote"));
    site_c.follow("a").await.unwrap();
    let (nodes, sites) = ([a, b, c, d], [site_b, site_c, site_d]);
    assert_replicating(&nodes, &sites).await;
    stop(nodes).await;
}
