//! Tests of the typed store, its cache, acknowledgement modes, batches and client transactions.

mod cache;
mod cluster;
mod large;
mod sending;

use duractor::{query::Action, store::StoreEvent};

use crate::common::*;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Note {
    text: String,
}

impl Storable for Note {
    const KIND: &'static str = "note";
}

fn note(text: &str) -> Note {
    Note { text: text.to_owned() }
}

/// Returns a note that takes several chunks, no two of which are equal.
fn large(letter: char, kib: usize) -> Note {
    Note { text: (0..kib).map(|n| format!("{n:08}{}", letter.to_string().repeat(1016))).collect() }
}

async fn text(store: &Store<Note>, key: &str) -> Option<String> {
    store.get(key).await.unwrap().map(|found| found.value.text)
}

fn env() -> Env {
    env_with(WallClock::starting_at(1_000_000))
}

async fn start(builder: NodeBuilder) -> (Node, Store<Note>) {
    let node = builder.store::<Note>().register(Account::default()).start().await.unwrap();
    let store = node.store().unwrap();
    (node, store)
}

/// Starts three nodes on one mock journal, of which the first leads.
async fn three_nodes() -> MockCluster {
    let app = |node: NodeBuilder, _| node.store::<Note>().register(Account::default());
    MockCluster::start(3, millis(200), app).await.led().await
}

impl MockCluster {
    fn store(&self, node: usize) -> Store<Note> {
        self.nodes[node].store().unwrap()
    }
}

/// Lets all other tasks run until they wait. The clock is paused.
async fn settle() {
    sleep(millis(200)).await;
}

