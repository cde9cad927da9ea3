//! The ownership watcher, which claims the shards that this node leads and stops the entities of
//! shards that it no longer leads.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{JournalError, Member, Ownership, Ownerships, ShardId, Term};
use futures_util::StreamExt;
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::{sleep, timeout},
};

use crate::{
    entity::error::{AskError, has_stopped},
    runtime::node_context::{AllKinds, NodeContext, OwnershipMessage},
    sharding::ownership::ShardOwnership,
    support::task::{AbortOnDrop, Backoff, spawn},
};

/// How long node startup waits for a shard's initial ownership, and for a claim. After that,
/// startup completes and claiming continues in the background.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The delays between attempts to claim a shard.
const BACKOFF: Backoff = Backoff::from_millis(10, 500);
/// How long the entities of a lost shard wait for the outcome of their writes. Callers then receive
/// an unknown outcome.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a shard handoff waits for work in progress.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(1);

/// The task that drives the state transitions of each shard's [`ShardOwnership`].
pub(crate) struct OwnershipWatcher {
    shared: Arc<NodeContext>,
    kinds: AllKinds,
    ownerships: Ownerships,
    message: mpsc::UnboundedReceiver<OwnershipMessage>,
    /// The ownership that the journal last reported for each shard.
    last: BTreeMap<ShardId, Ownership>,
    /// The shards being handed off, each with the number of its latest handoff.
    handoffs: BTreeMap<ShardId, u64>,
    /// The running claim task of each shard.
    claims: BTreeMap<ShardId, AbortOnDrop>,
    /// Serializes evictions. Evicting the entities of all lost shards at once would occupy every
    /// thread.
    eviction_lock: Arc<Mutex<()>>,
}

impl OwnershipWatcher {
    /// Reads the current ownership of all shards and claims those that this node leads.
    ///
    /// # Errors
    ///
    /// Returns an error if a claim fails for a non-transient reason.
    pub(crate) async fn start(
        shared: Arc<NodeContext>,
        kinds: AllKinds,
        message: mpsc::UnboundedReceiver<OwnershipMessage>,
    ) -> Result<OwnershipWatcher, JournalError> {
        let shards = shared.journal.shards();
        let ownerships = shared.journal.ownerships();
        let (claims, last, handoffs, eviction_lock) = Default::default();
        let mut watcher =
            Self { shared, kinds, ownerships, message, last, handoffs, claims, eviction_lock };
        for _ in 0..shards {
            let next = timeout(STARTUP_TIMEOUT, watcher.ownerships.next()).await;
            let Ok(Some((shard, ownership))) = next else { break };
            let Some(term) = watcher.take(shard, ownership) else { continue };
            watcher.claim_now(shard, term).await?;
        }
        Ok(watcher)
    }

    /// Claims a shard that this node leads at startup, so that the shard is ready when startup
    /// returns.
    async fn claim_now(&mut self, shard: ShardId, term: Term) -> Result<(), JournalError> {
        match timeout(STARTUP_TIMEOUT, send_claim(&self.shared, shard)).await {
            Ok(Ok(epoch)) if self.shared.journal.overlap(shard).is_zero() => {
                if let Some(hold) = self.hold(shard) {
                    hold.end_overlap(epoch);
                    hold.claimed(term, epoch);
                }
                Ok(())
            }
            Ok(Err(error)) if !is_transient(&error) => Err(error),
            _ => {
                self.claim(shard, term, BACKOFF.delay);
                Ok(())
            }
        }
    }

    /// Processes ownership changes until the task is dropped.
    pub(crate) async fn run(mut self) {
        let mut stopped = self.shared.journal.stopped();
        loop {
            tokio::select! {
                biased;
                reason = &mut stopped => return self.shared.fail(&reason.to_string()),
                Some(message) = self.message.recv() => self.handle_message(message),
                next = self.ownerships.next() => {
                    // The stream ends when the journal stops.
                    let Some((shard, ownership)) = next else { return };
                    if let Some(term) = self.take(shard, ownership) {
                        self.claim(shard, term, Duration::ZERO);
                    }
                }
            }
        }
    }

