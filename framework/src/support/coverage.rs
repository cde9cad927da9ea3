//! Marks of coverage: what simulated tests must have seen.

use std::{cell::RefCell, collections::BTreeMap};

/// Marks that were looked at, each with how often it was so. `None` where nobody wants to know.
pub type Marks = Option<BTreeMap<&'static str, u64>>;

thread_local! {
    static MARKS: RefCell<Marks> = const { RefCell::new(None) };
}

/// Notes on this thread that something was looked at, and whether it was so.
pub fn mark(name: &'static str, is: bool) {
    MARKS.with_borrow_mut(|marks| {
        if let Some(marks) = marks {
            *marks.entry(name).or_default() += u64::from(is);
        }
    });
}

/// Goes on from these marks on this thread. Returns those until now.
pub fn replace_marks(marks: Marks) -> Marks {
    MARKS.replace(marks)
}

/// A mark of coverage: that a rare way was taken at least once in all seeds of a simulated test, a `sim_test`
/// of `duractor-testkit`. Where a condition was looked at and was never so, the test fails: its seeds do not
/// test what they were meant to.
///
/// It may stand anywhere, also in an entity's handler. Outside of such tests it costs a look at a variable of
/// the thread, and the condition.
///
/// ```
/// # let refused = true;
/// duractor::sometimes!(refused, "a withdrawal was refused");
/// ```
#[macro_export]
macro_rules! sometimes {
    ($is:expr, $name:literal) => {
        $crate::testing::mark($name, $is)
    };
}
