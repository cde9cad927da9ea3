//! Fuzz targets for an application's values. Each returns whether its input was valid.

use std::{collections::BTreeMap, sync::LazyLock};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    Command,
    codec::{
        JsonForm, Shape,
        command::{decode_reply, encode_reply},
        event::Event,
        nesting::{TOO_DEEP, with_max_depth},
        read_state,
        shape::parse::Unknown,
        write_state,
    },
    entity::{activity_result::Resumed, answer::Answered},
    services::store::{
        Storable, StoreEvent,
        commands::{Get, PutChunk, Sweep, Write},
    },
};

/// A recursive type with every kind of value that postcard has.
#[derive(Serialize, Deserialize)]
enum Sample {
    Unit,
    Integers(u8, i8, u16, i16, u32, i32, u64, i64, u128, i128),
    Others { yes: bool, short: f32, long: f64, letter: char, text: String, data: Bytes, unit: () },
    Maybe(Option<Box<Sample>>),
    List(Vec<Sample>),
    Map(BTreeMap<u8, Sample>),
    Pairs(BTreeMap<(bool, String), Named>),
}

#[derive(Serialize, Deserialize)]
struct Named {
    first: Option<u8>,
    second: Text,
}

#[derive(Clone, Serialize, Deserialize)]
struct Text(String);

impl Storable for Text {
    const KIND: &'static str = "text";
}

/// Checks that a value decodes as it does with postcard's own deserializer.
#[must_use]
pub fn nested_value(data: &[u8]) -> bool {
    let read = with_max_depth(64, || read_state::<Sample>(data));
    if read.as_ref().is_err_and(|reason| reason == TOO_DEEP) {
        return false;
    }
    let read = read.map(|(value, rest)| (write_state(&value).expect("encodes"), rest));
    let expected = postcard::take_from_bytes::<Sample>(data).map_err(|error| error.to_string());
    let encode = |value| Bytes::from(postcard::to_stdvec(&value).expect("encodes"));
    assert_eq!(read, expected.map(|(value, rest)| (encode(value), rest)));
    read.is_ok()
}

/// Fuzzes the encoding of JSON by a shape, as an import does it.
#[must_use]
pub fn json_payload(data: &[u8]) -> bool {
    static SHAPE: LazyLock<Shape> = LazyLock::new(Shape::of::<(u8, Sample)>);
    let Ok(json) = serde_json::from_slice::<&RawValue>(data) else { return false };
    let Ok(bytes) = SHAPE.fields_from_json(json.get()) else { return false };
    assert!(matches!(read_state::<(u8, Sample)>(&bytes), Ok((_, []))));
    let rendered = SHAPE.fields_to_json(&bytes).expect("the bytes have this shape");
    let again = SHAPE.fields_from_json(&rendered.to_string()).expect("a rendering has this shape");
    assert_eq!(SHAPE.fields_to_json(&again), Ok(rendered));
    true
}

/// Fuzzes the events of a store. The first byte selects the event.
#[must_use]
pub fn store_event(data: &[u8]) -> bool {
    let Some((index, payload)) = data.split_first() else { return false };
    let Some(schema) = StoreEvent::<Text>::schemas().get(usize::from(*index)) else { return false };
    let read = |payload: &[u8]| {
        let events = StoreEvent::<Text>::decode(schema.name, schema.version, payload).ok()?;
        Some(events[0].encode().expect("a decoded value can be encoded"))
    };
    let Some(bytes) = read(payload) else { return false };
    assert_eq!(read(&bytes), Some(bytes));
    true
}

/// Fuzzes the commands of a store and their replies. The first byte selects the command.
#[must_use]
pub fn store_command(data: &[u8]) -> bool {
    match data.split_first() {
        Some((0, payload)) => command::<Get>(payload),
        Some((1, payload)) => command::<Write<Text>>(payload),
        Some((2, payload)) => command::<PutChunk>(payload),
        Some((3, payload)) => command::<Sweep>(payload),
        _ => false,
    }
}

#[derive(Debug, PartialEq, Command)]
#[command(name = "place", reply = u8, version = 2)]
struct Place {
    items: Vec<(String, u32)>,
    #[command(since = 2)]
    cents: u64,
}

/// Fuzzes a command in JSON, both as the gateway reads it and as the source of a broker does.
#[must_use]
pub fn json_command(data: &[u8]) -> bool {
    static FORM: LazyLock<Option<JsonForm>> = LazyLock::new(JsonForm::of_command::<Place>);
    let form = FORM.as_ref().expect("the command has a shape");
    let lenient = form.parse_with::<Place>(data, 32, Unknown::Ignored).ok();
    let Ok(strict) = form.parse_command(data, 32) else { return false };
    assert_eq!(lenient, Some(strict));
    true
}

/// Fuzzes the commands that bring an entity the result of an activity or of another entity.
#[must_use]
pub fn call_result(data: &[u8]) -> bool {
    command::<Resumed<Place, Place>>(data) | command::<Answered<Place, Place>>(data)
}

/// Decodes the bytes both as a command and as its reply.
pub(super) fn command<C: Command>(payload: &[u8]) -> bool {
    let command = C::decode(C::VERSION, payload);
    if let Ok(command) = &command {
        let bytes = command.encode().expect("a decoded value can be encoded");
        let again = C::decode(C::VERSION, &bytes).and_then(|command| command.encode());
        assert_eq!(again, Ok(bytes));
    }
    let reply = decode_reply::<C>(payload);
    if let Ok(reply) = &reply {
        let bytes = encode_reply::<C>(reply).expect("a decoded value can be encoded");
        let again = decode_reply::<C>(&bytes).and_then(|reply| encode_reply::<C>(&reply));
        assert_eq!(again, Ok(bytes));
    }
    command.is_ok() || reply.is_ok()
}
