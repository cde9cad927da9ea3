//! Values that would change between acknowledgement and recovery, within one release.

use super::*;

macro_rules! event_of {
    ($name:ident, $ty:ty = $value:expr; $($item:item)*) => {
        release!($name, Noted = Noted { what: $value };
            #[derive(Event, Debug)] pub struct Noted { what: $ty }
            $(#[derive(Serialize, Deserialize, Debug, Default)] $item)*);
    };
}

/// Checks that writing the release's event is rejected with this text, and changes nothing.
macro_rules! assert_rejected {
    ($release:ident, $($part:literal),*) => {
        let world = World::new();
        let error = run!(world, $release::Write).unwrap_err();
        assert!(matches!(error, AskError::Codec(CodecError::Encode { .. })), "{error}");
        assert_eq!(error.commit_status(), CommitStatus::None);
        assert_mentions(&error.to_string(), &["field `what`", $($part),*]);
        assert_eq!(run!(world, $release::Show).unwrap(), "[]");
    };
}

/// Checks that the state after the release's event has this text, both live and after recovery.
macro_rules! assert_stable {
    ($release:ident, $($part:literal),*) => {
        let world = World::new();
        let live = run!(world, $release::Write).unwrap();
        assert_mentions(&live, &[$($part),*]);
        assert_eq!(run!(world, $release::Show).unwrap(), live);
    };
}

event_of!(member, Vec<Role> = vec![Role::Member];
    enum Role { #[default] Guest, #[serde(skip)] Internal, Member, Admin });
event_of!(guest, Role = Role::Guest;
    enum Role { #[default] Guest, #[serde(skip)] Internal, Member, Admin });
event_of!(write_only, Role = Role::Internal;
    enum Role { #[default] Guest, #[serde(skip_deserializing)] Internal, Member });
event_of!(one_way_name, Role = Role::Member;
    enum Role { #[default] Guest, #[serde(rename(serialize = "user"))] Member });
event_of!(omitted, Line = Line { note: None, pieces: 0, cents: 450 };
    struct Line { #[serde(skip_serializing_if = "Option::is_none")] note: Option<u8>, pieces: u8, cents: u16 });
event_of!(unwritten, Line = Line::default();
    struct Line { #[serde(skip_serializing)] pieces: u8, cents: u16 });

#[tokio::test(start_paused = true)]
async fn value_that_would_come_back_as_another_variant_or_field_is_rejected() {
    assert_rejected!(member, "`Role::Member` would be read back as `Admin`");
    assert_rejected!(write_only, "variant `Internal`");
    assert_rejected!(omitted, "`skip_serializing_if` omits field `note`", "duractor::Json");
    assert_rejected!(unwritten, "field `cents` would be read back as `pieces`");
    assert_stable!(guest, "Guest");
    assert_stable!(one_way_name, "Member");
}

event_of!(skipped, Line = Line { pieces: 2, cents: 450 };
    struct Line { pieces: u8, #[serde(skip)] cents: u16 });
event_of!(seconds, At = At { at: chrono::DateTime::from_timestamp(60, 999).unwrap() };
    struct At { #[serde(with = "chrono::serde::ts_seconds")] at: chrono::DateTime<chrono::Utc> });

#[tokio::test(start_paused = true)]
async fn live_state_holds_the_stored_value_of_a_lossy_event() {
    assert_stable!(skipped, "pieces: 2, cents: 0");
    assert_stable!(seconds, "00:01:00Z");
}

macro_rules! self_describing {
    ($plain:ident, $wrapped:ident, $ty:ty = $value:expr; $($item:item)*) => {
        event_of!($plain, $ty = $value; $($item)*);
        event_of!($wrapped, Json<$ty> = Json($value); $($item)*);
    };
}

self_describing!(value, json_value, serde_json::Value = serde_json::json!({ "a": 0.1 + 0.2 }););
self_describing!(decimal, json_decimal, rust_decimal::Decimal = "4.50".parse().unwrap(););
self_describing!(flattened, json_flattened, Outer = Outer { inner: Inner { pieces: 2 } };
    struct Outer { #[serde(flatten)] inner: Inner }
    struct Inner { pieces: u8 });
self_describing!(untagged, json_untagged, Id = Id::Number(2);
    #[serde(untagged)] enum Id { #[default] None, Number(u8), Text(String) });
self_describing!(tagged, json_tagged, Pay = Pay::Card { last: 2 };
    #[serde(tag = "type")] enum Pay { #[default] Cash, Card { last: u8 } });
event_of!(with_json, Price = Price { of: "4.50".parse().unwrap() };
    struct Price { #[serde(with = "duractor::codec::json")] of: rust_decimal::Decimal });
event_of!(ambiguous, Json<Id> = Json(Id::Order(2));
    #[serde(untagged)] enum Id { #[default] None, User(u8), Order(u8) });

/// Checks that a release does not start, because of its event's field.
macro_rules! assert_refused {
    ($release:ident) => {
        let started = World::new().builder().register($release::App).start().await.map(drop);
        assert_mentions(&started.unwrap_err().to_string(), &["field `what", "duractor::Json"]);
    };
}

#[tokio::test(start_paused = true)]
async fn self_describing_types_are_stored_with_the_wrapper_that_the_error_names() {
    assert_refused!(value);
    assert_refused!(decimal);
    assert_refused!(flattened);
    assert_refused!(untagged);
    assert_refused!(tagged);

    assert_rejected!(ambiguous, "another variant");
    assert_stable!(json_value, "0.30000000000000004");
    assert_stable!(json_decimal, "4.50");
    assert_stable!(json_flattened, "pieces: 2");
    assert_stable!(json_untagged, "Number(2)");
    assert_stable!(json_tagged, "last: 2");
    assert_stable!(with_json, "4.50");
}

macro_rules! state_of {
    ($name:ident, $value:expr; $item:item) => {
        release!($name, "app", EntitySettings::default().snapshot_every(1).delete_events(true),
            State, Set = Set, |state, _| *state = $value;
            #[derive(Event)] pub struct Set;
            #[derive(Serialize, Deserialize, Debug, Default)] $item);
    };
}

state_of!(lossy_state, State { pieces: 2, cents: 450 };
    pub struct State { pieces: u8, #[serde(skip)] cents: u16 });
state_of!(shifted_state, State::Member;
    pub enum State { #[default] Guest, #[serde(skip)] Internal, Member, Admin });

#[tokio::test(start_paused = true)]
async fn state_after_recovery_from_a_snapshot_is_the_one_that_callers_saw() {
    let (log, _guard) = Log::capture();
    assert_stable!(lossy_state, "pieces: 2, cents: 0");
    assert_stable!(shifted_state, "Member");
    assert_mentions(&log.take(), &["snapshot skipped", "read back as `Admin`"]);
}
