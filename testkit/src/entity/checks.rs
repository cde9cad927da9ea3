//! Properties that every entity must satisfy.
//!
//! A failed check returns a message for the developer that says what is wrong, where, and how to
//! fix it.

use duractor::{
    Command, Event, Schema,
    codec::command::{decode_reply, encode_reply},
    testing::{is_kept, to_hex},
};
use duractor_journal::EventRecord;

use super::{
    observe::ObservedState,
    tree::{Tree, difference},
};

/// A check that the test kit runs automatically. All checks are enabled unless
/// [disabled](super::EntityTestKitBuilder::without).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Check {
    /// Each written event decodes to itself, with the same name, version and bytes.
    Events,
    /// The state survives a round trip through the snapshot encoding.
    Snapshot,
    /// Replaying all stored events reproduces the in-memory state, and so does replaying from the
    /// newest snapshot.
    Replay,
    /// The command survives an encoding round trip. The entity receives the decoded command, as it
    /// would from another node.
    Commands,
    /// The reply survives an encoding round trip. The test receives the decoded reply, as a retry
    /// would.
    Replies,
}

/// The disabled checks.
#[derive(Debug, Clone, Default)]
pub(super) struct DisabledChecks(Vec<Check>);

impl DisabledChecks {
    pub(super) const ALL: [Check; 5] =
        [Check::Events, Check::Snapshot, Check::Replay, Check::Commands, Check::Replies];

    pub(super) fn add(&mut self, check: Check) {
        self.0.push(check);
    }

    pub(super) fn is_on(&self, check: Check) -> bool {
        !self.0.contains(&check)
    }
}

const LOST_FIELD_HINT: &str = "A field is lost or changed during encoding: look for `#[serde(skip)]`, \
                    `skip_serializing_if`, `flatten`, `untagged`, `with = ...` and hand-written \
                    `Serialize` or `Deserialize` in the field types.";
pub(crate) const HASH_ORDER_HINT: &str = "If it contains a `HashMap` or `HashSet`, the order of its bytes \
                                varies between encodings: use a `BTreeMap` or `BTreeSet`.";

/// Decodes a record. Upcasting an older version can yield several events, or none.
pub(super) fn decode<V: Event>(record: &EventRecord) -> Result<Vec<V>, String> {
    if is_kept(record) {
        return Ok(Vec::new());
    }
    let event = &record.event;
    V::decode(&event.name, event.schema_version, &event.payload).map_err(|error| {
        format!(
            "{} was written but cannot be decoded: {error}.\nThe entity would be quarantined. \
             {LOST_FIELD_HINT}",
            describe(record)
        )
    })
}

/// [`Check::Events`] for one record. If the test has given it, it may have a retired name.
pub(super) fn event<V: Event>(record: &EventRecord, is_given: bool) -> Result<(), String> {
    if is_kept(record) {
        return Ok(());
    }
    let events = decode::<V>(record)?;
    let written = &record.event;
    let is_written =
        |schema: Schema| (schema.name, schema.version) == (&*written.name, written.schema_version);
    let current = matches!(&events[..], [event] if is_written(event.schema()));
    if !current && !is_given && V::schemas().iter().copied().any(is_written) {
        return Err(format!(
            "{} has the newest version, but decodes to {} event(s) with a different name or \
             version.\nThe newest version must decode to itself: only older versions go through \
             `Upcast`.",
            describe(record),
            events.len()
        ));
    }
    for event in &events {
        let (schema, bytes) = (event.schema(), encode(event)?);
        if current
            && bytes != written.payload
            && event.encode_oldest().is_ok_and(|it| it.1 != written.payload)
        {
            return Err(format!(
                "{} does not decode to itself: it was stored as \"{}\", but the decoded event \
                 encodes to \"{}\".\n{LOST_FIELD_HINT} {HASH_ORDER_HINT}",
                describe(record),
                to_hex(&written.payload),
                to_hex(&bytes)
            ));
        }
        let again = V::decode(schema.name, schema.version, &bytes).map_err(|error| {
            format!("{schema} cannot be decoded after encoding: {error}.\n{LOST_FIELD_HINT}")
        })?;
        let same = matches!(&again[..], [again] if encode(again)? == bytes);
        if !same {
            return Err(format!(
                "{schema}, read from {}, changes in an encoding round trip.\n{LOST_FIELD_HINT} {HASH_ORDER_HINT}",
                describe(record)
            ));
        }
    }
    Ok(())
}

fn encode<V: Event>(event: &V) -> Result<Vec<u8>, String> {
    event.encode().map(|bytes| bytes.to_vec()).map_err(|error| error.to_string())
}

