//! The entity actor and its lifecycle, with one phase per file:
//!
//! ```text
//! ownership → permit → snapshot → replay → running ⇄ persisting → stopping
//!                                   ⇅ └──────── quarantine ─────────┘
//!                                 fetch
//! ```
//!
//! This file contains the actor, which runs the phases of one entity at a time when ractor wakes
//! it. All decisions are made in [`core`](crate::entity::state_machine), and the phases carry
//! them out.

mod attempts;
mod await_ownership;
mod background;
pub(crate) mod cycles;
pub(crate) mod deferred;
mod deletion;
pub(crate) mod detached;
mod fetch;
mod newest_state;
pub(crate) mod past;
mod permit;
mod persisting;
mod post_commit;
mod realign;
pub(crate) mod recheck;
mod remote_backlog;
mod replay;
mod replica_state;
mod rollback;
mod running;
mod search;
mod snapshot;
pub(crate) mod spans;
mod stopping;
mod timers;
mod txn_lock;
pub(crate) mod unread;
pub(crate) mod work;

use std::sync::Arc;

use duractor_journal::{Seq, Term, buggify::buggify};
use futures_util::future::BoxFuture;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef};
use tokio::{task::yield_now, time::Instant};

use self::{background::BackgroundWork, search::Search, timers::Alarm, txn_lock::DecisionWatcher};
use crate::{
    entity::{erased_effect::BoxEnvelope, error::AskError, state_machine::StateMachine},
    runtime::{
        mailbox::{Mailbox, Resident, Seat, Turn, Wake},
        node_context::{OwnershipGuard, Supervised},
        replica_cache::ReplicaRead,
    },
    sharding::ownership::OwnershipEpoch,
};

/// The actor of the entity in its seat. One type serves all kinds.
struct EntityActor(Arc<Seat>);

/// One incarnation of an entity, from its recovery to its end.
struct Incarnation {
    mailbox: Arc<Mailbox>,
    generation: u32,
    /// `None` before recovery and after the incarnation has ended.
    core: Option<Box<StateMachine>>,
    alarm: Option<Box<Alarm>>,
    /// The entity's background work.
    background_work: BackgroundWork,
    end: End,
    /// The ownership epoch, set by recovery. The incarnation never acts under another.
    ownership_epoch: OwnershipEpoch,
    /// Held while work is in progress, so that a shard handoff waits for it.
    ownership_guard: Option<OwnershipGuard>,
    /// The task that queries the decision on a prepared transaction.
    watch: Option<DecisionWatcher>,
    /// Whether the incarnation has not yet completed a command successfully.
    unproven: bool,
    /// When the last rollback ended.
    rolled_back: Option<Instant>,
    /// The search for a request id that the actor must wait for.
    search: Option<Box<Search>>,
    /// The command of the search that has just ended.
    searched: Option<BoxEnvelope>,
}

/// Whether an incarnation accepts more commands. If not, it ends once its pipeline is empty.
enum End {
    No,
    /// A handler requested passivation, or the entity is deleted and has no work left.
    Passivate,
    /// A command failed. The incarnation continues once it has recovered its state again.
    Rollback {
        failure: String,
        is_reported: bool,
    },
    /// The incarnation failed and cannot continue.
    Crash(String),
    /// The entity was erased, so nothing more may be saved.
    Erased,
    /// This node no longer owns the shard, or owns it under another epoch.
    Deposed,
}

/// The reason why recovery failed.
#[derive(Debug)]
enum Halt {
    /// The stored data does not produce a state, and retrying will not help.
    Quarantine(String),
    /// Events were deleted and no local snapshot covers them; one at `least` or later is needed. If
    /// `unread` is set, a local one may exist but cannot currently be read.
    Missing { least: Seq, reason: String, unread: bool },
    /// Reading failed and should be retried later.
    Retry(String),
    /// This node does not own the shard.
    Deposed,
    /// The shard is temporarily unavailable.
    Refuse(AskError),
    /// The journal is closed or has stopped permanently.
    NodeFailed(String),
}

#[ractor::actor(message = Wake, state = Option<Box<dyn Resident>>)]
impl EntityActor {
    async fn pre_start(
        &self,
        myself: ActorRef<Wake>,
        (): (),
    ) -> Result<Self::State, ActorProcessingErr> {
        myself.cast(Wake)?;
        Ok(None)
    }

