//! Keeping an entity out of memory while its stream is written from outside. Its commands wait in
//! the mailbox, and the next incarnation recovers what was written.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::EntityId;
use tokio::{sync::Notify, time::timeout};

use super::{EntityRegistry, Inner, Mailbox, Phase};

/// How often a waiting suspension checks for changes that nothing reports to it: a quarantine, and
/// the end of another suspension.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A guard that keeps an entity from starting until it is dropped.
pub(crate) struct Suspension(Arc<Mailbox>);

impl EntityRegistry {
    /// Waits until the entity has finished the commands in flight and has left memory. Its timers
    /// are kept, and a quarantine is cleared. An entity that a transaction has locked is suspended
    /// only after the decision, so the caller needs a time limit.
    pub(crate) async fn suspend(self: &Arc<Self>, id: &EntityId) -> Suspension {
        let suspended = Arc::new(Notify::new());
        loop {
            let mailbox = self.mailbox(id);
            if !mailbox.request_suspension(&suspended) {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            let suspension = Suspension(mailbox);
            while let Some(is_suspended) = suspension.0.try_suspend() {
                if is_suspended {
                    return suspension;
                }
                let _ = timeout(POLL_INTERVAL, suspended.notified()).await;
            }
        }
    }
}

impl Mailbox {
    /// Returns whether the incarnation should end, so that the entity can be suspended.
    pub(crate) fn is_suspending(&self) -> bool {
        self.suspending.load(Relaxed)
    }

    /// Returns false if this mailbox has been removed or already has a suspension.
    fn request_suspension(&self, suspended: &Arc<Notify>) -> bool {
        let mut inner = self.lock();
        if inner.suspension.is_some() || matches!(inner.phase, Phase::Gone) {
            return false;
        }
        inner.suspension = Some(suspended.clone());
        self.suspending.store(true, Relaxed);
        self.suspend_if_inactive(&mut inner);
        true
    }

    /// Returns whether the entity is suspended, or `None` if this mailbox has been removed.
    fn try_suspend(&self) -> Option<bool> {
        let mut inner = self.lock();
        self.suspend_if_inactive(&mut inner);
        inner.wake();
        (!matches!(inner.phase, Phase::Gone)).then_some(matches!(inner.phase, Phase::Suspended))
    }

    fn suspend_if_inactive(&self, inner: &mut Inner) {
        if matches!(inner.phase, Phase::Vacant | Phase::Quarantined(_)) {
            self.kind.active.fetch_add(1, Relaxed);
            self.kind.shared.status.enter();
            inner.phase = Phase::Suspended;
        }
    }
}

impl Inner {
    /// Called between two incarnations. Returns true if that suspended the entity.
    pub(super) fn suspend_if_requested(&mut self) -> bool {
        let Some(suspended) = &self.suspension else { return false };
        self.phase = Phase::Suspended;
        suspended.notify_one();
        true
    }
}

impl Drop for Suspension {
    fn drop(&mut self) {
        let Self(mailbox) = self;
        let mut inner = mailbox.lock();
        inner.suspension = None;
        mailbox.suspending.store(false, Relaxed);
        match inner.phase {
            Phase::Suspended => mailbox.start_or_unregister(&mut inner),
            _ => inner.wake(),
        }
    }
}
