//! A linearizability checker. It tests whether concurrent calls replied as if each had taken effect
//! at one instant between its start and its end.
//!
//! It uses the search of Wing and Gong (*Testing and verifying concurrent objects*, 1993) with
//! Lowe's memoization (*Testing for linearizability*, 2017). The search can take time exponential
//! in the number of overlapping calls, so [`check`] partitions a history by key and checks each
//! entity separately. Eight clients with 1,000 calls each take a few milliseconds if the replies
//! reveal much of the state.
//!
//! # Examples
//!
//! ```
//! use duractor_testkit::linear::{Call, Outcome, Verdict, check};
//!
//! // The model is a register.
//! enum Op { Write(u64), Read }
//! let step = |_key: &&str, state: &u64, op: &Op, reply: Option<&u64>| match op {
//!     Op::Write(value) => Some(*value),
//!     // A read without a reply may have seen any value.
//!     Op::Read => reply.is_none_or(|read| read == state).then_some(*state),
//! };
//! let call = |op, began, ended, reply| {
//!     Call { key: "x", op, began, outcome: Outcome::Replied { at: ended, reply } }
//! };
//! let good = [call(Op::Write(1), 1, 4, 0), call(Op::Read, 2, 3, 0), call(Op::Read, 5, 6, 1)];
//! assert!(check(&good, |_| 0, step).is_ok());
//!
//! // One read sees the new value, but a later read sees the old one.
//! let bad = [call(Op::Write(1), 1, 6, 0), call(Op::Read, 2, 3, 1), call(Op::Read, 4, 5, 0)];
//! assert!(matches!(check(&bad, |_| 0, step), Err(Verdict::NotLinearizable(_))));
//! ```

mod list;
mod search;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, hash::Hash};

use self::search::{Found, search};

/// Maximum number of search steps for one key before the search is abandoned. This takes a few
/// seconds.
pub const MAX_STEPS: u64 = 20_000_000;
/// Maximum number of memoized states per search: about 100 MB, unless the states are large.
const MAX_TRIED: usize = 1_000_000;

/// One client call in a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call<K, O, R> {
    /// The key that the call targets. Calls on different keys are independent.
    pub key: K,
    /// The requested operation.
    pub op: O,
    /// The start time. All times in a history come from one clock and must be distinct.
    pub began: u64,
    /// The call's outcome.
    pub outcome: Outcome<R>,
}

/// The outcome of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome<R> {
    /// The call returned a reply.
    Replied {
        /// The time of the reply.
        at: u64,
        /// The reply.
        reply: R,
    },
    /// The call may have taken effect once, at any time after it started, or never.
    Unknown,
    /// The call had no effect.
    Nothing,
}

/// The reason why a history failed the check.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Verdict {
    /// No order of the calls explains the replies.
    #[error(
        "history is not linearizable: the longest valid order is {:?}, after which call {} does \
         not fit",
        .0.order, .0.call
    )]
    NotLinearizable(Stuck),
    /// The search was abandoned because one key had too many possible orders.
    #[error("search abandoned: {calls} calls have too many possible orders")]
    GivenUp {
        /// The number of calls on that key.
        calls: usize,
    },
}

/// The longest valid partial order, as a starting point for debugging.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stuck {
    /// An order that explains as many calls as possible, as indices into the history.
    pub order: Vec<usize>,
    /// Index of the call that had ended by that point but cannot be placed in the order.
    pub call: usize,
}

/// Checks that a history is linearizable. The calls may be listed in any order.
///
/// `first` returns the initial state of a key. `step` returns the state after an operation, or
/// `None` if the reply is inconsistent with the state. If the caller received no reply, `step` gets
/// `None` and must accept any reply. A state must depend only on the steps that led to it.
///
/// # Errors
///
/// Returns the verdict for the first key that fails:
///
/// - [`Verdict::NotLinearizable`] if no order explains the replies.
/// - [`Verdict::GivenUp`] if the search exceeds [`MAX_STEPS`].
pub fn check<K: Ord, O, R, S: Clone + Eq + Hash>(
    history: &[Call<K, O, R>],
    first: impl Fn(&K) -> S,
    step: impl Fn(&K, &S, &O, Option<&R>) -> Option<S>,
) -> Result<(), Verdict> {
    let mut keys: BTreeMap<&K, Vec<usize>> = BTreeMap::new();
    for (place, call) in history.iter().enumerate() {
        if !matches!(call.outcome, Outcome::Nothing) {
            keys.entry(&call.key).or_default().push(place);
        }
    }
    for (key, places) in keys {
        let calls: Vec<_> = places.iter().map(|place| &history[*place]).collect();
        let spans: Vec<_> = calls.iter().map(|call| (call.began, call.ended())).collect();
        let step = |state: &S, at: usize| step(key, state, &calls[at].op, calls[at].reply());
        match search(&spans, first(key), step, (MAX_STEPS, MAX_TRIED)) {
            Found::Order => {}
            Found::TooMany => return Err(Verdict::GivenUp { calls: calls.len() }),
            Found::None { order, stuck } => {
                let order = order.into_iter().map(|at| places[at]).collect();
                return Err(Verdict::NotLinearizable(Stuck { order, call: places[stuck] }));
            }
        }
    }
    Ok(())
}

impl<K, O, R> Call<K, O, R> {
    fn ended(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Replied { at, .. } => Some(at),
            Outcome::Unknown | Outcome::Nothing => None,
        }
    }

    fn reply(&self) -> Option<&R> {
        match &self.outcome {
            Outcome::Replied { reply, .. } => Some(reply),
            Outcome::Unknown | Outcome::Nothing => None,
        }
    }
}
