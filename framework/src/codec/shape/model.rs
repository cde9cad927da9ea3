//! The description of an encoded type.

use std::{
    collections::BTreeSet,
    fmt::{self, Write},
};

use serde::{Deserialize, Serialize};

/// The shape of an event, state, command or reply: its field names, variant names and primitive
/// types, recursively.
///
/// The cluster stores the shapes of an application's types, in order to reject incompatible changes
/// and to render stored data as JSON. See [`StoredSchemas`](crate::StoredSchemas).
///
/// # Examples
///
/// ```
/// #[derive(serde::Deserialize)]
/// struct Line {
///     sku: String,
///     pieces: Option<u32>,
/// }
///
/// let shape = duractor::Shape::of::<Vec<Line>>();
/// assert_eq!(shape.to_string(), "[Line { sku: string, pieces: Option<u32> }]");
/// let json = shape.to_json(b"\x01\x03tea\x01\x02").unwrap();
/// assert_eq!(json, serde_json::json!([{ "sku": "tea", "pieces": 2 }]));
/// ```
// Stored as JSON, so the names of these fields and variants must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    pub(super) root: Type,
    /// The named and the recursive types.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) types: Vec<Definition>,
    /// Whether the root's fields are stored in another order than they are declared in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) sorted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Definition {
    /// The Rust name, which is only displayed.
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) ty: Type,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Type {
    Unit,
    /// The contents of a unit variant.
    Empty,
    Bool,
    U8,
    U16,
    U32,
    U64,
    U128,
    I8,
    I16,
    I32,
    I64,
    I128,
    F32,
    F64,
    Char,
    String,
    Bytes,
    /// Bytes that hold a UUID.
    Uuid,
    /// A string that holds JSON.
    Json,
    /// A type that needs a self-describing format.
    Any,
    /// A type that could not be traced.
    Unknown,
    Option(Box<Type>),
    Seq(Box<Type>),
    Map(Box<Type>, Box<Type>),
    Tuple(Vec<Type>),
    Struct(Vec<Member>),
    Enum(Vec<Member>),
    /// The definition at this index.
    Ref(usize),
}

/// A field or variant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) name: String,
    /// Further names from `#[serde(alias)]`. Serde does not tell which name is the main one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) aliases: Vec<String>,
    #[serde(rename = "type")]
    pub(super) ty: Type,
}

impl Member {
    pub(super) fn new(name: &str, ty: Type) -> Self {
        Self { name: name.to_owned(), aliases: Vec::new(), ty }
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        self.name == name || self.aliases.iter().any(|alias| alias == name)
    }

    pub(super) fn shares_name(&self, other: &Self) -> bool {
        self.is_named(&other.name) || other.aliases.iter().any(|alias| self.is_named(alias))
    }
}

impl Type {
    /// Returns whether this type, or one that it contains without a reference, passes the test.
    fn contains(&self, test: fn(&Type) -> bool) -> bool {
        test(self)
            || match self {
                Type::Option(inner) | Type::Seq(inner) => inner.contains(test),
                Type::Map(key, value) => key.contains(test) || value.contains(test),
                Type::Tuple(items) => items.iter().any(|item| item.contains(test)),
                Type::Struct(members) | Type::Enum(members) => {
                    members.iter().any(|member| member.ty.contains(test))
                }
                _ => false,
            }
    }
}

/// The length in bytes after which the text of a shape is cut off.
const MAX_TEXT: usize = 2000;

impl Shape {
    /// Returns the shape of data that nothing is known about.
    pub(crate) fn unknown() -> Self {
        Self { root: Type::Unknown, types: Vec::new(), sorted: false }
    }

    /// Returns a shape that is compatible only with one that has the same labels.
    pub(crate) fn labelled(labels: &BTreeSet<String>) -> Self {
        let label = Vec::from_iter(labels.iter().map(String::as_str)).join(", ");
        Self { root: Type::Enum(vec![Member::new(&label, Type::Empty)]), ..Self::unknown() }
    }

    /// Returns the shape of a payload whose only field is a value of this shape.
    pub(crate) fn into_payload(self) -> Self {
        Self { root: Type::Tuple(vec![self.root]), ..self }
    }

    /// Returns the type of a payload's field, if there is only one and it is unnamed.
    pub(super) fn only_field(&self) -> Option<&Type> {
        match &self.root {
            Type::Tuple(items) if items.len() == 1 => items.first(),
            _ => None,
        }
    }

    pub(super) fn contains(&self, test: fn(&Type) -> bool) -> bool {
        self.root.contains(test) || self.types.iter().any(|named| named.ty.contains(test))
    }

