//! A limit on the stack space that encoding or decoding one value may use.
//!
//! A recursive type uses stack for each level, and a level can be a single byte. A stack overflow
//! aborts the process, and a delivery would then be resent to the next node and abort that one too.

/// The limit in bytes. Most threads have 2 MiB.
const MAX_STACK: usize = 1 << 20;

/// The reason given for a value that exceeds the limit.
pub(super) const TOO_DEEP: &str = "nested too deeply";

/// The stack address at which encoding or decoding started.
#[derive(Clone, Copy)]
pub(super) struct Stack(usize);

impl Stack {
    #[inline]
    pub(super) fn here() -> Self {
        let here = 0_u8;
        Self(std::ptr::from_ref(&here).addr())
    }

    #[inline]
    pub(super) fn is_exhausted(self) -> bool {
        Self::here().0.abs_diff(self.0) > MAX_STACK
    }
}
