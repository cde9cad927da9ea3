//! The check that a value would be read back with the same variants and in the same fields.
//!
//! Postcard stores positions. Serde's `skip` and related attributes make a type write other
//! positions than it reads. This module compares the names that a value writes with the type's
//! shape, which holds the names that it reads. It also counts the value's [levels](nesting).

use std::{any::TypeId, collections::BTreeMap, fmt, ops::ControlFlow, sync::LazyLock};

use dashmap::DashMap;
use serde::{
    Serialize, Serializer,
    de::DeserializeOwned,
    ser::{
        self, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
        SerializeTupleStruct, SerializeTupleVariant,
    },
};

use super::{
    model::{Member, Shape, Type},
    probe::{Entry, entry},
};
use crate::codec::nesting::{self, Stack, TOO_DEEP};

/// The reason why a value would not be read back.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Mismatch {
    /// The value can be stored only as JSON.
    #[error("{0}")]
    NotSelfDescribing(String),
    /// The value has too many levels.
    #[error("{TOO_DEEP}")]
    TooDeep,
    #[error("{0}")]
    Other(String),
}

impl ser::Error for Mismatch {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::Other(message.to_string())
    }
}

pub(crate) type Checked = Result<(), Mismatch>;
type Started<'a> = Result<Parts<'a>, Mismatch>;
/// The name of a type, variant or field.
type Name = &'static str;

/// A serializable value with its type erased. Only its implementation is compiled for each type.
pub(crate) trait Walked {
    fn walk(&self, walk: &mut Walk, depth: usize) -> Checked;
}

impl<T: Serialize> Walked for T {
    fn walk(&self, walk: &mut Walk, depth: usize) -> Checked {
        walk.value(&walk.shape.root, depth, self)
    }
}

/// The identity of a type, and the means to trace its shape.
#[derive(Clone, Copy)]
pub(crate) struct TracedType {
    pub(crate) id: TypeId,
    entry: Entry,
}

impl TracedType {
    pub(crate) const fn of<T: DeserializeOwned + 'static>() -> Self {
        Self { id: TypeId::of::<T>(), entry: entry::<T> }
    }
}

/// Receives a decoded value.
pub(crate) type Inspect<'a> = &'a mut dyn FnMut(&dyn Walked);

/// Checks a value that may have `depth` levels. `read_back` decodes it, and is called only if the
/// names are inconclusive. `has_failed` means that the value could not be serialized, and that the
/// cause is wanted.
pub(crate) fn verify(
    value: &dyn Walked,
    ty: TracedType,
    depth: usize,
    has_failed: bool,
    read_back: &dyn Fn(Inspect<'_>),
) -> Checked {
    let Some(shape) = shape_to_check(ty.id, ty.entry) else { return Ok(()) };
    let goal = if has_failed { Goal::Explain } else { Goal::Check };
    let walk = |value: &dyn Walked| walk(shape, value, depth, goal).map(|found| found.foreign);
    // A variant that is unknown to the reader was either skipped, or renamed in one direction only.
    let mut foreign = walk(value)?;
    let Some(&first) = foreign.first() else { return Ok(()) };
    let mut again = Vec::new();
    read_back(&mut |value| again = walk(value).unwrap_or_default());
    foreign.sort_unstable();
    again.sort_unstable();
    if foreign == again {
        return Ok(());
    }
    Err(Mismatch::Other(format!(
        "variant `{first}` would not be read back, because it is skipped when deserializing"
    )))
}

static UNKNOWN: LazyLock<Shape> = LazyLock::new(Shape::unknown);

/// Returns whether a value has more than `depth` levels.
pub(crate) fn is_deeper_than(value: &dyn Walked, depth: usize) -> bool {
    matches!(walk(&UNKNOWN, value, depth, Goal::Check), Err(Mismatch::TooDeep))
}

/// Returns whether a value that was read back from JSON has the untagged variants of the original.
///
/// Serde does not name such a variant, so it shows only in the [forms](Forms) of the parts. A value
/// that loses information has fewer of some form, but one with another variant also has more of
/// another. Counts do not depend on the order of a map or set.
pub(crate) fn has_same_forms(written: &dyn Walked, read: &dyn Walked) -> bool {
    let count = |value: &dyn Walked| walk(&UNKNOWN, value, usize::MAX, Goal::Count);
    let (Ok(written), Ok(read)) = (count(written), count(read)) else { return true };
    let has_more = |a: &Forms, b: &Forms| a.iter().any(|(form, n)| b.get(form) < Some(n));
    !(has_more(&written.forms, &read.forms) && has_more(&read.forms, &written.forms))
}

/// Returns whether the JSON of a value has a null that is a unit, rather than `None`.
pub(crate) fn has_unit(value: &dyn Walked) -> bool {
    walk(&UNKNOWN, value, usize::MAX, Goal::Count).is_ok_and(|found| found.has_unit)
}

/// How often a value contains each *form*: a primitive type, a kind of collection, the name of an
/// enum or field, or a struct or tuple with its number of fields. Null is no form.
type Forms = BTreeMap<(usize, Name), usize>;

/// The purpose of a walk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Check,
    /// Finding the reason why a value could not be serialized.
    Explain,
    /// Counting the forms of a value as it is written to JSON.
    Count,
}

