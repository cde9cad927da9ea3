//! Bursts of tells to a relay, which passes each on with `send`. Both may be lost, but neither is
//! executed twice, and no tell or transaction overtakes an earlier tell of its burst.

use super::super::{entities::ASK_TIMEOUT, prelude::*};

const RELAYS: u64 = 2;
const BURST: u64 = 4;

/// The number of a burst, and a place in it.
type Note = (u64, u64);

#[derive(Event)]
#[event(name = "noted")]
struct Noted(Note);

commands! {
    struct Tell { note: Note, pass_on: bool } -> ();
    struct Notes -> Vec<Note>;
}

struct Relay;

impl EventSourced for Relay {
    const KIND: &'static str = "relay";
    type State = Vec<Note>;
    type Event = Noted;
    type Commands = (Tell, Notes);

    fn apply(notes: &mut Vec<Note>, Noted(note): &Noted) {
        notes.push(*note);
    }
}

handler!(Relay, Tell, |_, Tell { note, pass_on }, _| {
    let effect = Self::persist(Noted(note)).no_reply();
    if pass_on { effect.send::<Self, _>("end", Tell { note, pass_on: false }) } else { effect }
});

handler!(Relay, Notes, |notes, _, _| Effect::reply(notes.clone()));

pub(super) fn register(builder: NodeBuilder) -> NodeBuilder {
    builder.register(Relay)
}

pub(super) async fn send_bursts(swarm: &Swarm, rng: Rng) -> Checked {
    let mut client = Client::new(swarm, rng);
    while client.pause(8).await {
        let (world, burst) = (swarm.primary(), client.number());
        let send = async |node: &Node| -> Result<(), BoxError> {
            let relay = node.entity::<Relay>(&(burst % RELAYS).to_string())?;
            for place in 0..BURST {
                relay.tell(Tell { note: (burst, place), pass_on: true })?;
            }
            let mut transaction = node.transaction().timeout(ASK_TIMEOUT);
            transaction.ask(&relay, Tell { note: (burst, BURST), pass_on: false });
            transaction.run().await.map(drop).map_err(|error| error.to_string().into())
        };
        let outcome = world.ask_on(world.any_node(&mut client.rng), send).await;
        world.log_step(u64::from(outcome.is_ok()), || format!("burst {burst}: {outcome:?}"));
    }
    Ok(())
}

pub(super) async fn check(swarm: &Swarm) -> Checked {
    for key in (0..RELAYS).map(|key| key.to_string()).chain(["end".to_owned()]) {
        let read = async |node: &Node| node.entity::<Relay>(&key)?.ask(Notes).await;
        let mut seen = BTreeSet::new();
        for note @ (burst, _) in swarm.primary().retry("read a relay", read).await? {
            // What an entity sends before and after it moves has no order.
            let last = if key == "end" { note } else { (burst, BURST) };
            if let Some(later) = seen.range(note..=last).next() {
                return violated(format!("L: relay {key} has {note:?} after {later:?}"));
            }
            seen.insert(note);
        }
    }
    Ok(())
}