    async fn handle(
        &self,
        myself: ActorRef<Wake>,
        _: Wake,
        resident: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let Some((mailbox, generation)) = self.0.occupant() else { return Ok(()) };
        let running = match resident.take().or_else(|| mailbox.resume(&myself)) {
            Some(running) => running,
            // Boxed, so that the actor's future stays small.
            None => Box::pin(Incarnation::recover(&mailbox, generation, &myself)).await?,
        };
        let running = resident.insert(running);
        match running.run()? {
            turn @ (Turn::Unfinished | Turn::Failed | Turn::Searching) => {
                if turn == Turn::Failed {
                    running.roll_back().await;
                } else if turn == Turn::Searching {
                    running.finish_search().await;
                }
                // The mailbox still considers the actor awake, so nothing else sends this.
                myself.cast(Wake)?;
                // Otherwise ractor would take that message immediately, and Tokio would let it
                // process 128 before yielding.
                yield_now().await;
            }
            turn @ (Turn::Idle | Turn::Committing) if !buggify("actor_kept") => {
                mailbox.hibernate(turn, resident);
            }
            Turn::Idle | Turn::Committing | Turn::Waiting => {}
            Turn::Ended => *resident = None,
        }
        if resident.is_none() {
            self.0.vacate();
            mailbox.kind.spares.add(myself, self.0.clone());
        }
        Ok(())
    }
}

impl Supervised for Seat {
    fn spawn(self: Arc<Self>, supervisor: ActorCell) -> BoxFuture<'static, Option<ActorId>> {
        Box::pin(async move {
            let spawned = Actor::spawn_linked(None, EntityActor(self.clone()), (), supervisor);
            let failed = |error| self.ended(&duractor_journal::spawn::spawn_failure(&error));
            spawned.await.map(|(actor, _)| actor.get_id()).map_err(failed).ok()
        })
    }

    fn ended(&self, failure: &str) {
        if let Some((mailbox, generation)) = self.vacate() {
            stopping::ended(&mailbox, generation, failure);
        }
    }
}

impl Resident for Incarnation {
    fn run(&mut self) -> Result<Turn, ActorProcessingErr> {
        self.process_mailbox()
    }

    fn roll_back(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.recover_again())
    }

    fn finish_search(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.await_search())
    }

    fn commit(&mut self, last: Seq) -> bool {
        self.complete_write(last)
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.core.as_ref().map_or(0, |core| core.bytes())
    }

    fn can_end_without_actor(&self) -> bool {
        self.has_never_had_work()
            && self.deletion_due().is_none()
            && !self.needs_last_snapshot()
            && self.core.as_ref().is_some_and(|core| !core.is_saving())
    }

    fn is_owner(&self) -> bool {
        Incarnation::is_owner(self)
    }
}

impl Incarnation {
    /// Recovers the entity. The result has already ended if the entity cannot run here.
    async fn recover(
        mailbox: &Arc<Mailbox>,
        generation: u32,
        actor: &ActorRef<Wake>,
    ) -> Result<Box<dyn Resident>, ActorProcessingErr> {
        let mut incarnation = Box::new(Self {
            generation,
            mailbox: mailbox.clone(),
            core: None,
            alarm: None,
            background_work: BackgroundWork::default(),
            end: End::No,
            ownership_epoch: OwnershipEpoch { epoch: Term(0), permanent: false },
            ownership_guard: None,
            watch: None,
            unproven: true,
            rolled_back: None,
            search: None,
            searched: None,
        });
        incarnation.begin(actor).await?;
        Ok(incarnation)
    }

    /// Runs the recovery phases.
    async fn read(&mut self) -> Result<Box<StateMachine>, Halt> {
        self.ownership_epoch = await_ownership::begin(&self.mailbox).await?;
        let mut core = match recover_state(&self.mailbox).await {
            Err(halt @ (Halt::Quarantine(_) | Halt::Missing { .. })) => {
                let core = deletion::restart(&self.mailbox, false).await.ok_or(halt)?;
                tracing::warn!(entity = %self.mailbox.id, "no usable snapshot; recovered from the \
                    entity's deletion, without the requests and deliveries received before it");
                core
            }
            recovered => recovered?,
        };
        core.check_recovered().map_err(Halt::Quarantine)?;
        // An entity that exists runs until it is erased itself, so that its transactions can end.
        let (shared, id) = (&self.mailbox.kind.shared, &self.mailbox.id);
        if core.seq() == Seq::ZERO && shared.is_in_erased_tenant(id).await.map_err(replay::halt)? {
            return Err(Halt::Refuse(AskError::Erased { entity: id.clone() }));
        }
        if deletion::reclaimable(&self.mailbox, core.meta().obsolete_to()).await.is_some() {
            core.request_snapshot();
        }
        if self.mailbox.kind.settings().remember {
            background::remember(&self.mailbox).await?;
        }
        Ok(core)
    }

    fn is_owner(&self) -> bool {
        self.mailbox.hold().is_some_and(|hold| hold.is_held(self.ownership_epoch.epoch))
    }

