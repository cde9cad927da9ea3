//! Enums whose variants have names, for reports and the command line.

/// Declares an enum from one row per variant, with a `name` method and a constant that lists the
/// variants in order. `ALL` is declared as `[Self; LENGTH]` or as `&[Self]`.
#[doc(hidden)]
#[macro_export]
macro_rules! __named_enum {
    (
        $(#[$meta:meta])*
        $vis:vis enum $name:ident { $($(#[$doc:meta])* $variant:ident = $text:literal,)* }
        $name_vis:vis fn name;
        const ALL: $($all:tt)*
    ) => {
        $(#[$meta])*
        $vis enum $name { $($(#[$doc])* $variant,)* }

        impl $name {
            $crate::__named_enum! {
                @all $vis const [$(Self::$variant),*] as $($all)*
            }

            /// Returns the name used in reports and on the command line.
            #[must_use]
            $name_vis fn name(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }
        }
    };
    (@all $vis:vis const [$($variant:expr),*] as [Self; $length:tt];) => {
        /// All variants, in the order of their declaration.
        $vis const ALL: [Self; $length] = [$($variant),*];
    };
    (@all $vis:vis const [$($variant:expr),*] as &[Self];) => {
        /// All variants, in the order of their declaration.
        $vis const ALL: &'static [Self] = &[$($variant),*];
    };
}

pub(crate) use __named_enum as named_enum;
