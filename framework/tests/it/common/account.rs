//! An account entity with a command for each kind of effect.

use super::*;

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

commands! {
    pub struct Add { pub by: i64 } -> i64;
    pub struct AddMany { pub each: Vec<i64> } -> Result<i64, String>;
    pub struct Get {} -> i64;
    pub struct Revision {} -> u64;
    /// Stashed until the total is positive.
    pub struct WhenPositive {} -> i64;
    /// Like `WhenPositive`, but also sets a reminder.
    pub struct WhenPositiveSoon {} -> i64;
    /// Delivers `WhenPositive` to another account.
    pub struct DeliverWhen { pub key: String } -> ();
    /// Delivers a command of `bytes` bytes to another account.
    pub struct DeliverLarge { pub bytes: usize } -> ();
    pub struct Panic {} -> ();
    pub struct PanicInApply {} -> ();
    /// Moves `by` to another account, using `ask` in a side effect.
    pub struct Forward { pub key: String, pub by: i64 } -> ();
    /// Moves `by` to another account, using a fire-and-forget message.
    pub struct Transfer { pub key: String, pub by: i64 } -> ();
    pub struct AddLater { pub name: String, pub after_ms: u64, pub by: i64 } -> ();
    pub struct CancelLater { pub name: String } -> ();
    pub struct Leave {} -> ();
    /// Adds `by` and passivates the entity.
    pub struct AddAndLeave { pub by: i64 } -> i64;
    /// Has a handler, but is not among the commands that an account accepts.
    pub struct NotTaken -> i64;
}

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
        Transfer,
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

handler!(Account, Add, |_, add, _| {
    let effect = Self::persist(Moved::Added { by: add.by }).reply(|state| state.total);
    effect.unstash()
});

handler!(Account, AddMany, |_, add, _| {
    if add.each.is_empty() {
        return Effect::reply(Err("nothing to add".to_owned()));
    }
    let events = add.each.into_iter().map(|by| Moved::Added { by }).collect();
    Self::persist_all(events).reply(|state| Ok(state.total))
});

handler!(Account, Get, |state, _, _| Effect::reply(state.total));
handler!(Account, Revision, |_, _, cx| Effect::reply(cx.revision().0));

handler!(Account, WhenPositive, |state, when, _| {
    if state.total > 0 { Effect::reply(state.total) } else { Effect::stash(when) }
});

handler!(Account, WhenPositiveSoon, |state, when, _| {
    if state.total > 0 {
        return Effect::reply(state.total);
    }
    let hour = secs(3600);
    Effect::stash(when).remind_after("late", hour, Add { by: 100 })
});

handler!(Account, DeliverWhen, |_, deliver, _| {
    Effect::nothing().deliver::<Account, _>(deliver.key, WhenPositive {}).no_reply()
});

handler!(Account, DeliverLarge, |_, deliver, _| {
    let forward = Forward { key: "x".repeat(deliver.bytes), by: 1 };
    Effect::nothing().deliver::<Account, _>("two", forward).no_reply()
});

handler!(Account, Panic, |_, _, _| panic!("injected panic"));

handler!(Account, PanicInApply, |_, _, _| {
    Self::persist_all(vec![Moved::Added { by: 1000 }, Moved::Poison]).no_reply()
});

handler!(Account, Forward, |_, forward, _| {
    let Forward { key, by } = forward;
    Self::persist(Moved::Added { by: -by })
        .then(async move |cx: SideEffectContext| {
            cx.entity::<Account>(&key)?.ask(Add { by }).await?;
            Ok(())
        })
        .no_reply()
});

handler!(Account, Transfer, |_, send, _| {
    Self::persist(Moved::Added { by: -send.by })
        .send::<Account, _>(send.key, Add { by: send.by })
        .no_reply()
});

handler!(Account, AddLater, |_, add, _| {
    let after = millis(add.after_ms);
    Effect::nothing().timer(add.name, after, Add { by: add.by }).no_reply()
});

handler!(Account, CancelLater, |_, cancel, _| {
    Effect::nothing().cancel_timer(cancel.name).no_reply()
});

handler!(Account, Leave, |_, _, _| Effect::nothing().passivate().no_reply());

handler!(Account, AddAndLeave, |_, add, _| {
    Self::persist(Moved::Added { by: add.by }).reply(|state| state.total).passivate()
});

handler!(Account, NotTaken, |state, _, _| Effect::reply(state.total));
