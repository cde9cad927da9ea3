//! Follows who owns the shards: claims those that this node leads, and stops the entities of those
//! that it does not lead any more.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{JournalError, Member, Ownership, Ownerships, ShardId, Term};
use futures_util::StreamExt;
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::{sleep, timeout},
};

#[cfg(feature = "planted")]
use crate::support::planted::{Planted, is};
use crate::{
    entity::error::{AskError, has_stopped},
    runtime::node_context::{AnyKind, Shared, Told},
    sharding::ownership::Hold,
    support::task::AbortOnDrop,
};

/// How long the start of a node waits for what it knows of a shard, and for a claim. After that the
/// node is up and goes on trying.
const START: Duration = Duration::from_secs(2);
/// The first wait between two attempts to claim a shard; it doubles up to the second.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// For so long entities of a shard that was lost wait to hear what became of their writes. Callers
/// are then told that it is not known.
const OUTCOME: Duration = Duration::from_secs(1);

/// For so long a hand-over waits for what is under way.
const HAND_OVER: Duration = Duration::from_secs(1);

/// Every kind of entity on a node.
pub(crate) type AllKinds = Arc<Vec<Arc<dyn AnyKind>>>;

/// Moves the shards' [`Hold`]s.
pub(crate) struct Follower {
    shared: Arc<Shared>,
    kinds: AllKinds,
    ownerships: Ownerships,
    told: mpsc::UnboundedReceiver<Told>,
    /// What the journal said last of each shard.
    last: Vec<Ownership>,
    /// Shards that are being handed over, and the number of the last hand-over of each.
    handing: BTreeMap<ShardId, u64>,
    /// The claim that goes on for each shard.
    claims: Vec<Option<AbortOnDrop>>,
    /// Whose entities leave memory now: those of all lost shards at once would take every thread.
    turn: Arc<Mutex<()>>,
}

impl Follower {
    /// Takes in who owns the shards now, and claims those that are this node's.
    ///
    /// # Errors
    /// A claim failed for a reason that is not one of time.
    pub(crate) async fn start(
        shared: Arc<Shared>,
        kinds: AllKinds,
    ) -> Result<Follower, JournalError> {
        let (teller, told) = mpsc::unbounded_channel();
        // It is set here alone.
        let _ = shared.follower.set(teller);
        let shards = shared.journal.shards();
        let ownerships = shared.journal.ownerships();
        let claims = (0..shards).map(|_| None).collect();
        let last = vec![Ownership::Other { leader: None }; usize::from(shards)];
        let handing = BTreeMap::new();
        let turn = Arc::default();
        let mut follower = Self { shared, kinds, ownerships, told, last, handing, claims, turn };
        for _ in 0..shards {
            let next = timeout(START, follower.ownerships.next()).await;
            let Ok(Some((shard, ownership))) = next else { break };
            let Some(term) = follower.take(shard, ownership) else { continue };
            follower.claim_now(shard, term).await?;
        }
        Ok(follower)
    }

    /// The first claim of a shard that is this node's from the start: whoever started the node finds
    /// it ready.
    async fn claim_now(&mut self, shard: ShardId, term: Term) -> Result<(), JournalError> {
        match timeout(START, self.shared.journal.claim(shard)).await {
            Ok(Ok(epoch)) => {
                if let Some(hold) = self.hold(shard) {
                    hold.claimed(term, epoch);
                }
                Ok(())
            }
            Ok(Err(error)) if !is_passing(&error) => Err(error),
            _ => {
                self.claim(shard, term, RETRY_MIN);
                Ok(())
            }
        }
    }

    /// Follows until the task is dropped.
    pub(crate) async fn run(mut self) {
        let mut stopped = self.shared.journal.stopped();
        loop {
            tokio::select! {
                biased;
                why = &mut stopped => return self.shared.fail(&why.to_string()),
                Some(told) = self.told.recv() => self.hear(told),
                next = self.ownerships.next() => {
                    // At the end of the journal.
                    let Some((shard, ownership)) = next else { return };
                    if let Some(term) = self.take(shard, ownership) {
                        self.claim(shard, term, Duration::ZERO);
                    }
                }
            }
        }
    }

    /// Takes in what the node says.
    pub(crate) fn hear(&mut self, told: Told) {
        match told {
            Told::Fenced { shard, term, epoch } => {
                self.ended(shard, epoch);
                // A later leadership may have been taken in before this was heard: its claim goes on.
                if self.hold(shard).is_some_and(|hold| hold.is_claiming(term)) {
                    self.claim(shard, term, RETRY_MIN);
                }
            }
            Told::HandOver { number, shard, to, done } => {
                self.handing.insert(shard, number);
                self.hand_over(shard, to, done);
            }
            // The next one may have begun before this was heard.
            Told::HandedOver { number, shard } if self.handing.get(&shard) != Some(&number) => {}
            Told::HandedOver { shard, .. } => {
                self.handing.remove(&shard);
                let last = self.last[usize::from(shard.0)];
                if let Some(term) = self.change(shard, last) {
                    self.claim(shard, term, Duration::ZERO);
                }
            }
        }
    }

    /// Stops what the shard runs here. What is under way hears what became of it, as this node leads on
    /// until all has ended; commands that come meanwhile wait, until the next owner is known.
    fn hand_over(&mut self, shard: ShardId, to: Member, done: oneshot::Sender<()>) {
        if let Some(slot) = self.claims.get_mut(usize::from(shard.0)) {
            *slot = None;
        }
        if let Some(epoch) = self.hold(shard).and_then(|hold| hold.leaving(to)) {
            self.stop_working(shard, None);
            self.expect_outcomes(shard, epoch);
        }
        let shared = self.shared.clone();
        tokio::spawn(async move {
            if let Some(shard) = shared.shard(shard)
                && timeout(HAND_OVER, shard.hold.empty()).await.is_err()
            {
                tracing::warn!(shard = %shard.hold.shard(), "handed over with work under way");
            }
            // Whoever stopped waiting does not need it.
            let _ = done.send(());
        });
    }

