//! A digest of a command's value, which is the same for equal values.
//!
//! The encoded bytes are not, because they have the entries of a `HashMap` or a `HashSet` in random
//! order. Digests are stored, so the form that is hashed must not change.

use std::{any::type_name, fmt::Display};

use serde::{Serialize, Serializer, ser};
use xxhash_rust::xxh3::xxh3_64;

use super::{escape::Encoding, nesting};

/// A function that writes a command's fields.
type Write<'a> = &'a dyn Fn(&mut Canonical) -> Result<(), Failed>;

/// Returns the digest of a command whose encoding is `payload`.
pub(crate) fn digest(payload: &[u8], write: Write<'_>) -> Result<u64, Failed> {
    canonical(payload, write).map(|bytes| xxh3_64(&bytes))
}

fn canonical(payload: &[u8], write: Write<'_>) -> Result<Vec<u8>, Failed> {
    let has_names = Encoding::of(payload).0 != Encoding::Postcard;
    let mut written = Ok(Vec::new());
    nesting::retry(&mut |stack| {
        let bytes = Vec::with_capacity(3 * payload.len() + 8);
        let mut out = Canonical { bytes, has_names, stack, is_exhausted: false };
        written = write(&mut out).map(|()| out.bytes);
        !out.is_exhausted
    });
    written
}

/// Returns whether a type contains a [`Json`](crate::Json), or is serde's wrapper for a field with
/// the attribute `with`.
#[inline]
fn may_be_json(name: &str) -> bool {
    // The compiler evaluates the first condition, which rules out most types.
    name.bytes().any(|it| matches!(it, b'J' | b'W'))
        && (name.contains("::Json<") || name.contains("SerializeWith"))
}

/// The canonical form of a value. Like postcard, it is not affected by renamed fields or widened
/// numbers, unless the value is sent as JSON.
#[doc(hidden)]
pub struct Canonical {
    bytes: Vec<u8>,
    has_names: bool,
    stack: nesting::Stack,
    is_exhausted: bool,
}

/// The reason why a value has no canonical form.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failed(String);

impl ser::Error for Failed {
    fn custom<T: Display>(reason: T) -> Self {
        Self(reason.to_string())
    }
}

impl Canonical {
    /// Appends a value.
    pub fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
        self.is_exhausted |= self.stack.is_exhausted();
        if self.is_exhausted {
            return Err(Failed(nesting::TOO_DEEP.to_owned()));
        }
        let outer = self.has_names;
        self.has_names |= may_be_json(type_name::<T>());
        let written = value.serialize(&mut *self);
        self.has_names = outer;
        written
    }

    fn number(&mut self, mut number: u128) {
        while number >= 0x80 {
            self.bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.bytes.push(number as u8);
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u128);
        self.bytes.extend(text.as_bytes());
    }

    fn name(&mut self, name: &str) -> &mut Self {
        if self.has_names {
            self.text(name);
        }
        self
    }

    fn variant(&mut self, index: u32, name: &str) -> &mut Self {
        self.name("variant").name(name).number(index.into());
        self
    }

    fn parts(&mut self, kind: &str, is_unordered: bool) -> Result<Parts<'_>, Failed> {
        Ok(Parts { out: self.name(kind), starts: is_unordered.then(Vec::new) })
    }
}

/// The parts of a collection or a struct. Each follows a 1, and a 0 follows the last.
#[doc(hidden)]
pub struct Parts<'a> {
    out: &'a mut Canonical,
    /// Where each part begins, if they must be sorted.
    starts: Option<Vec<usize>>,
}

impl Parts<'_> {
    fn part<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Failed> {
        self.starts.iter_mut().for_each(|starts| starts.push(self.out.bytes.len()));
        self.out.bytes.push(1);
        self.out.name(name).value(value)
    }

    fn finish(self) -> Result<(), Failed> {
        let bytes = &mut self.out.bytes;
        let starts = self.starts.unwrap_or_default();
        let mut parts: Vec<_> = starts.into_iter().rev().map(|at| bytes.split_off(at)).collect();
        parts.sort_unstable();
        bytes.extend(parts.into_iter().flatten().chain([0]));
        Ok(())
    }
}

