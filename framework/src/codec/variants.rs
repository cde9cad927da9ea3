//! The check that JSON preserves the variants of untagged enums, by means of `Debug`.
//!
//! Serde writes the same for `Cents(5)` and `Points(5)` of an untagged enum, and always reads the
//! first. Only `Debug` names the variant of an enum that is inside another value.

use std::{
    collections::BTreeMap,
    fmt::{self, Debug, Write},
    ops::Deref,
};

use serde::Serialize;

use super::{
    nesting::Stack,
    shape::verify::{Walked, has_unit},
};

/// A value whose `debug` method works whether or not its type implements `Debug`. The type must be
/// known where the method is called, as it is in derived code.
pub struct MaybeDebug<'a, T>(pub &'a T);

impl<'a, T: Debug> MaybeDebug<'a, T> {
    /// Returns the value.
    pub fn debug(&self) -> &'a dyn Debug {
        self.0
    }
}

impl<T> Deref for MaybeDebug<'_, T> {
    type Target = NoDebug;

    fn deref(&self) -> &NoDebug {
        &NoDebug
    }
}

/// The fallback of [`MaybeDebug`], for which all values look the same.
pub struct NoDebug;

impl NoDebug {
    pub fn debug(&self) -> &'static dyn Debug {
        &()
    }
}

/// Returns whether no encoding, nor `debug`, tells a value from a field's default.
pub fn is_same<T: Serialize>(value: &T, default: &T, debug: fn(&T) -> &dyn Debug) -> bool {
    let Ok(expected) = postcard::to_stdvec(default) else { return false };
    // This stops at once if the value is longer.
    let mut buffer = vec![0; expected.len()];
    postcard::to_slice(value, &mut buffer).is_ok_and(|bytes| *bytes == *expected)
        && serde_json::to_vec(value).ok() == serde_json::to_vec(default).ok()
        && text(debug(value)) == text(debug(default))
}

/// Returns a variant of `value`, and the one that replaced it when it was read back.
///
/// A value that loses information has fewer of some name, but one with another variant also has
/// more of another. Counts do not depend on the order of a map or set.
pub(super) fn replaced(
    value: &dyn Walked,
    written: &dyn Debug,
    read: &dyn Debug,
) -> Option<(String, String)> {
    let (written, read) = (text(written)?, text(read)?);
    if written == read {
        return None;
    }
    // A skipped field is often reset to a unit variant, but an untagged one is written as a unit.
    let with_units = has_unit(value);
    let mut surplus = BTreeMap::<&str, isize>::new();
    for (text, step) in [(&written, 1), (&read, -1)] {
        names(text, with_units).for_each(|name| *surplus.entry(name).or_default() += step);
    }
    let find = |sign| surplus.iter().find(|it| it.1.signum() == sign).map(|it| it.0.to_string());
    find(1).zip(find(-1))
}

/// Returns whether a value such as `Some(None)` was read back as `None`.
pub(super) fn has_lost_some(written: &dyn Debug, read: &dyn Debug) -> bool {
    let count = |value| {
        let text = text(value).unwrap_or_default();
        ["Some(None)", "Some(())", "Some(Null)"].iter().map(|it| text.matches(it).count()).sum()
    };
    let written: usize = count(written);
    written > 0 && count(read) < written
}

/// Returns the names of the types and variants in `Debug` output, except for `None`.
fn names(text: &str, with_units: bool) -> impl Iterator<Item = &str> {
    let is_gap = |it: char| !it.is_alphanumeric() && it != '_';
    let mut rest = text;
    text.split_inclusive(is_gap).filter_map(move |piece| {
        let name = piece.trim_end_matches(is_gap);
        let has_fields = ["(", " {"].iter().any(|open| rest[name.len()..].starts_with(open));
        rest = &rest[piece.len()..];
        let is_name = name.starts_with(char::is_uppercase) && name != "None";
        (is_name && (has_fields || with_units)).then_some(name)
    })
}

/// Formats a value, unless that would overflow the stack.
fn text(value: &dyn Debug) -> Option<String> {
    struct Output(String, Stack);

    impl Write for Output {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            if self.1.is_exhausted() { Err(fmt::Error) } else { self.0.write_str(text) }
        }
    }

    let mut out = Output(String::new(), Stack::own());
    write!(out, "{value:?}").ok().map(|()| out.0)
}
