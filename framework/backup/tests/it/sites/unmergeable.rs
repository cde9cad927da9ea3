//! A multi-site entity that cannot be merged harms only itself.

use std::marker::PhantomData;

use duractor::{NodeBuilder, config::Config};
use duractor_backup::site::Site;

use super::{Network, caught_up, has_problem, setup, stop, until};
use crate::prelude::*;

trait Text: Event + Send + Sync + 'static {
    fn new(text: String) -> Self;
    fn text(&self) -> &str;
}

#[derive(Event)]
#[event(name = "wrote")]
struct Old {
    text: String,
}

impl Text for Old {
    fn new(text: String) -> Self {
        Self { text }
    }

    fn text(&self) -> &str {
        &self.text
    }
}

/// The events of a later release.
#[derive(Event)]
enum New {
    #[event(name = "wrote")]
    Wrote { text: String },
    #[event(name = "announced")]
    Announced { text: String },
}

impl Text for New {
    fn new(text: String) -> Self {
        if text == "new" { Self::Announced { text } } else { Self::Wrote { text } }
    }

    fn text(&self) -> &str {
        let (Self::Wrote { text } | Self::Announced { text }) = self;
        text
    }
}

/// A sorted list of texts, which restarts after the given time. With `PANICS`, `apply` panics on a
/// second "last".
struct List<E, const PANICS: bool = false, const KIND: usize = 0>(Duration, PhantomData<E>);
type Extra = List<Old, false, 1>;

impl<E: Text, const PANICS: bool, const KIND: usize> EventSourced for List<E, PANICS, KIND> {
    const KIND: &'static str = ["list", "extra"][KIND];
    type State = Vec<String>;
    type Event = E;
    type Commands = (Note,);

    fn apply(list: &mut Vec<String>, event: &E) {
        let text = event.text().to_owned();
        assert!(!(PANICS && text == "last" && list.contains(&text)), "sold out");
        list.push(text);
        list.sort();
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().multi_site(true).snapshot_every(2).restart_backoff(self.0, self.0)
    }
}

impl<E: Text, const PANICS: bool, const KIND: usize> Handle<Note> for List<E, PANICS, KIND> {
    fn handle(
        &self,
        list: &Vec<String>,
        Note(text): Note,
        _: &Context,
    ) -> Effect<Self, Vec<String>> {
        match &*text {
            "" => Effect::reply(list.clone()),
            "crash" => panic!("crash"),
            _ => Self::persist(E::new(text)).reply(Vec::clone),
        }
    }
}

const SOON: Duration = Duration::from_millis(10);

async fn start<E: Text, const PANICS: bool>(
    (net, builder): (&Arc<Network>, NodeBuilder),
    name: &str,
    restart: Duration,
) -> (Node, Site) {
    let builder = builder.register(List::<E, PANICS>(restart, PhantomData));
    net.start(builder, name, if name == "a" { "" } else { "a" }).await
}

async fn send<L: Handle<Note, Commands = (Note,)>>(
    node: &Node,
    key: &str,
    text: &str,
) -> Result<Vec<String>, AskError> {
    node.entity::<L>(key)?.ask(Note(text.into())).await
}

async fn has<L: Handle<Note, Commands = (Note,)>>(node: &Node, key: &str, texts: &[&str]) {
    eventually(async || send::<L>(node, key, "").await.is_ok_and(|list| list == texts)).await;
}

