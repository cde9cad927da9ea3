//! A postcard deserializer that counts [levels](super::nesting). Postcard itself decodes the
//! primitives.
//!
//! It replaces postcard's deserializer instead of wrapping it, because a wrapper would multiply the
//! generic code of every application type.

use postcard::{Error, Result};
use serde::{
    Deserialize, Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, EnumAccess, IntoDeserializer, MapAccess, SeqAccess,
        VariantAccess, Visitor,
    },
};

use super::{
    binary::TOO_DEEP,
    nesting::{self, Stack},
};

/// Decodes a value of at most `depth` levels, and returns it with the remaining bytes.
pub(super) fn take<T: DeserializeOwned>(bytes: &[u8], depth: usize) -> Result<(T, &[u8])> {
    let mut value = Err(TOO_DEEP);
    let mut rest = bytes;
    let room = nesting::retry(&mut |stack| {
        let mut reader = Reader { rest: bytes, levels: depth, stack, had_stack: true };
        value = T::deserialize(&mut reader);
        rest = reader.rest;
        reader.had_stack
    });
    let value = value?;
    room.record();
    Ok((value, rest))
}

struct Reader<'de> {
    rest: &'de [u8],
    /// The number of further levels that may be entered.
    levels: usize,
    stack: Stack,
    /// Whether the stack was large enough. The error cannot tell, because a type may replace it.
    had_stack: bool,
}

impl<'de> Reader<'de> {
    #[inline]
    fn primitive<T: Deserialize<'de>>(&mut self) -> Result<T> {
        let (value, rest) = postcard::take_from_bytes(self.rest)?;
        self.rest = rest;
        Ok(value)
    }

    #[inline]
    fn byte(&mut self) -> Result<u8> {
        let [byte, rest @ ..] = self.rest else { return Err(Error::DeserializeUnexpectedEnd) };
        self.rest = rest;
        Ok(*byte)
    }

    /// Enters a level. The caller increments `levels` when it leaves.
    #[inline]
    fn enter(&mut self) -> Result<()> {
        self.had_stack &= !self.stack.is_exhausted();
        if self.levels == 0 || !self.had_stack {
            return Err(TOO_DEEP);
        }
        self.levels -= 1;
        Ok(())
    }

    /// Reads the length of a collection, and enters it.
    #[inline]
    fn collection(&mut self) -> Result<Parts<'_, 'de>> {
        let left = self.primitive()?;
        self.enter()?;
        Ok(Parts { reader: self, left })
    }
}

macro_rules! primitives {
    ($($deserialize:ident $visit:ident,)*) => {$(
        #[inline]
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.primitive()?)
        }
    )*};
}

type Name = &'static str;

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    primitives! {
        deserialize_bool visit_bool, deserialize_char visit_char,
        deserialize_i8 visit_i8, deserialize_i16 visit_i16, deserialize_u16 visit_u16,
        deserialize_i32 visit_i32, deserialize_u32 visit_u32, deserialize_f32 visit_f32,
        deserialize_i64 visit_i64, deserialize_u64 visit_u64, deserialize_f64 visit_f64,
        deserialize_i128 visit_i128, deserialize_u128 visit_u128,
        deserialize_str visit_borrowed_str, deserialize_string visit_str,
        deserialize_bytes visit_borrowed_bytes, deserialize_byte_buf visit_bytes,
    }

    serde::forward_to_deserialize_any!(identifier ignored_any);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(Error::WontImplement)
    }

    #[inline]
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u8(self.byte()?)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: Name, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: Name, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Parts { reader: self, left: len })
    }

    fn deserialize_tuple_struct<V>(self, _: Name, len: usize, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        visitor.visit_seq(Parts { reader: self, left: len })
    }

    fn deserialize_struct<V>(self, _: Name, fields: &[Name], visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        visitor.visit_seq(Parts { reader: self, left: fields.len() })
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.byte()? {
            0 => return visitor.visit_none(),
            1 => self.enter()?,
            _ => return Err(Error::DeserializeBadOption),
        }
        let value = visitor.visit_some(&mut *self);
        self.levels += 1;
        value
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let value = visitor.visit_seq(self.collection()?);
        self.levels += 1;
        value
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let value = visitor.visit_map(self.collection()?);
        self.levels += 1;
        value
    }

    fn deserialize_enum<V>(self, _: Name, _: &[Name], visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        self.enter()?;
        let value = visitor.visit_enum(&mut *self);
        self.levels += 1;
        value
    }
}

impl<'de> EnumAccess<'de> for &mut Reader<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let index: u32 = self.primitive()?;
        let variant: Result<S::Value> = seed.deserialize(index.into_deserializer());
        Ok((variant?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Reader<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Parts { reader: self, left: len })
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[Name], visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Parts { reader: self, left: fields.len() })
    }
}

/// The elements, entries or fields of a value.
struct Parts<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        Ok(Some(seed.deserialize(&mut *self.reader)?))
    }

    /// Withholds a length that the input is too short for, so that nothing is allocated for it.
    #[inline]
    fn size_hint(&self) -> Option<usize> {
        (self.left <= self.reader.rest.len()).then_some(self.left)
    }
}

impl<'de> MapAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        SeqAccess::size_hint(self)
    }
}
