//! Entities with one deliberate bug each, which the entity test kit must detect and describe.

use std::{cell::Cell, collections::HashSet};

use bytes::Bytes;
use duractor::{Schema, codec::CodecError};
use duractor_testkit::entity::Check;
use serde::{Deserializer, Serializer};

use crate::common::*;

commands! {
    struct Add { by: u64 } -> ();
}

/// Defines an entity that handles only `Add` and persists one event for it.
macro_rules! entity {
    ($name:ident, $state:ty, $event:ty, $apply:expr, |$add:ident| $persist:expr) => {
        #[derive(Default)]
        struct $name {
            settings: EntitySettings,
        }

        impl EventSourced for $name {
            const KIND: &'static str = "faulty";
            type State = $state;
            type Event = $event;
            type Commands = (Add,);

            fn apply(state: &mut $state, event: &$event) {
                let apply: fn(&mut $state, &$event) = $apply;
                apply(state, event);
            }

            fn settings(&self) -> EntitySettings {
                self.settings.clone()
            }
        }

        impl Handle<Add> for $name {
            fn handle(&self, _: &$state, $add: Add, _: &Context) -> Effect<Self, ()> {
                Self::persist($persist).no_reply()
            }
        }
    };
}

#[derive(Event)]
struct Added {
    by: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Total {
    total: u64,
}

thread_local! {
    static HANDED_OVER: Cell<u64> = const { Cell::new(0) };
    static APPLIED: Cell<u64> = const { Cell::new(0) };
}

entity!(
    Speculative,
    Total,
    Added,
    // Reads a value left by the handler, which is only there the first time.
    |state, event| state.total += event.by + HANDED_OVER.take(),
    |add| {
        HANDED_OVER.set(1);
        Added { by: add.by }
    }
);

#[test]
fn apply_must_not_read_handler_side_channel() {
    let message = failure_message(|| EntityTestKit::new(Speculative::default()).run(Add { by: 2 }));
    let parts =
        ["does not reproduce the in-memory state", "`.total`: in memory 3, replayed 2", "`apply`"];
    assert_mentions(&message, &parts);
    let mut kit = EntityTestKit::builder(Speculative::default()).without(Check::Replay).start();
    assert_eq!(kit.run(Add { by: 2 }).state().total, 3);
}

entity!(
    Unsteady,
    Total,
    Added,
    |state, _| state.total += APPLIED.replace(APPLIED.get() + 1),
    |add| Added { by: add.by }
);

#[test]
fn apply_must_be_deterministic() {
    let message = failure_message(|| EntityTestKit::new(Unsteady::default()).run(Add { by: 2 }));
    assert_mentions(&message, &["`.total`: in memory 0, replayed 1", "statics"]);
}

/// An amount whose encoding drops the cents.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Amount {
    euros: u64,
    cents: u64,
}

impl Serialize for Amount {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.euros.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Amount {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Amount { euros: u64::deserialize(deserializer)?, cents: 0 })
    }
}

#[derive(Event)]
struct Priced {
    amount: Amount,
}

entity!(
    Lossy,
    Total,
    Priced,
    |state, event| state.total += event.amount.euros * 100 + event.amount.cents,
    |add| Priced { amount: Amount { euros: 1, cents: add.by } }
);

#[test]
fn lossy_event_is_applied_as_it_is_stored() {
    let mut kit = EntityTestKit::new(Lossy::default());
    kit.run(Add { by: 2 });
    assert_eq!(kit.state().total, 100);
}

/// A hand-written event whose decoder ignores the encoded value.
struct Forgetful {
    by: u64,
}

impl Event for Forgetful {
    fn schemas() -> &'static [Schema] {
        &[Schema { name: "Forgetful", version: 1 }]
    }

    fn schema(&self) -> Schema {
        Self::schemas()[0]
    }

    fn encode(&self) -> Result<Bytes, CodecError> {
        Ok(vec![self.by as u8].into())
    }

    fn decode(name: &str, _: u16, payload: &[u8]) -> Result<Vec<Self>, CodecError> {
        match payload {
            [9] => Ok(Vec::new()),
            [8] => {
                let reason = "eight".to_owned();
                Err(CodecError::Malformed { name: name.to_owned(), version: 1, reason })
            }
            _ => Ok(vec![Forgetful { by: 1 }]),
        }
    }
}

