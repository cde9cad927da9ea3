//! Replies that are large, or that their encoding does not preserve.

use duractor::codec::command::{decode_reply, encode_reply};

use crate::common::*;

/// A reply that cannot be serialized.
#[derive(Debug, Deserialize)]
struct Bomb;

impl Serialize for Bomb {
    fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        panic!("injected panic")
    }
}

/// A reply that panics when it is dropped.
#[derive(Debug, Serialize, Deserialize)]
struct Fuse;

static FUSES_DROPPED: AtomicUsize = AtomicUsize::new(0);

impl Drop for Fuse {
    fn drop(&mut self) {
        FUSES_DROPPED.fetch_add(1, SeqCst);
        std::panic::resume_unwind(Box::new("injected panic"));
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Small(u32),
    Large(u64),
    Point { x: u8 },
    Labelled { x: u8, label: String },
}

commands! {
    /// Replies with this many bytes, after an event or else after a timer.
    struct Talk { bytes: usize, writes: bool } -> Bytes;
    struct Explode -> Bomb;
    struct Light -> Fuse;
    struct Ambiguous -> Result<Vec<Untagged>, ()>;
}

struct Speaker;

impl EventSourced for Speaker {
    const KIND: &'static str = "speaker";
    type State = ();
    type Event = Moved;
    type Commands = (Talk, Explode, Light, Ambiguous);

    fn apply((): &mut (), _: &Moved) {}

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(70).keep_snapshots(1).delete_events(true)
    }
}

handler!(Speaker, Talk, |(), talk, _| {
    let reply = vec![7; talk.bytes].into();
    match talk.writes {
        true => Self::persist(Moved::Added { by: 1 }).reply_with(reply),
        false => Effect::nothing().cancel_timer("none").reply_with(reply),
    }
});
handler!(Speaker, Explode, |(), _, _| Effect::reply(Bomb));
handler!(Speaker, Light, |(), _, _| Self::persist(Moved::Added { by: 1 }).reply_with(Fuse));
handler!(Speaker, Ambiguous, |(), _, _| {
    Self::persist(Moved::Added { by: 1 }).reply_with(Ok(vec![Untagged::Large(3)]))
});

fn speaker(node: &Node) -> EntityRef<Speaker> {
    node.entity("one").unwrap()
}

/// The thread that learns of the commit drops the reply, and no actor contains that panic.
#[tokio::test]
async fn entity_outlives_a_reply_that_panics_when_its_caller_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).register(Speaker).start().await.unwrap();
    assert!(speaker(&node).ask(Light).into_future().now_or_never().is_none());
    until_within(secs(10), "the drop", async || FUSES_DROPPED.load(SeqCst) == 1).await;
    assert_eq!(speaker(&node).ask(Talk { bytes: 3, writes: true }).await.unwrap().len(), 3);
    node.shutdown().await;
}

/// Large replies beyond a limit stay in the journal instead of the snapshot, and none is lost.
#[tokio::test(start_paused = true)]
async fn remembered_replies_are_bounded_by_bytes() {
    const LIMIT: usize = (4 << 20) + 20_000;
    for (count, writes) in [(70, true), (70, false)] {
        let (world, clock) = (World::new(), Arc::new(ManualClock::default()));
        let start = || world.builder().env(env_with(clock.clone())).register(Speaker).start();
        let talk = async |node: &Node, n: u64| {
            let talk = Talk { bytes: if n == 0 { 10 } else { 100_000 }, writes };
            speaker(node).ask(talk).request_id(request(&n.to_string())).await
        };
        let mut node = start().await.unwrap();
        for n in 0..count {
            talk(&node, n).await.unwrap();
        }
        if writes {
            sleep(millis(10)).await;
            let saved = world.snapshots.load(speaker(&node).id(), Criteria::ALL).await;
            let saved = saved.unwrap().unwrap();
            assert_eq!(saved.seq, seq(count));
            assert!(saved.state.len() < LIMIT, "{} bytes", saved.state.len());
            node.kill().await;
            node = start().await.unwrap();
        }
        clock.0.store(23 * 3_600_000, SeqCst);
        for n in 0..count {
            assert_eq!(talk(&node, n).await.unwrap().len(), if n == 0 { 10 } else { 100_000 });
        }
        assert_eq!(world.journal.head(speaker(&node).id()).await.unwrap().last_seq, seq(count));
        finish(node).await;
    }
}

/// A remote caller or a duplicate never gets another variant of an untagged enum, even one nested
/// in the reply.
#[tokio::test(start_paused = true)]
async fn reply_never_changes_its_variant() {
    let sent = |value| {
        let bytes = encode_reply::<Ambiguous>(&Ok(vec![Untagged::Small(1), value]))?;
        Ok::<_, CodecError>(decode_reply::<Ambiguous>(&bytes)?.unwrap().remove(1))
    };
    assert_err_contains(sent(Untagged::Large(3)), "another variant");
    assert_err_contains(sent(Untagged::Labelled { x: 1, label: "a".into() }), "another variant");
    assert_eq!(sent(Untagged::Large(1 << 40)), Ok(Untagged::Large(1 << 40)));
    assert_eq!(sent(Untagged::Point { x: 1 }), Ok(Untagged::Point { x: 1 }));

    let two = MockCluster::start(2, millis(5), |node, _| node.register(Speaker)).await.led().await;
    for node in &two.nodes {
        assert_commit_status!(speaker(node).ask(Ambiguous).await, None);
        assert_commit_status!(speaker(node).ask(Ambiguous).request_id(request("r")).await, None);
    }
    two.finish().await;
}

/// A value that only loses information, or whose order changes, has the same variants.
#[test]
fn lossy_or_unordered_reply_is_sent() {
    #[derive(Serialize, Deserialize)]
    struct Lossy {
        #[serde(skip_serializing_if = "Option::is_none")]
        null: Option<serde_json::Value>,
        #[serde(skip_deserializing)]
        cache: Vec<u64>,
        unordered: std::collections::HashMap<u8, serde_json::Value>,
    }
    commands! { struct Look -> Lossy; }

    let values = [json!(1), json!(-1), json!(1.0), json!("a"), json!([null, {}])];
    let unordered = (0..).zip(values).collect();
    encode_reply::<Look>(&Lossy { null: Some(json!(null)), cache: vec![1], unordered }).unwrap();
}

/// A panic while encoding the reply to a remote read is an encoding error, and the entity keeps
/// running.
#[tokio::test(start_paused = true)]
async fn reply_that_panics_in_serde_is_a_permanent_error() {
    let two = MockCluster::start(2, millis(5), |node, _| node.register(Speaker)).await.led().await;
    let error = speaker(&two.nodes[1]).ask(Explode).await.unwrap_err();
    assert_eq!((error.is_transient(), error.commit_status()), (false, CommitStatus::None));
    assert_mentions(&error.to_string(), &["injected panic"]);
    two.finish().await;
}