    async fn begin(&mut self, actor: &ActorRef<Wake>) -> Result<(), ActorProcessingErr> {
        let started = Instant::now();
        match self.read().await {
            Ok(mut core) => {
                if !self.ownership_epoch.permanent {
                    core.pipeline().confirm_reads();
                }
                let entity = &self.mailbox.id;
                let events = core.seq().0;
                let took = started.elapsed();
                self.mailbox.kind.shared.observed.counters.recoveries.record(took);
                tracing::debug!(%entity, events, ?took, generation = self.generation, "recovered");
                if planted!(PreparedForgotten) {
                    core.forget_prepared();
                }
                self.core = Some(core);
                self.watch(true);
                let now = self.mailbox.kind.shared.time.millis(Instant::now());
                self.mailbox.open(actor);
                self.mailbox.kind.activated(&self.mailbox, now);
                self.enter_shard();
                if self.is_owner() {
                    self.resume_timers();
                    self.resume_background_work();
                    self.save_snapshot_after_replay();
                }
            }
            // The failure is not conclusive, because another owner may have written in the
            // meantime.
            Err(Halt::Quarantine(_) | Halt::Missing { .. } | Halt::Retry(_))
                if !self.is_owner() =>
            {
                self.mailbox.vacate_deposed();
            }
            Err(Halt::Deposed) => self.mailbox.vacate_deposed(),
            Err(Halt::Refuse(error)) => {
                if self.mailbox.vacate_rejecting(&error)
                    && !matches!(error, AskError::Erased { .. })
                {
                    // The task that woke the entity waits one second and then assumes that it is
                    // awake.
                    self.wake_again();
                }
            }
            Err(Halt::Quarantine(reason) | Halt::Missing { reason, .. }) => {
                tracing::error!(entity = %self.mailbox.id, reason, "quarantined");
                self.mailbox.kind.shared.observed.quarantine_log.push(&self.mailbox.id);
                self.mailbox.quarantine(&reason);
            }
            Err(Halt::Retry(reason)) => return Err(reason.into()),
            Err(Halt::NodeFailed(cause)) => {
                self.mailbox.kind.shared.fail(&cause);
                return Err(cause.into());
            }
        }
        Ok(())
    }
}

/// Recovers the state, starting from the cached replica state if possible. The recovery permit is
/// released on return, because the next steps may require other entities to recover.
async fn recover_state(mailbox: &Mailbox) -> Result<Box<StateMachine>, Halt> {
    if let Some(known) = mailbox.kind.shadows.take(&mailbox.id)
        && !buggify("shadow_unused")
        && let Ok(core) = replay::replay(mailbox, known, false).await
    {
        return Ok(core);
    }
    let _permit = permit::acquire(mailbox).await?;
    match load(mailbox, false).await {
        Err(Halt::Missing { least, reason, unread }) => {
            let core = fetch::fetch(mailbox, least, (reason, unread)).await?;
            match replay::replay(mailbox, core, false).await {
                // More events were deleted in the meantime. The next attempt finds the snapshot
                // that covers them.
                Err(Halt::Missing { reason, .. }) => Err(Halt::Retry(reason)),
                read => read,
            }
        }
        read => read,
    }
}

async fn load(mailbox: &Mailbox, may_lag: bool) -> Result<Box<StateMachine>, Halt> {
    let mut missed = None;
    loop {
        let (core, may_have_others) = snapshot::load(mailbox).await;
        match replay::replay(mailbox, core, may_lag).await {
            Err(Halt::Missing { least, reason, .. }) if may_have_others => {
                return Err(Halt::Missing { least, reason, unread: true });
            }
            // An earlier incarnation may have just saved a snapshot and deleted the events that it
            // covers, so load again. If the same events are missing a second time, there is no such
            // snapshot.
            Err(Halt::Missing { least, .. }) if missed != Some(least) => missed = Some(least),
            read => return read,
        }
    }
}

impl Drop for Incarnation {
    /// Fails the outstanding commands, whose callers are still waiting if the actor was killed.
    fn drop(&mut self) {
        self.wake_if_work_pending();
        let Some(mut core) = self.core.take() else { return };
        let lost = || AskError::Lost { entity: self.mailbox.id.clone() };
        let searching = self.search.take().map(|it| it.command).or(self.searched.take());
        for envelope in core.take_stash().into_iter().chain(searching) {
            self.mailbox.reject(envelope, AskError::ShuttingDown);
        }
        if let Some(envelope) = core.take_considered() {
            self.mailbox.reject(envelope, lost());
        }
        for envelope in core.pipeline().drain().filter_map(|held| held.envelope) {
            self.mailbox.reject(envelope, lost());
        }
    }
}

impl ReplicaRead for Mailbox {
    fn refresh(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { replica_state::refresh(&self).await })
    }

    fn inspect(self: Arc<Self>, envelope: BoxEnvelope) -> BoxFuture<'static, Seq> {
        Box::pin(async move { replica_state::inspect(&self, envelope).await })
    }
}
