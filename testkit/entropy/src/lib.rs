//! The entropy hook: on a thread that asks for it, the random numbers of the operating system follow from a
//! seed. It comes with the feature `entropy` of `duractor-testkit`, whose simulated tests use it.
//!
//! The standard library takes the keys of each `HashMap` and `HashSet` from the C library's `getrandom`, and so
//! does the crate `getrandom` from 0.3 on, which `rand` and `uuid` draw from. This crate defines a function of that
//! name, which takes the C library's place in every program that has it. On all other threads it asks the
//! kernel, as the C library does.
//!
//! That is so on Linux with glibc. Elsewhere [`seed_thread`] changes nothing.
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
    // Without a destructor: an allocator may ask for random numbers, and to register one allocates.
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Until this thread ends, the random numbers that it asks the operating system for follow from `seed`.
///
/// Call it first thing on a new thread: the standard library and `rand` ask once for each thread, and go on from
/// there. **Nothing that the thread draws is secret.** Threads that it starts are not seeded.
pub fn seed_thread(seed: u64) {
    STATE.set(Some(seed));
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code, reason = "it is a function of the C library")]
mod hook {
    use libc::{c_uint, c_void};

    use super::STATE;

    /// `getrandom(2)`.
    ///
    /// # Safety
    /// `len` bytes at `buffer` may be written.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
        let Some(mut state) = STATE.get() else {
            // SAFETY: these are the system call's arguments, and the caller vouches for the buffer.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as isize;
        };
        for at in 0..len {
            // A linear congruential generator with the constants of Knuth's MMIX. Its high bits are the good ones.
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
#[allow(clippy::disallowed_methods, reason = "threads are what it is about")]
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
    fn the_order_of_a_set_follows_from_the_seed() {
        assert_eq!(seeded(1, order), seeded(1, order));
        assert_ne!(seeded(1, order), seeded(2, order));
    }

    #[test]
    fn what_the_crate_getrandom_draws_follows_from_the_seed() {
        let two = || [getrandom::u64().unwrap(), getrandom::u64().unwrap()];
        let [first, second] = seeded(1, two);
        assert_eq!(seeded(1, two), [first, second]);
        assert_ne!(first, second);
    }

    #[test]
    fn as_many_bytes_are_written_as_are_asked_for() {
        let bytes = seeded(1, || {
            let mut bytes = [0; 12];
            getrandom::fill(&mut bytes[1..11]).unwrap();
            bytes
        });
        assert_eq!(bytes.iter().filter(|byte| **byte == 0).count(), 2);
        assert_eq!((bytes[0], bytes[11]), (0, 0));
    }

    #[test]
    fn other_threads_ask_the_kernel() {
        let beside = || spawn(|| (order(), getrandom::u64().unwrap())).join().unwrap();
        let (one, other) = (seeded(1, beside), seeded(1, beside));
        assert!(one.0 != other.0 && one.1 != other.1);
    }
}