/// What a walk has found.
#[derive(Default)]
struct Findings {
    /// The variants written whose names the type does not read.
    foreign: Vec<Name>,
    forms: Forms,
    has_unit: bool,
}

/// Checks a value against a shape.
fn walk(
    shape: &'static Shape,
    value: &dyn Walked,
    depth: usize,
    goal: Goal,
) -> Result<Findings, Mismatch> {
    let mut walked = Err(Mismatch::TooDeep);
    nesting::retry(&mut |stack| {
        let mut walk = Walk { shape, goal, stack, had_stack: true, found: Findings::default() };
        let checked = value.walk(&mut walk, depth);
        walked = checked.map(|()| walk.found);
        walk.had_stack
    });
    walked
}

/// Returns the shape of a type, or `None` if no value of that type can fail the check.
fn shape_to_check(id: TypeId, entry: Entry) -> Option<&'static Shape> {
    static SHAPES: LazyLock<DashMap<TypeId, Option<&'static Shape>>> = LazyLock::new(DashMap::new);
    if let Some(known) = SHAPES.get(&id) {
        return *known;
    }
    let shape = Shape::traced(entry);
    let is_risky = !shape.types.is_empty()
        || shape.contains(|ty| matches!(ty, Type::Any | Type::Unknown | Type::Json));
    // A program has a fixed number of types.
    *SHAPES.entry(id).or_insert_with(|| is_risky.then(|| &*Box::leak(Box::new(shape))))
}

pub(crate) struct Walk {
    shape: &'static Shape,
    goal: Goal,
    stack: Stack,
    /// Whether the stack was large enough.
    had_stack: bool,
    found: Findings,
}

impl Walk {
    fn value<T>(&mut self, ty: &'static Type, levels: usize, value: &T) -> Checked
    where
        T: Serialize + ?Sized,
    {
        match self.enter(ty, levels, std::any::type_name::<T>()) {
            ControlFlow::Continue(serializer) => value.serialize(serializer),
            ControlFlow::Break(checked) => checked,
        }
    }

    /// Returns the serializer for a value of the Rust type `name`, unless the result is known.
    #[inline]
    fn enter(
        &mut self,
        ty: &'static Type,
        levels: usize,
        name: &str,
    ) -> ControlFlow<Checked, Value<'_>> {
        ControlFlow::Break(match self.shape.resolve(ty) {
            Type::Any => Err(not_self_describing(name)),
            Type::Json if self.goal != Goal::Explain => Ok(()),
            _ if !self.has_stack() => Err(Mismatch::TooDeep),
            ty => return ControlFlow::Continue(Value { walk: self, ty, levels }),
        })
    }

    #[inline]
    fn count(&mut self, form: Name, fields: usize) {
        if self.goal == Goal::Count {
            *self.found.forms.entry((fields, form)).or_default() += 1;
        }
    }

    #[inline]
    fn has_stack(&mut self) -> bool {
        self.had_stack &= !self.stack.is_exhausted();
        self.had_stack
    }
}

