//! Rendering of encoded values as JSON, using only their shape.

use data_encoding::HEXLOWER;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::model::{Shape, Type};
use crate::codec::{
    escape::Encoding,
    nesting::{self, Stack, TOO_DEEP},
};

/// The most values that a payload may yield beyond a multiple of its length. Values of a unit type
/// take no bytes, so a short payload could otherwise claim any number of them.
const SPARE_VALUES: usize = 1 << 16;
const VALUES_PER_BYTE: usize = 64;
/// The deepest nesting that is rendered, counting structs and tuples too. Printing the result takes
/// stack for each level.
const MAX_DEPTH: usize = 1024;

/// The reason why stored bytes cannot be rendered as JSON.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RenderError {
    /// No shape is recorded for the data. Either no node has started with its type, or its encoding
    /// is hand-written.
    #[error("no shape is recorded for {subject}")]
    NoShape {
        /// The event, state, command or reply.
        subject: String,
    },
    /// The bytes do not match the shape.
    #[error("the bytes do not match the recorded shape: {reason}")]
    Malformed {
        /// What did not match.
        reason: String,
    },
}

pub(crate) fn malformed(reason: impl ToString) -> RenderError {
    RenderError::Malformed { reason: reason.to_string() }
}

type Rendered = Result<Value, RenderError>;

impl Shape {
    /// Renders a value of this shape as JSON, following the conventions of `serde_json`.
    ///
    /// Numbers that JSON cannot hold become strings, and a map with compound keys becomes an array
    /// of pairs.
    ///
    /// # Errors
    ///
    /// Returns [`RenderError::Malformed`] unless the bytes are exactly one value of this shape, and
    /// if that value is nested more than 1,024 times.
    pub fn to_json(&self, bytes: &[u8]) -> Rendered {
        self.render(Encoding::Postcard, bytes, Reader::value)
    }

    /// Renders the fields of an event or command.
    pub(crate) fn fields_to_json(&self, payload: &[u8]) -> Rendered {
        let (encoding, bytes) = Encoding::of(payload);
        self.render(encoding, bytes, |reader, root| reader.compound(root, Reader::field))
    }

    /// Like [`fields_to_json`](Self::fields_to_json), for people: bytes become `0x` and their digits.
    pub(crate) fn fields_to_readable(&self, payload: &[u8]) -> Rendered {
        let (encoding, bytes) = Encoding::of(payload);
        self.render(encoding, bytes, |reader, root| {
            reader.shows_hex = true;
            reader.compound(root, Reader::field)
        })
    }

    /// Renders a reply, without its tag.
    pub(crate) fn reply_to_json(&self, payload: &[u8]) -> Rendered {
        let (encoding, bytes) = Encoding::of(payload);
        self.render(encoding, bytes, Reader::field)
    }

    fn render<'a>(&'a self, encoding: Encoding, rest: &'a [u8], read: Read<'a>) -> Rendered {
        let budget = rest.len().saturating_mul(VALUES_PER_BYTE).saturating_add(SPARE_VALUES);
        let mut rendered = Ok(Value::Null);
        nesting::retry(&mut |stack| {
            let mut reader = Reader {
                shape: self,
                encoding,
                rest,
                budget,
                depth: 0,
                stack,
                had_stack: true,
                shows_hex: false,
            };
            rendered = read(&mut reader, &self.root).and_then(|value| match reader.rest.len() {
                0 => Ok(value),
                rest => Err(malformed(format!("{rest} trailing bytes"))),
            });
            reader.had_stack
        });
        rendered
    }
}

struct Reader<'a> {
    shape: &'a Shape,
    encoding: Encoding,
    rest: &'a [u8],
    budget: usize,
    depth: usize,
    stack: Stack,
    /// Whether the stack was large enough.
    had_stack: bool,
    shows_hex: bool,
}

type Read<'a> = fn(&mut Reader<'a>, &'a Type) -> Rendered;

