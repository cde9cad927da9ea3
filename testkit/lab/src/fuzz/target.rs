//! The description of a fuzz target.

/// A fuzz target.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// Name of the decoded format, which is also the name of its corpus.
    pub name: &'static str,
    /// Decodes the input.
    pub read: fn(&[u8]),
    /// Number of bytes that the target may allocate regardless of the input size.
    pub room_bytes: usize,
}

/// Baseline allocation allowance of a decoder. Serde also preallocates up to 1 MiB for a declared
/// length.
pub(super) const SMALL: usize = 64 << 10;
pub(super) const SERDE: usize = SMALL + (1 << 20);
/// Allocation allowance of a node's log.
pub(super) const LOG: usize = 16 << 20;
