//! Tests of the encoding and decoding that the derive macros generate.

use std::{
    collections::{BTreeMap, VecDeque},
    mem::ManuallyDrop,
};

use duractor::{
    Command, Event, Payload, Schema, SchemaError, Upcast, check_schemas,
    codec::{
        CodecError,
        command::{decode_reply, encode_reply},
    },
};
use proptest::{prelude::*, test_runner::RngSeed};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Line {
    product: String,
    count: u32,
}

#[derive(Debug, Clone, PartialEq, Event)]
enum OrderEvent {
    #[event(name = "order-placed")]
    Placed {
        customer: String,
        lines: Vec<Line>,
        r#type: Option<char>,
    },
    Paid(u64, i64),
    Noted(Box<str>),
    Cancelled,
}

/// The same events after a refactoring that does not change the stored format.
#[derive(Debug, Clone, PartialEq, Event)]
enum Tidied {
    New {
        ignored: BTreeMap<String, f64>,
    },
    #[event(name = "Cancelled")]
    Withdrawn {},
    Paid {
        cents: u64,
        change: i64,
    },
    Noted(String),
    #[event(name = "order-placed")]
    PlacedByCustomer {
        #[event(rename = "type")]
        aaa: Option<char>,
        #[event(rename = "lines")]
        contents: VecDeque<Line>,
        #[event(rename = "customer")]
        zzz: String,
    },
}

