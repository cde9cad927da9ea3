//! Entities that are written at several sites.

use duractor::{
    NodeError,
    site::{EventOrigin, OrSet},
    store::Storable,
};
use serde::{Deserialize, Serialize};

use super::{Network, caught_up, stop};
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
        self.0.clone().multi_site(true)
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
    disks.builder(name).register(Tags(EntitySettings::default().snapshot_every(2))).store::<Text>()
}

async fn tag(node: &Node, text: &str) -> Result<Vec<String>, AskError> {
    node.entity::<Tags>("k")?.ask(Note(text.into())).await
}

#[tokio::test]
async fn concurrent_writes_are_merged() {
    let (net, disks) = (Arc::<Network>::default(), Disks::new());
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

#[tokio::test]
async fn what_cannot_be_merged_is_rejected() {
    let disks = Disks::new();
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
    let deleting = disks.builder("b").register(Tags(EntitySettings::default().delete_events(true)));
    assert!(matches!(deleting.start().await, Err(NodeError::MultiSiteDeletesEvents { .. })));
}