impl<'a> Reader<'a> {
    fn take<T: Deserialize<'a>>(&mut self) -> Result<T, RenderError> {
        let (value, rest) = postcard::take_from_bytes(self.rest).map_err(malformed)?;
        self.rest = rest;
        Ok(value)
    }

    fn plain<T: Deserialize<'a> + Into<Value>>(&mut self) -> Rendered {
        self.take::<T>().map(Into::into)
    }

    /// Reads a number that JSON may be unable to hold.
    fn number<T: Deserialize<'a> + ToString + serde::Serialize>(&mut self) -> Rendered {
        let number: T = self.take()?;
        let value = serde_json::to_value(&number).ok().filter(Value::is_number);
        Ok(value.unwrap_or_else(|| number.to_string().into()))
    }

    /// Reads one of a payload's own fields.
    fn field(&mut self, ty: &'a Type) -> Rendered {
        match self.encoding {
            Encoding::Postcard => self.value(ty),
            Encoding::Json => self.primitive(&Type::Json),
            Encoding::Unreadable => Err(malformed(String::from_utf8_lossy(self.rest))),
        }
    }

    fn value(&mut self, ty: &'a Type) -> Rendered {
        self.budget = self.budget.checked_sub(1).ok_or_else(|| malformed("too many values"))?;
        self.had_stack = !self.stack.is_exhausted();
        if self.depth == MAX_DEPTH || !self.had_stack {
            return Err(malformed(TOO_DEEP));
        }
        self.depth += 1;
        let value = self.contents(ty);
        self.depth -= 1;
        value
    }

    fn contents(&mut self, ty: &'a Type) -> Rendered {
        match self.shape.resolve(ty) {
            Type::Option(inner) if self.take::<bool>()? => self.value(inner),
            Type::Option(_) => Ok(Value::Null),
            Type::Seq(item) if self.shows_hex && **item == Type::U8 => self.primitive(&Type::Bytes),
            Type::Seq(item) => (0..self.take::<usize>()?).map(|_| self.value(item)).collect(),
            Type::Map(key, value) => self.map(key, value),
            Type::Enum(variants) => {
                let index: u32 = self.take()?;
                let variant = variants.get(index as usize);
                let variant = variant.ok_or_else(|| malformed(format!("no variant {index}")))?;
                if variant.ty == Type::Empty {
                    return Ok(variant.name.clone().into());
                }
                Ok(Map::from_iter([(variant.name.clone(), self.value(&variant.ty)?)]).into())
            }
            ty => self.compound(ty, Self::value),
        }
    }

    fn compound(&mut self, ty: &'a Type, read: Read<'a>) -> Rendered {
        match ty {
            Type::Tuple(items) => items.iter().map(|item| read(self, item)).collect(),
            Type::Struct(fields) => fields
                .iter()
                .map(|field| Ok((field.name.clone(), read(self, &field.ty)?)))
                .collect(),
            ty => self.primitive(ty),
        }
    }

    fn map(&mut self, key: &'a Type, value: &'a Type) -> Rendered {
        let entries =
            (0..self.take::<usize>()?).map(|_| Ok((self.value(key)?, self.value(value)?)));
        let entries: Vec<(Value, Value)> = entries.collect::<Result<_, _>>()?;
        if entries.iter().any(|(key, _)| key.is_array() || key.is_object()) {
            return Ok(entries.into_iter().map(|(key, value)| vec![key, value]).collect());
        }
        let text = |key: Value| key.as_str().map_or_else(|| key.to_string(), str::to_owned);
        Ok(entries.into_iter().map(|(key, value)| (text(key), value)).collect())
    }

    fn primitive(&mut self, ty: &Type) -> Rendered {
        match ty {
            Type::Unit => Ok(Value::Null),
            Type::Bool => self.plain::<bool>(),
            Type::U8 => self.plain::<u8>(),
            Type::U16 | Type::U32 | Type::U64 => self.plain::<u64>(),
            Type::I8 => self.plain::<i8>(),
            Type::I16 | Type::I32 | Type::I64 => self.plain::<i64>(),
            Type::U128 => self.number::<u128>(),
            Type::I128 => self.number::<i128>(),
            Type::F32 => self.number::<f32>(),
            Type::F64 => self.number::<f64>(),
            Type::Char | Type::String => self.plain::<&str>(),
            Type::Bytes if self.shows_hex => {
                Ok(format!("0x{}", HEXLOWER.encode(self.take()?)).into())
            }
            Type::Bytes => self.plain::<&[u8]>(),
            Type::Uuid => {
                let bytes = self.take::<&[u8]>()?.try_into().map_err(malformed)?;
                let hex = format!("{:032x}", u128::from_be_bytes(bytes));
                Ok([0..8, 8..12, 12..16, 16..20, 20..32].map(|at| &hex[at]).join("-").into())
            }
            Type::Json => serde_json::from_str(self.take()?).map_err(malformed),
            _ => Err(malformed("the shape does not describe this part of the value")),
        }
    }
}
