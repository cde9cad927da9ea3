//! The settings of an activity, and what its function receives and returns.

use std::{
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
    time::Duration,
};

use duractor_journal::EntityId;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    limit::Limit,
    signals::{Interruption, Signals},
};
use crate::{
    codec::event::Event,
    entity::{emitted::Emitted, erased_effect::BoxError, system_state::activities::PendingCall},
    net::framing::short,
    runtime::{live::Emitter, node_context::NodeSlot},
    support::task::Backoff,
};

/// The most bytes in a checkpoint.
const MAX_CHECKPOINT_BYTES: usize = 65_536;
/// The longest delay that an attempt can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_hours(24);

/// How a node runs the calls to one activity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct ActivitySettings {
    pub(super) timeout: Duration,
    pub(super) heartbeat_timeout: Option<Duration>,
    pub(super) shutdown_grace: Duration,
    pub(super) backoff: (Duration, Duration),
    max_attempts: Option<u32>,
    pub(super) concurrency: usize,
    pub(super) limit: Limit,
    pub(super) limit_per_key: Limit,
}

impl Default for ActivitySettings {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(30),
            heartbeat_timeout: None,
            shutdown_grace: Duration::from_secs(5),
            backoff: (Duration::from_secs(1), Duration::from_secs(300)),
            max_attempts: None,
            concurrency: 64,
            limit: Limit::default(),
            limit_per_key: Limit::default(),
        }
    }
}

impl ActivitySettings {
    /// Sets the time after which an attempt is dropped and counts as failed. Defaults to 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets the time without a [heartbeat](Attempt::heartbeat) after which an attempt is dropped
    /// and counts as failed. By default, attempts need no heartbeats.
    ///
    /// [`timeout`](Self::timeout) still limits the whole attempt, so raise it too.
    pub fn heartbeat_timeout(self, timeout: Duration) -> Self {
        Self { heartbeat_timeout: Some(timeout), ..self }
    }

    /// Sets how long [`Node::shutdown`](crate::Node::shutdown) waits for running attempts to finish
    /// and for their results to be committed. Defaults to 5 s, and is limited to half of the node's
    /// [`shutdown_timeout`](crate::NodeBuilder::shutdown_timeout).
    ///
    /// A planned move of a shard, as in a drain, waits too, but for at most 5 s or a quarter of
    /// `timing.operation_timeout_ms`, whichever is less. An attempt that takes longer is dropped,
    /// and repeated by the shard's next owner.
    pub fn shutdown_grace(self, shutdown_grace: Duration) -> Self {
        Self { shutdown_grace, ..self }
    }

    /// Sets the delay after the first failure, which doubles up to `max`. Each delay is shortened at
    /// random by up to half. Defaults to 1 s and 5 minutes; the minimum is 1 ms.
    pub fn backoff(self, first: Duration, max: Duration) -> Self {
        let first = first.max(Duration::from_millis(1));
        Self { backoff: (first, max.max(first)), ..self }
    }

    /// Ends a call once this many attempts have failed. An attempt that a crash, a shutdown or a
    /// shard's move interrupts does not count. One whose result the entity cannot handle counts
    /// once. By default there is no limit.
    pub fn max_attempts(self, attempts: u32) -> Self {
        Self { max_attempts: Some(attempts), ..self }
    }

    /// Sets how many attempts run at once on a node. Defaults to 64; the minimum is 1.
    pub fn concurrency(self, attempts: usize) -> Self {
        Self { concurrency: attempts.clamp(1, 1 << 20), ..self }
    }

    /// Limits the attempts of all nodes and tenants together. A rate spreads them evenly over its
    /// period. Waiting for a turn does not count as an attempt, nor toward its timeout.
    ///
    /// A rate holds across failovers and restarts. For that, the turns of a period of more than a
    /// second are stored before their attempts begin, and a shorter period is waited out.
    ///
    /// One node applies the limits. If it fails or hands off its shard, no attempt begins for about a
    /// second after the next has taken over. The attempts of a node that has not reached it for 3
    /// seconds no longer count as running. While a member runs Duractor 0.1, each upgraded node
    /// applies the limits to its own calls instead.
    pub fn limit(self, limit: Limit) -> Self {
        Self { limit, ..self }
    }

    /// Limits the attempts of each [key](super::CallOptions::key), like [`limit`](Self::limit). A
    /// key can use its whole rate at once.
    pub fn limit_per_key(self, limit_per_key: Limit) -> Self {
        Self { limit_per_key, ..self }
    }

