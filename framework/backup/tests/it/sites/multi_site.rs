//! Entities that are written at several sites.

use duractor::{
    NodeError,
    site::{EventOrigin, OrSet},
    store::Storable,
};
use serde::{Deserialize, Serialize};

use super::{Network, caught_up, has_problem, settings, setup, stop};
use crate::{prelude::*, support::Site as Disks};

#[derive(Event)]
#[event(name = "changed")]
struct Changed {
    text: String,
}

/// A set that `+x` and `-x` change. It also gains the name of a site whose event is concurrent.
struct Tags(EntitySettings);

impl EventSourced for Tags {
    const KIND: &'static str = "tags";
    type State = OrSet<String>;
    type Event = Changed;
    type Commands = (Note,);

    fn apply(tags: &mut Self::State, event: &Changed) {
        Self::apply_from(tags, event, &EventOrigin::default());
    }

    fn apply_from(tags: &mut Self::State, event: &Changed, origin: &EventOrigin) {
        match event.text.split_at(1) {
            ("+", tag) => tags.insert(tag.into(), origin),
            (_, tag) => tags.remove(tag, origin),
        }
        if origin.is_concurrent() {
            tags.insert(origin.site().into(), origin);
        }
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

impl Handle<Note> for Tags {
    fn handle(
        &self,
        tags: &Self::State,
        Note(text): Note,
        _: &Context,
    ) -> Effect<Self, Vec<String>> {
        let read = Effect::reply(tags.iter().cloned().collect());
        match &*text {
            "" => read,
            "delete" => read.delete(),
            "remind" => read.remind_after("r", Duration::ZERO, Note(String::new())),
            _ => Self::persist(Changed { text }).reply_with(Vec::new()),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Text(String);

impl Storable for Text {
    const KIND: &'static str = "text";

    fn settings() -> EntitySettings {
        EntitySettings::default().multi_site(true)
    }
}

fn builder(disks: &Disks, name: &str) -> NodeBuilder {
    with_setting(disks, name, true).store::<Text>()
}

fn with_setting(disks: &Disks, name: &str, multi_site: bool) -> NodeBuilder {
    let settings = EntitySettings::default().snapshot_every(2).multi_site(multi_site);
    disks.builder(name).register(Tags(settings))
}

async fn tag(node: &Node, text: &str) -> Result<Vec<String>, AskError> {
    node.entity::<Tags>("k")?.ask(Note(text.into())).await
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_are_merged() {
    let (net, disks) = (Arc::<Network>::default(), Disks::paused());
    let (a, _) = net.start(builder(&disks, "a"), "a", "").await;
    let (b, site) = net.start(builder(&disks, "b"), "b", "a").await;
    caught_up(&site).await;
    tag(&a, "+x").await.unwrap();
    tag(&a, "+y").await.unwrap();
    eventually(async || tag(&b, "").await.unwrap() == ["x", "y"]).await;

    b.shutdown().await;
    net.set_down(true);
    let (b, _) = net.start(builder(&disks, "b"), "b", "a").await;
    let (at_a, at_b) = (a.store::<Text>().unwrap(), b.store::<Text>().unwrap());
    let version = at_a.save("k", Text("first".into())).await.unwrap();
    let saved = a.env().clock.now();
    for (node, text) in [(&a, "+x"), (&b, "-x"), (&b, "-y")] {
        tag(node, text).await.unwrap();
    }
    eventually(async || b.env().clock.now() > saved).await;
    at_b.save("k", Text("last".into())).await.unwrap();
    net.set_down(false);
    eventually(async || tag(&a, "").await.unwrap() == ["b", "x"]).await;
    eventually(async || tag(&b, "").await.unwrap() == ["a", "x"]).await;
    eventually(async || at_a.get("k").await.unwrap().unwrap().value.0 == "last").await;
    assert_eq!(at_b.get("k").await.unwrap().unwrap().value.0, "last");
    assert!(at_a.save("k", Text(String::new())).if_version(version).await.is_err());
    at_a.delete("k").await.unwrap();
    eventually(async || at_b.get("k").await.unwrap().is_none()).await;
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_merged_is_rejected() {
    let disks = Disks::paused();
    let node = builder(&disks, "a").start().await.unwrap();
    for text in ["delete", "remind"] {
        assert!(matches!(tag(&node, text).await, Err(AskError::MultiSite { .. })), "{text}");
    }
    let mut transaction = node.transaction();
    transaction.ask(&node.entity::<Tags>("k").unwrap(), Note("+x".into()));
    assert!(transaction.run().await.err().unwrap().to_string().contains("multi-site"));
    let large = node.store::<Text>().unwrap().save("k", Text("x".repeat(300_000))).await;
    assert!(large.unwrap_err().to_string().contains("256 KiB"));
    stop([node]).await;
    let deleting = EntitySettings::default().multi_site(true).delete_events(true);
    let deleting = disks.builder("b").register(Tags(deleting));
    assert!(matches!(deleting.start().await, Err(NodeError::MultiSiteDeletesEvents { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_kind_cannot_change_its_setting() {
    let (net, disks) = setup();
    for (name, was) in [("a", true), ("single", false)] {
        let node = with_setting(&disks, name, was).start().await.unwrap();
        tag(&node, "+x").await.unwrap();
        node.shutdown().await;
        let error = with_setting(&disks, name, !was).start().await.err().unwrap();
        let NodeError::MultiSiteChanged { kind, was_multi_site } = error else { panic!("{error}") };
        assert_eq!((kind, was_multi_site), ("tags", was));
    }
    let (a, _) = net.start(with_setting(&disks, "a", true), "a", "").await;
    let (b, site) = net.start(with_setting(&disks, "b", false), "b", "a").await;
    has_problem(&site, "multi-site at the source").await;
    b.shutdown().await;
    // The kind has no data here, so it may still become multi-site.
    let (b, site) = net.start(with_setting(&disks, "b", true), "b", "a").await;
    caught_up(&site).await;
    eventually(async || tag(&b, "").await.unwrap() == ["x"]).await;
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn a_migration_waits_for_the_last_multi_site_writes() {
    let (net, disks) = setup();
    let (a, _) = net.start(builder(&disks, "a"), "a", "").await;
    let mut rarely = settings("b", "a");
    rarely.interval_ms = 1000;
    let (b, site) = net.start_with(builder(&disks, "b"), rarely, None).await;
    caught_up(&site).await;
    eventually(async || site.verify().await.unwrap().verification.unwrap().is_complete).await;
    tag(&a, "+last").await.unwrap();
    site.verified_switchover().await.unwrap();
    net.set_down(true);
    assert_eq!(tag(&b, "").await.unwrap(), ["last"]);
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn events_of_a_site_that_was_rolled_back_are_not_merged() {
    let (net, disks) = setup();
    let (a, site_a) = net.start(builder(&disks, "a"), "a", "").await;
    let (b, site) = net.start(builder(&disks, "b"), "b", "a").await;
    caught_up(&site).await;
    b.shutdown().await;
    copy_dir(&disks.path("b"), &disks.path("copy"));
    let (b, _) = net.start(builder(&disks, "b"), "b", "a").await;
    tag(&b, "+undone").await.unwrap();
    eventually(async || tag(&a, "").await.unwrap() == ["undone"]).await;
    b.shutdown().await;
    // This event would get the number of the undone one, and be skipped as a duplicate.
    let (b, _) = net.start(builder(&disks, "copy"), "b", "a").await;
    tag(&b, "+live").await.unwrap();
    has_problem(&site_a, "rolled back").await;
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn idle_sites_stop_writing() {
    let (net, disks) = setup();
    let (a, _) = net.start(builder(&disks, "a"), "a", "").await;
    let (b, site) = net.start(builder(&disks, "b"), "b", "a").await;
    tag(&a, "+x").await.unwrap();
    let end =
        async |node: &Node| node.journal().barrier(duractor::storage::ShardId(0)).await.unwrap();
    let is_idle = async || {
        let before = (end(&a).await, end(&b).await);
        for _ in 0..5 {
            caught_up(&site).await;
        }
        before == (end(&a).await, end(&b).await)
    };
    eventually(is_idle).await;
    stop([a, b]).await;
}
