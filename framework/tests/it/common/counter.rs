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

impl Handle<Add> for Counter {
    fn handle(&self, _: &i64, add: Add, _: &Context) -> Effect<Self, i64> {
        Self::persist(Counted::Added { by: add.by }).reply(|total| *total)
    }
}

impl Handle<Get> for Counter {
    fn handle(&self, total: &i64, _: Get, _: &Context) -> Effect<Self, i64> {
        Effect::reply(*total)
    }
}