async fn has_stored(node: &Node, key: &str, count: u64) {
    let entity = EntityId::new("list", key).unwrap();
    eventually(async || node.journal().head(&entity).await.unwrap().last_seq == Seq(count)).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_apply_quarantines_one_entity_and_keeps_its_events() {
    type Broken = List<Old, true>;
    let (net, disks) = setup();
    let at = |name| (&net, disks.builder(name));
    let (a, _) = start::<Old, true>(at("a"), "a", SOON).await;
    let (b, site) = start::<Old, true>(at("b"), "b", SOON).await;
    // This site keeps writing to the entity while the others have quarantined it.
    let (c, site_c) = start::<Old, false>(at("c"), "c", SOON).await;
    caught_up(&site).await;
    caught_up(&site_c).await;
    for text in ["1", "2"] {
        send::<Broken>(&a, "ticket", text).await.unwrap();
    }
    has::<Broken>(&b, "ticket", &["1", "2"]).await;
    net.set_down(true);
    for (node, name) in [(&a, "a"), (&b, "b")] {
        for (key, text) in [("ticket", "last"), ("ticket", name), ("other", name)] {
            send::<Broken>(node, key, text).await.unwrap();
        }
    }
    net.set_down(false);
    for node in [&a, &b] {
        has::<Broken>(node, "other", &["a", "b"]).await;
        eventually(async || node.inspect().local_quarantined(1).total == 1).await;
        let error = send::<Broken>(node, "ticket", "").await.unwrap_err();
        assert!(matches!(&error, AskError::Quarantined { reason, .. } if reason.contains("sold")));
    }
    send::<List<Old>>(&c, "ticket", "c").await.unwrap();
    has_stored(&a, "ticket", 7).await;
    has_stored(&b, "ticket", 7).await;
    stop([a, b, c]).await;

    // Each site recovers alone, and skips the events when it reads them again.
    net.set_down(true);
    let (a, _) = start::<Old, false>(at("a"), "a", SOON).await;
    let (b, _) = start::<Old, false>(at("b"), "b", SOON).await;
    let all = ["1", "2", "a", "b", "c", "last", "last", "next"];
    for node in [&a, &b] {
        assert_eq!(send::<List<Old>>(node, "ticket", "").await.unwrap(), all[..7]);
    }
    net.set_down(false);
    send::<List<Old>>(&a, "ticket", "next").await.unwrap();
    has::<List<Old>>(&b, "ticket", &all).await;
    stop([a, b]).await;
}

/// An error in one entity must not stop the replication of the others on its page.
#[tokio::test(start_paused = true)]
async fn entities_that_cannot_take_an_event_wait_alone() {
    let (net, disks) = setup();
    let complete = |name| (&net, disks.builder(name).register::<Extra>(List(SOON, PhantomData)));
    let (a, _) = start::<New, false>(complete("a"), "a", SOON).await;
    let mut small = Config::default();
    (small.log.segment_bytes, small.log.max_payload_bytes) = (SEGMENT_BYTES, 8 << 10);
    let limited = (&net, disks.builder("b").storage(&small).shards(3));
    let (b, site) = start::<Old, false>(limited, "b", Duration::from_secs(3600)).await;
    caught_up(&site).await;
    send::<List<Old>>(&b, "busy", "crash").await.unwrap_err();

    let large = "x".repeat(10 << 10);
    let causes = [("busy", "x"), ("large", &large), ("undecodable", "new")];
    send::<Extra>(&a, "unregistered", "x").await.unwrap();
    for (key, text) in causes {
        for text in [text, "z"] {
            send::<List<New>>(&a, key, text).await.unwrap();
        }
        send::<List<New>>(&a, "other", key).await.unwrap();
    }
    has::<List<Old>>(&b, "other", &["busy", "large", "undecodable"]).await;
    has_problem(&site, "every multi-site entity of a").await;
    for key in ["large", "undecodable"] {
        assert_eq!(send::<List<Old>>(&b, key, "").await.unwrap(), [""; 0]);
    }
    // A migration would lose the events that are waiting.
    eventually(async || site.verify().await.unwrap().verification.unwrap().is_complete).await;
    site.verified_switchover().await.unwrap_err();
    b.shutdown().await;

    let (b, _) = start::<New, false>(complete("b"), "b", SOON).await;
    has::<Extra>(&b, "unregistered", &["x"]).await;
    for (key, text) in causes {
        has::<List<New>>(&b, key, &[text, "z"]).await;
    }
    stop([a, b]).await;
}

#[tokio::test(start_paused = true)]
async fn an_entity_catches_up_once_it_is_no_longer_busy() {
    let (net, disks) = setup();
    let at = |name| (&net, disks.builder(name));
    let (a, _) = start::<Old, false>(at("a"), "a", SOON).await;
    let (b, site) = start::<Old, false>(at("b"), "b", Duration::from_secs(6)).await;
    caught_up(&site).await;
    send::<List<Old>>(&b, "busy", "crash").await.unwrap_err();
    send::<List<Old>>(&a, "busy", "1").await.unwrap();
    send::<List<Old>>(&a, "other", "1").await.unwrap();
    has::<List<Old>>(&b, "other", &["1"]).await;
    for n in ["2", "3"] {
        send::<List<Old>>(&a, "busy", n).await.unwrap();
    }
    has::<List<Old>>(&b, "busy", &["1", "2", "3"]).await;
    until(&site, |it| it.peers[0].merge_lag < Some(Duration::from_secs(1))).await;
    stop([a, b]).await;
}
