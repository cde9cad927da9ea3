//! The state that an entity keeps only in memory.

use std::{
    any::Any,
    fmt,
    panic::{RefUnwindSafe, UnwindSafe},
};

use parking_lot::Mutex;

/// One value of each type that a handler has used. A clone is empty.
#[derive(Default)]
pub(crate) struct Unstored(Mutex<Vec<Box<dyn Any + Send>>>);

// A value is taken out while application code runs, so a panic drops it.
impl UnwindSafe for Unstored {}
impl RefUnwindSafe for Unstored {}

impl Unstored {
    pub(super) fn with<T: Default + Send + 'static, R>(&self, f: impl FnOnce(&mut T) -> R) -> R {
        let taken = self.0.lock().extract_if(.., |it| it.is::<T>()).next();
        let mut value: Box<T> = taken.and_then(|it| it.downcast().ok()).unwrap_or_default();
        let result = f(&mut value);
        self.0.lock().push(value);
        result
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(crate) fn is_used(&self) -> bool {
        !self.0.lock().is_empty()
    }
}

impl Clone for Unstored {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl fmt::Debug for Unstored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Unstored")
    }
}
