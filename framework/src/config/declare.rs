//! The declaration of a section, from which its type, its defaults and its keys are derived.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use super::{key::Key, kind::Kind};

/// Declares a section.
///
/// Each key is written as `field: Type = default => Kind`, where only a text or a list may omit its
/// default. The first sentence of its documentation is also its help text, and its description on
/// the reference page. Fields after the braces are not keys.
macro_rules! section {
    (
        @without_debug $(#[$attribute:meta])* $name:ident = $prefix:literal {$(
            $(#[doc = $doc:literal])+ $(#[serde($serde:meta)])?
            $field:ident: $type:ty $(= $default:expr)? => $kind:ident $(($min:expr, $max:expr))?,
        )*}
        $($(#[$other_doc:meta])* $other:ident: $other_type:ty,)*
    ) => {
        #[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        $(#[$attribute])*
        pub struct $name {
            $($(#[doc = $doc])+ $(#[serde($serde)])? pub $field: $type,)*
            $($(#[$other_doc])* #[serde(skip)] pub(super) $other: $other_type,)*
        }

        const _: () = {
            use $crate::config::declare::{Field, Row, Values, row};

            impl Default for $name {
                fn default() -> Self {
                    Self {
                        $($field: section!(@default $kind $($default)?),)*
                        $($other: Default::default(),)*
                    }
                }
            }

            impl $name {
                pub(super) const ROWS: &[Row] = &[$(row!(
                    concat!($prefix, ".", stringify!($field)),
                    concat!($($doc),+),
                    $type,
                    [$($default)?],
                    $kind $(($min, $max))?
                )),*];

                pub(super) fn add_values(&self, values: &mut Values) -> serde_json::Result<()> {
                    let fields = [$(self.$field.value()?),*];
                    values.extend(Self::ROWS.iter().map(|row| row.key.name).zip(fields));
                    Ok(())
                }
            }
        };
    };
    (@default $kind:ident) => { Default::default() };
    (@default Number $default:expr) => { $default };
    (@default $kind:ident $default:expr) => { $default.into() };
    ($($section:tt)*) => { section!(@without_debug #[derive(Debug)] $($section)*); };
}

/// Returns the [`Row`] of a key.
macro_rules! row {
    (@text $type:ty, Number, $default:expr) => {{
        const NUMBER: $type = $default;
        const DIGITS: &[u8; 20] = &$crate::config::declare::digits(NUMBER as u64);
        $crate::config::declare::without_padding(DIGITS)
    }};
    (@text $type:ty, Switch, $default:expr) => { if $default { "true" } else { "false" } };
    (@text $type:ty, $kind:ident, $($default:expr)?) => { concat!($($default)?) };
    ($name:expr, $doc:expr, $type:ty, [$($default:expr)?], $kind:ident $($bounds:tt)?) => {
        Row::new(
            $name,
            row!(@text $type, $kind, $($default)?),
            $crate::config::kind::Kind::$kind $($bounds)?,
            $doc,
        )
    };
}

pub(super) use {row, section};

/// A key with its exact format.
pub(super) struct Row {
    pub(super) key: Key,
    pub(super) kind: Kind,
}

impl Row {
    pub(super) const fn new(
        name: &'static str,
        default: &'static str,
        kind: Kind,
        doc: &'static str,
    ) -> Self {
        let mut end = 0;
        while !matches!(doc.as_bytes().split_at(end).1, [] | [b'.'] | [b'.', b' ', ..]) {
            end += 1;
        }
        let help = doc.split_at(end).0.trim_ascii();
        Self { key: Key { name, default, allowed: kind.allowed(), help }, kind }
    }
}

/// The values of keys, by name.
pub(super) type Values = BTreeMap<&'static str, Value>;

/// The type of a key's field.
pub(super) trait Field {
    /// Returns the value, even if it is secret.
    fn value(&self) -> serde_json::Result<Value>;
}

impl<T: Serialize> Field for T {
    fn value(&self) -> serde_json::Result<Value> {
        serde_json::to_value(self)
    }
}

/// Returns a number's digits, padded with spaces. A constant cannot call `to_string`.
pub(super) const fn digits(mut number: u64) -> [u8; 20] {
    let (mut digits, mut at) = ([b' '; 20], 20);
    while number > 0 || at == 20 {
        at -= 1;
        digits[at] = b'0' + (number % 10) as u8;
        number /= 10;
    }
    digits
}

pub(super) const fn without_padding(digits: &[u8]) -> &str {
    let Ok(text) = str::from_utf8(digits) else { unreachable!() };
    text.trim_ascii()
}
