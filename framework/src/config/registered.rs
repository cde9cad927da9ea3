//! A component that the program adds to a configuration.

use std::{fmt, panic, sync::Arc};

/// A component, which is part of the program and does not make two configurations differ.
pub(super) struct Registered<T: ?Sized>(pub(super) Option<Arc<T>>);

impl<T: ?Sized> Clone for Registered<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: ?Sized> Default for Registered<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: ?Sized> PartialEq for Registered<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T: ?Sized> Eq for Registered<T> {}

// `Config` has these traits, and a component only makes requests to an outside system.
impl<T: ?Sized> panic::UnwindSafe for Registered<T> {}
impl<T: ?Sized> panic::RefUnwindSafe for Registered<T> {}

impl<T: ?Sized> fmt::Debug for Registered<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "<set>" } else { "<none>" })
    }
}
