//! The encoding of keys. Encoded values compare like the values under a derived `Ord`, and none is
//! a prefix of another value of the same type.

use std::fmt::Display;

use chrono::{DateTime, FixedOffset};
use serde::{Serialize, Serializer, ser};

use super::error::{ReadError, Result};

/// Returns the encoding of a value.
pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>> {
    Encoder { out: Vec::new(), orders_times: true }.finish(value)
}

/// Returns the encoding of a part's key, in which a time stays text. It is the address of stored
/// rows and, unlike an index's key, cannot be checked against them, so it must never change.
pub(super) fn encode_part<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>> {
    Encoder { out: Vec::new(), orders_times: false }.finish(value)
}

/// Appends the bytes with which every string that starts with `bytes` begins.
pub(super) fn push_open(out: &mut Vec<u8>, bytes: &[u8]) {
    for &byte in bytes {
        out.push(byte);
        if byte == 0 {
            out.push(1);
        }
    }
}

/// Appends a complete string.
pub(super) fn push(out: &mut Vec<u8>, bytes: &[u8]) {
    push_open(out, bytes);
    out.extend([0, 0]);
}

/// Removes a string without zero bytes from the front of `bytes`.
pub(super) fn take_name<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let (name, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == 0)?);
    *bytes = rest.strip_prefix(&[0, 0])?;
    str::from_utf8(name).ok()
}

/// Returns the first key after all that start with `prefix`, which must have a byte below 255.
pub(super) fn after(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if last < u8::MAX {
            prefix.push(last + 1);
            break;
        }
    }
    prefix
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Invalid(String);

impl ser::Error for Invalid {
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

type Done = Result<(), Invalid>;

struct Encoder {
    out: Vec<u8>,
    /// Whether a value that is displayed as a time with an offset is encoded as its instant.
    orders_times: bool,
}

impl Encoder {
    fn finish<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Vec<u8>> {
        value.serialize(&mut self).map_err(|Invalid(reason)| ReadError::invalid(reason))?;
        Ok(self.out)
    }

    fn put(&mut self, bytes: &[u8]) -> Done {
        self.out.extend(bytes);
        Ok(())
    }

    fn variant(&mut self, index: u32) -> &mut Self {
        let short = u8::try_from(index).unwrap_or(u8::MAX);
        self.out.push(short);
        if short == u8::MAX {
            self.out.extend(index.to_be_bytes());
        }
        self
    }
}

macro_rules! integers {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Done {
            // This flips the sign bit, if there is one.
            self.put(&(value ^ <$type>::MIN).to_be_bytes())
        }
    )*};
}

type Name = &'static str;

