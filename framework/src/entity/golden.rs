//! Golden-byte tests, which check that stored data can still be decoded and is still encoded the
//! same way.

use std::{collections::BTreeSet, fmt::Write as _};

use data_encoding::HEXLOWER_PERMISSIVE;
use serde::Serialize;

use crate::{
    codec::{
        CodecError,
        command::{Command, decode_reply},
        event::Event,
    },
    entity::event_sourced::EventSourced,
};

/// Asserts that events match their stored bytes. Intended for your tests.
///
/// Each row holds the events that the bytes decode to, the name, the version, and the payload in
/// hexadecimal. Every decodable version of every name needs a row, including retired names. A row
/// for a current version is checked by encoding and decoding; a row for an old version only by
/// decoding. Never change a row after it is released; only add rows.
///
/// To add a row, leave the bytes empty. The failure message shows the correct bytes.
///
/// # Examples
///
/// ```
/// use duractor::{Event, Payload, Upcast, golden};
///
/// #[derive(Event)]
/// enum Changed {
///     #[event(version = 2, upcast(1 = AddedV1))]
///     Added { by: i64, note: String },
/// }
/// # #[derive(Payload)] struct AddedV1 { by: i64 }
/// # impl Upcast for AddedV1 {
/// #     type Next = Changed;
/// #     fn upcast(self) -> impl IntoIterator<Item = Changed> {
/// #         [Changed::Added { by: self.by, note: String::new() }]
/// #     }
/// # }
///
/// golden(&[
///     (&[Changed::Added { by: 2, note: "ok".into() }], "Added", 2, "04026f6b"),
///     (&[Changed::Added { by: 2, note: "".into() }], "Added", 1, "04"),
/// ]);
/// ```
///
/// # Panics
///
/// Panics if a row does not match or is missing. The message lists every failure and how to fix it.
#[track_caller]
pub fn golden<E: Event>(rows: &[(&[E], &str, u16, &str)]) {
    let mut failures = String::new();
    for &(events, name, version, hex) in rows {
        if let Err(failure) = check_row(events, name, version, hex) {
            let _ = write!(failures, "\n{name:?} version {version}: {failure}");
        }
    }
    let covered: BTreeSet<_> = rows.iter().map(|&(_, name, version, _)| (name, version)).collect();
    for schema in E::schemas() {
        for version in 1..=schema.version {
            let known = || is_known(E::decode(schema.name, version, &[]));
            if !covered.contains(&(schema.name, version)) && known() {
                let _ = write!(failures, "\n{:?} version {version}: {NO_ROW}", schema.name);
            }
        }
    }
    assert!(failures.is_empty(), "golden bytes of events:{failures}");
}

/// Asserts that a command matches its bytes on the wire. Intended for your tests.
///
/// Every decodable version needs a row, which holds the command that the bytes decode to, the
/// version, and the payload in hexadecimal.
///
/// # Examples
///
/// ```
/// # use duractor::{Command, schema::golden_command};
/// # #[derive(Command)] #[command(reply = ())] struct Add { by: i64 }
/// golden_command(&[(&Add { by: 2 }, 1, "04")]);
/// ```
///
/// # Checking the name
///
/// Prefix the bytes with the command's name and a colon to check the name too. Without
/// `#[command(name = "...")]`, the name is the struct's identifier, so renaming the struct breaks
/// pending deliveries, reminders and calls from older nodes. A row without a name does not detect
/// this.
///
/// ```
/// # use duractor::{Command, schema::golden_command};
/// # #[derive(Command)] #[command(reply = ())] struct Add { by: i64 }
/// golden_command(&[(&Add { by: 2 }, 1, "Add:04")]);
/// ```
///
/// # Panics
///
/// Panics like [`golden()`].
#[track_caller]
pub fn golden_command<C: Command>(rows: &[(&C, u16, &str)]) {
    let mut failures = String::new();
    for &(command, version, hex) in rows {
        if let Err(failure) = check_command(command, version, hex) {
            let _ = write!(failures, "\n{:?} version {version}: {failure}", C::NAME);
        }
    }
    for version in 1..=C::VERSION {
        let covered = rows.iter().any(|&(_, covered, _)| covered == version);
        if !covered && is_known(C::decode(version, &[])) {
            let _ = write!(failures, "\n{:?} version {version}: {NO_ROW}", C::NAME);
        }
    }
    assert!(failures.is_empty(), "golden bytes of a command:{failures}");
}

