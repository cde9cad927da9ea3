//! The README's simulation test.

use duractor::prelude::*;

include!("../../../docs/code/counter.rs");
include!("../../../docs/code/counter_test.rs");
