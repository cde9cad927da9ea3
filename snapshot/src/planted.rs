//! A bug that can be injected into the store, for tests that must detect it. It applies only to the
//! thread that enables it.

use std::cell::Cell;

thread_local! {
    static UNCHECKED: Cell<bool> = const { Cell::new(false) };
}

/// Enables or disables the bug on this thread. While it is enabled, values are accepted without
/// verifying their checksum.
pub fn plant_unchecked_values(on: bool) {
    UNCHECKED.set(on);
}

pub(crate) fn unchecked_values() -> bool {
    UNCHECKED.get()
}