    pub(super) fn has_keys(&self) -> bool {
        self.limit_per_key != Limit::default()
    }

    pub(super) fn has_limits(&self) -> bool {
        self.limit != Limit::default() || self.has_keys()
    }

    /// Returns the longest delay that can follow a call's last failure.
    pub(super) fn longest_delay(self, call: &PendingCall) -> Duration {
        let backoff = self.of(call).delay(call.failures.saturating_sub(1), 0);
        if call.is_delayed { backoff.max(MAX_RETRY_AFTER) } else { backoff }
    }

    /// Returns the settings of a call, which may override these.
    pub(super) fn of(self, call: &PendingCall) -> Self {
        let Some(options) = call.details.as_ref().map(|it| it.options) else { return self };
        Self {
            timeout: options.timeout.unwrap_or(self.timeout),
            heartbeat_timeout: options.heartbeat_timeout.or(self.heartbeat_timeout),
            max_attempts: options.max_attempts.or(self.max_attempts),
            ..options.backoff.map_or(self, |(first, max)| self.backoff(first, max))
        }
    }

    /// Returns whether this many failures leave no further attempt.
    pub(super) fn is_exhausted(&self, failures: u32) -> bool {
        self.max_attempts.is_some_and(|max| failures >= max)
    }

    /// Returns the delay after an attempt that followed this many failures.
    pub(super) fn delay(&self, failures: u32, random: u64) -> Duration {
        let (delay, max) = self.backoff;
        let full = Backoff { delay, max }.after(failures);
        full - full / 2048 * (random % 1024) as u32
    }
}

/// Gives an activity's function a clone of `state`, such as an HTTP client, in each attempt.
///
/// # Examples
///
/// ```
/// use duractor::activity::{ActivityError, ActivitySettings, Attempt, with_state};
/// # use duractor::prelude::*;
/// # #[derive(Clone)] struct Mailer;
/// # impl Mailer { async fn send(&self, _: &str, _: &str) -> std::io::Result<()> { Ok(()) } }
///
/// #[derive(Command)]
/// #[command(reply = ())]
/// struct Welcome {
///     address: String,
/// }
///
/// async fn welcome(mailer: Mailer, to: Welcome, attempt: Attempt) -> Result<(), ActivityError> {
///     Ok(mailer.send(&to.address, attempt.idempotency_key()).await?)
/// }
///
/// fn register(node: NodeBuilder, mailer: Mailer) -> NodeBuilder {
///     node.activity(ActivitySettings::default(), with_state(mailer, welcome))
/// }
/// ```
pub fn with_state<S: Clone, A, F>(
    state: S,
    run: impl Fn(S, A, Attempt) -> F + Clone,
) -> impl Fn(A, Attempt) -> F + Clone {
    move |input, attempt| run(state.clone(), input, attempt)
}

/// One attempt of a call.
#[derive(Debug, Clone)]
pub struct Attempt {
    pub(super) entity: EntityId,
    pub(super) key: String,
    pub(super) number: u32,
    pub(super) signals: Arc<Signals>,
    pub(crate) output: Arc<Emitter>,
    pub(crate) node: NodeSlot,
}

// No application code runs under its locks.
impl UnwindSafe for Attempt {}
impl RefUnwindSafe for Attempt {}

impl Attempt {
    /// Returns a UUID that identifies the call. It is stored with the call, so every attempt
    /// has the same one, on any node and after a restore. If a restore loses the call, and the
    /// request, delivery, reminder or result that caused it makes it again, it has the same one too.
    #[must_use]
    pub fn idempotency_key(&self) -> &str {
        &self.key
    }

    /// Returns the entity that made the call, including its tenant.
    #[must_use]
    pub fn entity(&self) -> &EntityId {
        &self.entity
    }

    /// Returns 1 plus the number of failed attempts. An interrupted attempt is repeated with the
    /// same number, so 1 does not prove that the outside system has not seen the call.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Sends a value to the [subscribers](crate::watch::Subscription) of the calling entity. The
    /// value is never stored. This does not wait, and works on any thread. It does nothing once the
    /// attempt has ended.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be encoded, or then has more than 64 KiB.
    pub fn emit<V: Event>(&self, value: V) -> Result<(), ActivityError> {
        self.output.emit(Emitted::of(&value)?);
        Ok(())
    }

    /// Reports progress, which restarts the
    /// [heartbeat timeout](ActivitySettings::heartbeat_timeout). This writes nothing, and works on
    /// any thread.
    pub fn heartbeat(&self) {
        self.signals.heartbeat();
    }

