//! A tree representation of any value, for comparing two values and reporting where they differ.
//!
//! It requires only `Serialize`. Maps are sorted, so a `HashMap` equals its copy. A `HashSet` is
//! indistinguishable from a list, so it may not.

#[cfg(test)]
mod tests;

use std::fmt::{self, Write};

use serde::ser::{self, Serialize};

/// Maximum length of a value in a message, in characters.
const MAX_VALUE_CHARS: usize = 120;

/// A serialized value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tree {
    /// A number, string or unit, in its display form.
    Leaf(String),
    /// A variant or newtype and its contents.
    Named(&'static str, Box<Tree>),
    List(Vec<Tree>),
    Fields(Vec<(&'static str, Tree)>),
    /// Entries, sorted by key.
    Map(Vec<(Tree, Tree)>),
}

impl Tree {
    /// Builds the tree of a value, or returns the serialization error.
    pub(crate) fn of<T: Serialize + ?Sized>(value: &T) -> Result<Tree, String> {
        value.serialize(TreeSerializer).map_err(|Failed(reason)| reason)
    }
}

impl fmt::Display for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Tree::Leaf(text) => f.write_str(text),
            Tree::Named(name, tree) => write!(f, "{name}({tree})"),
            Tree::List(items) => list(f, '[', ']', items, |f, item| write!(f, "{item}")),
            Tree::Fields(fields) => {
                list(f, '{', '}', fields, |f, (name, tree)| write!(f, "{name}: {tree}"))
            }
            Tree::Map(entries) => {
                list(f, '{', '}', entries, |f, (key, tree)| write!(f, "{key}: {tree}"))
            }
        }
    }
}

fn list<T>(
    f: &mut fmt::Formatter<'_>,
    open: char,
    close: char,
    items: &[T],
    show: impl Fn(&mut fmt::Formatter<'_>, &T) -> fmt::Result,
) -> fmt::Result {
    f.write_char(open)?;
    for (n, item) in items.iter().enumerate() {
        if n > 0 {
            f.write_str(", ")?;
        }
        show(f, item)?;
    }
    f.write_char(close)
}

/// Describes the first difference between two trees, such as
/// `` `.total`: live 5, replayed 4 ``. Returns `None` if they are equal.
pub(crate) fn difference(names: [&str; 2], left: &Tree, right: &Tree) -> Option<String> {
    let mut path = String::new();
    let (left, right) = differing(left, right, &mut path)?;
    let path = if path.is_empty() { "the value".to_owned() } else { format!("`{path}`") };
    let order = if same_elements(left, right) {
        "\nThe elements are the same, but in a different order. Is it a `HashSet`, or built from \
         a `HashMap`? Use a `BTreeSet` or `BTreeMap`, whose order is deterministic."
    } else {
        ""
    };
    let [left_name, right_name] = names;
    Some(format!("{path}: {left_name} {}, {right_name} {}{order}", short(left), short(right)))
}

fn differing<'a>(a: &'a Tree, b: &'a Tree, path: &mut String) -> Option<(&'a Tree, &'a Tree)> {
    let before = path.len();
    let mut within = |step: String, a: &'a Tree, b: &'a Tree| {
        path.push_str(&step);
        let found = differing(a, b, path);
        if found.is_none() {
            path.truncate(before);
        }
        found
    };
    match (a, b) {
        (Tree::Named(one, a), Tree::Named(other, b)) if one == other => within(String::new(), a, b),
        (Tree::List(left), Tree::List(right))
            if left.len() == right.len() && !same_elements(a, b) =>
        {
            let mut pairs = left.iter().zip(right).enumerate();
            pairs.find_map(|(n, (a, b))| within(format!("[{n}]"), a, b))
        }
        (Tree::Fields(left), Tree::Fields(right)) if left.len() == right.len() => {
            let mut pairs = left.iter().zip(right);
            pairs.find_map(|((name, a), (_, b))| within(format!(".{name}"), a, b))
        }
        (Tree::Map(left), Tree::Map(right))
            if left.iter().map(|(key, _)| key).eq(right.iter().map(|(key, _)| key)) =>
        {
            let mut pairs = left.iter().zip(right);
            pairs.find_map(|((key, a), (_, b))| within(format!("[{key}]"), a, b))
        }
        _ => (a != b).then_some((a, b)),
    }
}

fn same_elements(a: &Tree, b: &Tree) -> bool {
    let (Tree::List(a), Tree::List(b)) = (a, b) else { return false };
    let sorted = |items: &[Tree]| {
        let mut items = items.to_vec();
        items.sort_unstable();
        items
    };
    a != b && sorted(a) == sorted(b)
}

/// Formats a value for a one-line message.
pub(crate) fn text<T: Serialize + ?Sized>(value: &T) -> String {
    Tree::of(value)
        .map_or_else(|reason| format!("failed to serialize: {reason}"), |tree| short(&tree))
}