fn describe(record: &EventRecord) -> String {
    let event = &record.event;
    format!("event {} ({:?} version {})", record.seq, event.name, event.schema_version)
}

/// Runs [`Check::Commands`] and returns the command as another node would receive it.
pub(super) fn command<C: Command>(command: &C) -> Result<C, String> {
    let failed = |what: &str, error: &dyn std::fmt::Display| {
        format!("the command {} does not {what}: {error}.\n{LOST_FIELD_HINT}", C::schema())
    };
    let bytes = command.encode().map_err(|error| failed("encode", &error))?;
    let decoded = C::decode(C::VERSION, &bytes).map_err(|error| failed("decode", &error))?;
    let again = decoded.encode().map_err(|error| failed("re-encode", &error))?;
    if again == bytes {
        return Ok(decoded);
    }
    Err(format!(
        "the command {} does not survive its encoding: it is sent as \"{}\", but the received \
         command encodes to \"{}\".\n{LOST_FIELD_HINT} {HASH_ORDER_HINT}",
        C::schema(),
        to_hex(&bytes),
        to_hex(&again)
    ))
}

/// Runs [`Check::Replies`] and returns the reply as a retry would receive it.
pub(super) fn reply<C: Command>(reply: &C::Reply) -> Result<C::Reply, String> {
    let failed = |error: &dyn std::fmt::Display| {
        format!(
            "the reply to {} does not survive its encoding: {error}.\nNeither a retry with a \
             request id nor a caller on another node would receive this reply. {LOST_FIELD_HINT}",
            C::schema()
        )
    };
    let bytes = encode_reply::<C>(reply).map_err(|error| failed(&error))?;
    let decoded = decode_reply::<C>(&bytes).map_err(|error| failed(&error))?;
    let (before, after) = (Tree::of(reply), Tree::of(&decoded));
    let (before, after) = (before.map_err(|e| failed(&e))?, after.map_err(|e| failed(&e))?);
    match difference(["replied", "decoded"], &before, &after) {
        None => Ok(decoded),
        Some(diff) => Err(failed(&diff)),
    }
}

/// Runs [`Check::Snapshot`].
pub(super) fn snapshot(seen: &ObservedState) -> Result<(), String> {
    seen.codec.clone().map_err(|reason| {
        format!(
            "the state at revision {} does not survive its encoding: {reason}.\nAn entity that \
             recovers from a snapshot would have a different state, or none. {LOST_FIELD_HINT}",
            seen.revision
        )
    })
}

/// Runs [`Check::Replay`] against a replay of all events.
pub(super) fn replayed(
    live: &ObservedState,
    replayed: Result<ObservedState, String>,
) -> Result<(), String> {
    const ADVICE: &str = "`apply` must depend only on its two arguments: no clock, random \
                          numbers, statics or data left behind by a handler. Everything it needs \
                          must be stored in the event.";
    let replayed = replayed.map_err(|error| {
        format!("the entity cannot be recovered from its events: {error}.\n{ADVICE}")
    })?;
    compare(["in memory", "replayed"], live, &replayed).map_err(|diff| {
        format!(
            "replaying the stored events does not reproduce the in-memory \
             state.\n{diff}\nAfter a restart the entity would have a different state. {ADVICE}"
        )
    })
}

/// Runs [`Check::Replay`] from the newest snapshot, comparing it with a replay of all events.
pub(super) fn agreed(
    events: &ObservedState,
    snapshot: Result<ObservedState, String>,
) -> Result<(), String> {
    const ADVICE: &str = "Either the snapshot omits data (`#[serde(skip)]` in the state), \
                          `upgrade_state` misreads an old snapshot, or an `Upcast` gives old \
                          events a different meaning than they had when the snapshot was taken.";
    let snapshot = snapshot.map_err(|error| {
        format!("the entity cannot be recovered from its snapshot: {error}.\n{ADVICE}")
    })?;
    compare(["from all events", "from the snapshot"], events, &snapshot).map_err(|diff| {
        format!(
            "recovering from the newest snapshot gives a different state than replaying all \
             events.\n{diff}\n{ADVICE}"
        )
    })
}

fn compare(names: [&str; 2], one: &ObservedState, other: &ObservedState) -> Result<(), String> {
    if one.revision != other.revision {
        let ([a, b], x, y) = (names, one.revision, other.revision);
        return Err(format!("the revision: {a} {x}, {b} {y}"));
    }
    match (&one.tree, &other.tree) {
        (Ok(one), Ok(other)) => difference(names, one, other).map_or(Ok(()), Err),
        (Err(error), _) | (_, Err(error)) => Err(format!("failed to serialize the state: {error}")),
    }
}
