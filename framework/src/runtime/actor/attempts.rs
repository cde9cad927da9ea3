//! The decision to abandon a delivery, an outcome or a reminder that keeps being rejected.

use std::time::Duration;

use duractor_journal::Timestamp;

use crate::{entity::system_state::Origin, runtime::mailbox::Mailbox, support::task::Backoff};

/// The delays between attempts.
pub(crate) const BACKOFF: Backoff = Backoff::from_millis(50, 10_000);

/// The rejected attempts of one command.
pub(super) struct Attempts {
    pub(super) rejected: u32,
    /// When the delivery was created, if it has waited behind another that was abandoned.
    delayed_since: Option<Timestamp>,
}

impl Attempts {
    pub(super) fn new(delayed_since: Option<Timestamp>) -> Self {
        Self { rejected: 0, delayed_since }
    }

    /// Counts a rejection, and returns whether to abandon the command.
    ///
    /// Time counts too, because attempts are fewer if they queue behind other failing work, and
    /// their count ends with the incarnation.
    pub(super) fn reject(&mut self, mailbox: &Mailbox, origin: &Origin) -> bool {
        let (shared, limit) = (&mailbox.kind.shared, mailbox.kind.settings().delivery_attempts);
        self.rejected += 1;
        let work = match origin {
            Origin::Delivery { number, .. } | Origin::Record { number, .. } => (*number, 0),
            Origin::Outcome { number, .. } => (*number, 1),
            Origin::Reminder { id, .. } => (*id, 2),
            Origin::Activity { number, .. } => (*number, 3),
        };
        let scheduler = shared.wakeups.get();
        let failing = scheduler.map(|it| it.rejected(&mailbox.id, mailbox.shard(), work));
        let delayed_since = self.delayed_since.filter(|_| self.rejected > 1);
        let delayed = delayed_since.map(|since| shared.env.clock.now().since(since));
        self.rejected >= limit || failing.max(delayed) >= Some(time_limit(limit))
    }
}

/// Returns how long this many attempts take if nothing delays them, but at least two minutes.
fn time_limit(attempts: u32) -> Duration {
    // The first eight delays are shorter than the maximum, and add up to little more than one.
    BACKOFF.max * (attempts.max(20) - 8)
}
