//! A counter entity with default settings, for tests that only need something to write to.

use super::*;

#[derive(Event)]
pub enum Counted {
    Added { by: i64 },
}

#[derive(Default)]
pub struct Counter;

impl EventSourced for Counter {
    const KIND: &'static str = "counter";
    type State = i64;
    type Event = Counted;
    type Commands = (Add, Get);

    fn apply(total: &mut i64, event: &Counted) {
        let Counted::Added { by } = event;
        *total += by;
    }
}

handler!(Counter, Add, |_, add, _| {
    Self::persist(Counted::Added { by: add.by }).reply(|total| *total)
});

handler!(Counter, Get, |total, _, _| Effect::reply(*total));