fn order_events() -> impl Strategy<Value = OrderEvent> {
    let line = (".{0,8}", any::<u32>()).prop_map(|(product, count)| Line { product, count });
    prop_oneof![
        (".{0,300}", prop::collection::vec(line, 0..40), any::<Option<char>>())
            .prop_map(|(customer, lines, r#type)| OrderEvent::Placed { customer, lines, r#type }),
        (any::<u64>(), any::<i64>()).prop_map(|(cents, change)| OrderEvent::Paid(cents, change)),
        ".{0,600}".prop_map(|text| OrderEvent::Noted(text.into())),
        Just(OrderEvent::Cancelled),
    ]
}

/// Uses a fixed seed, so every run tests the same cases.
fn cases() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(0x6475_7261),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn events_round_trip(event in order_events()) {
        let (Schema { name, version }, bytes) = (event.schema(), event.encode()?);
        prop_assert_eq!(OrderEvent::decode(name, version, &bytes)?, vec![event]);
    }

    #[test]
    fn order_and_rust_names_are_not_stored(event in order_events()) {
        let (Schema { name, version }, bytes) = (event.schema(), event.encode()?);
        let tidied = Tidied::decode(name, version, &bytes)?.pop().expect("one event");
        prop_assert_eq!(tidied.schema(), event.schema());
        prop_assert_eq!(tidied.encode()?, bytes);
    }

    /// Also checks that arbitrary bytes do not make the decoder panic.
    #[test]
    fn trailing_bytes_are_rejected(
        which in 0..4usize,
        payload in prop::collection::vec(any::<u8>(), 0..64),
        more in 1..5usize,
    ) {
        let Schema { name, version } = OrderEvent::schemas()[which];
        if OrderEvent::decode(name, version, &payload).is_ok() {
            let longer = [payload, vec![0; more]].concat();
            prop_assert!(OrderEvent::decode(name, version, &longer).is_err());
        }
    }

    #[test]
    fn truncated_payload_is_rejected(event in order_events()) {
        let (Schema { name, version }, bytes) = (event.schema(), event.encode()?);
        for len in 0..bytes.len() {
            prop_assert!(OrderEvent::decode(name, version, &bytes[..len]).is_err());
        }
    }

    #[test]
    fn fields_may_widen(a in any::<u16>(), b in any::<i16>()) {
        let narrow = Narrow { a, b, c: vec![a] };
        let wide = Wide::decode("number", 1, &narrow.encode()?)?;
        let c = VecDeque::from([Newtype(a.into())]);
        prop_assert_eq!(wide, vec![Wide { a: a.into(), b: Box::new(b.into()), c }]);
    }

    #[test]
    fn replies_round_trip(reply in any::<Result<i64, String>>()) {
        let bytes = encode_reply::<Add>(&reply)?;
        prop_assert_eq!(decode_reply::<Add>(&bytes)?, reply);
    }
}

#[derive(Event)]
#[event(name = "number")]
struct Narrow {
    a: u16,
    b: i16,
    c: Vec<u16>,
}

#[derive(Debug, PartialEq, Event)]
#[event(name = "number")]
struct Wide {
    c: VecDeque<Newtype>,
    b: Box<i64>,
    a: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(u64);

/// These bytes are on users' disks. Never change the expectations.
#[test]
fn stored_bytes_are_golden() {
    let line = Line { product: "tea".into(), count: 300 };
    duractor::golden(&[
        (
            &[OrderEvent::Placed { customer: "ada".into(), lines: vec![line], r#type: Some('é') }],
            "order-placed",
            1,
            concat!("03616461", "0103746561ac02", "0102c3a9"),
        ),
        (&[OrderEvent::Paid(300, -2)], "Paid", 1, "ac0203"),
        (&[OrderEvent::Noted("".into())], "Noted", 1, "00"),
        (&[OrderEvent::Cancelled], "Cancelled", 1, ""),
    ]);
}

#[test]
fn schemas_list_every_name_with_its_newest_version() {
    let names: Vec<_> = OrderEvent::schemas().iter().map(|schema| schema.name).collect();
    assert_eq!(names, ["order-placed", "Paid", "Noted", "Cancelled"]);
    assert_eq!(
        Account::schemas(),
        [
            Schema { name: "deposited", version: 3 },
            Schema { name: "Young", version: 5 },
            Schema { name: "Moved", version: 2 },
            Schema { name: "Looked", version: 1 },
        ]
    );
}

#[derive(Debug, PartialEq, Event)]
#[event(retired(name = "Moved", 2 = MovedV2, 1 = MovedV1), retired(name = "Looked", 1 = Looked))]
enum Account {
    #[event(name = "deposited", version = 3, upcast(2 = DepositedV2, 1 = DepositedV1))]
    Deposited { cents: i64, currency: String },
    #[event(version = 5, oldest = 4, upcast(4 = Looked))]
    Young(u8),
}

#[derive(Payload)]
struct DepositedV1(u32);

#[derive(Payload)]
struct DepositedV2 {
    note: Option<String>,
    #[event(rename = "amount")]
    cents: i64,
}

#[derive(Payload)]
struct MovedV1 {
    out: i64,
}

#[derive(Payload)]
struct MovedV2 {
    out: i64,
    times: u8,
}

#[derive(Payload)]
struct Looked;

impl Upcast for DepositedV1 {
    type Next = DepositedV2;
    fn upcast(self) -> impl IntoIterator<Item = DepositedV2> {
        [DepositedV2 { note: None, cents: i64::from(self.0) * 100 }]
    }
}

impl Upcast for DepositedV2 {
    type Next = Account;
    fn upcast(self) -> impl IntoIterator<Item = Account> {
        let currency = self.note.unwrap_or("EUR".into());
        [Account::Deposited { cents: self.cents, currency }]
    }
}

impl Upcast for MovedV1 {
    type Next = MovedV2;
    fn upcast(self) -> impl IntoIterator<Item = MovedV2> {
        // Split one event into two, to check that splits multiply along the chain.
        [MovedV2 { out: self.out, times: 1 }, MovedV2 { out: self.out + 1, times: 2 }]
    }
}

impl Upcast for MovedV2 {
    type Next = Account;
    fn upcast(self) -> impl IntoIterator<Item = Account> {
        (0..self.times).map(move |_| Account::Deposited { cents: -self.out, currency: "".into() })
    }
}

impl Upcast for Looked {
    type Next = Account;
    fn upcast(self) -> impl IntoIterator<Item = Account> {
        []
    }
}

fn deposited(cents: i64, currency: &str) -> Account {
    Account::Deposited { cents, currency: currency.into() }
}

#[test]
fn old_versions_are_upcast_step_by_step() {
    duractor::golden(&[
        (&[deposited(5, "USD")], "deposited", 3, "0a03555344"),
        (&[deposited(5, "USD")], "deposited", 2, "0a0103555344"),
        (&[deposited(700, "EUR")], "deposited", 1, "07"),
        (&[Account::Young(200)], "Young", 5, "c8"),
        (&[], "Young", 4, ""),
        (&[deposited(-1, ""), deposited(-1, "")], "Moved", 2, "0202"),
        (&[deposited(-1, ""), deposited(-2, ""), deposited(-2, "")], "Moved", 1, "02"),
        (&[], "Looked", 1, ""),
    ]);
}

/// Version 1 of `Sent` used a different unit for the price. Each later version only added a field.
#[derive(Debug, PartialEq, Event)]
enum Parcel {
    #[event(version = 4, upcast(1 = SentV1))]
    Sent {
        to: String,
        #[event(since = 3, default = "EUR".into())]
        currency: String,
        cents: u32,
        #[event(since = 4)]
        note: Option<u8>,
    },
    #[event(version = 2)]
    Weighed(#[event(since = 2, default = 1)] u8, u32),
    #[event(version = 3, oldest = 2)]
    Lost {
        #[event(since = 2)]
        at: u8,
        #[event(since = 3)]
        by: u8,
    },
}

#[derive(Payload)]
struct SentV1 {
    to: String,
    euros: u32,
}

impl Upcast for SentV1 {
    type Next = Parcel;
    fn upcast(self) -> impl IntoIterator<Item = Parcel> {
        [Parcel::Sent { to: self.to, currency: "DEM".into(), cents: self.euros * 100, note: None }]
    }
}

#[test]
fn old_versions_get_defaults_for_newer_fields() {
    let sent = |currency: &str, note| Parcel::Sent {
        to: "a".into(),
        currency: currency.into(),
        cents: 100,
        note,
    };
    duractor::golden(&[
        (&[sent("USD", Some(7))], "Sent", 4, "640355534401070161"),
        (&[sent("USD", None)], "Sent", 3, "64035553440161"),
        (&[sent("EUR", None)], "Sent", 2, "640161"),
        (&[sent("DEM", None)], "Sent", 1, "010161"),
        (&[Parcel::Weighed(2, 5)], "Weighed", 2, "0205"),
        (&[Parcel::Weighed(1, 5)], "Weighed", 1, "05"),
        (&[Parcel::Lost { at: 2, by: 3 }], "Lost", 3, "0203"),
        (&[Parcel::Lost { at: 2, by: 0 }], "Lost", 2, "02"),
    ]);
    let is_unknown = |version| {
        matches!(Parcel::decode("Lost", version, &[]), Err(CodecError::UnknownVersion { .. }))
    };
    assert_eq!([0, 1, 2, 3, 4].map(is_unknown), [true, true, false, false, true]);
    let too_long = Parcel::decode("Weighed", 1, &[1, 5]);
    assert!(matches!(too_long, Err(CodecError::Malformed { .. })), "{too_long:?}");
}

#[test]
fn unknown_name_or_version_is_rejected() {
    let unknown = |version, newest| {
        let name = if newest == 3 { "deposited" } else { "Young" };
        CodecError::UnknownVersion { name: name.into(), version, newest }
    };
    assert_eq!(Account::decode("deposited", 4, &[]), Err(unknown(4, 3)));
    assert_eq!(Account::decode("deposited", 0, &[]), Err(unknown(0, 3)));
    assert_eq!(Account::decode("Young", 3, &[]), Err(unknown(3, 5)));
    let name = "Deposited".to_owned();
    assert_eq!(Account::decode("Deposited", 1, &[7]), Err(CodecError::UnknownName { name }));
}

#[test]
fn decode_error_names_the_field() {
    let reason = |payload: &[u8]| match OrderEvent::decode("Paid", 1, payload) {
        Err(CodecError::Malformed { name, version: 1, reason }) if name == "Paid" => reason,
        other => panic!("{other:?}"),
    };
    assert!(reason(&[1]).contains("field `1`"), "{}", reason(&[1]));
    assert!(reason(&[]).contains("field `0`"), "{}", reason(&[]));
    assert_eq!(reason(&[1, 1, 1, 1]), "2 trailing bytes after the last field");
}

#[derive(Serialize, Deserialize)]
struct Nest(Option<Box<Nest>>);

#[derive(Command)]
#[command(reply = ())]
struct Deep {
    nest: Nest,
}

/// Decoding a deeply nested value must not overflow the stack.
#[test]
fn excessive_nesting_is_rejected() {
    let read = |levels: usize| Deep::decode(1, &[vec![1_u8; levels], vec![0]].concat());
    assert!(read(100).is_ok());
    let Err(CodecError::Malformed { reason, .. }) = read(1 << 20) else {
        panic!("decoding should have failed")
    };
    assert!(reason.contains("nested too deeply"), "{reason}");

    let nest = (0..1 << 17).fold(Nest(None), |nest, _| Nest(Some(Box::new(nest))));
    // Dropping the value would recurse just as deeply.
    let deep = ManuallyDrop::new(Deep { nest });
    let again = deep.encode().and_then(|bytes| Deep::decode(1, &bytes));
    let Err(rejected) = again else { panic!("the round trip should have failed") };
    assert!(rejected.to_string().contains("nested too deeply"), "{rejected}");
}

#[derive(Event)]
struct Unencodable {
    fine: u8,
    broken: Broken,
}

#[derive(Deserialize)]
struct Broken;

impl Serialize for Broken {
    fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("no"))
    }
}

#[test]
fn encode_error_names_the_field() {
    let error = Unencodable { fine: 1, broken: Broken }.encode().expect_err("broken");
    assert!(matches!(&error, CodecError::Encode { name, .. } if name == "Unencodable"));
    assert!(error.to_string().contains("field `broken`"), "{error}");
}

/// All events may be retired, and an entity may have none at all.
#[test]
fn empty_enum_is_a_valid_event_type() {
    #[derive(Debug, PartialEq, Event)]
    #[event(retired(name = "Seen", 1 = Seen))]
    enum Never {}

    #[derive(Payload)]
    struct Seen {}

    impl Upcast for Seen {
        type Next = Never;
        fn upcast(self) -> impl IntoIterator<Item = Never> {
            []
        }
    }
    assert_eq!(Never::decode("Seen", 1, &[]), Ok(vec![]));
    assert!(Never::decode("Never", 1, &[]).is_err());
}

/// Small payloads use a stack buffer and larger ones the heap. The switch must not affect the
/// result.
#[test]
fn payloads_of_every_length_round_trip() {
    for len in 0..1100 {
        let event = OrderEvent::Noted("x".repeat(len).into());
        let bytes = event.encode().expect("encodes");
        assert_eq!(bytes.len(), len + if len < 128 { 1 } else { 2 });
        assert_eq!(OrderEvent::decode("Noted", 1, &bytes), Ok(vec![event]));
    }
}

/// More fields than a serde tuple can have, and names that generated code might use itself.
#[test]
fn fields_do_not_collide_with_generated_code() {
    #[derive(Debug, PartialEq, Event)]
    struct Many {
        name: u8,
        version: u8,
        payload: u8,
        out: u8,
        self_: u8,
        a: [u8; 3],
        b: (u8, u8),
        c: u8,
        d: u8,
        e: u8,
        f: u8,
        g: u8,
        h: u8,
        i: u8,
        j: u8,
        k: u8,
        l: u8,
        m: u8,
    }
    let event = Many {
        name: 1,
        version: 2,
        payload: 3,
        out: 4,
        self_: 5,
        a: [6, 7, 8],
        b: (9, 10),
        c: 11,
        d: 12,
        e: 13,
        f: 14,
        g: 15,
        h: 16,
        i: 17,
        j: 18,
        k: 19,
        l: 20,
        m: 21,
    };
    let bytes = event.encode().expect("encodes");
    assert_eq!(bytes.len(), 21);
    assert_eq!(Many::decode("Many", 1, &bytes), Ok(vec![event]));
}

#[derive(Debug, PartialEq, Command)]
#[command(name = "add", reply = Result<i64, String>, version = 3, reply_version = 2)]
#[command(upcast(1 = AddV1, 2 = AddV2))]
struct Add {
    by: i64,
    #[command(rename = "a-note")]
    note: String,
}

#[derive(Payload)]
struct AddV1(i32);

#[derive(Payload)]
struct AddV2 {
    by: i64,
}

impl From<AddV1> for AddV2 {
    fn from(old: AddV1) -> Self {
        AddV2 { by: old.0.into() }
    }
}

impl From<AddV2> for Add {
    fn from(old: AddV2) -> Self {
        Add { by: old.by, note: String::new() }
    }
}

#[derive(Debug, PartialEq, Command)]
#[command(reply = ())]
struct Reset;

#[test]
fn commands_decode_from_every_version() {
    duractor::schema::golden_command(&[
        (&Add { by: 2, note: "x".into() }, 3, "017804"),
        (&Add { by: 2, note: "".into() }, 2, "04"),
        (&Add { by: 2, note: "".into() }, 1, "04"),
    ]);
    duractor::schema::golden_command(&[(&Reset, 1, "")]);
    assert_eq!(
        Add::decode(4, &[]),
        Err(CodecError::UnknownVersion { name: "add".into(), version: 4, newest: 3 })
    );
}

/// Version 3 has the same fields as version 2; only the reply type differs.
#[test]
fn old_commands_get_defaults_for_newer_fields() {
    #[derive(Command)]
    #[command(reply = u32, version = 3, reply_version = 3)]
    struct Ship {
        to: String,
        #[command(since = 2)]
        express: bool,
    }
    let ship = |express| Ship { to: "a".into(), express };
    duractor::schema::golden_command(&[
        (&ship(true), 3, "010161"),
        (&ship(true), 2, "010161"),
        (&ship(false), 1, "0161"),
    ]);
}

/// If a request ID is reused with a different command, the first reply's bytes must not be decoded
/// as that command's reply.
#[test]
fn reply_decodes_only_as_its_own_type() {
    #[derive(Command)]
    #[command(name = "add", reply = i64, version = 3, oldest = 3, reply_version = 3)]
    struct OtherReply;

    let bytes = encode_reply::<Add>(&Ok(7)).expect("encodes");
    assert_eq!(bytes, &b"\x03add\x02\x00\x0e"[..]);
    assert!(matches!(decode_reply::<Reset>(&bytes), Err(CodecError::OtherReply { .. })));
    assert!(matches!(decode_reply::<OtherReply>(&bytes), Err(CodecError::OtherReply { .. })));
    let marked =
        |version| decode_reply::<Add>(&[&b"\x03add"[..], &[version], b"\x00\x0e"].concat());
    assert!(
        matches!(marked(1), Err(CodecError::OtherReply { .. })),
        "version 1 had a different reply type"
    );
    assert_eq!(marked(3), Ok(Ok(7)), "older replies are tagged with the command's version");
    assert!(matches!(marked(4), Err(CodecError::OtherReply { .. })), "version 4 is unknown");
    let longer = [&bytes[..], &[0]].concat();
    assert!(matches!(decode_reply::<Add>(&longer), Err(CodecError::Malformed { .. })));
}

#[test]
fn schema_sets_are_validated() {
    const LONG: &str = match std::str::from_utf8(&[b'x'; 256]) {
        Ok(text) => text,
        Err(_) => unreachable!(),
    };
    let check = |names: &[(&'static str, u16)]| {
        check_schemas(
            &names.iter().map(|&(name, version)| Schema { name, version }).collect::<Vec<_>>(),
        )
    };
    assert_eq!(check(&[("a", 1), ("b", 9), (&LONG[..255], 1)]), Ok(()));
    assert_eq!(check(&[("a", 1), ("", 1)]), Err(SchemaError::EmptyName));
    assert_eq!(check(&[(LONG, 1)]), Err(SchemaError::LongName { name: LONG, bytes: 256 }));
    assert_eq!(check(&[("a", 0)]), Err(SchemaError::VersionZero { name: "a" }));
    assert_eq!(check(&[("a", 1), ("b", 1), ("a", 2)]), Err(SchemaError::Duplicate { name: "a" }));
}