/// Asserts that the replies to a command match their bytes. Intended for your tests.
///
/// Replies are stored, and decoded by callers of other releases, by the order of their fields and
/// variants. This test catches changes that would silently decode as a different reply.
///
/// Each row holds the reply, the command's [`REPLY_VERSION`](Command::REPLY_VERSION), and the bytes
/// in hexadecimal. A row of an earlier version holds the reply that its bytes are upcast to.
///
/// # Examples
///
/// ```
/// # use duractor::{Command, schema::golden_reply};
/// # #[derive(Command)] #[command(reply = Result<u32, String>)] struct Sell { pieces: u32 }
/// golden_reply::<Sell>(&[(&Ok(2), 1, "0002"), (&Err("no".into()), 1, "01026e6f")]);
/// ```
///
/// # Panics
///
/// Panics like [`golden()`].
#[track_caller]
pub fn golden_reply<C: Command>(rows: &[(&C::Reply, u16, &str)]) {
    let mut failures = String::new();
    for &(reply, version, hex) in rows {
        if let Err(failure) = check_reply::<C>(reply, version, hex) {
            let _ = write!(failures, "\nversion {version}: {failure}");
        }
    }
    assert!(failures.is_empty(), "golden bytes of replies to {:?}:{failures}", C::NAME);
}

/// Asserts that an entity's states match their bytes in snapshots. Intended for your tests.
///
/// Snapshots are decoded by the order of the state's fields. This test catches changes that would
/// silently decode as a different state.
///
/// Each row holds the state, its [`state_version`](crate::EntitySettings::state_version), and the
/// bytes in hexadecimal. The current version needs a row, which is checked by encoding and
/// decoding. A row for an older version is decoded with
/// [`upgrade_state`](EventSourced::upgrade_state); no row is needed if that returns `None`.
///
/// # Examples
///
/// ```
/// # use duractor::{schema::golden_state, prelude::*};
/// # #[derive(Event)] enum Changed { Added { by: i64 } }
/// # #[derive(Command)] #[command(reply = i64)] struct Get;
/// # struct Counter;
/// # impl EventSourced for Counter {
/// #     const KIND: &'static str = "counter";
/// #     type State = (i64, u32);
/// #     type Event = Changed;
/// #     type Commands = (Get,);
/// #     fn apply(_: &mut (i64, u32), _: &Changed) {}
/// # }
/// # impl Handle<Get> for Counter {
/// #     fn handle(&self, state: &(i64, u32), _: Get, _: &Context) -> Effect<Self, i64> {
/// #         Effect::reply(state.0)
/// #     }
/// # }
/// golden_state(&Counter, &[(&(2, 7), 1, "0407")]);
/// ```
///
/// # Panics
///
/// Panics like [`golden()`].
#[track_caller]
pub fn golden_state<E: EventSourced>(entity: &E, rows: &[(&E::State, u16, &str)]) {
    let newest = entity.settings().state_version;
    let mut failures = String::new();
    for &(state, version, hex) in rows {
        if let Err(failure) = check_state(entity, newest, (state, version, hex)) {
            let _ = write!(failures, "\nversion {version}: {failure}");
        }
    }
    if !rows.iter().any(|&(_, covered, _)| covered == newest) {
        let _ = write!(failures, "\nversion {newest}: {NO_ROW}");
    }
    assert!(failures.is_empty(), "golden bytes of the state of {:?}:{failures}", E::KIND);
}

