//! The declaration of a section in which every key is optional.

/// Declares a section and its `Default`. A field without `= value` has its type's default.
macro_rules! section_with_defaults {
    (
        $(#[$attribute:meta])*
        $name:ident {
            $($(#[$meta:meta])* $visibility:vis $field:ident: $type:ty $(= $default:expr)?,)*
        }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        #[non_exhaustive]
        pub struct $name { $($(#[$meta])* $visibility $field: $type,)* }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: section_with_defaults!(@value $($default)?),)* }
            }
        }
    };
    (@value) => { Default::default() };
    (@value $default:expr) => { $default };
}

pub(super) use section_with_defaults;
