//! The libFuzzer program, which `all.sh` builds. The variable `FUZZ_TARGET` names its target.

#![no_main]

use std::sync::LazyLock;

use duractor_lab::fuzz::{Target, targets};
use peak_alloc::PeakAlloc;

/// Replaces libFuzzer's `-malloc_limit_mb`, which has no effect without a sanitizer.
#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;
const MAX_ALLOCATED_BYTES: usize = 512 << 20;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    let target = targets().find(|target| target.name == name);
    target.unwrap_or_else(|| panic!("FUZZ_TARGET is {name:?}, which is not a fuzz target"))
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    (TARGET.read)(data);
    let peak = MEMORY.peak_usage();
    assert!(peak <= MAX_ALLOCATED_BYTES, "{peak} bytes were allocated");
});
