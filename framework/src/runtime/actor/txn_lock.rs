//! The actor's handling of a transaction lock. It passes the entity's tentative batch to the
//! transaction, which writes all batches atomically. If the entity is prepared and receives no
//! decision, it queries the coordinator.
//!
//! Called from [`running`](super::running). The decisions are made in
//! [`core::transact`](crate::entity::state_machine).

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, Timestamp};
use tokio::time::{Instant, sleep};

use super::{End, Incarnation};
use crate::{
    entity::{
        erased_effect::{Options, Step},
        error::AskError,
        state_machine::{Offer, Undecided},
        txn::{Ready, Settle, Settled, TxId},
        txn_coordinator::{Resolve, coordinator},
        txn_envelope::StepEnvelope,
    },
    runtime::{
        dispatch,
        mailbox::{Admission, Mailbox, Notice},
        watchdog::Activity,
    },
    support::{
        listing::Listed,
        task::{AbortOnDrop, Backoff, spawn},
    },
};

/// The time limit for one query for the decision.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The delays between queries.
const BACKOFF: Backoff = Backoff::from_millis(50, 2_000);

/// The task that queries the decision on a prepared transaction.
pub(super) struct DecisionWatcher {
    number: u64,
    _task: AbortOnDrop,
    _listed: Listed<EntityId, (TxId, Timestamp)>,
}

impl Incarnation {
    /// Returns which commands may currently be taken from the mailbox.
    pub(super) fn admission(&self) -> Admission {
        let settings = self.mailbox.kind.settings();
        match &self.core {
            // The commands behind a passivation belong to the next incarnation.
            Some(core) if core.is_passivating() && !planted!(EndDecidedAtCommit) => {
                Admission::Nothing
            }
            Some(core) if matches!(self.end, End::No) && !core.has_failed() => {
                if core.is_held() || !core.has_capacity(settings) {
                    Admission::Steps
                } else {
                    Admission::All
                }
            }
            _ => Admission::Nothing,
        }
    }

    /// Sends this entity's tentative batch to the transaction that writes all batches atomically.
    pub(super) fn offer(&mut self, offer: Offer) {
        // The command was evaluated on state that includes rejected batches, or parked ones that
        // may never be written. The journal would not detect this for a read-only participant.
        let rejected = self.core.as_mut().is_some_and(|core| core.pipeline().has_rejected_batch());
        if rejected || !self.background_work.may_write(None) {
            return self.settled(Settled::Aborted);
        }
        let Offer { draft, reply, ready } = offer;
        let batch = draft.map(|draft| self.batch(draft));
        let (mailbox, generation) = (self.mailbox.clone(), self.generation);
        let settle =
            Settle::new(move |settled| mailbox.notice(generation, Notice::Settled(settled)));
        if let Err(Ready { settle, .. }) = ready.send(Ready { batch, reply, settle }) {
            // The transaction is no longer waiting, so nothing is written.
            settle.settle(Settled::Aborted);
        }
    }

    /// Applies the outcome of a single-shard transaction.
    pub(super) fn settled(&mut self, settled: Settled) {
        let Some(core) = &mut self.core else { return };
        let _watched = self.mailbox.watched(Activity::Transaction);
        if core.settle(&self.mailbox.kind.rules, settled) && matches!(self.end, End::No) {
            let reason = "the outcome of a transaction is unknown".to_owned();
            self.end = End::Crash(reason);
        }
        self.mailbox.put_back(core.take_unstashed().into_iter());
    }

    /// Ensures that a task queries the decision if and only if the entity is prepared. If
    /// `recovered` is set, the entity has already waited for an unknown time, so the task starts
    /// immediately.
    pub(super) fn watch(&mut self, recovered: bool) {
        let undecided = self.core.as_ref().and_then(|core| core.undecided());
        let number = undecided.as_ref().map(|undecided| undecided.number);
        if self.watch.as_ref().map(|watch| watch.number) == number {
            return;
        }
        self.watch = undecided.map(|mut undecided| {
            if recovered {
                undecided.timeout = Duration::ZERO;
            }
            let number = undecided.number;
            let shared = &self.mailbox.kind.shared;
            let prepared = (undecided.tx.clone(), shared.env.clock.now());
            let listed = shared.observed.prepared.add(self.mailbox.id.clone(), prepared);
            let task = spawn(Box::pin(ask(self.mailbox.clone(), undecided)));
            DecisionWatcher { number, _task: AbortOnDrop::new(&task), _listed: listed }
        });
    }
}

/// Queries the decision repeatedly. The task is aborted once the entity has applied it.
async fn ask(mailbox: Arc<Mailbox>, undecided: Undecided) {
    let Undecided { tx, number, timeout } = undecided;
    sleep(timeout).await;
    let shared = mailbox.kind.shared.clone();
    let resolve = Resolve { attempt: tx.attempt, entity: mailbox.id.clone(), number };
    let mut backoff = BACKOFF;
    loop {
        mailbox.reject_expired();
        let reply = match coordinator(&tx.id) {
            Ok(to) => {
                dispatch::ask(&shared, &to, &resolve, (true, Instant::now() + QUERY_TIMEOUT)).await
            }
            Err(error) => Err(error),
        };
        match reply {
            Ok(commit) => {
                tracing::debug!(entity = %mailbox.id, id = tx.id, commit, "received the transaction's decision from the coordinator");
                decide(&mailbox, Step::Decide { tx: tx.clone(), number: Some(number), commit });
            }
            Err(error) => {
                tracing::debug!(entity = %mailbox.id, id = tx.id, %error, "query for the transaction's decision failed; retrying");
            }
        }
        let wait = backoff.advance();
        let random = shared.env.entropy.next_u64() % (wait.as_millis() as u64 + 1);
        sleep(wait + Duration::from_millis(random)).await;
    }
}

fn decide(mailbox: &Arc<Mailbox>, step: Step) {
    let step = StepEnvelope::boxed(step, "duractor.decide", Options::default(), None);
    if let Err(rejected) = mailbox.kind.offer(&mailbox.id, step) {
        let error: AskError = rejected.into();
        tracing::debug!(entity = %mailbox.id, %error, "the entity did not accept the transaction's \
                                                    decision; retrying");
    }
}
