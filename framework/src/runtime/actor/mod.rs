//! An entity's life, one phase a file:
//!
//! ```text
//! tenure → permit → snapshot → replay → running ⇄ persisting → stopping
//!                                ⇅ └──────── quarantine ─────────┘
//!                              fetch
//! ```
//!
//! Here is the actor: ractor's mailbox brings [`Note`]s, and the phases do the rest. What is decided
//! is decided in [`core`](crate::core); the phases perform it.

mod await_ownership;
mod background;
mod fetch;
mod permit;
mod persisting;
mod post_commit;
mod replay;
mod replica_state;
mod running;
mod snapshot;
mod stopping;
mod txn_lock;
mod work;

use std::sync::Arc;

use duractor_journal::{Seq, Term, buggify::buggify};
use futures_util::future::BoxFuture;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef};
use tokio::{task::yield_now, time::Instant};

use self::{background::Errands, post_commit::Timer, txn_lock::Watch};
use crate::{
    entity::{
        erased_effect::BoxEnvelope, error::AskError, event_sourced::EventSourced,
        state_machine::Core,
    },
    runtime::{
        mailbox::{Note, Slot},
        node_context::{Guest, Spawned, Startable},
        replica_cache::Shadowed,
    },
    sharding::ownership::Tenure,
};

/// The actor of one entity: one type for all kinds, so that what ractor does is not compiled for each.
struct EntityActor;

/// An incarnation, as its actor sees it.
trait Live: Send {
    fn recover(&mut self, myself: ActorRef<Note>) -> BoxFuture<'_, Result<(), ActorProcessingErr>>;

    /// True where it stopped in the middle, for others to have their turn.
    fn hear(&mut self, note: Note, myself: &ActorRef<Note>) -> Result<bool, ActorProcessingErr>;
}

/// One incarnation, from its spawn to its end.
struct Incarnation<E: EventSourced> {
    slot: Arc<Slot<E>>,
    generation: u32,
    /// None before recovery and after the end.
    core: Option<Box<Core<E>>>,
    timers: Vec<Timer<E>>,
    next_timer: u64,
    /// What it does without being called.
    errands: Errands,
    end: End,
    /// Set by recovery. Nothing is done under another one.
    tenure: Tenure,
    /// While something is under way, so that a hand-over waits for its end.
    guest: Option<Guest>,
    /// Asks for the decision on what is prepared.
    watch: Option<Watch>,
    /// Whether it has yet to show that it works.
    untried: bool,
}

/// Whether an incarnation takes more commands. If not, it ends once its pipeline is empty.
enum End {
    No,
    /// A handler asked for it.
    Passivate,
    /// It cannot go on.
    Crash(String),
    /// The shard is not this node's any more, or under another epoch.
    Deposed,
}

/// Why recovery gave no state.
#[derive(Debug)]
enum Halt {
    /// What is stored does not make a state, and trying again will not help.
    Quarantine(String),
    /// Events are deleted that no snapshot on this node makes up for: one at `least` or later is
    /// needed. `unread`: there may be one here, which cannot be read now.
    Missing { least: Seq, reason: String, unread: bool },
    /// Reading failed: try again later.
    Retry(String),
    /// The shard is not this node's.
    Deposed,
    /// The shard cannot be served now.
    Refuse(AskError),
    /// The journal is closed or has stopped for good.
    NodeFailed(String),
}

impl Actor for EntityActor {
    type Msg = Note;
    type State = Box<dyn Live>;
    type Arguments = Box<dyn Live>;

    async fn pre_start(
        &self,
        _: ActorRef<Note>,
        incarnation: Box<dyn Live>,
    ) -> Result<Box<dyn Live>, ActorProcessingErr> {
        Ok(incarnation)
    }

    /// Recovers. The shard's actor does not wait for this.
    async fn post_start(
        &self,
        myself: ActorRef<Note>,
        incarnation: &mut Box<dyn Live>,
    ) -> Result<(), ActorProcessingErr> {
        incarnation.recover(myself).await
    }

    async fn handle(
        &self,
        myself: ActorRef<Note>,
        note: Note,
        incarnation: &mut Box<dyn Live>,
    ) -> Result<(), ActorProcessingErr> {
        if incarnation.hear(note, &myself)? {
            // ractor would take the next message at once, and tokio lets it go on for 128 of them.
            yield_now().await;
        }
        Ok(())
    }
}

impl<E: EventSourced> Live for Incarnation<E> {
    fn recover(&mut self, myself: ActorRef<Note>) -> BoxFuture<'_, Result<(), ActorProcessingErr>> {
        Box::pin(self.begin(myself))
    }

    fn hear(&mut self, note: Note, myself: &ActorRef<Note>) -> Result<bool, ActorProcessingErr> {
        match note {
            Note::Wake => return self.run(myself),
            Note::Passivate => self.passivate(myself),
            Note::Timer(number) => self.timer_fired(number),
            Note::Saved => self.snapshot_saved(),
        }
        Ok(false)
    }
}

impl<E: EventSourced> Incarnation<E> {
    /// The phases of recovery.
    async fn read(&mut self) -> Result<Box<Core<E>>, Halt> {
        self.tenure = await_ownership::begin(&self.slot).await?;
        let core = recall(&self.slot).await?;
        if self.slot.kind.settings().remember {
            background::remember(&self.slot).await?;
        }
        Ok(core)
    }

    fn is_owner(&self) -> bool {
        self.slot.hold().is_some_and(|hold| hold.is_held(self.tenure.epoch))
    }

    fn deposed(&self, myself: &ActorRef<Note>) -> Result<(), ActorProcessingErr> {
        self.slot.vacate_deposed();
        myself.stop(None);
        Ok(())
    }