    /// Returns whether every part of the type could be traced.
    pub(crate) fn is_complete(&self) -> bool {
        !self.contains(|ty| *ty == Type::Unknown)
    }

    /// Returns whether any part is, or may have to be, encoded as JSON.
    #[doc(hidden)]
    #[must_use]
    pub fn has_json(&self) -> bool {
        self.contains(|ty| matches!(ty, Type::Any | Type::Json))
    }

    /// Returns the path of the first part that needs a self-describing format.
    pub(crate) fn unstorable_part(&self) -> Option<String> {
        let mut seen = BTreeSet::new();
        let mut rest = vec![(&self.root, String::new())];
        while let Some((ty, path)) = rest.pop() {
            let within = |name: &dyn fmt::Display| match path.is_empty() {
                true => name.to_string(),
                false => format!("{path}.{name}"),
            };
            match ty {
                Type::Any => return Some(path),
                Type::Option(inner) | Type::Seq(inner) => rest.push((inner, path)),
                Type::Map(key, value) => rest.extend([(&**value, path.clone()), (&**key, path)]),
                Type::Tuple(items) => {
                    rest.extend(items.iter().enumerate().rev().map(|(at, ty)| (ty, within(&at))))
                }
                Type::Struct(members) | Type::Enum(members) => {
                    rest.extend(members.iter().rev().map(|it| (&it.ty, within(&it.name))))
                }
                Type::Ref(index) if seen.insert(*index) => {
                    rest.extend(self.types.get(*index).map(|named| (&named.ty, path)))
                }
                _ => {}
            }
        }
        None
    }

    /// Follows references to the type that determines the encoding.
    pub(super) fn resolve<'a>(&'a self, mut ty: &'a Type) -> &'a Type {
        // A longer chain is a cycle.
        for _ in 0..=self.types.len() {
            let Type::Ref(index) = ty else { return ty };
            ty = self.types.get(*index).map_or(&Type::Unknown, |named| &named.ty);
        }
        &Type::Unknown
    }

    /// Formats one type of this shape.
    pub(super) fn text(&self, ty: &Type) -> String {
        let mut text = Text { shape: self, out: String::new(), shown: Vec::new() };
        text.ty(ty);
        text.out
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(&self.root))
    }
}

/// A formatter that spells out each definition where it first occurs.
struct Text<'a> {
    shape: &'a Shape,
    out: String,
    shown: Vec<usize>,
}

impl Text<'_> {
    fn ty(&mut self, ty: &Type) {
        if self.out.len() > MAX_TEXT {
            return self.out.push_str("..");
        }
        match ty {
            Type::Unit => self.out.push_str("()"),
            Type::Unknown => self.out.push('?'),
            Type::Option(inner) => self.list("Option<", [&**inner], ">", Self::ty),
            Type::Seq(item) => self.list("[", [&**item], "]", Self::ty),
            Type::Map(key, value) => self.list("Map<", [&**key, &**value], ">", Self::ty),
            Type::Tuple(items) => self.list("(", items, ")", Self::ty),
            Type::Struct(fields) => self.list("{ ", fields, " }", |text, field| {
                text.name(&field.name);
                text.out.push_str(": ");
                text.ty(&field.ty);
            }),
            Type::Enum(variants) => self.list("{ ", variants, " }", |text, variant| {
                text.name(&variant.name);
                text.body(&variant.ty);
            }),
            Type::Ref(index) => {
                let Some(named) = self.shape.types.get(*index) else { return self.out.push('?') };
                self.name(&named.name);
                if !self.shown.contains(index) {
                    self.shown.push(*index);
                    self.body(&named.ty);
                }
            }
            primitive => self.out.push_str(&format!("{primitive:?}").to_lowercase()),
        }
    }

    fn name(&mut self, name: &str) {
        // Writing to a string cannot fail.
        let _ = write!(self.out, "{}", name.escape_debug());
    }

    /// Formats what follows the name of a type or variant.
    fn body(&mut self, ty: &Type) {
        match ty {
            Type::Empty => {}
            Type::Struct(_) | Type::Enum(_) => self.list(" ", [ty], "", Self::ty),
            Type::Tuple(_) => self.ty(ty),
            _ => self.list("(", [ty], ")", Self::ty),
        }
    }

    fn list<'i, T: 'i>(
        &mut self,
        open: &str,
        items: impl IntoIterator<Item = &'i T>,
        close: &str,
        item: fn(&mut Self, &T),
    ) {
        self.out.push_str(open);
        for (at, one) in items.into_iter().enumerate() {
            self.out.push_str(if at == 0 { "" } else { ", " });
            item(self, one);
        }
        self.out.push_str(close);
    }
}