#[tokio::test(start_paused = true)]
async fn conditions_hold_across_deletion_and_restart() {
    let world = World::new();
    let (node, notes) = start(world.builder()).await;
    assert_eq!(notes.get("a").await.unwrap(), None);
    let first = notes.save("a", note("1")).if_absent().await.unwrap();
    let conflict = notes.save("a", note("2")).if_absent().await.unwrap_err();
    assert!(matches!(conflict, StoreError::Conflict { actual, .. } if actual == Some(first)));
    assert!(notes.delete("a").if_version(first).await.unwrap());
    assert!(!notes.delete("a").await.unwrap());
    let second = notes.save("a", note("3")).if_absent().request_id(request("r")).await.unwrap();
    assert!(second > first);
    node.kill().await;

    let (node, notes) = start(world.builder()).await;
    assert_err!(notes.save("a", note("4")).if_version(first).await, StoreError::Conflict { .. });
    let again = notes.save("a", note("3")).if_absent().request_id(request("r")).await;
    assert_eq!(again.unwrap(), second);
    let found = notes.get("a").await.unwrap().unwrap();
    assert_eq!((found.value, found.version), (note("3"), second));
    assert!(matches!(notes.save("", note("")).await, Err(StoreError::InvalidKey(_))));

    let append = |old: Option<Note>| note(&format!("{}x", old.unwrap().text));
    for updated in join_all((0..8).map(|_| notes.update("a", append))).await {
        updated.unwrap();
    }
    assert_eq!(text(&notes, "a").await.unwrap(), "3xxxxxxxx");
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn listing_returns_each_key_with_the_prefix_once() {
    let (node, notes) = start(World::new().builder()).await;
    let keys = |prefix: &'static str| (0..30).map(move |n| format!("{prefix}{n}"));
    let all = keys("a/").chain(keys("b/")).map(|key| (key.clone(), note(&key)));
    assert!(notes.save_many(all).await.iter().all(Result::is_ok));
    let deleted = notes.delete_many(["a/3", "a/3", "a/99"]).await;
    assert_eq!(deleted.into_iter().map(Result::unwrap).collect::<Vec<_>>(), [true, false, false]);

    let (mut listed, mut after) = (Vec::new(), None);
    loop {
        let page = notes.list("a/", after.as_deref(), 7).await.unwrap();
        assert!(page.entries.len() <= 7);
        assert!(page.entries.iter().all(|(key, found)| *key == found.value.text));
        listed.extend(page.entries.into_iter().map(|(key, _)| key));
        let Some(next) = page.next else { break };
        after = Some(next);
    }
    assert_eq!(listed.len(), 29);
    assert_eq!(BTreeSet::from_iter(listed), keys("a/").filter(|key| key != "a/3").collect());
    let acme = node.tenant(Tenant::new("acme").unwrap()).store::<Note>().unwrap();
    acme.save("a/1", large('t', 300)).if_absent().await.unwrap();
    let page = acme.list("", None, 10).await.unwrap();
    assert!(
        matches!(&page.entries[..], [(key, it)] if key == "a/1" && it.value == large('t', 300))
    );
    let page = notes.keys("", None, 59).await.unwrap();
    assert_eq!((page.entries.len(), page.next), (59, None));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn transaction_writes_all_keys_or_none() {
    let (node, notes) = start(World::new().builder()).await;
    // Some of these pairs share a shard, and some do not.
    for n in 0..6 {
        let (from, to) = (&format!("from-{n}"), &format!("to-{n}"));
        let version = notes.save(from, note("old")).await.unwrap();
        let value = if n % 2 == 0 { note("new") } else { large('n', 600) };
        let both = || {
            let saved = notes.transaction().with(notes.save(to, value.clone()).if_absent());
            saved.with(notes.delete(from).if_version(version))
        };
        let failed = both().with(notes.check("other", version)).commit().await.unwrap_err();
        assert!(
            matches!(&failed, StoreError::Conflict { entity, actual: None } if entity.key() == "other")
        );
        assert_eq!((text(&notes, from).await, text(&notes, to).await), (Some("old".into()), None));

        let versions = both().commit().await.unwrap();
        let found = notes.get(to).await.unwrap().unwrap();
        assert_eq!(versions, [Some(found.version), None]);
        assert!(found.value == value && text(&notes, from).await.is_none());
    }
    let twice = notes.transaction().with(notes.delete("a")).with(notes.delete("a")).commit().await;
    assert!(matches!(twice, Err(StoreError::Transaction(TransactionError::Invalid { .. }))));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn write_whose_acknowledgement_is_lost_takes_effect_once() {
    let three = three_nodes().await;
    let notes = three.store(1);
    let before = notes.save("a", note("1")).await.unwrap();
    let lost = JournalError::OutcomeUnknown { shard: ShardId(0), reason: "injected".into() };
    three.group.memory.lose_acks(1, lost);
    let version = notes.save("a", note("2")).if_version(before).await.unwrap();
    three.elect(2).await;
    assert_eq!(notes.get("a").await.unwrap().unwrap().version, version);
    assert_eq!(version.0, before.0 + 1);
}

#[tokio::test(start_paused = true)]
async fn changes_have_saves_and_deletions_but_no_chunks() {
    let (node, notes) = start(World::new().builder()).await;
    let mut live = node.events_of(Store::<Note>::changes()).live();
    let mut next = async || live.try_next().await.unwrap().unwrap().action;
    let small = notes.save("a", note("1")).await.unwrap();
    let Action::Event(StoreEvent::Saved { version, value, .. }) = next().await else { panic!() };
    assert_eq!((version, value), (small, note("1")));
    let big = notes.save("a", large('l', 600)).await.unwrap();
    let Action::Event(StoreEvent::SavedLarge { version, large, .. }) = next().await else {
        panic!()
    };
    assert_eq!((version, large.bytes()), (big, 600 * 1024 + 3));
    notes.delete("a").await.unwrap();
    assert!(matches!(next().await, Action::Deleted));
    finish(node).await;
}

#[tokio::test(start_paused = true)]
async fn changed_type_needs_a_version_and_is_then_upgraded() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Counted<const VERSION: u16> {
        length: usize,
    }

    impl<const VERSION: u16> Storable for Counted<VERSION> {
        const KIND: &'static str = "note";
        const VERSION: u16 = VERSION;

        fn upgrade(_: u16, bytes: &[u8]) -> Option<Self> {
            Some(Self { length: postcard::from_bytes::<Note>(bytes).ok()?.text.len() })
        }
    }

    let world = World::new();
    let (node, notes) = start(world.builder()).await;
    notes.save("large", large('l', 300)).await.unwrap();
    node.kill().await;
    let refused = world.builder().store::<Counted<1>>().start().await.err().unwrap();
    assert!(matches!(refused, NodeError::ChangedShapes { .. }), "{refused}");

    let world = World::new();
    let (node, notes) = start(world.builder()).await;
    notes.save("large", large('l', 300)).await.unwrap();
    notes.save("event", note("four")).await.unwrap();
    for _ in 0..32 {
        notes.save("snapshot", note("seven..")).await.unwrap();
    }
    settle().await;
    node.kill().await;
    let node = world.builder().store::<Counted<2>>().start().await.unwrap();
    let found = node.store::<Counted<2>>().unwrap().get_many(["large", "event", "snapshot"]).await;
    let lengths: Vec<_> = found.into_iter().map(|it| it.unwrap().unwrap().value.length).collect();
    assert_eq!(lengths, [300 * 1024, 4, 7]);
    finish(node).await;
}
