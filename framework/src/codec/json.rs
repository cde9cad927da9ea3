//! Storing a value as JSON, for types that need a self-describing format.
//!
//! Events and states are stored with postcard, which records no names or types. That rules out
//! `serde_json::Value`, `rust_decimal::Decimal`, and types with serde's `flatten`, `untagged`,
//! `tag` or `skip_serializing_if`. There are two ways to store them:
//!
//! - Wrap the type in [`Json`]. This works everywhere.
//! - In a type that derives serde's traits, such as a state or a struct inside an event, put
//!   `#[serde(with = "duractor::codec::json")]` on the field.
//!
//! Commands and replies need neither.
//!
//! A value is rejected if an untagged enum in it would be read back as another variant. Serde
//! cannot tell variants apart that write the same types and names, such as `User(u64)` and
//! `Order(u64)`, so the type must implement `Debug`, which names them.
//!
//! JSON identifies fields by name, and its contents are not part of the
//! [stored shape](crate::Shape). Follow serde's own rules, such as `default` and `alias`, when you
//! change such a type.
//!
//! # Examples
//!
//! ```
//! use duractor::{Event, codec::json::Json};
//! use serde::{Deserialize, Serialize};
//! use serde_json::{Value, json};
//!
//! #[derive(Event, Debug, PartialEq)]
//! struct Noted {
//!     details: Json<Value>,
//! }
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Notebook {
//!     #[serde(with = "duractor::codec::json")]
//!     latest: Value,
//! }
//!
//! let noted = Noted { details: Json(json!({ "gift": true })) };
//! assert_eq!(Noted::decode("Noted", 1, &noted.encode()?)?, [noted]);
//! # Ok::<(), duractor::codec::CodecError>(())
//! ```

use std::{
    any::type_name,
    fmt::{self, Debug},
    io,
    marker::PhantomData,
    mem::discriminant,
    ops::{Deref, DerefMut},
};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, DeserializeOwned, Visitor},
    ser,
};

use super::{
    nesting::{self, Room, Stack, TOO_DEEP},
    shape::{JSON_NEWTYPE, verify::has_same_forms},
    variants,
};

/// The deepest nesting of arrays and objects that `serde_json` decodes.
const MAX_DEPTH: usize = 127;
/// The deepest nesting that is decoded on the caller's own stack.
const SHALLOW: usize = 16;

/// A value that is stored as JSON. See the [module documentation](self).
///
/// In human-readable formats, the wrapper is transparent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Json<T>(pub T);

impl<T> From<T> for Json<T> {
    fn from(value: T) -> Self {
        Self(value)
    }
}

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Json<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Serialize + DeserializeOwned + Debug> Serialize for Json<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serialize(&self.0, serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Json<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize(deserializer).map(Self)
    }
}

/// Serializes a field marked with `#[serde(with = "duractor::codec::json")]`.
///
/// # Errors
///
/// Fails if JSON cannot represent the value, such as NaN or a map whose keys are structs, or if an
/// untagged enum would be read back as another variant.
pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
where
    T: Serialize + DeserializeOwned + Debug,
    S: Serializer,
{
    if serializer.is_human_readable() {
        return value.serialize(serializer);
    }
    let text = to_text(value, |value| value).map_err(ser::Error::custom)?;
    serializer.serialize_newtype_struct(JSON_NEWTYPE, &text)
}

/// Deserializes a field marked with `#[serde(with = "duractor::codec::json")]`.
///
/// # Errors
///
/// Fails if the stored JSON does not match the type.
pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: DeserializeOwned,
    D: Deserializer<'de>,
{
    if deserializer.is_human_readable() {
        return T::deserialize(deserializer);
    }
    deserializer.deserialize_newtype_struct(JSON_NEWTYPE, Text(PhantomData))
}

struct Text<T>(PhantomData<T>);

impl<'de, T: DeserializeOwned> Visitor<'de> for Text<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string of JSON")
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, text: D) -> Result<T, D::Error> {
        from_text(&String::deserialize(text)?).map_err(de::Error::custom)
    }
}

/// Encodes a value as JSON, and checks that it is read back with the same [`variants`].
pub(super) fn to_text<T: Serialize + DeserializeOwned>(
    value: &T,
    debug: fn(&T) -> &dyn Debug,
) -> Result<String, String> {
    let change = |text: &str| {
        let read = from_text::<T>(text)?;
        if variants::has_lost_some(debug(value), debug(&read)) {
            return Err("it has the same `null` for `None` and for `Some` of an empty value".into());
        }
        // A borrowed value is read back as an owned one.
        let is_same = discriminant(&read) == discriminant(value)
            || type_name::<T>().starts_with("alloc::borrow::Cow<");
        let is_same = is_same && has_same_forms(value, &read);
        Ok(match variants::replaced(value, debug(value), debug(&read)) {
            Some((written, read)) => Some(format!(": `{written}` as `{read}`")),
            None => (!is_same).then(String::new),
        })
    };
    checked_text(&|out| serde_json::to_writer(out, value), &change)
}

/// Reads JSON back, and describes how a variant has changed, if one has.
type FindChange<'a> = &'a dyn Fn(&str) -> Result<Option<String>, String>;

/// The part of [`to_text`] that is compiled once.
fn checked_text(
    write: &dyn Fn(&mut Output) -> serde_json::Result<()>,
    change: FindChange<'_>,
) -> Result<String, String> {
    let mut out = Output { bytes: Vec::new(), stack: Stack::own() };
    let mut written = Ok(());
    nesting::retry(&mut |stack| {
        out = Output { bytes: Vec::new(), stack };
        written = write(&mut out);
        !written.as_ref().is_err_and(serde_json::Error::is_io) || depth(&out.bytes) > MAX_DEPTH
    });
    written.map_err(|error| error.to_string())?;
    let text = String::from_utf8(out.bytes).map_err(|error| error.to_string())?;
    match change(&text) {
        Ok(None) => Ok(text),
        Ok(Some(change)) => Err(format!(
            "its JSON would be read back as another variant{change}; give the untagged enum a tag"
        )),
        Err(error) => Err(format!("its JSON cannot be read back: {error}")),
    }
}

/// Decodes JSON, on a larger stack if it is nested deeply.
pub(super) fn from_text<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let room = if depth(text.as_bytes()) > SHALLOW { Room::JSON } else { Room::default() };
    let mut read = Err(String::new());
    room.run(&mut || match serde_json::from_str(text) {
        Ok(value) => read = Ok(value),
        Err(error) => read = Err(error.to_string()),
    });
    read
}

/// Returns the deepest nesting of arrays and objects in JSON, which may be incomplete.
pub(super) fn depth(json: &[u8]) -> usize {
    let mut bytes = json.iter();
    let mut is_in_string = false;
    let mut depth = 0_usize;
    let mut deepest = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b'[' | b'{' if !is_in_string => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' if !is_in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

/// An output that limits stack usage.
struct Output {
    bytes: Vec<u8>,
    stack: Stack,
}

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stack.is_exhausted() {
            return Err(io::Error::other(TOO_DEEP));
        }
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
