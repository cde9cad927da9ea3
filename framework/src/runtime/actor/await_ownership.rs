//! The first phase: waiting until this node owns the shard. Commands that arrive between the node's
//! election and its claim of the shard wait here.
//!
//! Next phase: [`permit`](super::permit). This module also handles the end of an incarnation's
//! ownership epoch, and confirms ownership before the incarnation replies from memory.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    task::{Context, Poll, Waker},
    time::Duration,
};

use duractor_journal::{JournalError, Term};
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::timeout;

use super::{End, Halt, Incarnation};
use crate::{
    entity::error::AskError,
    runtime::{
        mailbox::Mailbox,
        node_context::{CLAIM_TIMEOUT, NodeContext, OwnershipGuard, not_claimed},
    },
    sharding::ownership::{JoinedRound, OwnershipEpoch, ShardOwnership},
    support::task::spawn,
};

/// How long commands wait for a node that has just started to learn the cluster's role. It is
/// below the default timeout of an ask, so that the caller learns the reason.
const ROLE_TIMEOUT: Duration = Duration::from_millis(4500);

/// Waits until this node owns the shard.
pub(super) async fn begin(mailbox: &Mailbox) -> Result<OwnershipEpoch, Halt> {
    mailbox.follow_split();
    loop {
        let Some(hold) = mailbox.hold() else { return Err(Halt::Deposed) };
        await_role(mailbox, hold).await.map_err(Halt::Refuse)?;
        let settled = timeout(CLAIM_TIMEOUT, hold.settled_epoch()).await;
        // A split ends the shard's epoch, and changes the map before the next one begins.
        if !mailbox.follow_split() {
            let started = settled.map_err(|_| Halt::Refuse(not_claimed(mailbox.shard())))?;
            let started = started.map_err(|_| Halt::Deposed)?;
            if mailbox.kind.settings().multi_site {
                // The lineage is part of this site's id in version vectors.
                mailbox.kind.shared.lineage.known(started.epoch).await;
            }
            return mailbox.check_role(true).map(|()| started).map_err(Halt::Refuse);
        }
    }
}

async fn await_role(mailbox: &Mailbox, hold: &ShardOwnership) -> Result<(), AskError> {
    let shared = &mailbox.kind.shared;
    let check = || shared.admission.check_decided(mailbox.id.kind(), hold.shard());
    if check().is_ok() {
        return Ok(());
    }
    let wait = async {
        tokio::select! {
            biased;
            () = hold.until(|| check().ok()) => Ok(()),
            () = shared.status.closing() => shared.status.check_open(),
        }
    };
    timeout(ROLE_TIMEOUT, wait).boxed().await.unwrap_or_else(|_| check())
}

impl Incarnation {
    /// Takes an ownership guard before work starts, so that a shard handoff waits for this
    /// incarnation. Does nothing if the ownership epoch has ended, because no work starts then and
    /// a handoff need not wait.
    pub(super) fn enter_shard(&mut self) {
        if self.ownership_guard.is_none() && self.is_owner() {
            // Callers check the ownership epoch again before they start any work.
            self.ownership_guard =
                Some(OwnershipGuard::enter(&self.mailbox.kind.shared, self.mailbox.shard()));
            self.mailbox.working.store(true, SeqCst);
        }
    }

    /// Releases the ownership guard, once nothing is in flight and nothing will start by itself.
    pub(super) fn leave_shard(&mut self) {
        self.mailbox.working.store(false, SeqCst);
        self.ownership_guard = None;
    }

    /// Checks whether this node still owns the shard under the same epoch. Returns true if it has
    /// just found that it does not. The incarnation then starts nothing new, and ends once it knows
    /// the outcomes of its writes.
    pub(super) fn check_ownership(&mut self) -> bool {
        let (Some(hold), Some(core)) = (self.mailbox.hold(), &mut self.core) else { return false };
        let epoch = self.ownership_epoch.epoch;
        if hold.is_held(epoch) {
            return false;
        }
        if hold.is_overdue(epoch) {
            let reason =
                "the shard's owner changed, and the journal did not report the outcome in time"
                    .to_owned();
            let error = JournalError::OutcomeUnknown { shard: self.mailbox.shard(), reason };
            if let Some(envelope) = core.take_considered() {
                self.mailbox.reject(envelope, AskError::journal(error.clone()));
            }
            if core.pipeline().fail_in_flight(&error) {
                self.release();
            }
        }
        if matches!(self.end, End::Deposed | End::Crash(_)) {
            return false;
        }
        tracing::debug!(entity = %self.mailbox.id, epoch = epoch.0, "deposed");
        self.end = End::Deposed;
        self.alarm = None;
        self.stop_background_work();
        true
    }

    /// Requests a confirmation of the epoch if reads are waiting for one, unless the journal has
    /// already confirmed it.
    pub(super) fn confirm_reads(&mut self) {
        let (Some(hold), Some(core)) = (self.mailbox.hold(), &mut self.core) else { return };
        if !core.pipeline().needs_confirmation() {
            return;
        }
        let epoch = self.ownership_epoch.epoch;
        let shared = &self.mailbox.kind.shared;
        if hold.is_held(epoch) && shared.journal.is_confirmed(self.mailbox.shard(), epoch) {
            core.pipeline().all_confirmed();
            return self.release();
        }
        match hold.join(epoch, self.mailbox.clone(), self.generation) {
            Ok(JoinedRound { round, begin }) => {
                core.pipeline().asked(round);
                if begin {
                    confirm(shared, hold, epoch, round);
                }
            }
            Err(error) => {
                core.pipeline().not_confirmed(&error);
                self.release();
            }
        }
    }
}

/// Runs a confirmation round and any that follow it, synchronously as long as the journal responds
/// immediately.
fn confirm(shared: &Arc<NodeContext>, hold: &ShardOwnership, epoch: Term, round: u64) {
    let mut confirmation = ask(shared, hold, epoch);
    let mut cx = Context::from_waker(Waker::noop());
    let mut started = Some(round);
    while let Some(round) = started {
        let Poll::Ready(result) = confirmation.poll_unpin(&mut cx) else {
            let shared = shared.clone();
            let shard = hold.shard();
            spawn(Box::pin(async move {
                let Some(shard) = shared.shard(shard) else { return };
                rounds(&shared, &shard.hold, epoch, round, confirmation).await;
            }));
            return;
        };
        started = finished(shared, hold, round, result);
        if started.is_some() {
            confirmation = ask(shared, hold, epoch);
        }
    }
}

async fn rounds(
    shared: &NodeContext,
    hold: &ShardOwnership,
    epoch: Term,
    first: u64,
    confirmation: ConfirmFuture,
) {
    let mut result = confirmation.await;
    let mut round = first;
    while let Some(next) = finished(shared, hold, round, result) {
        round = next;
        result = ask(shared, hold, epoch).await;
    }
}

type ConfirmFuture = BoxFuture<'static, Result<(), JournalError>>;

fn ask(shared: &NodeContext, hold: &ShardOwnership, epoch: Term) -> ConfirmFuture {
    shared.journal.confirm(hold.shard(), epoch)
}

fn finished(
    shared: &NodeContext,
    hold: &ShardOwnership,
    round: u64,
    result: Result<(), JournalError>,
) -> Option<u64> {
    if let Err(error) = &result {
        shared.on_journal_error(error);
    }
    hold.finished(round, &result)
}
