//! The macros with which every Duractor crate declares and checks its planted bugs.
//!
//! Both expand in the calling crate, and use that crate's `planted` feature and module.

/// Returns whether a bug of the calling crate is planted on this thread. Without the `planted`
/// feature, this is the constant `false`.
#[doc(hidden)]
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "each crate has its own bugs")]
macro_rules! planted {
    ($bug:ident) => {{
        #[cfg(feature = "planted")]
        let is_planted = crate::planted::$bug.is_planted();
        #[cfg(not(feature = "planted"))]
        let is_planted = false;
        is_planted
    }};
}

/// Declares enums of bugs, each with the function that plants one of its variants.
#[doc(hidden)]
#[macro_export]
macro_rules! planted_bugs {
    ($($(#[$meta:meta])* enum $name:ident, set by $plant:ident $variants:tt)*) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name $variants

        pub(crate) use $name::*;

        impl $name {
            fn slot() -> &'static std::thread::LocalKey<std::cell::Cell<Option<Self>>> {
                use std::cell::Cell;
                thread_local!(static SLOT: Cell<Option<$name>> = const { Cell::new(None) });
                &SLOT
            }

            pub(crate) fn is_planted(self) -> bool {
                Self::slot().get() == Some(self)
            }
        }

        /// Plants a bug on this thread, or removes it if `bug` is `None`.
        pub fn $plant(bug: Option<$name>) {
            $name::slot().set(bug);
        }
    )*};
}