    /// Sends a [`heartbeat`](Self::heartbeat) with a checkpoint, from which a later attempt of this
    /// call can [continue](Self::checkpoint). This does not wait, and works on any thread.
    ///
    /// The newest checkpoint is stored when the attempt fails or is interrupted, and every 5 s while
    /// it runs. After a crash, the next attempt therefore repeats up to 5 s of work.
    ///
    /// # Errors
    ///
    /// Fails if the checkpoint cannot be serialized as JSON, or then has more than 64 KiB.
    pub fn heartbeat_with(&self, checkpoint: &impl Serialize) -> Result<(), ActivityError> {
        self.heartbeat();
        let json = serde_json::to_vec(checkpoint)
            .map_err(|error| format!("cannot serialize the checkpoint: {error}"))?;
        if json.len() > MAX_CHECKPOINT_BYTES {
            let (bytes, limit) = (json.len(), MAX_CHECKPOINT_BYTES);
            return Err(
                format!("the checkpoint has {bytes} bytes, but the limit is {limit}").into()
            );
        }
        self.signals.set_checkpoint(json.into());
        Ok(())
    }

    /// Returns the call's newest [checkpoint](Self::heartbeat_with). Returns `None` if there is
    /// none, or if it has another type, so that the attempt starts from the beginning.
    #[must_use]
    pub fn checkpoint<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.signals.checkpoint()?).ok()
    }

    /// Returns the reason why the attempt should stop early, if there is one. See
    /// [`interrupted`](Self::interrupted).
    #[must_use]
    pub fn interruption(&self) -> Option<Interruption> {
        self.signals.interruption()
    }

    /// Waits until the attempt should stop early, and returns the first reason. Dropping the future
    /// has no effect.
    ///
    /// The attempt may continue, and its reply or final error still reaches the entity. If it
    /// returns another error after it has seen the interruption, that does not count as a failed
    /// attempt: a cancelled call ends as cancelled, and after a shutdown or a move the attempt is
    /// repeated.
    ///
    /// # Examples
    ///
    /// ```
    /// use duractor::activity::{ActivityError, Attempt};
    /// # async fn upload(part: u32) -> std::io::Result<()> { Ok(()) }
    ///
    /// async fn upload_all(parts: u32, attempt: Attempt) -> Result<(), ActivityError> {
    ///     for part in attempt.checkpoint().unwrap_or(0)..parts {
    ///         tokio::select! {
    ///             biased;
    ///             reason = attempt.interrupted() => return Err(reason.into()),
    ///             result = upload(part) => result?,
    ///         }
    ///         attempt.heartbeat_with(&(part + 1))?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn interrupted(&self) -> Interruption {
        self.signals.interrupted().await
    }
}

/// The failure of an attempt. The `?` operator converts any error into one that is retried.
///
/// Its text is stored with the entity's events, and shortened if it is long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActivityError {
    pub(super) text: String,
    pub(super) is_final: bool,
    pub(super) retry_after: Option<Duration>,
}

impl ActivityError {
    /// Creates an error after which the call is attempted again.
    pub fn retry(error: impl ToString) -> Self {
        Self { text: short(error), is_final: false, retry_after: None }
    }

    /// Creates an error after which the call is attempted again once `delay` has passed, as the
    /// header `Retry-After` asks. The delay replaces the backoff, but is at least its first one and at
    /// most 24 hours. It holds back only this call, and the attempt counts as failed.
    pub fn retry_after(error: impl ToString, delay: Duration) -> Self {
        Self { retry_after: Some(delay.min(MAX_RETRY_AFTER)), ..Self::retry(error) }
    }

    /// Creates a final error, which ends the call with
    /// [`ActivityFailure::Rejected`](super::ActivityFailure::Rejected). Use it only if the outside
    /// system has refused the call, and not if the outcome is unknown.
    pub fn reject(error: impl ToString) -> Self {
        Self { is_final: true, ..Self::retry(error) }
    }
}

impl<E: Into<BoxError>> From<E> for ActivityError {
    fn from(error: E) -> Self {
        Self::retry(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_its_maximum_and_is_at_least_halved_by_jitter() {
        let delay = |failures, random| ActivitySettings::default().delay(failures, random);
        assert_eq!([0, 1, 8, 9, u32::MAX].map(|it| delay(it, 0).as_secs()), [1, 2, 256, 300, 300]);
        assert_eq!([512, 1023].map(|it| delay(0, it).as_millis()), [750, 500]);
    }
}
