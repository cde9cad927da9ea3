//! Limits on the nesting of values, and the stack space for encoding and decoding them.
//!
//! A recursive type uses stack for each level, and a level can be a single byte. A stack overflow
//! aborts the process, and a delivery would then be resent to the next node and abort that one too.
//!
//! A *level* is an option with a value, a collection or an enum. The limits count levels, so they
//! are the same in every build. The stack that a level takes is not, so work that runs short of
//! stack is repeated on a larger one.

use std::cell::Cell;

/// The most levels of a new value.
pub(crate) const MAX_DEPTH: usize = 1024;
/// The most levels of a stored value. Earlier releases allowed as many as fit into 1 MiB of stack,
/// of which a call takes at least 16 bytes.
pub(crate) const MAX_STORED_DEPTH: usize = (1 << 20) / 16;

/// The reason given for a value that exceeds a limit.
pub(crate) const TOO_DEEP: &str = "nested too deeply";

/// The bytes of the caller's stack that one value may use. Most threads have 2 MiB.
const OWN_STACK: usize = 256 << 10;
/// The sizes of the stacks that are tried next. Only the pages that are used take memory.
const LARGER_STACKS: [usize; 3] = [4 << 20, 64 << 20, 1 << 30];

thread_local! {
    static READ_DEPTH: Cell<usize> = const { Cell::new(MAX_STORED_DEPTH) };
    static LAST_ROOM: Cell<Room> = const { Cell::new(Room(None)) };
}

/// Runs `decode`, in which a value may have only `depth` levels.
///
/// Use this for all bytes that were not stored before. A value with as many levels as a stored one
/// may have could overflow the stack when it is dropped.
pub(crate) fn with_max_depth<T>(depth: usize, decode: impl FnOnce() -> T) -> T {
    struct Restore(usize);

    impl Drop for Restore {
        fn drop(&mut self) {
            READ_DEPTH.set(self.0);
        }
    }

    let _restore = Restore(READ_DEPTH.replace(depth));
    decode()
}

/// Returns the most levels that this thread may decode now.
#[inline]
pub(super) fn read_depth() -> usize {
    READ_DEPTH.get()
}

/// The lowest stack address that one attempt may use.
#[derive(Clone, Copy)]
pub(super) struct Stack(usize);

impl Stack {
    /// Returns the share of the caller's own stack.
    #[inline]
    pub(super) fn own() -> Self {
        Self::with(OWN_STACK)
    }

    #[inline]
    fn with(bytes: usize) -> Self {
        let here = 0_u8;
        Self(std::ptr::from_ref(&here).addr().saturating_sub(bytes))
    }

    #[inline]
    pub(super) fn is_exhausted(self) -> bool {
        Self::with(0).0 < self.0
    }
}

/// Calls `attempt` on ever larger stacks, until it returns that its stack was large enough.
#[inline]
pub(super) fn retry(attempt: &mut dyn FnMut(Stack) -> bool) -> Room {
    if attempt(Stack::own()) { Room(None) } else { retry_on_larger(attempt) }
}

#[cold]
fn retry_on_larger(attempt: &mut dyn FnMut(Stack) -> bool) -> Room {
    // The last quarter is for the calls between two checks.
    let fits = |size: &usize| stacker::grow(*size, || attempt(Stack::with(size / 4 * 3)));
    Room(LARGER_STACKS.into_iter().find(fits))
}

/// The size of the stack that a value needed, unless the caller's own was enough. Cloning or
/// dropping a value takes less stack than decoding it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Room(Option<usize>);

impl Room {
    /// Enough for the levels that JSON may have.
    pub(super) const JSON: Self = Self(Some(LARGER_STACKS[1]));

    /// Notes that a decoded value needed this room.
    #[inline]
    pub(super) fn record(self) {
        if self.is_needed() {
            LAST_ROOM.set(self.max(LAST_ROOM.get()));
        }
    }

    /// Adds the room for the values that this thread has decoded since the previous call.
    pub(crate) fn with_decoded(self) -> Self {
        self.max(LAST_ROOM.take())
    }

    #[inline]
    pub(crate) fn is_needed(self) -> bool {
        self.0.is_some()
    }

    /// Calls `work` with this much stack.
    pub(crate) fn run(self, work: &mut dyn FnMut()) {
        match self.0 {
            None => work(),
            Some(size) => stacker::grow(size, work),
        }
    }
}