    /// Handles a message from another part of the node.
    pub(crate) fn handle_message(&mut self, message: OwnershipMessage) {
        match message {
            OwnershipMessage::Fenced { shard, term, epoch } => {
                self.ended(shard, epoch);
                // A later term may have been processed before this message. Leave its claim
                // running.
                if self.hold(shard).is_some_and(|hold| hold.is_claiming(term)) {
                    self.claim(shard, term, BACKOFF.delay);
                }
            }
            OwnershipMessage::Handoff { number, shard, to, done } => {
                self.handoffs.insert(shard, number);
                self.start_handoff(shard, to, done);
            }
            OwnershipMessage::GraceEnded { shard } => {
                if let Some(last @ Ownership::Other { .. }) = self.last.get(&shard).copied()
                    && self.hold(shard).is_some_and(ShardOwnership::is_paused)
                {
                    self.take(shard, last);
                }
            }
            // Ignore the message if a newer handoff has already started.
            OwnershipMessage::HandoffEnded { number, shard }
                if self.handoffs.get(&shard) != Some(&number) => {}
            OwnershipMessage::HandoffEnded { shard, .. } => {
                self.handoffs.remove(&shard);
                let last =
                    self.last.get(&shard).copied().unwrap_or(Ownership::Other { leader: None });
                if let Some(term) = self.change(shard, last) {
                    self.claim(shard, term, Duration::ZERO);
                }
            }
        }
    }

    /// Stops the shard's local work for a handoff. Writes in flight receive their outcome, because
    /// this node remains leader until they finish. New commands wait until the next owner is known.
    fn start_handoff(&mut self, shard: ShardId, to: Member, done: oneshot::Sender<()>) {
        self.claims.remove(&shard);
        if let Some(epoch) = self.hold(shard).and_then(|hold| hold.leaving(to)) {
            self.stop_working(shard, None);
            self.expect_outcomes(shard, epoch);
        }
        let shared = self.shared.clone();
        spawn(Box::pin(async move {
            if let Some(shard) = shared.shard(shard)
                && timeout(HANDOFF_TIMEOUT, shard.hold.empty()).await.is_err()
            {
                tracing::warn!(
                    shard = shard.hold.shard().0,
                    "shard handoff is proceeding with work still in progress"
                );
            }
            // The requester may have stopped waiting.
            let _ = done.send(());
        }));
    }

    fn hold(&self, shard: ShardId) -> Option<&ShardOwnership> {
        self.shared.shard(shard).map(|shard| &shard.hold)
    }

    /// Applies an ownership report from the journal. Returns the term under which to claim the
    /// shard, if a claim is needed.
    pub(crate) fn take(&mut self, shard: ShardId, ownership: Ownership) -> Option<Term> {
        self.last.insert(shard, ownership);
        // Do not reclaim a shard until its handoff ends, and keep its commands queued until the
        // next owner is known.
        let known = matches!(ownership, Ownership::Other { leader: Some(_) });
        if !known && self.handoffs.contains_key(&shard) {
            None
        } else {
            self.change(shard, ownership)
        }
    }

    fn change(&mut self, shard: ShardId, ownership: Ownership) -> Option<Term> {
        let hold = self.hold(shard)?;
        let grace = hold.epoch().map(|epoch| self.shared.journal.grace(shard, epoch));
        let grace = grace.filter(|grace| !grace.is_zero());
        match ownership {
            Ownership::Other { leader: None } if grace.is_some() && !planted!(StopForgotten) => {
                hold.set_paused(true);
                self.end_pause_after(shard, grace?);
                None
            }
            // The pause has outlasted its epoch, which must end before the next one begins.
            Ownership::Mine { .. } if hold.is_paused() && grace.is_none() => {
                self.change(shard, Ownership::Other { leader: None });
                self.change(shard, ownership)
            }
            Ownership::Mine { term } => {
                if hold.is_paused() && !planted!(PauseOutlastsLapse) {
                    hold.set_paused(false);
                }
                let ended = hold.mine(term).ok()?;
                if let Some(epoch) = ended {
                    self.ended(shard, epoch);
                }
                Some(term)
            }
            Ownership::Other { .. } if planted!(StopForgotten) => None,
            Ownership::Other { leader } => {
                let ended = hold.other(leader);
                let error = AskError::NotOwner { shard, leader };
                self.claims.remove(&shard);
                match ended {
                    Some(epoch) => {
                        tracing::info!(
                            shard = shard.0,
                            leader = leader.map(tracing::field::display),
                            "this node no longer owns the shard"
                        );
                        self.ended(shard, epoch);
                    }
                    // Redirect commands that were waiting for the claim or for the next owner.
                    None => self.stop_working(shard, Some(&error)),
                }
                None
            }
        }
    }

    fn end_pause_after(&self, shard: ShardId, grace: Duration) {
        tracing::debug!(shard = shard.0, ?grace, "the lease has lapsed; pausing the shard");
        let shared = Arc::downgrade(&self.shared);
        spawn(Box::pin(async move {
            sleep(grace).await;
            shared
                .upgrade()
                .inspect(|it| it.notify_watcher(OwnershipMessage::GraceEnded { shard }));
        }));
    }