entity!(HandMade, Total, Forgetful, |_, _| {}, |add| Forgetful { by: add.by });

#[test]
fn event_must_decode_to_itself() {
    let mut kit = EntityTestKit::new(HandMade::default());
    kit.run(Add { by: 1 });
    let message = failure_message(|| kit.run(Add { by: 2 }));
    let parts = ["event 2 (\"Forgetful\" version 1) does not decode to itself", "\"02\"", "\"01\""];
    assert_mentions(&message, &parts);
    // An event that decodes to other events, or not at all, is not written.
    let mut kit = EntityTestKit::new(HandMade::default());
    let rejected = kit.run(Add { by: 9 }).error().to_string();
    assert!(rejected.contains("read back as other events"), "{rejected}");
    let rejected = kit.run(Add { by: 8 }).error().to_string();
    assert!(rejected.contains("cannot be decoded"), "{rejected}");
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Skipping {
    total: u64,
    #[serde(skip)]
    highest: u64,
}

entity!(
    Skips,
    Skipping,
    Added,
    |state, event| {
        state.total += event.by;
        state.highest = state.highest.max(event.by);
    },
    |add| Added { by: add.by }
);

#[test]
fn state_must_not_lose_a_field() {
    let mut kit = EntityTestKit::builder(Skips::default()).compare_states().start();
    let message = failure_message(|| kit.run(Add { by: 2 }));
    let parts = ["the state at revision 1 does not survive", "`==`", "serde(skip)"];
    assert_mentions(&message, &parts);
}

#[derive(Default, Serialize, Deserialize)]
struct Untagged {
    number: Number,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Number {
    Whole(u64),
    Text(String),
}

impl Default for Number {
    fn default() -> Self {
        Number::Whole(0)
    }
}

entity!(
    Unreadable,
    Untagged,
    Added,
    |state, event| state.number = Number::Text(event.by.to_string()),
    |add| Added { by: add.by }
);

#[test]
fn state_must_decode() {
    let message = failure_message(|| EntityTestKit::new(Unreadable::default()));
    assert_mentions(&message, &["cannot be stored", "field `number`", "`untagged`"]);
}

/// A state whose encoded total is one too high.
#[derive(Default, Serialize, Deserialize)]
struct Shifting {
    #[serde(serialize_with = "one_more")]
    total: u64,
}

fn one_more<S: Serializer>(total: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    (total + 1).serialize(serializer)
}

entity!(Shifts, Shifting, Added, |state, event| state.total += event.by, |add| Added {
    by: add.by
});

#[test]
fn state_must_decode_to_itself() {
    let message = failure_message(|| EntityTestKit::new(Shifts::default()));
    assert_mentions(&message, &["`.total`: before 1, after 2"]);
}

#[test]
fn snapshot_must_agree_with_events() {
    let settings = EntitySettings::default().snapshot_every(2);
    let builder =
        || EntityTestKit::builder(Shifts { settings: settings.clone() }).without(Check::Snapshot);
    let mut kit = builder().start();
    kit.run(Add { by: 1 });
    let message = failure_message(|| kit.run(Add { by: 1 }));
    let parts = ["the newest snapshot", "`.total`: from all events 3, from the snapshot 4"];
    assert_mentions(&message, &parts);
}

/// Version 1 stored euros, but the upcast does not convert them.
#[derive(Event)]
#[event(version = 2, upcast(1 = ChargedV1))]
struct Charged {
    cents: u64,
}

#[derive(Payload)]
struct ChargedV1 {
    euros: u64,
}

impl Upcast for ChargedV1 {
    type Next = Charged;
    fn upcast(self) -> impl IntoIterator<Item = Charged> {
        [Charged { cents: self.euros }]
    }
}

entity!(Misread, Total, Charged, |state, event| state.total += event.cents, |add| Charged {
    cents: add.by
});

#[test]
fn upcast_must_preserve_meaning() {
    // Detected by the older version's golden bytes.
    let message = failure_message(|| {
        golden(&[
            (&[Charged { cents: 300 }], "Charged", 2, "ac02"),
            (&[Charged { cents: 300 }], "Charged", 1, "03"),
        ]);
    });
    assert_mentions(&message, &["Correct the upcast"]);
    // Detected by a snapshot from the older release.
    let builder = EntityTestKit::builder(Misread::default());
    let given =
        builder.given_stored("Charged", 1, vec![3]).given_snapshot(1, &Total { total: 300 });
    let message = failure_message(|| given.start());
    let parts = ["`.total`: from all events 3, from the snapshot 300", "`Upcast`"];
    assert_mentions(&message, &parts);
    // Visible to a test's own assertion.
    let builder = EntityTestKit::builder(Misread::default());
    let mut kit = builder.given_stored("Charged", 1, vec![3]).start();
    assert_eq!(kit.state().total, 3);
}

commands! {
    struct Price { amount: Amount } -> Amount;
    struct Ask { by: Half } -> HashMap<u64, Half>;
}

/// A value that is doubled when encoded, but not halved when decoded.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
struct Half(u64);

impl Serialize for Half {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.0 * 2).serialize(serializer)
    }
}

