//! Encoding of JSON as a payload, using only its shape. This is the inverse of
//! [`render`](super::render).
//!
//! Values stay text until their type is known, so no number passes through a float.

use std::{borrow::Cow, cell::OnceCell, collections::BTreeSet, fmt, str::FromStr};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

use super::model::{Member, Shape, Type};
use crate::codec::{escape::Encoding, nesting::TOO_DEEP};

/// The deepest nesting that is encoded. Each level reads its text once more.
const MAX_DEPTH: usize = 256;
/// The most bytes of text that all levels together may read.
const MAX_READ_BYTES: usize = 1 << 30;
/// The largest result. Omitted fields take bytes too, so it can be much longer than the text.
const MAX_WRITTEN_BYTES: usize = 64 << 20;
/// The most characters of a value that an error quotes.
const MAX_QUOTED: usize = 40;

/// The reason why JSON does not fit a shape.
#[derive(Debug, thiserror::Error)]
#[error("payload{path}: {reason}")]
pub(crate) struct Mismatch {
    /// The path to the value, such as `.lines[2].sku`.
    path: String,
    reason: String,
}

impl Mismatch {
    fn new(reason: impl ToString) -> Self {
        Self { path: String::new(), reason: reason.to_string() }
    }

    fn expected(what: impl fmt::Display, json: &str) -> Self {
        Self::new(format!("expected {what}, but found {}", shorten(json)))
    }

    fn within(mut self, step: fmt::Arguments<'_>) -> Self {
        self.path.insert_str(0, &shorten(&step.to_string()));
        self
    }
}

/// Shortens text that an error quotes.
pub(crate) fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// What happens to the members of an object that are not fields of its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unknown {
    Refused,
    Ignored,
}

type Written = Result<(), Mismatch>;

impl Shape {
    /// Encodes the fields of an event from valid JSON without surrounding whitespace.
    pub(crate) fn fields_from_json(&self, json: &str) -> Result<Vec<u8>, Mismatch> {
        self.encode_json(Encoding::Postcard, json, Unknown::Refused)
    }

    /// Encodes the fields of a command. A single unnamed field never has an array around it. If a
    /// type needs a self-describing format, all fields stay JSON, and only decoding checks them.
    pub(crate) fn message_from_json(
        &self,
        json: &str,
        unknown: Unknown,
    ) -> Result<Vec<u8>, Mismatch> {
        let stays_json = self.contains(|ty| *ty == Type::Any);
        let encoding = if stays_json { Encoding::Json } else { Encoding::Postcard };
        match self.only_field() {
            Some(_) => self.encode_json(encoding, &format!("[{json}]"), unknown),
            None => self.encode_json(encoding, json, unknown),
        }
    }

    fn encode_json(
        &self,
        encoding: Encoding,
        json: &str,
        unknown: Unknown,
    ) -> Result<Vec<u8>, Mismatch> {
        let out = encoding.prefix();
        let mut writer = Writer { shape: self, encoding, unknown, out, depth: 0, read_bytes: 0 };
        let has_no_fields = match &self.root {
            Type::Tuple(items) => items.is_empty(),
            Type::Struct(fields) => fields.is_empty(),
            _ => false,
        };
        match &self.root {
            _ if has_no_fields && ["{}", "[]"].contains(&json) => {}
            _ if has_no_fields && unknown == Unknown::Ignored && json.starts_with('{') => {}
            // A single unnamed field needs no array around it.
            Type::Tuple(items) if items.len() == 1 && !json.starts_with('[') => {
                writer.value(&items[0], json)?;
            }
            root => writer.value(root, json)?,
        }
        Ok(writer.out)
    }
}

/// The members of a JSON object in their order, including duplicates.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

fn read<'a, T: Deserialize<'a>>(json: &'a str, what: &str) -> Result<T, Mismatch> {
    serde_json::from_str(json).map_err(|_| Mismatch::expected(what, json))
}

/// Returns the text of a number, which may be in quotes.
fn digits(json: &str) -> &str {
    json.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(json)
}

