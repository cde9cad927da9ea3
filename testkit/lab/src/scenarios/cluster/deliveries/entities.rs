//! The workload's entities: senders, receivers and remembered watches.

use duractor::Outcome;

use crate::scenarios::prelude::*;

pub(in crate::scenarios::cluster) fn register(
    builder: NodeBuilder,
    settings: &EntitySettings,
) -> NodeBuilder {
    let settings = settings.clone().dedup_count(0);
    let watch = Watch(settings.clone().remember(true));
    builder.register(Sender(settings.clone())).register(Receiver(settings)).register(watch)
}

pub(super) struct Sender(EntitySettings);

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(super) enum Noted {
    #[event(name = "sent")]
    Sent { op: u64, to: u32, tells: bool },
    #[event(name = "told")]
    Told { op: u64 },
    #[event(name = "set")]
    Set { op: u64, due: Timestamp },
    #[event(name = "rung")]
    Rung { op: u64, at: Timestamp },
}

commands! {
    pub(super) struct Send { pub(super) op: u64, pub(super) to: u32, pub(super) tells: bool } -> ();
    pub(super) struct Told(Outcome<Take>) -> ();
    pub(super) struct Set { pub(super) op: u64, pub(super) after_ms: u64 } -> ();
    pub(super) struct Ring { pub(super) op: u64 } -> ();
    pub(super) struct Take { pub(super) op: u64 } -> u64;
    pub(super) struct Begin -> ();
}

impl From<Outcome<Take>> for Told {
    fn from(outcome: Outcome<Take>) -> Self {
        Self(outcome)
    }
}

impl EventSourced for Sender {
    const KIND: &'static str = "sender";
    type State = u64;
    type Event = Noted;
    type Commands = (Send, Told, Set, Ring);

    fn apply(state: &mut u64, _: &Noted) {
        *state += 1;
    }

    fn settings(&self) -> EntitySettings {
        // The final check reads all of its events.
        self.0.clone().delete_events(false)
    }
}

handler!(Sender, Send, |_, Send { op, to, tells }, _| {
    let effect = Self::persist(Noted::Sent { op, to, tells });
    if tells {
        return effect.deliver_then::<Receiver, Take, Told>(to.to_string(), Take { op }).into();
    }
    effect.deliver::<Receiver, Take>(to.to_string(), Take { op }).into()
});

handler!(Sender, Told, |_, reported, _| {
    match reported.0.reply() {
        Ok(op) => Self::persist(Noted::Told { op }).no_reply(),
        Err(_) => Effect::reply(()),
    }
});

handler!(Sender, Set, |_, Set { op, after_ms }, cx| {
    let due = cx.now().plus(Duration::from_millis(after_ms));
    Self::persist(Noted::Set { op, due }).remind_at(op.to_string(), due, Ring { op }).into()
});

handler!(Sender, Ring, |_, Ring { op }, cx| {
    Self::persist(Noted::Rung { op, at: cx.now() }).no_reply()
});

pub(super) struct Receiver(EntitySettings);

#[derive(Debug, Clone, PartialEq, Eq, Event)]
#[event(name = "took")]
pub(super) struct Took {
    pub(super) op: u64,
}

impl EventSourced for Receiver {
    const KIND: &'static str = "receiver";
    type State = u64;
    type Event = Took;
    type Commands = (Take,);

    fn apply(state: &mut u64, _: &Took) {
        *state += 1;
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone().delete_events(false)
    }
}

handler!(Receiver, Take, |_, Take { op }, _| Self::persist(Took { op }).reply_with(op));

/// A remembered entity, which stays in memory after its first command.
pub(super) struct Watch(EntitySettings);

impl EventSourced for Watch {
    const KIND: &'static str = "watch";
    type State = u64;
    type Event = Took;
    type Commands = (Begin,);

    fn apply(state: &mut u64, _: &Took) {
        *state += 1;
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Watch, Begin, |_, _, _| Effect::reply(()));