macro_rules! numbers {
    ($($method:ident($ty:ty) $kind:literal $convert:expr;)*) => {$(
        fn $method(self, value: $ty) -> Result<(), Failed> {
            self.name($kind).number($convert(value));
            Ok(())
        }
    )*};
}

fn zigzag(number: impl Into<i128>) -> u128 {
    let number = number.into();
    ((number << 1) ^ (number >> 127)) as u128
}

fn bits(number: impl Into<f64>) -> u128 {
    number.into().to_bits().into()
}

impl<'a> Serializer for &'a mut Canonical {
    type Ok = ();
    type Error = Failed;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    numbers! {
        serialize_bool(bool) "bool" u128::from;
        serialize_u8(u8) "unsigned" u128::from;
        serialize_u16(u16) "unsigned" u128::from;
        serialize_u32(u32) "unsigned" u128::from;
        serialize_u64(u64) "unsigned" u128::from;
        serialize_u128(u128) "unsigned" u128::from;
        serialize_i8(i8) "signed" zigzag;
        serialize_i16(i16) "signed" zigzag;
        serialize_i32(i32) "signed" zigzag;
        serialize_i64(i64) "signed" zigzag;
        serialize_i128(i128) "signed" zigzag;
        serialize_f32(f32) "float" bits;
        serialize_f64(f64) "float" bits;
    }

    fn is_human_readable(&self) -> bool {
        self.has_names
    }

    fn serialize_char(self, value: char) -> Result<(), Failed> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<(), Failed> {
        self.name("text").text(value);
        Ok(())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Failed> {
        if self.has_names {
            return self.collect_seq(value);
        }
        // The same form, without a check of the stack and the type for each byte.
        let mut end = self.bytes.len();
        self.bytes.resize(end + 3 * value.len(), 1);
        for byte in value {
            self.bytes[end + 1] = *byte;
            end += 2 + usize::from(byte >> 7);
        }
        self.bytes.truncate(end);
        self.bytes.push(0);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Failed> {
        self.serialize_unit_variant("", 0, "None")
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Failed> {
        self.variant(1, "Some").value(value)
    }

    fn serialize_unit(self) -> Result<(), Failed> {
        self.name("unit");
        Ok(())
    }

    fn serialize_unit_struct(self, _: &str) -> Result<(), Failed> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, index: u32, name: &str) -> Result<(), Failed> {
        self.variant(index, name).serialize_unit()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &str,
        it: &T,
    ) -> Result<(), Failed> {
        self.value(it)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        index: u32,
        name: &str,
        value: &T,
    ) -> Result<(), Failed> {
        self.variant(index, name).value(value)
    }

    /// Only its type tells a set from a list.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<(), Failed> {
        let is_set = type_name::<I>().split('<').next().is_some_and(|it| it.ends_with("HashSet"));
        let mut parts = self.parts("list", is_set)?;
        items.into_iter().try_for_each(|item| parts.part("", &item))?;
        parts.finish()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, Failed> {
        self.parts("list", false)
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a>, Failed> {
        self.parts("list", false)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Parts<'a>, Failed> {
        self.parts("list", false)
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        index: u32,
        name: &str,
        _: usize,
    ) -> Result<Parts<'a>, Failed> {
        self.variant(index, name).parts("list", false)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'a>, Failed> {
        self.parts("map", true)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Parts<'a>, Failed> {
        self.parts("struct", false)
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        index: u32,
        name: &str,
        _: usize,
    ) -> Result<Parts<'a>, Failed> {
        self.variant(index, name).parts("struct", false)
    }
}

macro_rules! compounds {
    ($($compound:ident $method:ident($($name:ident)?);)*) => {$(
        impl ser::$compound for Parts<'_> {
            type Ok = ();
            type Error = Failed;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: &'static str,)?
                value: &T,
            ) -> Result<(), Failed> {
                self.part([$($name,)? ""][0], value)
            }

            fn end(self) -> Result<(), Failed> {
                self.finish()
            }
        }
    )*};
}