/// Parses an integer, which may be in quotes or end with `.0`.
pub(crate) fn integer<T: FromStr>(json: &str) -> Option<T> {
    let text = digits(json);
    text.strip_suffix(".0").unwrap_or(text).parse().ok()
}

/// Fails for a number that a type such as a decimal would get rounded, because JSON gives it a float.
fn check_digits(json: &str) -> Written {
    let significant = |text: &str| {
        let digits = text.split(['e', 'E']).next().unwrap_or(text).replace(['-', '.'], "");
        digits.trim_matches('0').to_owned()
    };
    let is_integer = json.parse::<i64>().is_ok() || json.parse::<u64>().is_ok();
    let Some(float) = json.parse::<f64>().ok().filter(|_| !is_integer) else { return Ok(()) };
    // Some programs write every float with 17 digits.
    let forms = [format!("{float:e}"), format!("{float:.16e}")];
    match forms.iter().any(|form| significant(form) == significant(json)) {
        true => Ok(()),
        false => {
            Err(Mismatch::new(format!("{} would be rounded; put it in quotes", shorten(json))))
        }
    }
}

/// Removes the quotes around the integers of a value that stays JSON. Returns `None` if the value
/// is to be left as it is. `rounded` gets the first failure of [`check_digits`].
fn unquote(
    (shape, rounded): (&Shape, &OnceCell<Mismatch>),
    ty: &Type,
    json: &str,
    depth: usize,
) -> Option<String> {
    let part = |ty: Option<&Type>, json: &RawValue| {
        let changed = ty.and_then(|ty| unquote((shape, rounded), ty, json.get(), depth + 1));
        changed.unwrap_or_else(|| json.get().to_owned())
    };
    let array = |types: &mut dyn Iterator<Item = &Type>| {
        let items = serde_json::from_str::<Vec<&RawValue>>(json).ok()?.into_iter();
        let items: Vec<_> = items.map(|item| part(types.next(), item)).collect();
        Some(format!("[{}]", items.join(",")))
    };
    let object = |known: &[Member], other: Option<&Type>| {
        let members = serde_json::from_str::<Members<'_>>(json).ok()?.0.into_iter();
        let members = members.map(|(name, value)| {
            let ty = known.iter().find(|it| it.is_named(&name)).map(|it| &it.ty).or(other);
            format!("{}:{}", serde_json::Value::String(name), part(ty, value))
        });
        Some(format!("{{{}}}", members.collect::<Vec<_>>().join(",")))
    };
    match shape.resolve(ty) {
        _ if depth > MAX_DEPTH => None,
        Type::U64 | Type::U128 => integer::<u128>(json).map(|it| it.to_string()),
        Type::I64 | Type::I128 => integer::<i128>(json).map(|it| it.to_string()),
        Type::Any | Type::Json => {
            rounded.set(check_digits(json).err()?).ok();
            None
        }
        Type::Option(inner) => unquote((shape, rounded), inner, json, depth + 1),
        Type::Seq(item) => array(&mut std::iter::repeat(&**item)),
        Type::Tuple(items) => array(&mut items.iter()),
        Type::Map(_, value) => object(&[], Some(value)),
        Type::Struct(members) | Type::Enum(members) => object(members, None),
        _ => None,
    }
}

fn names(members: &[Member]) -> String {
    members.iter().map(|member| format!("{:?}", member.name)).collect::<Vec<_>>().join(", ")
}

struct Writer<'a> {
    shape: &'a Shape,
    encoding: Encoding,
    unknown: Unknown,
    out: Vec<u8>,
    depth: usize,
    read_bytes: usize,
}

impl<'a> Writer<'a> {
    fn put(&mut self, value: impl Serialize) -> Written {
        let out = std::mem::take(&mut self.out);
        self.out = postcard::to_extend(&value, out).map_err(Mismatch::new)?;
        Ok(())
    }

