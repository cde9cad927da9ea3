//! A hook that derives a thread's operating system randomness from a seed. The `entropy` feature of
//! `duractor-testkit` enables it for simulated tests.
//!
//! The standard library gets the keys of every `HashMap` and `HashSet` from the C library's
//! `getrandom`. So does the `getrandom` crate since 0.3, which `rand` and `uuid` use. This crate
//! defines a function of the same name, which overrides the C library's in any program that links
//! it. On threads that are not seeded, it calls the kernel as the C library does.
//!
//! This works on Linux with glibc. On other platforms, [`seed_thread`] has no effect.
//!
//! ```
//! use std::collections::HashSet;
//!
//! let order = || {
//!     duractor_testkit_entropy::seed_thread(7);
//!     (0..100).collect::<HashSet<u8>>().into_iter().collect::<Vec<_>>()
//! };
//! let (one, other) = (std::thread::spawn(order), std::thread::spawn(order));
//! # #[cfg(all(target_os = "linux", target_env = "gnu"))]
//! assert_eq!(one.join().unwrap(), other.join().unwrap());
//! ```

use std::cell::Cell;

thread_local! {
    // This must have no destructor: an allocator may request random numbers, and registering a
    // destructor allocates.
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Derives all operating system randomness on this thread from `seed`, until the thread exits.
///
/// Call this first on a new thread, because the standard library and `rand` request randomness once
/// per thread and derive later values from it. **No random value on this thread is secret.**
/// Threads that it spawns are not seeded.
pub fn seed_thread(seed: u64) {
    STATE.set(Some(seed));
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "overrides a C library function")]
mod hook {
    use libc::{c_uint, c_void};

    use super::STATE;

    /// Replacement for `getrandom(2)`.
    ///
    /// # Safety
    ///
    /// `buffer` must be valid for writes of `len` bytes.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
        let Some(mut state) = STATE.get() else {
            // SAFETY: these are the system call's arguments, and the caller guarantees that the
            // buffer is valid.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as isize;
        };
        for at in 0..len {
            // A linear congruential generator with Knuth's MMIX constants. Its high bits are the
            // most random.
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            // SAFETY: `at` is less than `len`.
            unsafe { buffer.cast::<u8>().add(at).write((state >> 56) as u8) };
        }
        STATE.set(Some(state));
        len as isize
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(clippy::disallowed_methods, reason = "the tests exercise per-thread behavior")]
mod tests {
    use std::{collections::HashSet, thread::spawn};

    use super::seed_thread;

    fn seeded<T: Send + 'static>(seed: u64, draw: fn() -> T) -> T {
        let thread = spawn(move || {
            seed_thread(seed);
            draw()
        });
        thread.join().unwrap()
    }

    fn order() -> Vec<u8> {
        (0..100).collect::<HashSet<u8>>().into_iter().collect()
    }

    #[test]
    fn seed_determines_hash_set_order() {
        assert_eq!(seeded(1, order), seeded(1, order));
        assert_ne!(seeded(1, order), seeded(2, order));
    }

    #[test]
    fn seed_determines_getrandom_output() {
        let two = || [getrandom::u64().unwrap(), getrandom::u64().unwrap()];
        let [first, second] = seeded(1, two);
        assert_eq!(seeded(1, two), [first, second]);
        assert_ne!(first, second);
    }

    #[test]
    fn fills_exactly_the_requested_bytes() {
        let bytes = seeded(1, || {
            let mut bytes = [0; 12];
            getrandom::fill(&mut bytes[1..11]).unwrap();
            bytes
        });
        assert_eq!(bytes.iter().filter(|byte| **byte == 0).count(), 2);
        assert_eq!((bytes[0], bytes[11]), (0, 0));
    }

    #[test]
    fn unseeded_threads_use_the_kernel() {
        let beside = || spawn(|| (order(), getrandom::u64().unwrap())).join().unwrap();
        let (one, other) = (seeded(1, beside), seeded(1, beside));
        assert!(one.0 != other.0 && one.1 != other.1);
    }
}
