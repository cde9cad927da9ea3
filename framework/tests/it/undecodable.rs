//! Tests of types that encode but cannot be decoded from a format that is not self-describing.

use serde_json::Value;

use crate::common::*;

#[derive(Event)]
enum Noted {
    Typed { what: i64 },
    Untyped { what: Value },
}

commands! {
    struct Note { what: i64, typed: bool } -> ();
    struct Read {} -> String;
    /// Sets a reminder whose command can be decoded only from JSON, or not at all.
    struct Plan { readable: bool } -> ();
}

#[derive(Command)]
#[command(reply = ())]
struct Planned {
    what: Value,
    /// JSON cannot hold NaN.
    weight: f64,
}

struct Book;

impl EventSourced for Book {
    const KIND: &'static str = "book";
    type State = Value;
    type Event = Noted;
    type Commands = (Note, Read, Plan, Planned);

    fn apply(state: &mut Value, event: &Noted) {
        *state = match event {
            Noted::Typed { what } => (*what).into(),
            Noted::Untyped { what } => what.clone(),
        };
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(1).delete_events(true)
    }
}

handler!(Book, Note, |_, Note { what, typed }, _| {
    let event = if typed { Noted::Typed { what } } else { Noted::Untyped { what: what.into() } };
    Self::persist(event).no_reply()
});

handler!(Book, Read, |state, _, _| Effect::reply(state.to_string()));

handler!(Book, Plan, |_, plan, _| {
    let planned = Planned { what: 4.into(), weight: if plan.readable { 1.0 } else { f64::NAN } };
    Effect::nothing().remind_after("plan", Duration::ZERO, planned).no_reply()
});

handler!(Book, Planned, |_, Planned { what, .. }, _| {
    Self::persist(Noted::Typed { what: what.as_i64().unwrap() }).no_reply()
});

/// Starts a node that has accepted the types that it would refuse.
async fn start(world: &World) -> Node {
    let mut accepted = Vec::new();
    let builder = |world: &World, accepted: &[u64]| {
        accepted.iter().copied().fold(world.builder().register(Book), NodeBuilder::accept_shape)
    };
    while let Err(duractor::NodeError::Unstorable(error)) =
        builder(&World::new(), &accepted).start().await
    {
        accepted.push(error.fingerprint());
    }
    builder(world, &accepted).start().await.unwrap()
}

/// An event that cannot be decoded again is rejected, and such a snapshot is not taken.
#[tokio::test(start_paused = true)]
async fn undecodable_values_are_not_stored() {
    let world = World::new();
    let node = start(&world).await;
    let book = node.entity::<Book>("one").unwrap();
    let rejected = book.ask(Note { what: 1, typed: false }).await.unwrap_err();
    assert!(matches!(rejected, AskError::Codec(CodecError::Encode { .. })), "{rejected}");
    for what in 1..=3 {
        book.ask(Note { what, typed: true }).await.unwrap();
    }
    // A reminder or a delivery would wait forever for a release that can decode it.
    let rejected = book.ask(Plan { readable: false }).await.unwrap_err();
    assert!(matches!(rejected, AskError::Codec(CodecError::Encode { .. })), "{rejected}");
    book.ask(Plan { readable: true }).await.unwrap();
    sleep(secs(2)).await;
    assert_eq!(book.pending_work().await.unwrap().reminders.len(), 0);
    node.kill().await;

    let node = start(&world).await;
    assert_eq!(node.entity::<Book>("one").unwrap().ask(Read {}).await.unwrap(), "4");
    finish(node).await;
}