    fn value(&mut self, ty: &'a Type, json: &str) -> Written {
        if self.depth == MAX_DEPTH {
            return Err(Mismatch::new(TOO_DEEP));
        }
        self.read_bytes += json.len();
        if self.read_bytes > MAX_READ_BYTES || self.out.len() > MAX_WRITTEN_BYTES {
            return Err(Mismatch::new("too large"));
        }
        self.depth += 1;
        match self.shape.resolve(ty) {
            _ if self.encoding == Encoding::Json && self.depth > 1 => {
                let rounded = OnceCell::new();
                let changed = unquote((self.shape, &rounded), ty, json, self.depth);
                rounded
                    .into_inner()
                    .map_or_else(|| self.put(changed.as_deref().unwrap_or(json)), Err)
            }
            Type::Option(_) if json == "null" => self.put(false),
            Type::Option(inner) => self.put(true).and_then(|()| self.value(inner, json)),
            Type::Seq(item) => self.sequence(item, json),
            Type::Tuple(items) => self.tuple(items, json),
            Type::Map(key, value) => self.map(key, value, json),
            Type::Struct(fields) => self.fields(fields, json),
            Type::Enum(variants) => self.variant(variants, json),
            ty => self.primitive(ty, json),
        }?;
        self.depth -= 1;
        Ok(())
    }

    fn item(&mut self, ty: &'a Type, at: usize, json: &str) -> Written {
        self.value(ty, json).map_err(|error| error.within(format_args!("[{at}]")))
    }

    fn member(&mut self, ty: &'a Type, name: &str, json: &str) -> Written {
        self.value(ty, json).map_err(|error| error.within(format_args!(".{name}")))
    }

    fn sequence(&mut self, item: &'a Type, json: &str) -> Written {
        let values: Vec<&RawValue> = read(json, "an array")?;
        self.put(values.len())?;
        values.iter().enumerate().try_for_each(|(at, value)| self.item(item, at, value.get()))
    }

    fn tuple(&mut self, items: &'a [Type], json: &str) -> Written {
        let values = serde_json::from_str::<Vec<&RawValue>>(json).ok();
        let Some(values) = values.filter(|values| values.len() == items.len()) else {
            return Err(Mismatch::expected(format!("an array of {} values", items.len()), json));
        };
        let mut pairs = items.iter().zip(values).enumerate();
        pairs.try_for_each(|(at, (ty, value))| self.item(ty, at, value.get()))
    }

    fn fields(&mut self, fields: &'a [Member], json: &str) -> Written {
        let Members(given) = read(json, "an object")?;
        let mut values = vec![None; fields.len()];
        for (name, value) in &given {
            let Some(at) = fields.iter().position(|field| field.is_named(name)) else {
                if self.unknown == Unknown::Ignored {
                    continue;
                }
                let name = shorten(name);
                let known = names(fields);
                return Err(Mismatch::new(format!("unknown field {name:?}; expected [{known}]")));
            };
            if values[at].replace(value.get()).is_some() {
                return Err(Mismatch::new(format!("the field {name:?} is given twice")));
            }
        }
        for (Member { name, ty, .. }, value) in fields.iter().zip(values) {
            let is_optional = matches!(self.shape.resolve(ty), Type::Option(_));
            let value = value.or(is_optional.then_some("null"));
            let missing = || Mismatch::new(format!("the field {name:?} is missing"));
            self.member(ty, name, value.ok_or_else(missing)?)?;
        }
        Ok(())
    }

    fn variant(&mut self, variants: &'a [Member], json: &str) -> Written {
        let unknown = || Mismatch::expected(format!("one of [{}]", names(variants)), json);
        let (name, contents) = match serde_json::from_str(json) {
            Ok(Members(mut members)) if members.len() == 1 => {
                let (name, contents) = members.remove(0);
                (name, contents.get())
            }
            _ => (serde_json::from_str(json).map_err(|_| unknown())?, "null"),
        };
        let at = variants.iter().position(|variant| variant.is_named(&name)).ok_or_else(unknown)?;
        self.put(at)?;
        self.member(&variants[at].ty, &name, contents)
    }