impl Serializer for &mut Encoder {
    type Ok = ();
    type Error = Invalid;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = ser::Impossible<(), Invalid>;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    integers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);
    integers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    integers!(serialize_u128: u128, serialize_i128: i128);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> Done {
        self.put(&[value.into()])
    }

    fn serialize_f32(self, value: f32) -> Done {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Done {
        // The addition turns negative zero into zero.
        let bits = if value.is_nan() { f64::NAN.abs() } else { value + 0.0 }.to_bits();
        self.serialize_u64(if bits >> 63 == 1 { !bits } else { bits | 1 << 63 })
    }

    fn serialize_char(self, value: char) -> Done {
        self.serialize_u32(value.into())
    }

    fn serialize_str(self, value: &str) -> Done {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Done {
        push(&mut self.out, value);
        Ok(())
    }

    /// The text of a time does not sort like the time: `00.5Z` precedes `00Z`, and offsets differ.
    /// A `String` does not arrive here, so it keeps its own order.
    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Done {
        let text = value.to_string();
        match text.parse::<DateTime<FixedOffset>>() {
            Ok(time) if self.orders_times => {
                let instant = encode(&(time.timestamp(), time.timestamp_subsec_nanos()));
                self.serialize_bytes(&instant.map_err(<Invalid as ser::Error>::custom)?)
            }
            _ => self.serialize_str(&text),
        }
    }

    fn serialize_none(self) -> Done {
        self.put(&[0])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        value.serialize(self.variant(1))
    }

    fn serialize_unit(self) -> Done {
        Ok(())
    }

    fn serialize_unit_struct(self, _: Name) -> Done {
        Ok(())
    }

    fn serialize_unit_variant(self, _: Name, index: u32, _: Name) -> Done {
        self.variant(index);
        Ok(())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Done {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T>(self, _: Name, index: u32, _: Name, value: &T) -> Done
    where
        T: Serialize + ?Sized,
    {
        value.serialize(self.variant(index))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Invalid> {
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Invalid> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: Name, _: usize) -> Result<Self, Invalid> {
        Ok(self)
    }

    fn serialize_tuple_variant(self, _: Name, at: u32, _: Name, _: usize) -> Result<Self, Invalid> {
        Ok(self.variant(at))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self::SerializeMap, Invalid> {
        Err(Invalid("a key cannot contain a map".into()))
    }

    fn serialize_struct(self, _: Name, _: usize) -> Result<Self, Invalid> {
        Ok(self)
    }

    fn serialize_struct_variant(self, _: Name, n: u32, _: Name, _: usize) -> Result<Self, Invalid> {
        Ok(self.variant(n))
    }
}

impl ser::SerializeSeq for &mut Encoder {
    type Ok = ();
    type Error = Invalid;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Done {
        value.serialize(self.variant(1))
    }

    fn end(self) -> Done {
        self.put(&[0])
    }
}

macro_rules! fields {
    ($($trait:ident: $method:ident($($name:ty)?)),*) => {$(
        impl ser::$trait for &mut Encoder {
            type Ok = ();
            type Error = Invalid;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Done {
                value.serialize(&mut **self)
            }

            fn end(self) -> Done {
                Ok(())
            }
        }
    )*};
}

fields!(SerializeTuple: serialize_element(), SerializeTupleStruct: serialize_field());
fields!(SerializeTupleVariant: serialize_field());
fields!(SerializeStruct: serialize_field(Name), SerializeStructVariant: serialize_field(Name));

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_ascending<T: Serialize + std::fmt::Debug>(values: &[T]) {
        for pair in values.windows(2) {
            let (low, high) = (encode(&pair[0]).unwrap(), encode(&pair[1]).unwrap());
            assert!(low < high && !high.starts_with(&low), "{pair:?}");
        }
    }

    #[test]
    fn encoding_preserves_order_and_is_prefix_free() {
        #[derive(Debug, Serialize)]
        enum Shape {
            Point,
            Circle(u8),
            Square { side: i8 },
        }
        use Shape::{Circle, Point, Square};
        assert_ascending(&[i64::MIN, -256, -1, 0, 1, 255, 256, i64::MAX]);
        assert_ascending(&[0, 255, 256, u128::MAX]);
        assert_ascending(&[f64::NEG_INFINITY, -1.5, -1e-9, 0.0, 1e-9, 2.0, f64::MAX, -f64::NAN]);
        assert_ascending(&["", "\0", "\0\0", "\0a", "\u{1}", "a", "a\0", "ab", "b", "é"]);
        assert_ascending(&[("a", 255u8), ("a\0", 0), ("ab", 0)]);
        assert_ascending(&[None, Some(false), Some(true)]);
        assert_ascending(&[vec![], vec![0u8], vec![0, 0], vec![1]]);
        assert_ascending(&[Point, Circle(0), Circle(9), Square { side: -1 }, Square { side: 0 }]);
        assert_eq!(encode(&-0.0), encode(&0.0));
    }

    #[test]
    fn golden_bytes() {
        let bytes = encode(&("a\0", -2i16, Some(7u8), true)).unwrap();
        assert_eq!(bytes, b"a\0\x01\0\0\x7f\xfe\x01\x07\x01");
    }
}
