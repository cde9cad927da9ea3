//! Tests that asks, the commands that wait, kept outcomes and the places of calls keep opening as
//! cluster level 10 stores them.

use std::{future::pending, path::Path};

use duractor::{
    RequestId, Seq,
    activity::{ActivitySettings, Attempt, CallOptions, Resumed},
    entities::{Answered, Ask, Outcome},
    prelude::*,
};

use super::{app::TIMEOUT, until, waiters::unpack};

/// The directories of two nodes, and the events between their snapshots.
const NODES: [(&str, u64); 2] = [("snapshots", 1), ("events", 1000)];

#[derive(Event)]
struct Noted(String);

#[derive(Command)]
#[command(reply = ())]
struct Clear;

struct Clerk(u64);

#[entity(kind = "clerk")]
impl Clerk {
    fn apply(notes: &mut Vec<String>, Noted(note): &Noted) {
        notes.push(note.clone());
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(self.0)
    }

    /// The outcome of the delivery arrives during the wait.
    #[command]
    fn order(item: String) -> Effect<Self, String> {
        let effect = Self::persist(Noted("ordered".into()));
        effect
            .deliver_then::<Self, _, Told>("other", Notes)
            .ask::<Self, _, _, _>("back", Check { item })
    }

    #[command]
    fn told(outcome: Outcome<Notes>) -> Effect<Self, ()> {
        Self::persist(Noted(format!("told {:?}", outcome.reply()))).no_reply()
    }

    #[handle]
    fn checked(answer: Answered<Order, Check>) -> Effect<Self, String> {
        Effect::reply(format!("{}: {:?}", answer.command.item, answer.result))
    }

    #[command]
    fn check(item: String) -> Effect<Self, String> {
        Effect::wait_for(Clear).with_options(CallOptions::default().key(&item).priority(-3))
    }

    #[handle]
    fn cleared(clear: Resumed<Check, Clear>) -> Effect<Self, String> {
        Effect::reply(format!("cleared {}", clear.command.unwrap().item))
    }

    #[command]
    fn notes(notes: &Vec<String>) -> Vec<String> {
        notes.clone()
    }
}

async fn start(root: &Path, (dir, every): (&str, u64), clears: bool) -> (Node, EntityRef<Clerk>) {
    let clear =
        move |_: Clear, _: Attempt| async move { if clears { Ok(()) } else { pending().await } };
    let settings = ActivitySettings::default().shutdown_grace(Default::default());
    let mut config = duractor::config::Config::default();
    config.log.segment_bytes = super::app::SEGMENT_BYTES;
    let node = Node::builder(root.join(dir)).storage(&config).register(Clerk(every));
    let node = node.activity(settings, clear).start().await.unwrap();
    let front = node.entity("front").unwrap();
    (node, front)
}

fn order(front: &EntityRef<Clerk>) -> Ask<Clerk, Order> {
    front.order("tea".into()).request_id(RequestId::new("o").unwrap()).timeout(TIMEOUT)
}

async fn has_stored(node: &Node, key: &str, event: &str) -> bool {
    let records = duractor::testing::records(&node.entity::<Clerk>(key).unwrap()).await;
    records.unwrap().iter().any(|record| &*record.event.name == event)
}

pub(super) async fn write(root: &Path) {
    for it in NODES {
        let (node, front) = start(root, it, false).await;
        drop(order(&front).into_future());
        for (key, event) in [("front", "duractor.outcome-kept"), ("back", "duractor.call-placed")] {
            until(event, async || has_stored(&node, key, event).await).await;
        }
        node.shutdown().await;
    }
}

#[tokio::test]
async fn stored_ask_is_answered_and_its_kept_outcome_follows() {
    let root = unpack("asks.bin");
    for it in NODES {
        let (node, front) = start(root.path(), it, true).await;
        let snapshot = node.covering_snapshot(front.id(), Seq(1)).await.unwrap();
        assert_eq!(snapshot.is_some(), it.0 == "snapshots");
        assert_eq!(order(&front).await.unwrap(), r#"tea: Ok("cleared tea")"#);
        let is_told = async || front.notes().await.unwrap() == ["ordered", "told Ok([])"];
        until("the outcome is handled", is_told).await;
        node.shutdown().await;
    }
}