/// Formats a changed value for a one-line message. For a long value, shows only the difference.
pub(crate) fn changed(before: &Tree, now: &Tree) -> String {
    match now.to_string() {
        text if text.len() <= MAX_VALUE_CHARS => text,
        _ => difference(["before", "now"], before, now).unwrap_or_else(|| short(now)),
    }
}

fn short(tree: &Tree) -> String {
    let text = tree.to_string();
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text,
    }
}

/// A serialization error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Failed(String);

impl ser::Error for Failed {
    fn custom<T: fmt::Display>(reason: T) -> Self {
        Failed(reason.to_string())
    }
}

/// A serializer that builds a [`Tree`].
struct TreeSerializer;

/// A compound value under construction.
struct Compound {
    variant: Option<&'static str>,
    items: Vec<Tree>,
    fields: Vec<(&'static str, Tree)>,
    entries: Vec<(Tree, Tree)>,
    key: Option<Tree>,
}

fn parts(variant: Option<&'static str>) -> Result<Compound, Failed> {
    Ok(Compound { variant, items: vec![], fields: vec![], entries: vec![], key: None })
}

impl Compound {
    /// Wraps the finished parts in their enum variant, if they have one.
    fn wrap(variant: Option<&'static str>, tree: Tree) -> Tree {
        match variant {
            Some(variant) => Tree::Named(variant, Box::new(tree)),
            None => tree,
        }
    }
}

macro_rules! leaves {
    ($($method:ident: $type:ty),*) => {
        $(fn $method(self, value: $type) -> Result<Tree, Failed> {
            Ok(Tree::Leaf(format!("{value:?}")))
        })*
    };
}

impl ser::Serializer for TreeSerializer {
    type Ok = Tree;
    type Error = Failed;
    type SerializeSeq = Compound;
    type SerializeTuple = Compound;
    type SerializeTupleStruct = Compound;
    type SerializeTupleVariant = Compound;
    type SerializeMap = Compound;
    type SerializeStruct = Compound;
    type SerializeStructVariant = Compound;

    leaves! {
        serialize_bool: bool, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8],
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64,
        serialize_i128: i128, serialize_u128: u128, serialize_f32: f32, serialize_f64: f64
    }

    fn serialize_none(self) -> Result<Tree, Failed> {
        Ok(Tree::Leaf("None".to_owned()))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Tree, Failed> {
        Ok(Tree::Named("Some", Box::new(value.serialize(TreeSerializer)?)))
    }

    fn serialize_unit(self) -> Result<Tree, Failed> {
        Ok(Tree::Leaf("()".to_owned()))
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<Tree, Failed> {
        Ok(Tree::Leaf(name.to_owned()))
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<Tree, Failed> {
        Ok(Tree::Leaf(variant.to_owned()))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Tree, Failed> {
        value.serialize(TreeSerializer)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Tree, Failed> {
        Ok(Tree::Named(variant, Box::new(value.serialize(TreeSerializer)?)))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound, Failed> {
        parts(None)
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound, Failed> {
        parts(None)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Compound, Failed> {
        parts(None)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound, Failed> {
        parts(Some(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound, Failed> {
        parts(None)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Compound, Failed> {
        parts(None)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound, Failed> {
        parts(Some(variant))
    }

    /// Matches postcard: a type's human-readable form is not what is stored.
    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! lists {
    ($($trait:ident.$method:ident),*) => {
        $(impl ser::$trait for Compound {
            type Ok = Tree;
            type Error = Failed;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
                self.items.push(value.serialize(TreeSerializer)?);
                Ok(())
            }

            fn end(self) -> Result<Tree, Failed> {
                Ok(Self::wrap(self.variant, Tree::List(self.items)))
            }
        })*
    };
}

lists!(
    SerializeSeq.serialize_element,
    SerializeTuple.serialize_element,
    SerializeTupleStruct.serialize_field,
    SerializeTupleVariant.serialize_field
);

macro_rules! structs {
    ($($trait:ident),*) => {
        $(impl ser::$trait for Compound {
            type Ok = Tree;
            type Error = Failed;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), Failed> {
                self.fields.push((name, value.serialize(TreeSerializer)?));
                Ok(())
            }

            fn end(self) -> Result<Tree, Failed> {
                Ok(Self::wrap(self.variant, Tree::Fields(self.fields)))
            }
        })*
    };
}

structs!(SerializeStruct, SerializeStructVariant);

impl ser::SerializeMap for Compound {
    type Ok = Tree;
    type Error = Failed;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Failed> {
        self.key = Some(key.serialize(TreeSerializer)?);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Failed> {
        let key = self.key.take().ok_or_else(|| Failed("map value without a key".to_owned()))?;
        self.entries.push((key, value.serialize(TreeSerializer)?));
        Ok(())
    }

    fn end(mut self) -> Result<Tree, Failed> {
        self.entries.sort_unstable();
        Ok(Tree::Map(self.entries))
    }
}