    fn hold(&self, shard: ShardId) -> Option<&Hold> {
        self.shared.shard(shard).map(|shard| &shard.hold)
    }

    /// Takes in what the journal says. Returns the leadership under which the shard is to be claimed, if
    /// so.
    pub(crate) fn take(&mut self, shard: ShardId, ownership: Ownership) -> Option<Term> {
        *self.last.get_mut(usize::from(shard.0))? = ownership;
        // What is being handed over is not taken back before that is over, and what waits for the next
        // owner waits until that one is known.
        let known = matches!(ownership, Ownership::Other { leader: Some(_) });
        if !known && self.handing.contains_key(&shard) {
            None
        } else {
            self.change(shard, ownership)
        }
    }

    fn change(&mut self, shard: ShardId, ownership: Ownership) -> Option<Term> {
        let hold = self.hold(shard)?;
        match ownership {
            Ownership::Mine { term } => {
                let ended = hold.mine(term).ok()?;
                if let Some(epoch) = ended {
                    self.ended(shard, epoch);
                }
                Some(term)
            }
            #[cfg(feature = "planted")]
            Ownership::Other { .. } if is(Planted::StopForgotten) => None,
            Ownership::Other { leader } => {
                let ended = hold.other(leader);
                let error = AskError::NotOwner { shard, leader };
                self.claims[usize::from(shard.0)] = None;
                match ended {
                    Some(epoch) => {
                        tracing::info!(%shard, leader = leader.map(tracing::field::display), "the shard is not ours any more");
                        self.ended(shard, epoch);
                    }
                    // Commands may have waited for the claim, or for the next owner, and go there now.
                    None => self.stop_working(shard, Some(&error)),
                }
                None
            }
        }
    }

    /// Stops the entities of an epoch. Not here: there may be a million, and meanwhile other shards are lost,
    /// whose singletons must stop before their next owners start them.
    fn ended(&self, shard: ShardId, epoch: Term) {
        let (shared, kinds, turn) = (self.shared.clone(), self.kinds.clone(), self.turn.clone());
        tokio::spawn(async move {
            let _turn = turn.lock().await;
            // Where the shard came back meanwhile, what waits is for the next incarnations.
            let refuse = shared.shard(shard).and_then(|shard| shard.hold.check().err());
            kinds.iter().for_each(|kind| kind.evict(shard, refuse.as_ref()));
        });
        self.expect_outcomes(shard, epoch);
    }

    /// Those that rest do nothing more, and leave memory a while after the end of their epoch: nobody waits
    /// meanwhile for thousands of them.
    fn stop_working(&self, shard: ShardId, refuse: Option<&AskError>) {
        for kind in self.kinds.iter() {
            kind.stop_working(shard, refuse);
        }
    }

    /// Entities of an epoch that has ended wait for so long to hear what became of their writes. Then those that
    /// rest leave memory, too.
    fn expect_outcomes(&self, shard: ShardId, epoch: Term) {
        let (shared, kinds) = (self.shared.clone(), self.kinds.clone());
        tokio::spawn(async move {
            sleep(OUTCOME).await;
            if let Some(shard) = shared.shard(shard) {
                shard.hold.give_up_on(epoch);
            }
            kinds.iter().for_each(|kind| kind.stop_working(shard, None));
            for kind in kinds.iter() {
                kind.evict_gradually(shard).await;
            }
        });
    }

    /// Claims the shard, and tries again as long as the leadership lasts.
    fn claim(&mut self, shard: ShardId, term: Term, after: Duration) {
        let shared = self.shared.clone();
        let task = tokio::spawn(async move {
            // Even no time would take a tick of the timer, in which nobody is served.
            if !after.is_zero() {
                sleep(after).await;
            }
            claim(&shared, shard, term).await;
        });
        self.claims[usize::from(shard.0)] = Some(AbortOnDrop::new(&task));
    }
}

async fn claim(shared: &Shared, shard: ShardId, term: Term) {
    let Some(hold) = shared.shard(shard).map(|shard| &shard.hold) else { return };
    let mut pause = RETRY_MIN;
    #[cfg(feature = "planted")]
    planted_early(hold, term);
    loop {
        match shared.journal.claim(shard).await {
            Ok(epoch) => {
                #[cfg(feature = "planted")]
                planted_made_good(hold, term, epoch);
                if hold.claimed(term, epoch) {
                    tracing::info!(%shard, %term, %epoch, "the shard is ours");
                }
                return;
            }
            Err(error) if has_stopped(&error) => return shared.fail(&error.to_string()),
            Err(error) => tracing::debug!(%shard, %term, %error, "not claimed yet"),
        }
        sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

/// The planted bug that entities are run before the claim, under the epoch that it will most likely have.
#[cfg(feature = "planted")]
fn planted_early(hold: &Hold, term: Term) {
    if is(Planted::HostedEarly) && term.0 > 0 {
        hold.claimed(term, term);
    }
}

/// It had another one.
#[cfg(feature = "planted")]
fn planted_made_good(hold: &Hold, term: Term, epoch: Term) {
    if is(Planted::HostedEarly) && term != epoch {
        let _ = hold.fenced(term);
    }
}

/// Whether it may be otherwise in a moment, without anybody's help.
fn is_passing(error: &JournalError) -> bool {
    matches!(
        error,
        JournalError::NotLeader { .. }
            | JournalError::OutcomeUnknown { .. }
            | JournalError::Unavailable { .. }
            | JournalError::Busy { .. }
    )
}