    async fn begin(&mut self, myself: ActorRef<Note>) -> Result<(), ActorProcessingErr> {
        let begun = Instant::now();
        match self.read().await {
            Ok(mut core) => {
                if !self.tenure.for_ever {
                    core.pipeline().confirm_reads();
                }
                let (entity, events) = (&self.slot.id, core.seq().0);
                let took = begun.elapsed();
                tracing::debug!(%entity, events, ?took, generation = self.generation, "recovered");
                #[cfg(feature = "planted")]
                if crate::support::planted::is(crate::support::planted::Planted::PreparedForgotten)
                {
                    core.forget_prepared();
                }
                self.core = Some(core);
                self.watch(true);
                let now = self.slot.kind.shared.millis(Instant::now());
                self.slot.open(myself);
                self.slot.kind.activated(&self.slot, now);
                self.enter_shard();
                if self.is_owner() {
                    self.take_up();
                }
                Ok(())
            }
            // What was read is not to be judged where somebody else may have written meanwhile.
            Err(Halt::Quarantine(_) | Halt::Missing { .. } | Halt::Retry(_))
                if !self.is_owner() =>
            {
                self.deposed(&myself)
            }
            Err(Halt::Deposed) => self.deposed(&myself),
            Err(Halt::Refuse(error)) => {
                if self.slot.vacate_refusing(&error) {
                    // Whoever woke it waits for a second, and takes it for awake then.
                    self.wake_again();
                }
                myself.stop(None);
                Ok(())
            }
            Err(Halt::Quarantine(reason) | Halt::Missing { reason, .. }) => {
                tracing::error!(entity = %self.slot.id, reason, "quarantined");
                self.slot.quarantine(&reason);
                myself.stop(None);
                Ok(())
            }
            Err(Halt::Retry(reason)) => Err(reason.into()),
            Err(Halt::NodeFailed(cause)) => {
                self.slot.kind.shared.fail(&cause);
                Err(cause.into())
            }
        }
    }
}

/// The state, from what is known of it here already where that helps. The permit ends with this: what
/// follows may need other entities to recover.
async fn recall<E: EventSourced>(slot: &Slot<E>) -> Result<Box<Core<E>>, Halt> {
    if let Some(known) = slot.kind.shadows.take(&slot.id)
        && !buggify("shadow_unused")
        && let Ok(core) = replay::replay(slot, known, false).await
    {
        return Ok(core);
    }
    let _permit = permit::acquire(slot).await?;
    match load(slot, false).await {
        Err(Halt::Missing { least, reason, unread }) => {
            let core = fetch::fetch(slot, least, (reason, unread)).await?;
            match replay::replay(slot, core, false).await {
                // More was deleted meanwhile: the next try finds what makes up for it.
                Err(Halt::Missing { reason, .. }) => Err(Halt::Retry(reason)),
                read => read,
            }
        }
        read => read,
    }
}

async fn load<E: EventSourced>(slot: &Slot<E>, may_lag: bool) -> Result<Box<Core<E>>, Halt> {
    let mut missed = None;
    loop {
        let (core, may_have_others) = snapshot::load(slot).await;
        match replay::replay(slot, core, may_lag).await {
            Err(Halt::Missing { least, reason, .. }) if may_have_others => {
                return Err(Halt::Missing { least, reason, unread: true });
            }
            // An earlier incarnation may just have saved a snapshot, and then deleted the events up to it:
            // another look finds it. Where the same is missing again, there is none.
            Err(Halt::Missing { least, .. }) if missed != Some(least) => missed = Some(least),
            read => return read,
        }
    }
}

impl<E: EventSourced> Drop for Incarnation<E> {
    /// Where the actor was killed, somebody still waits for these answers.
    fn drop(&mut self) {
        self.come_back();
        let Some(mut core) = self.core.take() else { return };
        let lost = || AskError::Lost { entity: self.slot.id.clone() };
        for envelope in core.take_stash() {
            self.slot.refuse(envelope, AskError::ShuttingDown);
        }
        if let Some(envelope) = core.take_considered() {
            self.slot.refuse(envelope, lost());
        }
        for envelope in core.pipeline().drain().filter_map(|held| held.envelope) {
            self.slot.refuse(envelope, lost());
        }
    }
}

impl<E: EventSourced> Startable for Slot<E> {
    fn spawn(self: Arc<Self>, shard: ActorCell) -> BoxFuture<'static, Option<Spawned>> {
        Box::pin(async move {
            let generation = self.generation();
            let incarnation = Incarnation {
                slot: self.clone(),
                generation,
                core: None,
                timers: Vec::new(),
                next_timer: 0,
                errands: Errands::default(),
                end: End::No,
                tenure: Tenure { epoch: Term(0), for_ever: false },
                guest: None,
                watch: None,
                untried: true,
            };
            match Actor::spawn_linked(None, EntityActor, Box::new(incarnation), shard).await {
                Ok((actor, _)) => Some(Spawned { actor: actor.get_id(), generation }),
                Err(error) => {
                    self.ended(generation, error.to_string());
                    None
                }
            }
        })
    }

    fn ended(self: Arc<Self>, generation: u32, failure: String) {
        stopping::ended(&self, generation, &failure);
    }
}

impl<E: EventSourced> Shadowed<E> for Slot<E> {
    fn refresh(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { replica_state::refresh(&self).await })
    }

    fn look(self: Arc<Self>, envelope: BoxEnvelope<E>) -> BoxFuture<'static, Seq> {
        Box::pin(async move { replica_state::look(&self, envelope).await })
    }
}