    fn map(&mut self, key: &'a Type, value: &'a Type, json: &str) -> Written {
        let entries: Vec<(Cow<'_, str>, &RawValue)> = if json.starts_with('[') {
            let pairs: Vec<(&RawValue, &RawValue)> = read(json, "an object or an array of pairs")?;
            pairs.into_iter().map(|(key, value)| (key.get().into(), value)).collect()
        } else {
            let Members(members) = read(json, "an object")?;
            let entry = |(name, value)| (Cow::Owned(self.key_json(key, name)), value);
            members.into_iter().map(entry).collect()
        };
        self.put(entries.len())?;
        let mut seen = BTreeSet::new();
        for (name, json) in entries {
            let start = self.out.len();
            self.member(key, digits(&name), &name)?;
            if !seen.insert(self.out[start..].to_vec()) {
                return Err(Mismatch::new(format!("the key {} is given twice", shorten(&name))));
            }
            self.member(value, digits(&name), json.get())?;
        }
        Ok(())
    }

    /// Returns the JSON value that the name of an object's member stands for.
    fn key_json(&self, ty: &Type, name: String) -> String {
        match (self.shape.resolve(ty), name.as_str()) {
            (Type::Bool, "true" | "false") | (Type::Option(_) | Type::Unit, "null") => name,
            _ => serde_json::Value::String(name).to_string(),
        }
    }

    fn whole<T: FromStr + Serialize>(&mut self, ty: &Type, json: &str) -> Written {
        let expected = || format!("an integer that fits {}", self.shape.text(ty));
        let number: T = integer(json).ok_or_else(|| Mismatch::expected(expected(), json))?;
        self.put(number)
    }

    fn float<T>(&mut self, ty: &Type, json: &str) -> Written
    where
        T: FromStr + Serialize + Copy + Into<f64>,
    {
        let text = digits(json);
        // A number that is too large is parsed as infinity.
        let is_named = !text.contains(|c: char| c.is_ascii_digit());
        let number = text.parse::<T>().ok().filter(|it| is_named || (*it).into().is_finite());
        let expected = || format!("a number that fits {}", self.shape.text(ty));
        let number = number.ok_or_else(|| Mismatch::expected(expected(), json))?;
        self.put(number)
    }

    fn primitive(&mut self, ty: &Type, json: &str) -> Written {
        match ty {
            Type::Unit | Type::Empty => read::<()>(json, "null"),
            Type::Bool => self.put(read::<bool>(json, "true or false")?),
            Type::U8 => self.whole::<u8>(ty, json),
            Type::U16 => self.whole::<u16>(ty, json),
            Type::U32 => self.whole::<u32>(ty, json),
            Type::U64 => self.whole::<u64>(ty, json),
            Type::U128 => self.whole::<u128>(ty, json),
            Type::I8 => self.whole::<i8>(ty, json),
            Type::I16 => self.whole::<i16>(ty, json),
            Type::I32 => self.whole::<i32>(ty, json),
            Type::I64 => self.whole::<i64>(ty, json),
            Type::I128 => self.whole::<i128>(ty, json),
            Type::F32 => self.float::<f32>(ty, json),
            Type::F64 => self.float::<f64>(ty, json),
            Type::Char => self.put(read::<char>(json, "a string of one character")?),
            Type::String => self.put(read::<String>(json, "a string")?),
            Type::Bytes => self.put(read::<Vec<u8>>(json, "an array of bytes")?),
            Type::Uuid => {
                let hex = read::<String>(json, "a UUID")?.replace('-', "");
                let is_valid = hex.len() == 32 && hex.bytes().all(|it| it.is_ascii_hexdigit());
                let id = u128::from_str_radix(&hex, 16).ok().filter(|_| is_valid);
                self.put(&id.ok_or_else(|| Mismatch::expected("a UUID", json))?.to_be_bytes()[..])
            }
            Type::Json => check_digits(json).and_then(|()| self.put(json)),
            _ => Err(Mismatch::new("the stored schema does not describe this value")),
        }
    }
}