const NO_ROW: &str = "has no row. Add one, with \"\" as the bytes of a current version; this \
                      test then prints the correct bytes.";
const NOT_YET_RELEASED: &str = "If this was never released, put the new bytes into the row.";

fn check_row<E: Event>(events: &[E], name: &str, version: u16, hex: &str) -> Result<(), String> {
    if let [event] = events
        && (event.schema().name, event.schema().version) == (name, version)
    {
        check_bytes(&event.encode().map_err(|error| error.to_string())?, version, hex)?;
    } else if let Some(current) =
        E::schemas().iter().find(|current| current.name == name && current.version < version)
    {
        return Err(format!("the newest version is {}. Was it lowered?", current.version));
    }
    let decoded = E::decode(name, version, &from_hex(hex)?).map_err(cannot_read)?;
    let found = encodings(&decoded)?;
    let expected = encodings(events)?;
    if found == expected {
        return Ok(());
    }
    Err(format!(
        "the bytes decode to {found}, but the row expects {expected}. Correct the upcast, or the \
         row if it is new."
    ))
}

/// Checks the optional `name:` prefix of a command's row, and returns the bytes that follow it.
fn check_command_name<'a>(name: &str, row: &'a str) -> Result<&'a str, String> {
    // A name can contain colons, but hexadecimal digits cannot.
    match row.rsplit_once(':') {
        None => Ok(row),
        Some((expected, hex)) if expected == name => Ok(hex),
        Some((expected, _)) => Err(format!(
            "the command's name changed from {expected:?} to {name:?}. Keep the old name with \
             `#[command(name = {expected:?})]`, or update the row if that name was never released."
        )),
    }
}

fn check_command<C: Command>(command: &C, version: u16, row: &str) -> Result<(), String> {
    let hex = check_command_name(C::NAME, row)?;
    let bytes = command.encode().map_err(|error| error.to_string())?;
    if version == C::VERSION {
        check_bytes(&bytes, version, hex)?;
    }
    let decoded = C::decode(version, &from_hex(hex)?).map_err(cannot_read)?;
    let found = decoded.encode().map_err(|error| error.to_string())?;
    if found == bytes {
        return Ok(());
    }
    let found = to_hex(&found);
    let expected = to_hex(&bytes);
    Err(format!("the bytes decode to {found}, but the row expects {expected}. Correct the upcast."))
}

fn check_reply<C: Command>(reply: &C::Reply, version: u16, hex: &str) -> Result<(), String> {
    let newest = C::REPLY_VERSION;
    let found = state_hex(reply)?;
    if version != newest {
        let tag = state_hex(&(C::NAME, version))?;
        return match decode_reply::<C>(&from_hex(&(tag + hex))?) {
            Ok(upcast) if version < newest => match state_hex(&upcast)? {
                upcast if upcast == found => Ok(()),
                upcast => Err(format!(
                    "the bytes decode to {upcast}, but the row expects {found}. Correct the upcast."
                )),
            },
            Err(error @ CodecError::Malformed { .. }) if version < newest => {
                Err(cannot_read(error))
            }
            _ => Err(format!(
                "the current reply version is {newest}: replace this row with one for that \
                 version, or list an earlier one in `reply_upcast`."
            )),
        };
    }
    if found == hex {
        return Ok(());
    }
    if hex.is_empty() {
        return Err(format!("its bytes are \"{found}\": put them into the row."));
    }
    Err(format!(
        "it is now sent as \"{found}\", but was \"{hex}\". Undo the change, such as reordered \
         fields or variants; or raise `version` and set `reply_version` to the same number, and \
         name the former type in `reply_upcast`. \
         {NOT_YET_RELEASED}"
    ))
}

