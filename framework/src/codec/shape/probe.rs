//! A deserializer that follows one path into a type and reports what it finds at the end.
//!
//! It never completes the value, so a type that validates its input does not get in the way. It
//! reaches a struct's field by offering only that field, by name.

use std::{
    any::type_name,
    fmt,
    hash::{Hash, Hasher},
    mem::discriminant,
};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};
use xxhash_rust::xxh3::Xxh3;

use super::{
    JSON_NEWTYPE,
    model::Type,
    samples::{Choices, LENGTHS, NUMBERS, STRINGS},
};

/// A step from a type to one of its parts.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) index: usize,
    /// Whether to select a field or variant by its name rather than by its position.
    pub(super) by_name: bool,
}

pub(super) type Names = &'static [&'static str];

/// The outermost layer of a type.
#[derive(Clone, PartialEq)]
pub(super) enum Layer {
    Leaf(Type),
    Option,
    Seq,
    Map,
    Newtype,
    Tuple(usize),
    /// Serde lists aliases next to the names.
    Struct(Names),
    Enum(Names),
}

/// What a probe found at the end of its path. Equal findings are the same Rust type.
#[derive(Clone, PartialEq)]
pub(super) struct Found {
    pub(super) layer: Layer,
    pub(super) name: Option<&'static str>,
    /// The type name of the visitor, which distinguishes the instances of a generic type.
    visitor: &'static str,
}

/// The state of one attempt.
#[derive(Default)]
pub(super) struct Attempt {
    pub(super) choices: Choices,
    pub(super) found: Option<Found>,
    /// Identifies the field or variant that the last step selected. Aliases have the same number.
    pub(super) member: Option<u64>,
    /// The enums being built, each with the number of choices up to that of its variant.
    building: Vec<(&'static str, usize)>,
    /// The number of values built.
    built: usize,
}

/// The most values that one attempt builds, which ends types that have no finite value.
const MAX_BUILT: usize = 256;

impl Attempt {
    pub(super) fn new(mut choices: Choices) -> Self {
        choices.rewind();
        Self { choices, ..Self::default() }
    }
}

/// Runs a probe through a type.
pub(super) type Entry = fn(Probe<'_>);

pub(super) fn entry<T: DeserializeOwned>(probe: Probe<'_>) {
    // The findings are in the attempt.
    let _ = T::deserialize(probe);
}

/// The error that ends an attempt.
#[derive(Debug, thiserror::Error)]
#[error("the type is only being traced")]
pub(super) struct Stop;

impl de::Error for Stop {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Stop
    }
}

pub(super) struct Probe<'a> {
    attempt: &'a mut Attempt,
    /// The remaining path, or `None` to build any value.
    path: Option<&'a [Step]>,
}

/// The step to take and the path after it, or `None` to build any value.
type Next<'a> = Option<(Step, &'a [Step])>;

impl<'a> Probe<'a> {
    pub(super) fn new(attempt: &'a mut Attempt, path: &'a [Step]) -> Self {
        Self { attempt, path: Some(path) }
    }

    /// Enters a type, or reports it and stops if the path ends here.
    fn enter(
        &mut self,
        layer: Layer,
        name: Option<&'static str>,
        visitor: &'static str,
    ) -> Result<Next<'a>, Stop> {
        match self.path {
            None => {
                self.attempt.built += 1;
                if self.attempt.built > MAX_BUILT { Err(Stop) } else { Ok(None) }
            }
            Some([]) => {
                self.attempt.found.get_or_insert(Found { layer, name, visitor });
                Err(Stop)
            }
            Some([step, rest @ ..]) => Ok(Some((*step, rest))),
        }
    }

    /// Enters a primitive type, and chooses one of its samples.
    fn leaf<T: Copy>(mut self, ty: Type, samples: &[T]) -> Result<T, Stop> {
        match self.enter(Layer::Leaf(ty), None, "")? {
            None => Ok(samples[self.attempt.choices.choose(samples.len())]),
            Some(_) => Err(Stop),
        }
    }

    fn inner(self, next: Next<'a>) -> Self {
        Self { attempt: self.attempt, path: next.map(|(_, rest)| rest) }
    }

    fn parts(self, next: Next<'a>, len: usize, names: Names) -> Parts<'a> {
        Parts { attempt: self.attempt, next, at: 0, len, names }
    }

    fn fields<'de, V: Visitor<'de>>(
        mut self,
        name: Option<&'static str>,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        match self.enter(Layer::Struct(fields), name, type_name::<V>())? {
            next @ Some((Step { by_name: true, .. }, _)) => {
                visitor.visit_map(self.parts(next, 1, fields))
            }
            next => visitor.visit_seq(self.parts(next, fields.len(), fields)),
        }
    }
}