compounds! {
    SerializeSeq serialize_element();
    SerializeTuple serialize_element();
    SerializeTupleStruct serialize_field();
    SerializeTupleVariant serialize_field();
    SerializeStruct serialize_field(name);
    SerializeStructVariant serialize_field(name);
}

impl ser::SerializeMap for Parts<'_> {
    type Ok = ();
    type Error = Failed;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Failed> {
        self.part("", key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
        self.out.value(value)
    }

    fn end(self) -> Result<(), Failed> {
        self.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashMap, HashSet};

    use serde_json::{Value, json};

    use super::*;
    use crate::{Command, Json};

    #[derive(Command, Default)]
    #[command(reply = ())]
    struct Input {
        list: Vec<String>,
        map: HashMap<u8, HashSet<i32>>,
        pair: (Option<u32>, Option<u32>),
        wrapped: Option<Json<HashMap<u8, u8>>>,
    }

    #[derive(Command)]
    #[command(reply = ())]
    struct Free(Value);

    fn of<C: Command>(command: C) -> u64 {
        digest(&command.encode().unwrap(), &|out| command.canonical(out)).unwrap()
    }

    #[test]
    fn hash_maps_and_sets_may_change_their_order() {
        let input = || Input {
            map: (0..20).map(|key| (key, (-9..9).collect())).collect(),
            wrapped: Some(Json((0..20).map(|key| (key, key)).collect())),
            ..Input::default()
        };
        assert_eq!((0..9).map(|_| of(input())).collect::<BTreeSet<_>>().len(), 1);
    }

    #[test]
    fn different_values_have_different_digests() {
        let list = |it: &[&str]| Input {
            list: it.iter().map(ToString::to_string).collect(),
            ..Input::default()
        };
        let map = |it: [(u8, i32); 2]| Input {
            map: it.map(|(key, value)| (key, [value].into())).into(),
            ..Input::default()
        };
        let pair = |pair| Input { pair, ..Input::default() };
        let typed = [
            list(&["cust-12"]),
            list(&["cust-21"]),
            list(&["a", "b"]),
            list(&["b", "a"]),
            list(&["ab"]),
            map([(1, 1), (2, 2)]),
            map([(1, 2), (2, 1)]),
            pair((Some(1), None)),
            pair((None, Some(1))),
        ];
        let free = [json!(1), json!(true), json!({"a": 1}), json!({"b": 1}), json!([]), json!({})];
        let all: BTreeSet<_> = typed.map(of).into_iter().chain(free.map(Free).map(of)).collect();
        assert_eq!(all.len(), 15);
    }

    /// Idempotency keys derive from these bytes. Never change the expected value.
    #[test]
    fn bytes_have_the_form_of_a_list() {
        let list: Vec<u8> = (0..=255).collect();
        let bytes = bytes::Bytes::from(list.clone());
        let of_list = canonical(&[], &|out| out.value(&list)).unwrap();
        assert_eq!(canonical(&[], &|out| out.value(&bytes)).unwrap(), of_list);
    }

    #[test]
    fn canonical_form_is_stable() {
        let value = (300_u32, -2_i8, "a", Some(()), HashMap::from([(2_u8, true), (1, false)]));
        let bytes = canonical(&[], &|out| out.value(&value)).unwrap();
        assert_eq!(bytes, b"\x01\xac\x02\x01\x03\x01\x01a\x01\x01\x01\x01\x01\0\x01\x02\x01\0\0");
    }
}
