//! A standby site whose source has its journal in the simulated database.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duractor::{BoxError, EntityId, Node, config::SiteSection};
use duractor_backup::site::{Site, SiteLink};
use duractor_postgres::simulated::SimulatedDatabase;
use futures_util::future::BoxFuture;

use crate::{
    Add, Counter,
    common::{eventually, nodes},
    simulated,
};

/// Reaches the primary.
#[derive(Default)]
struct Link(Mutex<Option<Site>>);

impl SiteLink for Link {
    fn call(&self, _: &str, request: Bytes) -> BoxFuture<'static, Result<Bytes, BoxError>> {
        let primary = self.0.lock().unwrap().clone();
        Box::pin(async move { Ok(primary.ok_or("unreachable")?.answer(&request).await?) })
    }
}

async fn start(place: &nodes::Site, name: &str, follow: &str, link: Arc<Link>) -> (Node, Site) {
    let mut settings = SiteSection::default();
    (settings.name, settings.follow, settings.startup_wait_ms) = (name.into(), follow.into(), 0);
    settings.peers = ["a=a", "b=b"].map(|peer| peer.parse().unwrap()).into();
    let cluster = place.join(1, None).await.unwrap();
    let builder = Node::builder(place.dir.path()).cluster(&cluster).site(settings);
    let node = builder.register(Counter).start().await.unwrap();
    let site = Site::start(&node, link, None).unwrap();
    (node, site)
}

#[tokio::test(start_paused = true)]
async fn standby_follows_through_a_failover_only_if_a_node_saw_it() {
    let (database, link) = (SimulatedDatabase::new(1), Arc::<Link>::default());
    let places = [simulated::site(&database, 1), simulated::site(&SimulatedDatabase::new(2), 2)];
    let start_primary = async || {
        let (node, site) = start(&places[0], "a", "", Arc::default()).await;
        *link.0.lock().unwrap() = Some(site);
        node
    };
    let primary = start_primary().await;
    let (standby, site) = start(&places[1], "b", "a", link.clone()).await;
    let add = async |node: &Node| {
        let counter = node.entity::<Counter>("k").unwrap();
        counter.ask(Add { by: 1 }).with_generated_request_id().await.unwrap()
    };
    let id = EntityId::new("counter", "k").unwrap();
    let copied = async || standby.journal().head(&id).await.ok().map(|head| head.last_seq.0);
    for total in 1..=2 {
        database.promote_standby();
        add(&primary).await;
        eventually("the standby follows", async || copied().await.filter(|it| *it == total)).await;
    }

    nodes::stop(&primary).await;
    database.promote_standby();
    let primary = start_primary().await;
    assert_eq!(add(&primary).await, 3);
    let says_why = async || site.status().await.ok()?.problems.concat().find("rolled back");
    eventually("the standby stops", says_why).await;
    assert_eq!(copied().await, Some(2));
    nodes::stop(&primary).await;
    nodes::stop(&standby).await;
}
