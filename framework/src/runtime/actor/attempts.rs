//! The retries of a delivery, an outcome or a reminder.
//!
//! A rejected command is retried until a release executes it, because its entity has promised that
//! it takes effect. Only an operator or the setting `delivery_attempts` ends it earlier.

use std::{future::pending, time::Duration};

use duractor_journal::{EntityId, JournalError};
use tokio::time::{Instant, timeout};

use crate::{
    entity::error::{AskError, is_unreadable},
    net::framing::short,
    runtime::{
        failing_work::{FailingWork, Failure, WorkKey, WorkName},
        mailbox::Mailbox,
    },
    support::task::Backoff,
};

/// The delays between attempts.
pub(crate) const BACKOFF: Backoff = Backoff::from_millis(50, 10_000);
/// After a rejection, the delay is at least the time since the first one, divided by this.
const AGE_PER_DELAY: u32 = 10;
/// The longest delay that results from that.
const MAX_DELAY: Duration = Duration::from_secs(300);
/// The delay if an entity cannot decode its own command. The release that can will start afresh.
const UNREADABLE_DELAY: Duration = Duration::from_secs(600);

/// Returns whether the receiver was reached and rejected the command, so that retrying is unlikely
/// to help soon. Damaged data does not count, because it hides whether the command was executed.
pub(crate) fn is_rejection(error: &AskError) -> bool {
    let is_damaged =
        matches!(error, AskError::Quarantined { .. } | AskError::Journal(JournalError::Corrupt(_)));
    !is_damaged && !error.is_transient()
}

/// The attempts of one command in one incarnation.
pub(super) struct Attempts<'a> {
    mailbox: &'a Mailbox,
    key: WorkKey,
    name: WorkName,
    to: &'a EntityId,
    command: &'a str,
    backoff: Backoff,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(
        mailbox: &'a Mailbox,
        (key, name): (WorkKey, WorkName),
        to: &'a EntityId,
        command: &'a str,
    ) -> Self {
        Self { mailbox, key, name, to, command, backoff: BACKOFF }
    }

    /// Records a failed attempt. Returns the delay before the next, or why the work is abandoned.
    pub(super) fn failed(&mut self, error: &AskError) -> Result<Duration, String> {
        let mut delay = self.backoff.advance();
        let (entity, shared) = (&self.mailbox.id, &self.mailbox.kind.shared);
        let Some(shard) = shared.shard(self.mailbox.shard()) else { return Ok(delay) };
        let (now, is_rejected) = (Instant::now(), is_rejection(error));
        let mut failures = shard.failures.lock();
        // The failures are cleared after the shard is lost, and none may be added later.
        if shard.hold.epoch().is_none() {
            return Ok(delay);
        }
        let key = (entity.clone(), self.key);
        let mut is_news = !failures.contains_key(&key);
        let failure = failures.entry(key).or_insert_with(|| self.first_failure(now));
        failure.work.error = short(error);
        let awaits_release = is_unreadable(error) && !matches!(self.key, WorkKey::Delivery(_));
        if is_rejected {
            if failure.first_rejection.is_none() {
                (failure.work.since, is_news) = (shared.env.clock.now(), true);
            }
            failure.work.rejections = failure.work.rejections.saturating_add(1);
            let age = now - *failure.first_rejection.get_or_insert(now);
            let least = (age / AGE_PER_DELAY).min(MAX_DELAY);
            delay = if awaits_release { UNREADABLE_DELAY } else { delay.max(least) };
        }
        failure.retry_at = now + delay;
        let is_spent = failure.work.rejections >= self.mailbox.kind.settings().delivery_attempts;
        drop(failures);
        if is_rejected && let Some(reason) = shard.failures.order(entity, self.key) {
            let reason = if reason.is_empty() { reason } else { format!(" ({reason})") };
            return Err(short(format!("ended by an operator{reason}: {error}")));
        }
        if is_rejected && is_spent && !awaits_release {
            return Err(short(error));
        }
        self.log(error, is_news);
        Ok(delay)
    }

    /// Returns whether the delays have grown as long as transient errors make them.
    pub(super) fn is_slow(&self) -> bool {
        self.backoff.delay == self.backoff.max
    }

    /// Sleeps until the next attempt is due, or an operator asks for a last one.
    pub(super) async fn wait(&self, delay: Duration) {
        let announced = async {
            match self.mailbox.kind.shared.shard(self.mailbox.shard()) {
                Some(shard) => shard.failures.announced(&self.mailbox.id, self.key).await,
                None => pending().await,
            }
        };
        // The next attempt follows in either case.
        let _ = timeout(delay, announced).await;
    }

    /// Forgets the failures, because there will be no other attempt.
    pub(super) fn end(self) {
        if let Some(shard) = self.mailbox.kind.shared.shard(self.mailbox.shard()) {
            shard.failures.lock().remove(&(self.mailbox.id.clone(), self.key));
        }
    }

    fn first_failure(&self, now: Instant) -> Failure {
        let work = FailingWork {
            entity: self.mailbox.id.clone(),
            work: self.name.clone(),
            to: self.to.clone(),
            command: self.command.to_owned(),
            since: Default::default(),
            rejections: 0,
            error: String::new(),
        };
        Failure { work, first_rejection: None, retry_at: now }
    }

    /// Logs the first failure and the first rejection, and the others only for debugging.
    fn log(&self, error: &AskError, is_news: bool) {
        let (entity, work, to, command) = (&self.mailbox.id, &self.name, self.to, self.command);
        if !is_news {
            tracing::debug!(%entity, %work, %to, command, %error, "pending work failed again");
        } else if is_rejection(error) {
            tracing::error!(%entity, %work, %to, command, %error, "pending work was rejected; it \
                is retried until the cause is fixed or an operator ends it");
        } else {
            tracing::warn!(%entity, %work, %to, command, %error, "pending work failed; retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_not_a_rejection() {
        let full = JournalError::DiskFull { message: "f".into() };
        assert!(!is_rejection(&AskError::Journal(full)));
        assert!(!is_rejection(&AskError::Journal(JournalError::corrupt("file", 3, "w"))));
        let (entity, reason) = (EntityId::new("order", "17").expect("valid"), "r".to_owned());
        assert!(is_rejection(&AskError::Journal(JournalError::InvalidBatch { entity, reason })));
    }
}