macro_rules! numbers {
    ($($deserialize:ident $visit:ident $ty:ident $rust:ty,)*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
            visitor.$visit(self.leaf(Type::$ty, NUMBERS)? as $rust)
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Stop;

    numbers! {
        deserialize_u8 visit_u8 U8 u8,
        deserialize_u16 visit_u16 U16 u16,
        deserialize_u32 visit_u32 U32 u32,
        deserialize_u64 visit_u64 U64 u64,
        deserialize_u128 visit_u128 U128 u128,
        deserialize_i8 visit_i8 I8 i8,
        deserialize_i16 visit_i16 I16 i16,
        deserialize_i32 visit_i32 I32 i32,
        deserialize_i64 visit_i64 I64 i64,
        deserialize_i128 visit_i128 I128 i128,
        deserialize_f32 visit_f32 F32 f32,
        deserialize_f64 visit_f64 F64 f64,
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_str(self.leaf(Type::Any, STRINGS)?)
    }

    serde::forward_to_deserialize_any!(identifier ignored_any);

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_bool(self.leaf(Type::Bool, &[false, true])?)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_char(self.leaf(Type::Char, &['a', '1'])?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        visitor.visit_borrowed_str(self.leaf(Type::String, STRINGS)?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        let ty = if type_name::<V::Value>() == "uuid::Uuid" { Type::Uuid } else { Type::Bytes };
        visitor.visit_borrowed_bytes(&[1; 64][..self.leaf(ty, LENGTHS)?])
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Stop> {
        self.leaf(Type::Unit, &[()])?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Stop> {
        match self.enter(Layer::Option, None, type_name::<V>())? {
            None if self.attempt.choices.choose(2) == 0 => visitor.visit_none(),
            next => visitor.visit_some(self.inner(next)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let layer = if name == JSON_NEWTYPE { Layer::Leaf(Type::Json) } else { Layer::Newtype };
        let next = self.enter(layer, Some(name), type_name::<V>())?;
        visitor.visit_newtype_struct(self.inner(next))
    }

    fn deserialize_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Stop> {
        let next = self.enter(Layer::Seq, None, type_name::<V>())?;
        let len = if next.is_some() { 1 } else { self.attempt.choices.choose(2) };
        visitor.visit_seq(self.parts(next, len, &[]))
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        mut self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let next = self.enter(Layer::Tuple(len), None, type_name::<V>())?;
        visitor.visit_seq(self.parts(next, len, &[]))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let next = self.enter(Layer::Tuple(len), Some(name), type_name::<V>())?;
        visitor.visit_seq(self.parts(next, len, &[]))
    }

    fn deserialize_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Stop> {
        let next = self.enter(Layer::Map, None, type_name::<V>())?;
        let len = if next.is_some() { 1 } else { self.attempt.choices.choose(2) };
        visitor.visit_map(self.parts(next, len, &[]))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        self.fields(Some(name), fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        name: &'static str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Stop> {
        let id = type_name::<V>();
        let next = self.enter(Layer::Enum(variants), Some(name), id)?;
        let attempt = self.attempt;
        let at = match next {
            Some((step, _)) => step.index,
            None => attempt.choose_variant(id, variants.len())?,
        };
        let built = visitor.visit_enum(Parts { attempt, next, at, len: 1, names: variants });
        if next.is_none() {
            attempt.building.pop();
        }
        built
    }
}

impl Attempt {
    /// Chooses a variant to build. A variant that contains its own enum is rejected.
    fn choose_variant(&mut self, id: &'static str, variants: usize) -> Result<usize, Stop> {
        if let Some((_, choices)) = self.building.iter().find(|(outer, _)| *outer == id) {
            self.choices.blame(*choices);
            return Err(Stop);
        }
        let variant = self.choices.choose(variants);
        self.building.push((id, self.choices.used()));
        Ok(variant)
    }
}

/// The elements, entries, fields or variants of a type.
struct Parts<'a> {
    attempt: &'a mut Attempt,
    next: Next<'a>,
    at: usize,
    len: usize,
    /// The names of the fields or variants.
    names: Names,
}

impl Parts<'_> {
    /// Returns a probe that continues the path if it leads to this part, and otherwise builds it.
    fn part(&mut self, index: usize) -> Probe<'_> {
        let path = self.next.filter(|(step, _)| step.index == index).map(|(_, rest)| rest);
        Probe { attempt: self.attempt, path }
    }

    /// Returns the position of the next part, if there is one.
    fn advance(&mut self) -> Option<usize> {
        self.at += 1;
        (self.at <= self.len).then(|| self.at - 1)
    }

    /// Returns the name that the path selects, if it selects by name.
    fn name(&self) -> Option<&'static str> {
        let (step, _) = self.next.filter(|(step, _)| step.by_name)?;
        self.names.get(step.index).copied()
    }

    fn identify<'de, K: DeserializeSeed<'de>>(
        &mut self,
        name: &'static str,
        seed: K,
    ) -> Result<K::Value, Stop> {
        let key = seed.deserialize(name.into_deserializer())?;
        // Serde's derive maps all names of a member to the same variant of a private enum.
        self.note_member(type_name::<K::Value>(), &|hasher| discriminant(&key).hash(hasher));
        Ok(key)
    }

    fn note_member(&mut self, key_type: &str, hash: &dyn Fn(&mut Xxh3)) {
        if key_type.ends_with("__Field") && self.next.is_some_and(|(_, rest)| rest.is_empty()) {
            let mut hasher = Xxh3::new();
            hash(&mut hasher);
            self.attempt.member = Some(hasher.finish());
        }
    }

    /// Returns the part that holds the value of the current key.
    fn value_index(&self) -> usize {
        self.next.filter(|_| self.name().is_some()).map_or(1, |(step, _)| step.index)
    }
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Stop;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Stop> {
        let Some(at) = self.advance() else { return Ok(None) };
        Ok(Some(seed.deserialize(self.part(at))?))
    }
}

/// The key is part 0 of a map, and the value is part 1.
impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = Stop;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Stop> {
        match (self.advance(), self.name()) {
            (None, _) => Ok(None),
            (_, Some(name)) => self.identify(name, seed).map(Some),
            (_, None) => seed.deserialize(self.part(0)).map(Some),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Stop> {
        seed.deserialize(self.part(self.value_index()))
    }

    /// Reaches the value without building a key.
    fn next_entry_seed<K: DeserializeSeed<'de>, V: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: V,
    ) -> Result<Option<(K::Value, V::Value)>, Stop> {
        if self.names.is_empty() && self.next.is_some_and(|(step, _)| step.index == 1) {
            return value.deserialize(self.part(1)).and(Err(Stop));
        }
        let Some(key) = self.next_key_seed(key)? else { return Ok(None) };
        Ok(Some((key, self.next_value_seed(value)?)))
    }
}

impl<'a, 'de> EnumAccess<'de> for Parts<'a> {
    type Error = Stop;
    type Variant = Probe<'a>;

    fn variant_seed<V: DeserializeSeed<'de>>(
        mut self,
        seed: V,
    ) -> Result<(V::Value, Probe<'a>), Stop> {
        let variant = match self.name() {
            Some(name) => self.identify(name, seed)?,
            None => seed.deserialize((self.at as u32).into_deserializer())?,
        };
        Ok((variant, Probe { attempt: self.attempt, path: self.next.map(|(_, rest)| rest) }))
    }
}

impl<'de> VariantAccess<'de> for Probe<'_> {
    type Error = Stop;

    fn unit_variant(self) -> Result<(), Stop> {
        self.leaf(Type::Empty, &[()])
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Stop> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Stop> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Stop> {
        self.fields(None, fields, visitor)
    }
}
