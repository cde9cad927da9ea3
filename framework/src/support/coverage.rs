//! Coverage marks: conditions that simulation tests must reach.

use std::{cell::RefCell, collections::BTreeMap};

/// The marks evaluated so far, each with the number of times its condition was true. `None` if
/// recording is off.
pub type Marks = Option<BTreeMap<&'static str, u64>>;

thread_local! {
    static MARKS: RefCell<Marks> = const { RefCell::new(None) };
}

/// Records on this thread that a mark was evaluated, and whether its condition was true.
pub fn mark(name: &'static str, is: bool) {
    MARKS.with_borrow_mut(|marks| {
        if let Some(marks) = marks {
            *marks.entry(name).or_default() += u64::from(is);
        }
    });
}

/// Replaces this thread's marks and returns the previous ones.
pub fn replace_marks(marks: Marks) -> Marks {
    MARKS.replace(marks)
}

/// Asserts that a condition is true at least once across all seeds of a simulation test (a
/// `sim_test` of `duractor-testkit`).
///
/// Use it to check that a rare code path is covered. If the condition is evaluated but never true,
/// the test fails, because its seeds do not exercise what they were meant to.
///
/// The macro can be used anywhere, including in an entity's handler. Outside simulation tests, it
/// costs one thread-local lookup plus the condition.
///
/// # Examples
///
/// ```
/// # let rejected = true;
/// duractor::sometimes!(rejected, "a withdrawal was rejected");
/// ```
#[macro_export]
macro_rules! sometimes {
    ($is:expr, $name:literal) => {
        $crate::testing::mark($name, $is)
    };
}