#[cold]
fn not_self_describing(ty: &str) -> Mismatch {
    Mismatch::NotSelfDescribing(format!(
        "`{}` needs a self-describing format",
        ty.trim_start_matches('&')
    ))
}

/// A serializer for a value that will be read as `ty`. Where the type writes another kind of value
/// than it reads, the parts are treated as unknown.
struct Value<'a> {
    walk: &'a mut Walk,
    ty: &'static Type,
    /// The most levels that the value may have.
    levels: usize,
}

impl<'a> Value<'a> {
    /// Enters a level.
    #[inline]
    fn enter(self) -> Result<Self, Mismatch> {
        let Some(levels) = self.levels.checked_sub(1) else { return Err(Mismatch::TooDeep) };
        Ok(Self { levels, ..self })
    }

    /// Checks the name of a variant, and returns the serializer for its contents.
    fn variant(self, name: Name, index: u32, variant: Name) -> Result<Self, Mismatch> {
        let Self { walk, ty, levels } = self.enter()?;
        walk.count(name, 0);
        let Type::Enum(variants) = ty else { return Ok(Self { walk, ty: &Type::Unknown, levels }) };
        let read = variants.get(index as usize);
        match read {
            Some(read) if read.is_named(variant) => {}
            _ if variants.iter().any(|known| known.is_named(variant)) => {
                let read = read.map_or("an error".to_owned(), |read| format!("`{}`", read.name));
                return Err(Mismatch::Other(format!(
                    "`{name}::{variant}` would be read back as {read}, because an earlier variant \
                     is skipped; move the variants with `#[serde(skip)]` to the end of the enum"
                )));
            }
            _ => walk.found.foreign.push(variant),
        }
        let ty = read.map_or(&Type::Unknown, |read| &read.ty);
        Ok(Self { walk, ty, levels })
    }

    fn parts(self, name: &'static str) -> Parts<'a> {
        Parts { walk: self.walk, ty: self.ty, levels: self.levels, name, at: 0 }
    }
}

macro_rules! primitives {
    ($($serialize:ident $ty:ty,)*) => {$(
        fn $serialize(self, _: $ty) -> Checked {
            self.walk.count(stringify!($ty), 0);
            Ok(())
        }
    )*};
}

impl<'a> Serializer for Value<'a> {
    type Ok = ();
    type Error = Mismatch;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    primitives! {
        serialize_bool bool, serialize_char char, serialize_str &str, serialize_bytes &[u8],
        serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64,
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64,
        serialize_u128 u128, serialize_i128 i128, serialize_f32 f32, serialize_f64 f64,
    }

    fn is_human_readable(&self) -> bool {
        self.walk.goal == Goal::Count
    }

    fn collect_str<T: fmt::Display + ?Sized>(self, _: &T) -> Checked {
        self.serialize_str("")
    }

    fn serialize_unit_struct(self, _: Name) -> Checked {
        self.serialize_unit()
    }

    fn serialize_unit(self) -> Checked {
        self.walk.found.has_unit = true;
        Ok(())
    }

    fn serialize_none(self) -> Checked {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Checked {
        self.enter()?.parts("").next(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Checked {
        self.walk.count(name, 0);
        self.walk.value(self.ty, self.levels, value)
    }

    fn serialize_unit_variant(self, name: Name, index: u32, variant: Name) -> Checked {
        self.variant(name, index, variant).map(drop)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Checked {
        self.variant(name, index, variant)?.serialize_newtype_struct(name, value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Started<'a> {
        self.walk.count("[]", 0);
        Ok(self.enter()?.parts(""))
    }

    fn serialize_tuple(self, _: usize) -> Started<'a> {
        Ok(self.parts("tuple"))
    }

    fn serialize_tuple_struct(self, name: Name, _: usize) -> Started<'a> {
        Ok(self.parts(name))
    }

    fn serialize_tuple_variant(
        self,
        name: Name,
        index: u32,
        variant: Name,
        _: usize,
    ) -> Started<'a> {
        Ok(self.variant(name, index, variant)?.parts(variant))
    }

    fn serialize_map(self, len: Option<usize>) -> Started<'a> {
        if len.is_none() && self.walk.goal != Goal::Count {
            return Err(not_self_describing("#[serde(flatten)]"));
        }
        self.walk.count("{}", 0);
        Ok(self.enter()?.parts(""))
    }

    fn serialize_struct(self, name: Name, _: usize) -> Started<'a> {
        Ok(self.parts(name))
    }