fn check_state<E: EventSourced>(
    entity: &E,
    newest: u16,
    (state, version, hex): (&E::State, u16, &str),
) -> Result<(), String> {
    let expected = state_hex(state)?;
    if version > newest {
        return Err(format!("the newest version is {newest}. Was it lowered?"));
    }
    if version == newest && hex != expected {
        if hex.is_empty() {
            return Err(format!("its bytes are \"{expected}\": put them into the row."));
        }
        return Err(format!(
            "it is now stored as \"{expected}\", but was \"{hex}\". Undo the change, such as \
             reordered fields; or set `state_version({})`, read version {version} in \
             `upgrade_state`, and add a row for the new version. {NOT_YET_RELEASED}",
            version + 1
        ));
    }
    let bytes = from_hex(hex)?;
    let read: E::State = if version == newest {
        postcard::from_bytes(&bytes).map_err(|error| error.to_string())?
    } else {
        entity
            .upgrade_state(version, &bytes)
            .ok_or("`upgrade_state` returned `None` for these bytes")?
    };
    let found = state_hex(&read)?;
    if found == expected {
        return Ok(());
    }
    Err(format!(
        "the bytes are read as \"{found}\", but the row expects \"{expected}\". Correct \
         `upgrade_state`, or the row if it is new."
    ))
}

/// Encodes a state as in a snapshot, or a reply as on the wire, in hexadecimal.
fn state_hex<S: Serialize>(state: &S) -> Result<String, String> {
    postcard::to_allocvec(state).map(|bytes| to_hex(&bytes)).map_err(|error| error.to_string())
}

fn check_bytes(bytes: &[u8], version: u16, hex: &str) -> Result<(), String> {
    let found = to_hex(bytes);
    if found == hex {
        return Ok(());
    }
    if hex.is_empty() {
        return Err(format!("its bytes are \"{found}\": put them into the row."));
    }
    let next = version + 1;
    Err(format!(
        "it is now stored as \"{found}\", but was \"{hex}\". Undo the change; or set `version = \
         {next}`, write `since = {next}` on the new fields, and add a row for the new version. If \
         something else changed, keep the old fields as a `#[derive(Payload)]` struct and name it \
         in `upcast({version} = ...)`. {NOT_YET_RELEASED}"
    ))
}

fn cannot_read(error: CodecError) -> String {
    let advice = match error {
        CodecError::UnknownName { .. } => {
            "A renamed event needs `name = \"...\"`; a removed one needs `retired(...)`."
        }
        CodecError::UnknownVersion { .. } => "An old version needs its type in `upcast(...)`.",
        _ => {
            "The old version's type does not match the stored bytes: it must have exactly the \
             stored fields."
        }
    };
    format!("stored events are no longer readable: {error}. {advice} {NOT_YET_RELEASED}")
}

/// Returns whether a version can be decoded. An old version can, unless `oldest` excludes it.
fn is_known<T>(decoded_from_nothing: Result<T, CodecError>) -> bool {
    !matches!(decoded_from_nothing, Err(CodecError::UnknownVersion { .. }))
}

/// Formats events for comparison and display, since they need not implement `Debug` or `PartialEq`.
fn encodings<E: Event>(events: &[E]) -> Result<String, String> {
    let mut text = String::from("[");
    for event in events {
        let bytes = event.encode().map_err(|error| error.to_string())?;
        let separator = if text.len() > 1 { ", " } else { "" };
        let _ = write!(text, "{separator}{}: \"{}\"", event.schema(), to_hex(&bytes));
    }
    Ok(text + "]")
}

/// Encodes bytes as hexadecimal, two digits per byte.
#[must_use]
pub fn to_hex(bytes: &[u8]) -> String {
    HEXLOWER_PERMISSIVE.encode(bytes)
}

/// Decodes the output of [`to_hex`].
///
/// # Errors
///
/// Returns an error if `hex` is not valid hexadecimal.
pub fn from_hex(hex: &str) -> Result<Vec<u8>, String> {
    let bytes = HEXLOWER_PERMISSIVE.decode(hex.as_bytes());
    bytes.map_err(|_| format!("\"{hex}\" is not valid hexadecimal"))
}