struct Wire;

impl EventSourced for Wire {
    const KIND: &'static str = "wire";
    type State = BTreeMap<String, u64>;
    type Event = Added;
    type Commands = (Price, Ask);

    fn apply(_: &mut Self::State, _: &Added) {}
}

handler!(Wire, Price, |_, price, _| {
    let Amount { euros, cents } = price.amount;
    assert_eq!(cents, 0, "the command was decoded as if from another node");
    Effect::reply(Amount { euros, cents: 7 })
});

handler!(Wire, Ask, |_, ask, _| Effect::reply(HashMap::from([(1, ask.by)])));

#[test]
fn commands_and_replies_are_round_tripped() {
    let ran = EntityTestKit::new(Wire).run(Price { amount: Amount { euros: 3, cents: 5 } });
    assert_eq!(ran.reply(), &Amount { euros: 3, cents: 0 });
}

#[test]
fn command_must_survive_encoding() {
    let message = failure_message(|| EntityTestKit::new(Wire).run(Ask { by: Half(1) }));
    let parts = ["the command \"Ask\" version 1 does not survive", "\"02\"", "\"04\""];
    assert_mentions(&message, &parts);
}

#[test]
fn reply_must_survive_encoding() {
    let mut kit = EntityTestKit::builder(Wire).without(Check::Commands).start();
    let message = failure_message(|| kit.run(Ask { by: Half(1) }));
    let parts = ["the reply to \"Ask\" version 1 does not survive", "replied 4, decoded 8"];
    assert_mentions(&message, &parts);
    let mut kit = EntityTestKit::builder(Wire).without_checks().start();
    assert_eq!(kit.run(Ask { by: Half(1) }).reply()[&1], Half(2));
}

entity!(
    Mapped,
    HashMap<u64, u64>,
    Added,
    |state, event| state.extend([(event.by, event.by)]),
    |add| Added { by: add.by }
);

entity!(Sets, HashSet<u64>, Added, |state, event| state.extend(0..event.by), |add| Added {
    by: add.by
});

#[test]
fn map_order_is_ignored_and_set_order_is_reported() {
    let mut kit = EntityTestKit::new(Mapped::default());
    for by in 0..10 {
        kit.run(Add { by });
    }
    let message = failure_message(|| EntityTestKit::new(Sets::default()).run(Add { by: 50 }));
    assert_mentions(&message, &["in a different order", "`BTreeSet`"]);
}

#[test]
fn misuse_is_reported() {
    let mut kit = EntityTestKit::new(Wire);
    let ran = kit.run(Price { amount: Amount::default() });
    let message = failure_message(|| ran.error().clone());
    assert_mentions(&message, &["returned a reply, not an error"]);
    let message = failure_message(|| kit.run_on::<Lossy, _>("x", Add { by: 1 }));
    assert_mentions(&message, &["\"faulty\" is not registered"]);
    let builder = EntityTestKit::builder(Lossy::default())
        .given_events([Priced { amount: Amount::default() }])
        .given_snapshot(3, &Total::default());
    let message = failure_message(|| builder.start());
    assert_mentions(&message, &["Give either all events up to the snapshot"]);
    let message = failure_message(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async { drop(EntityTestKit::new(Wire)) });
    });
    assert_mentions(&message, &["use it in a plain `#[test] fn`"]);
}
