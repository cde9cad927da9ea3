//! The effect of a method that only reads, for the attribute `entity`.

use std::ops::Deref;

use super::{effect::Effect, event_sourced::EventSourced};

/// Replies with a value, and vetoes the enclosing transaction if the value is an error.
pub fn reply_to_read<E: EventSourced, R>(reply: R, is_err: fn(&R) -> bool) -> Effect<E, R> {
    if is_err(&reply) { Effect::veto(reply) } else { Effect::reply(reply) }
}

/// A value whose `is_err` method works whether or not it is a `Result`. The type must be known
/// where the method is called, as it is in generated code.
pub struct MaybeResult<'a, T>(pub &'a T);

impl<T, X> MaybeResult<'_, Result<T, X>> {
    /// Returns whether the result is an error.
    pub fn is_err(&self) -> bool {
        self.0.is_err()
    }
}

impl<T> Deref for MaybeResult<'_, T> {
    type Target = NoResult;

    fn deref(&self) -> &NoResult {
        &NoResult
    }
}

/// The fallback of [`MaybeResult`], which is never an error.
pub struct NoResult;

impl NoResult {
    pub fn is_err(&self) -> bool {
        false
    }
}
