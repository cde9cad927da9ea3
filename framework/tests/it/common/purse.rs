//! A purse entity that cannot be overdrawn.

use super::*;

/// An amount whose event the journal rejects.
pub const UNWRITABLE_AMOUNT: i64 = 999;

#[derive(Event)]
pub enum Changed {
    Moved { by: i64 },
}

commands! {
    /// Deposits or withdraws. If the funds are insufficient, vetoes with the current balance.
    pub struct Move { pub by: i64 } -> Result<i64, i64>;
    pub struct Look {} -> i64;
    /// A read-only check that vetoes if the balance is below `at_least`.
    pub struct Need { pub at_least: i64 } -> bool;
    /// Sets a timer, which is not allowed in a transaction.
    pub struct MoveLater { pub by: i64 } -> ();
    /// Moves money and sets a reminder. The batch is written only once the purse is in its shard's
    /// wakeup index.
    pub struct MoveAndRemind { pub by: i64 } -> ();
}

#[derive(Default)]
pub struct Purse {
    pub settings: EntitySettings,
}

impl EventSourced for Purse {
    const KIND: &'static str = "purse";
    type State = i64;
    type Event = Changed;
    type Commands = (Move, Look, Need, MoveLater, MoveAndRemind, Panic);

    fn apply(state: &mut i64, event: &Changed) {
        let Changed::Moved { by } = event;
        *state += by;
    }

    fn settings(&self) -> EntitySettings {
        self.settings.clone()
    }

    /// Returns a tag that is too long for the journal if the amount is `UNWRITABLE_AMOUNT`.
    fn tags(&self, event: &Changed) -> Vec<String> {
        let Changed::Moved { by } = event;
        if by.abs() == UNWRITABLE_AMOUNT { vec!["x".repeat(300)] } else { Vec::new() }
    }
}

handler!(Purse, Move, |state, command, _| {
    if state + command.by < 0 {
        return Effect::veto(Err(*state));
    }
    Self::persist(Changed::Moved { by: command.by }).reply(|state| Ok(*state))
});

handler!(Purse, Look, |state, _, _| Effect::reply(*state));

handler!(Purse, Need, |state, Need { at_least }, _| {
    if *state < at_least { Effect::veto(false) } else { Effect::reply(true) }
});

handler!(Purse, MoveLater, |_, later, _| {
    let after = secs(1);
    Effect::nothing().timer("later", after, Move { by: later.by }).no_reply()
});

handler!(Purse, MoveAndRemind, |_, command, _| {
    let hour = secs(3600);
    let moved = Self::persist(Changed::Moved { by: command.by });
    moved.remind_after("look", hour, Look {}).no_reply()
});

handler!(Purse, Panic, |_, _, _| panic!("injected panic"));
