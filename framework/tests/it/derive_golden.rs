//! Tests of the messages that `golden` and related checks produce when stored data no longer
//! matches the code.

use std::panic::{AssertUnwindSafe, catch_unwind};

use duractor::{
    Command, Context, Effect, EntitySettings, Event, EventSourced, Handle, Payload, Upcast, golden,
    schema::{golden_command, golden_state},
};
use serde::{Deserialize, Serialize};

#[derive(Event)]
enum Changed {
    #[event(version = 2, upcast(1 = AddedV1))]
    Added {
        by: i64,
    },
    Reset,
}

#[derive(Payload)]
struct AddedV1(u8);

impl Upcast for AddedV1 {
    type Next = Changed;
    fn upcast(self) -> impl IntoIterator<Item = Changed> {
        [Changed::Added { by: self.0.into() }]
    }
}

type Row<'a> = (&'a [Changed], &'a str, u16, &'a str);

const ADDED: Row<'_> = (&[Changed::Added { by: 2 }], "Added", 2, "04");
const ADDED_V1: Row<'_> = (&[Changed::Added { by: 2 }], "Added", 1, "02");
const RESET: Row<'_> = (&[Changed::Reset], "Reset", 1, "");

/// Returns the panic message, or an empty string if the check passes.
fn failure_of(check: impl FnOnce()) -> String {
    match catch_unwind(AssertUnwindSafe(check)) {
        Ok(()) => String::new(),
        Err(panic) => *panic.downcast::<String>().expect("the panic payload should be a string"),
    }
}

fn failure(rows: &[Row<'_>]) -> String {
    failure_of(|| golden(rows))
}

#[test]
fn matching_rows_pass() {
    assert_eq!(failure(&[ADDED, ADDED_V1, RESET]), "");
}

#[test]
fn changed_bytes_suggest_a_new_version() {
    let text = failure(&[(ADDED.0, "Added", 2, "06"), ADDED_V1, RESET]);
    assert!(text.contains("\"Added\" version 2: it is now stored as \"04\", but was \"06\""));
    assert!(text.contains("set `version = 3`, write `since = 3` on the new fields"), "{text}");
    assert!(text.contains("name it in `upcast(2 = ...)`"), "{text}");
}

#[test]
fn new_row_reports_its_bytes() {
    let text = failure(&[(ADDED.0, "Added", 2, ""), ADDED_V1, RESET]);
    assert!(text.contains("its bytes are \"04\""), "{text}");
}

#[test]
fn each_version_must_have_a_row() {
    let text = failure(&[ADDED]);
    assert!(text.contains("\"Added\" version 1: has no row"), "{text}");
    assert!(text.contains("\"Reset\" version 1: has no row"), "{text}");
    assert!(!text.contains("\"Added\" version 2"), "{text}");
}

#[test]
fn mismatching_upcast_is_detected() {
    let text = failure(&[ADDED, (&[Changed::Added { by: 3 }], "Added", 1, "02"), RESET]);
    assert!(text.contains("decode to [\"Added\" version 2: \"04\"]"), "{text}");
    assert!(text.contains("expects [\"Added\" version 2: \"06\"]"), "{text}");
}

#[test]
fn undecodable_events_are_detected() {
    let text = failure(&[ADDED, ADDED_V1, RESET, (&[], "Removed", 1, "")]);
    assert!(text.contains("a removed one needs `retired(...)`"), "{text}");
    let text = failure(&[ADDED, ADDED_V1, RESET, (ADDED.0, "Added", 3, "04")]);
    assert!(text.contains("the newest version is 2. Was it lowered?"), "{text}");
    let text = failure(&[ADDED, (ADDED.0, "Added", 1, "0202"), RESET]);
    assert!(text.contains("it must have exactly the stored fields"), "{text}");
    let text = failure(&[ADDED, (ADDED.0, "Added", 1, "0x"), RESET]);
    assert!(text.contains("\"0x\" is not valid hexadecimal"), "{text}");
}

#[derive(Command)]
#[command(reply = (), version = 3, oldest = 2, upcast(2 = AddV2))]
struct Add {
    by: i64,
}

#[derive(Payload)]
struct AddV2(u8);

impl From<AddV2> for Add {
    fn from(old: AddV2) -> Self {
        Add { by: old.0.into() }
    }
}

#[test]
fn commands_are_checked_like_events() {
    let failure = |rows: &[(&Add, u16, &str)]| failure_of(|| golden_command(rows));
    let two = &Add { by: 2 };
    assert_eq!(failure(&[(two, 3, "04"), (two, 2, "02")]), "");
    let text = failure(&[(two, 3, "04")]);
    assert!(text.contains("\"Add\" version 2: has no row"), "{text}");
    assert!(!text.contains("version 1"), "{text}");
    let text = failure(&[(two, 3, "06"), (two, 2, "03")]);
    assert!(text.contains("is now stored as \"04\", but was \"06\""), "{text}");
    assert!(text.contains("the bytes decode to 06, but the row expects 04"), "{text}");
}

struct Account;

/// Version 1 contained only the total.
#[derive(Default, Serialize, Deserialize)]
struct Balance {
    total: i64,
    count: u32,
}

impl EventSourced for Account {
    const KIND: &'static str = "account";
    type State = Balance;
    type Event = Changed;
    type Commands = (Add,);

    fn apply(balance: &mut Balance, _: &Changed) {
        balance.count += 1;
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().state_version(2)
    }

    fn upgrade_state(&self, _: u16, bytes: &[u8]) -> Option<Balance> {
        Some(Balance { total: postcard::from_bytes(bytes).ok()?, count: 0 })
    }
}

impl Handle<Add> for Account {
    fn handle(&self, _: &Balance, _: Add, _: &Context) -> Effect<Self, ()> {
        Effect::reply(())
    }
}

#[test]
fn states_are_checked_like_events() {
    let failure = |rows: &[(&Balance, u16, &str)]| failure_of(|| golden_state(&Account, rows));
    let (old, new) = (&Balance { total: 2, count: 0 }, &Balance { total: 2, count: 1 });
    assert_eq!(failure(&[(new, 2, "0401"), (old, 1, "04")]), "");
    assert!(failure(&[(old, 1, "04")]).contains("version 2: has no row"));
    // Simulates reordered fields.
    let text = failure(&[(new, 2, "0104")]);
    assert!(text.contains("is now stored as \"0401\", but was \"0104\""), "{text}");
    assert!(text.contains("set `state_version(3)`"), "{text}");
    let text = failure(&[(new, 2, ""), (new, 1, "04")]);
    assert!(text.contains("its bytes are \"0401\""), "{text}");
    assert!(text.contains("read as \"0400\", but the row expects \"0401\""), "{text}");
    let text = failure(&[(new, 2, "0401"), (old, 1, ""), (new, 3, "")]);
    assert!(text.contains("version 1: `upgrade_state` returned `None`"), "{text}");
    assert!(text.contains("version 3: the newest version is 2"), "{text}");
}