    fn serialize_struct_variant(
        self,
        name: Name,
        index: u32,
        variant: Name,
        _: usize,
    ) -> Started<'a> {
        Ok(self.variant(name, index, variant)?.parts(variant))
    }
}

/// A serializer for the parts of a compound value.
struct Parts<'a> {
    walk: &'a mut Walk,
    ty: &'static Type,
    /// The most levels that each part may have.
    levels: usize,
    name: Name,
    at: usize,
}

impl Parts<'_> {
    fn next<T: Serialize + ?Sized>(&mut self, value: &T) -> Checked {
        let ty = self.next_type();
        self.walk.value(ty, self.levels, value)
    }

    fn next_type(&mut self) -> &'static Type {
        let at = self.at;
        self.at += 1;
        let ty = match self.ty {
            Type::Option(item) | Type::Seq(item) => Some(&**item),
            Type::Map(key, value) => Some(if at.is_multiple_of(2) { &**key } else { &**value }),
            Type::Tuple(items) => items.get(at),
            Type::Struct(fields) => fields.get(at).map(|field| &field.ty),
            _ => None,
        };
        ty.unwrap_or(&Type::Unknown)
    }

    /// Checks that a field is written at the position from which it is read.
    fn check_name(&mut self, name: Name) -> Checked {
        self.walk.count(name, 0);
        let Type::Struct(fields) = self.ty else { return Ok(()) };
        let is_it = |field: &Member| field.is_named(name);
        match fields.get(self.at) {
            Some(read) if !is_it(read) && fields.iter().any(is_it) => {
                Err(self.shifted(&format!("field `{name}` would be read back as `{}`", read.name)))
            }
            _ => Ok(()),
        }
    }

    fn check_count(self) -> Checked {
        if !self.name.is_empty() {
            self.walk.count(self.name, self.at);
        }
        let read = match self.ty {
            Type::Tuple(items) => items.len(),
            Type::Struct(fields) => fields.len(),
            _ => self.at,
        };
        if read == self.at {
            return Ok(());
        }
        Err(self.shifted(&format!("{} fields are written, but {read} are read", self.at)))
    }

    /// Checks a field that `skip_serializing_if` omits.
    fn skip(&mut self, name: Name) -> Checked {
        if self.walk.goal == Goal::Count {
            self.walk.count(name, 0);
            self.at += 1;
            return Ok(());
        }
        Err(self.shifted(&format!(
            "`skip_serializing_if` omits field `{name}`, which shifts the later fields"
        )))
    }

    #[cold]
    fn shifted(&self, problem: &str) -> Mismatch {
        Mismatch::NotSelfDescribing(format!("in `{}`, {problem}", self.name))
    }
}

macro_rules! sequences {
    ($($trait:ident $serialize:ident,)*) => {$(
        impl $trait for Parts<'_> {
            type Ok = ();
            type Error = Mismatch;

            fn $serialize<T: Serialize + ?Sized>(&mut self, value: &T) -> Checked {
                self.next(value)
            }

            fn end(self) -> Checked {
                self.check_count()
            }
        }
    )*};
}

sequences! {
    SerializeSeq serialize_element,
    SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field,
    SerializeTupleVariant serialize_field,
}

macro_rules! structs {
    ($($trait:ident)*) => {$(
        impl $trait for Parts<'_> {
            type Ok = ();
            type Error = Mismatch;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Checked {
                self.check_name(name)?;
                self.next(value)
            }

            fn skip_field(&mut self, name: Name) -> Checked {
                self.skip(name)
            }

            fn end(self) -> Checked {
                self.check_count()
            }
        }
    )*};
}

structs!(SerializeStruct SerializeStructVariant);

impl SerializeMap for Parts<'_> {
    type Ok = ();
    type Error = Mismatch;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Checked {
        self.next(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Checked {
        self.next(value)
    }

    fn end(self) -> Checked {
        Ok(())
    }
}
