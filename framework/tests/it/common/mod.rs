//! Shared fixtures for the runtime tests: an account entity and an in-memory node.
#![allow(unreachable_pub, clippy::unwrap_used, reason = "test support code")]

pub mod group;
pub mod purse;
pub mod saga;

use std::sync::Arc;

use duractor::{
    Context, Effect, EntityRef, EntitySettings, Event, EventSourced, Handle, Journal, Node,
    NodeBuilder, Persist, RequestId, Seq, SnapshotStore,
};
use duractor_journal::{Limits, MemoryJournal};
use duractor_snapshot::MemorySnapshots;
use serde::{Deserialize, Serialize};

#[derive(Event)]
pub enum Moved {
    Added {
        by: i64,
    },
    /// `apply` panics on it.
    Poison,
}

#[derive(Default, Debug, Serialize, Deserialize)]
pub struct Balance {
    pub total: i64,
    pub events: u64,
}

macro_rules! commands {
    ($($(#[$doc:meta])* $name:ident $fields:tt -> $reply:ty;)*) => {
        $(
            $(#[$doc])*
            #[derive(duractor::Command)]
            #[command(reply = $reply)]
            pub struct $name $fields
        )*
    };
}

commands! {
    Add { pub by: i64 } -> i64;
    AddMany { pub each: Vec<i64> } -> Result<i64, String>;
    Get {} -> i64;
    Revision {} -> u64;
    /// Stashed until the total is positive.
    WhenPositive {} -> i64;
    /// Like `WhenPositive`, but also sets a reminder.
    WhenPositiveSoon {} -> i64;
    /// Delivers `WhenPositive` to another account.
    DeliverWhen { pub key: String } -> ();
    /// Delivers a command of `bytes` bytes to another account.
    DeliverLarge { pub bytes: usize } -> ();
    Panic {} -> ();
    PanicInApply {} -> ();
    /// Moves `by` to another account, using `ask` in a side effect.
    Forward { pub key: String, pub by: i64 } -> ();
    /// Moves `by` to another account, using a fire-and-forget message.
    Send { pub key: String, pub by: i64 } -> ();
    AddLater { pub name: String, pub after_ms: u64, pub by: i64 } -> ();
    CancelLater { pub name: String } -> ();
    Leave {} -> ();
    /// Adds `by` and passivates the entity.
    AddAndLeave { pub by: i64 } -> i64;
}

#[derive(duractor::Command)]
#[command(reply = i64)]
pub struct NotTaken;

#[derive(Default)]
pub struct Account {
    pub settings: EntitySettings,
}

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = Balance;
    type Event = Moved;
    type Commands = (
        Add,
        AddMany,
        Get,
        Revision,
        WhenPositive,
        WhenPositiveSoon,
        DeliverWhen,
        DeliverLarge,
        Panic,
        PanicInApply,
        Forward,
        Send,
        AddLater,
        CancelLater,
        Leave,
        AddAndLeave,
    );

    fn apply(state: &mut Balance, event: &Moved) {
        match event {
            Moved::Added { by } => state.total += by,
            Moved::Poison => panic!("poison"),
        }
        state.events += 1;
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }
}

impl Handle<Add> for Account {
    fn handle(&self, _: &Balance, add: Add, _: &Context) -> Effect<Self, i64> {
        let effect = Self::persist(Moved::Added { by: add.by }).reply(|state| state.total);
        effect.unstash()
    }
}

impl Handle<AddMany> for Account {
    fn handle(&self, _: &Balance, add: AddMany, _: &Context) -> Effect<Self, Result<i64, String>> {
        if add.each.is_empty() {
            return Effect::reply(Err("nothing to add".to_owned()));
        }
        let events = add.each.into_iter().map(|by| Moved::Added { by }).collect();
        Self::persist_all(events).reply(|state| Ok(state.total))
    }
}

impl Handle<Get> for Account {
    fn handle(&self, state: &Balance, _: Get, _: &Context) -> Effect<Self, i64> {
        Effect::reply(state.total)
    }
}

impl Handle<Revision> for Account {
    fn handle(&self, _: &Balance, _: Revision, cx: &Context) -> Effect<Self, u64> {
        Effect::reply(cx.revision().0)
    }
}

impl Handle<WhenPositive> for Account {
    fn handle(&self, state: &Balance, when: WhenPositive, _: &Context) -> Effect<Self, i64> {
        if state.total > 0 { Effect::reply(state.total) } else { Effect::stash(when) }
    }
}

impl Handle<WhenPositiveSoon> for Account {
    fn handle(&self, state: &Balance, when: WhenPositiveSoon, _: &Context) -> Effect<Self, i64> {
        if state.total > 0 {
            return Effect::reply(state.total);
        }
        let hour = std::time::Duration::from_secs(3600);
        Effect::stash(when).remind_after("late", hour, Add { by: 100 })
    }
}

impl Handle<DeliverWhen> for Account {
    fn handle(&self, _: &Balance, deliver: DeliverWhen, _: &Context) -> Effect<Self, ()> {
        Effect::nothing().deliver::<Account, _>(deliver.key, WhenPositive {}).no_reply()
    }
}

impl Handle<DeliverLarge> for Account {
    fn handle(&self, _: &Balance, deliver: DeliverLarge, _: &Context) -> Effect<Self, ()> {
        let forward = Forward { key: "x".repeat(deliver.bytes), by: 1 };
        Effect::nothing().deliver::<Account, _>("two", forward).no_reply()
    }
}

impl Handle<Panic> for Account {
    fn handle(&self, _: &Balance, _: Panic, _: &Context) -> Effect<Self, ()> {
        panic!("injected panic")
    }
}

impl Handle<PanicInApply> for Account {
    fn handle(&self, _: &Balance, _: PanicInApply, _: &Context) -> Effect<Self, ()> {
        Self::persist_all(vec![Moved::Added { by: 1000 }, Moved::Poison]).no_reply()
    }
}

impl Handle<Forward> for Account {
    fn handle(&self, _: &Balance, forward: Forward, _: &Context) -> Effect<Self, ()> {
        let Forward { key, by } = forward;
        Self::persist(Moved::Added { by: -by })
            .then(async move |cx: duractor::SideEffectContext| {
                cx.entity::<Account>(&key)?.ask(Add { by }).await?;
                Ok(())
            })
            .no_reply()
    }
}

impl Handle<Send> for Account {
    fn handle(&self, _: &Balance, send: Send, _: &Context) -> Effect<Self, ()> {
        Self::persist(Moved::Added { by: -send.by })
            .send::<Account, _>(send.key, Add { by: send.by })
            .no_reply()
    }
}

impl Handle<AddLater> for Account {
    fn handle(&self, _: &Balance, add: AddLater, _: &Context) -> Effect<Self, ()> {
        let after = std::time::Duration::from_millis(add.after_ms);
        Effect::nothing().timer(add.name, after, Add { by: add.by }).no_reply()
    }
}

impl Handle<CancelLater> for Account {
    fn handle(&self, _: &Balance, cancel: CancelLater, _: &Context) -> Effect<Self, ()> {
        Effect::nothing().cancel_timer(cancel.name).no_reply()
    }
}

impl Handle<Leave> for Account {
    fn handle(&self, _: &Balance, _: Leave, _: &Context) -> Effect<Self, ()> {
        Effect::nothing().passivate().no_reply()
    }
}

impl Handle<AddAndLeave> for Account {
    fn handle(&self, _: &Balance, add: AddAndLeave, _: &Context) -> Effect<Self, i64> {
        Self::persist(Moved::Added { by: add.by }).reply(|state| state.total).passivate()
    }
}

impl Handle<NotTaken> for Account {
    fn handle(&self, state: &Balance, _: NotTaken, _: &Context) -> Effect<Self, i64> {
        Effect::reply(state.total)
    }
}

/// The stores, which outlive a node.
pub struct World {
    pub journal: Arc<MemoryJournal>,
    pub snapshots: Arc<MemorySnapshots>,
}

impl World {
    pub fn new() -> Self {
        let journal = MemoryJournal::new(4, Limits::default());
        Self { journal, snapshots: Arc::new(MemorySnapshots::new()) }
    }

    pub fn builder(&self) -> NodeBuilder {
        let journal: Arc<dyn Journal> = self.journal.clone();
        let snapshots: Arc<dyn SnapshotStore> = self.snapshots.clone();
        Node::builder("not used").journal(journal).snapshots(snapshots)
    }

    pub async fn start(&self) -> Node {
        self.start_with(EntitySettings::default()).await
    }

    pub async fn start_with(&self, settings: EntitySettings) -> Node {
        self.builder().register(Account { settings }).start().await.unwrap()
    }
}

pub fn account(node: &Node, key: &str) -> EntityRef<Account> {
    node.entity(key).unwrap()
}

pub fn request(id: &str) -> RequestId {
    RequestId::new(id).unwrap()
}

/// Shuts a node down and checks that no command was lost.
///
/// Shutdown closes the journal and the snapshot store, so tests that restart a node use `kill`
/// instead.
pub async fn finish(node: Node) {
    node.shutdown().await;
    let counts = node.command_stats();
    assert_eq!(counts.open(), 0, "every accepted command must be accounted for: {counts:?}");
    assert_eq!(
        counts.accepted,
        counts.replied + counts.rejected + counts.dead_lettered,
        "{counts:?}"
    );
}

pub fn seq(n: u64) -> Seq {
    Seq(n)
}
