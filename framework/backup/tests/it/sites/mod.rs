//! Sites of one node each, which call each other directly.

mod activities;
mod chains;
mod clients;
mod erasure;
mod first_role;
mod multi_site;
mod one_primary;
mod standby;
mod stores;
mod unmergeable;

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use duractor::{BoxError, NodeBuilder, config::SiteSection, site::SiteRole};
use duractor_backup::{
    Location,
    site::{Promotion, Site, SiteLink, SiteStatus},
};
use futures_util::future::BoxFuture;

use crate::{prelude::*, support::Site as Disks};

#[derive(Default)]
struct Network {
    sites: Mutex<BTreeMap<String, Site>>,
    is_down: Arc<AtomicBool>,
    /// The network goes down after a reply that has this text.
    last_reply: Mutex<Option<&'static str>>,
    /// Whether requests take much longer than a local write.
    is_slow: AtomicBool,
    /// Whether a site that has not been started responds like an admin API without `site.name`.
    has_no_settings: AtomicBool,
}

impl SiteLink for Network {
    fn call(&self, url: &str, request: Bytes) -> BoxFuture<'static, Result<Bytes, BoxError>> {
        let site =
            self.sites.lock().unwrap().get(url).cloned().filter(|_| !self.is_down.load(SeqCst));
        let is_slow = self.is_slow.load(SeqCst);
        let last_reply = *self.last_reply.lock().unwrap();
        let is_down = self.is_down.clone();
        let error = match self.has_no_settings.load(SeqCst) {
            true => "replication between sites is off; set site.name on every node",
            false => "unreachable",
        };
        Box::pin(async move {
            if is_slow {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            let reply = site.ok_or(error)?.answer(&request).await?;
            let is_last = last_reply.is_some_and(|it| String::from_utf8_lossy(&reply).contains(it));
            is_down.fetch_or(is_last, SeqCst);
            Ok(reply)
        })
    }
}

fn settings(name: &str, follow: &str) -> SiteSection {
    let mut settings = SiteSection::default();
    (settings.name, settings.follow, settings.interval_ms) = (name.into(), follow.into(), 20);
    settings.address = format!("https://{name}.example.org");
    settings.startup_wait_ms = 0;
    settings.peers = ["a=a", "b=b", "c=c"].map(|peer| peer.parse().unwrap()).into();
    settings
}

impl Network {
    async fn start(
        self: &Arc<Self>,
        builder: NodeBuilder,
        name: &str,
        follow: &str,
    ) -> (Node, Site) {
        self.start_with(builder, settings(name, follow), None).await
    }

    async fn start_with(
        self: &Arc<Self>,
        builder: NodeBuilder,
        settings: SiteSection,
        backups: Option<Location>,
    ) -> (Node, Site) {
        let node = builder.site(settings.clone()).start().await.unwrap();
        let site = Site::start(&node, self.clone(), backups).unwrap();
        self.sites.lock().unwrap().insert(settings.name, site.clone());
        (node, site)
    }

    fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, SeqCst);
    }

    /// Restores the network until a reply has this text.
    async fn deliver(&self, text: &'static str) {
        *self.last_reply.lock().unwrap() = Some(text);
        self.set_down(false);
        eventually(async || self.is_down.load(SeqCst)).await;
    }
}

async fn until(site: &Site, holds: impl Fn(SiteStatus) -> bool) {
    eventually(async || site.status().await.is_ok_and(&holds)).await;
}

/// Waits until a standby has applied everything that was acknowledged before the call.
async fn caught_up(site: &Site) {
    let began = tokio::time::Instant::now() + std::time::Duration::from_millis(2);
    let is_recent = async || {
        let elapsed = began.elapsed();
        site.status().await.is_ok_and(|status| status.lag.is_some_and(|lag| lag < elapsed))
    };
    eventually(is_recent).await;
}

fn setup() -> (Arc<Network>, Disks) {
    (Arc::default(), Disks::paused())
}

async fn stale<const KIND: usize>(node: &Node, key: &str) -> Vec<String> {
    ask::<KIND>(node, key, "").stale().await.unwrap().reply
}

async fn has_problem(site: &Site, text: &str) {
    until(site, |status| status.problems.iter().any(|problem| problem.contains(text))).await;
}

async fn has_role(node: &Node, role: SiteRole) {
    eventually(async || node.site_role() == role).await;
}

async fn promote(site: &Site) {
    site.promote(Promotion::default()).await.unwrap();
}

/// Returns whether a file under a path has a text.
fn contains(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), text)),
        Err(_) => fs::read(path).is_ok_and(|it| has_text(&it, text)),
    }
}

async fn stop<const N: usize>(nodes: [Node; N]) {
    for node in nodes {
        node.shutdown().await;
    }
}
