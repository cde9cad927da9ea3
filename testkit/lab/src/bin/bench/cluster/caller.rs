//! An entity that calls an activity for each command.

use duractor::{
    Context, Effect, Handle, Persist,
    activity::{ActivitySettings, Finished},
    monitoring::Value,
};

use crate::{
    entity::{Count, Note, Noted},
    prelude::*,
};

#[derive(Default)]
pub(crate) struct Caller(pub(crate) EntitySettings);

impl EventSourced for Caller {
    const KIND: &'static str = "caller";
    type State = u64;
    type Event = Noted;
    type Commands = (Note, Finished<Count>);

    fn apply(count: &mut u64, _: &Noted) {
        *count += 1;
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

impl Handle<Note> for Caller {
    fn handle(&self, _: &u64, Note { data, .. }: Note, _: &Context) -> Effect<Self, u64> {
        Self::persist(Noted { data }).call(Count).reply(|count| *count)
    }
}

impl Handle<Finished<Count>> for Caller {
    fn handle(&self, _: &u64, _: Finished<Count>, _: &Context) -> Effect<Self, ()> {
        Self::persist(Noted { data: Bytes::new() }).no_reply()
    }
}

/// Registers the entity, and an activity that returns at once.
pub(super) fn register(builder: NodeBuilder) -> NodeBuilder {
    builder
        .register(Caller::default())
        .activity(ActivitySettings::default(), |_: Count, _| async { Ok(0) })
}

/// Waits until no call waits for its turn.
pub(super) async fn catch_up(node: &Node) {
    let waits = |name, value| name == "duractor_activity_waiting" && value != Value::Gauge(0.0);
    while node.metrics().into_iter().any(|series| waits(series.name, series.value)) {
        sleep(Duration::from_millis(10)).await;
    }
}