    /// Stops the entities of an ended epoch in a background task. There may be a million of them,
    /// and other shards may be lost meanwhile, whose singletons must stop before the next owners
    /// start them.
    fn ended(&self, shard: ShardId, epoch: Term) {
        let (shared, kinds, eviction_lock) =
            (self.shared.clone(), self.kinds.clone(), self.eviction_lock.clone());
        spawn(Box::pin(async move {
            let guard = eviction_lock.lock().await;
            // If the shard was regained meanwhile, keep queued commands for the next incarnations.
            let reject = shared.shard(shard).and_then(|shard| shard.hold.check().err());
            kinds.iter().for_each(|kind| kind.stop_working(shard, reject.as_ref()));
            drop(guard);
            for kind in kinds.iter() {
                kind.evict_gradually(shard).await;
            }
        }));
        self.expect_outcomes(shard, epoch);
    }

    /// Stops the shard's busy entities. Idle ones do no more work and are evicted some time after
    /// the epoch ends, so that nothing waits for thousands of evictions.
    fn stop_working(&self, shard: ShardId, reject: Option<&AskError>) {
        for kind in self.kinds.iter() {
            kind.stop_working(shard, reject);
        }
    }

    /// Gives the entities of an ended epoch [`OUTCOME_TIMEOUT`] to learn the outcome of their
    /// writes, then evicts the idle ones too.
    fn expect_outcomes(&self, shard: ShardId, epoch: Term) {
        let (shared, kinds) = (self.shared.clone(), self.kinds.clone());
        spawn(Box::pin(async move {
            sleep(OUTCOME_TIMEOUT).await;
            if let Some(shard) = shared.shard(shard) {
                shard.hold.give_up_on(epoch);
            }
            kinds.iter().for_each(|kind| kind.stop_working(shard, None));
            for kind in kinds.iter() {
                kind.evict_gradually(shard).await;
            }
        }));
    }

    /// Spawns a task that claims the shard, retrying for as long as the leadership lasts.
    fn claim(&mut self, shard: ShardId, term: Term, after: Duration) {
        let shared = self.shared.clone();
        let task = spawn(Box::pin(async move {
            // Even a zero sleep takes a timer tick, during which the shard is not served.
            if !after.is_zero() {
                sleep(after).await;
            }
            claim(&shared, shard, term).await;
        }));
        self.claims.insert(shard, AbortOnDrop::new(&task));
    }
}

async fn send_claim(shared: &NodeContext, shard: ShardId) -> Result<Term, JournalError> {
    if let Some(shard) = shared.shard(shard) {
        shard.hold.begin_claim(shared.env.clock.suspended());
    }
    let epoch = shared.journal.claim(shard).await?;
    shared.admission.after_claim(shared, shard).await?;
    Ok(epoch)
}

async fn claim(shared: &NodeContext, shard: ShardId, term: Term) {
    let Some(hold) = shared.shard(shard).map(|shard| &shard.hold) else { return };
    let mut backoff = BACKOFF;
    if planted!(HostedEarly) && term.0 > 0 {
        hold.end_overlap(term);
        hold.claimed(term, term);
    }
    loop {
        match send_claim(shared, shard).await {
            Ok(epoch) => {
                if planted!(HostedEarly) && term != epoch {
                    let _ = hold.fenced(term);
                }
                let overlap = shared.journal.overlap(shard);
                if overlap.is_zero() {
                    hold.end_overlap(epoch);
                }
                if hold.claimed(term, epoch) {
                    tracing::info!(
                        shard = shard.0,
                        term = term.0,
                        epoch = epoch.0,
                        "this node now owns the shard"
                    );
                }
                if !overlap.is_zero() {
                    sleep(overlap).await;
                    hold.end_overlap(epoch);
                }
                return;
            }
            Err(error) if has_stopped(&error) => return shared.fail(&error.to_string()),
            Err(error) => {
                tracing::debug!(shard = shard.0, term = term.0, %error, "failed to claim the shard; will retry")
            }
        }
        sleep(backoff.advance()).await;
    }
}

/// Returns whether the error can clear soon without intervention.
fn is_transient(error: &JournalError) -> bool {
    matches!(
        error,
        JournalError::NotLeader { .. }
            | JournalError::OutcomeUnknown { .. }
            | JournalError::Unavailable { .. }
            | JournalError::Busy { .. }
    )
}
