//! The pause of the work that imports have brought.
//!
//! Each entity knows the [number of its import](crate::entity::system_state::imported), and one
//! entity of the cluster records which numbers an operator has resumed. All imports between two
//! resumptions have the same number. A node whose knowledge is old therefore waits too long, and
//! never too briefly.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use duractor_journal::{EntityId, Seq};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
    runtime::{dispatch, node_context::NodeContext},
    support::task::deadline,
};

pub(crate) const IMPORTS_KIND: &str = "duractor.imports";
/// The cluster level from which every node pauses imported work.
pub(crate) const LEVEL: u16 = 10;
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often a node asks while any of its work waits.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the metric shows a pause. A waiting entity that was passivated is woken sooner.
const SHOWN_FOR: Duration = Duration::from_secs(30);

/// A node's knowledge of the pause.
#[derive(Default)]
pub(crate) struct ImportWatch {
    /// The imports below this number are resumed.
    resumed: AtomicU64,
    seen_paused: Mutex<Option<Instant>>,
    /// Held by the work that asks on behalf of all.
    turn: tokio::sync::Mutex<()>,
}

impl ImportWatch {
    /// Returns whether this node has recently found imported work paused.
    pub(crate) fn was_paused(&self) -> bool {
        self.seen_paused.lock().is_some_and(|at| at.elapsed() < SHOWN_FOR)
    }
}

fn entity() -> Result<EntityId, AskError> {
    Ok(EntityId::new(IMPORTS_KIND, "0")?)
}

/// Returns the state of the pause, after recording that an import has `pending` work.
pub(crate) async fn check(
    shared: &Arc<NodeContext>,
    pending: Option<u64>,
) -> Result<Pause, AskError> {
    let pause =
        dispatch::ask(shared, &entity()?, &Check { pending }, (true, deadline(TIMEOUT))).await?;
    let watch = shared.state::<ImportWatch>();
    watch.resumed.fetch_max(pause.next, SeqCst);
    *watch.seen_paused.lock() = pause.paused.map(|_| Instant::now());
    Ok(pause)
}

/// Returns whether the cluster can have imported work, and may change its pause.
fn applies(shared: &NodeContext) -> bool {
    shared.releases.check_level(LEVEL).is_ok() && shared.admission.is_active()
}

pub(crate) async fn is_paused(shared: &Arc<NodeContext>) -> Result<bool, AskError> {
    // Most clusters have never imported any work, which a replica shows without a command.
    let head = shared.journal.head(&entity()?).await;
    if !applies(shared) || head.is_ok_and(|head| head.last_seq == Seq::ZERO) {
        return Ok(false);
    }
    Ok(check(shared, None).await?.paused.is_some())
}

/// Resumes the work of all imports so far. Returns whether any was paused.
pub(crate) async fn resume(shared: &Arc<NodeContext>) -> Result<bool, AskError> {
    if !applies(shared) {
        return Ok(false);
    }
    let was_paused =
        dispatch::ask(shared, &entity()?, &Resume {}, (true, deadline(TIMEOUT))).await?;
    *shared.state::<ImportWatch>().seen_paused.lock() = None;
    Ok(was_paused)
}

/// Waits until the work of an import is resumed.
pub(crate) async fn resumed(shared: &Arc<NodeContext>, import: u64) {
    let watch = shared.state::<ImportWatch>();
    let waits = || watch.resumed.load(SeqCst) <= import;
    while waits() {
        let _turn = watch.turn.lock().await;
        if waits() && !check(shared, Some(import)).await.is_ok_and(|pause| import < pause.next) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

pub(crate) struct Imports;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pause {
    /// The number for a new import. Those below it are resumed.
    pub(crate) next: u64,
    /// The highest import whose work waits.
    paused: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum PauseEvent {
    #[event(name = "paused")]
    Paused { import: u64 },
    #[event(name = "resumed")]
    Resumed { import: u64 },
}

#[derive(Debug, Clone, Command)]
#[command(reply = Pause, name = "check")]
pub(crate) struct Check {
    pending: Option<u64>,
}

#[derive(Debug, Clone, Command)]
#[command(reply = bool, name = "resume")]
pub(crate) struct Resume {}

impl EventSourced for Imports {
    const KIND: &'static str = IMPORTS_KIND;
    type State = Pause;
    type Event = PauseEvent;
    type Commands = (Check, Resume);

    fn apply(pause: &mut Pause, event: &PauseEvent) {
        match *event {
            PauseEvent::Paused { import } => pause.paused = Some(import),
            PauseEvent::Resumed { import } => {
                *pause = Pause { next: import.saturating_add(1), paused: None };
            }
        }
    }

    fn settings(&self) -> EntitySettings {
        // The commands are idempotent, so duplicates need no tracking.
        EntitySettings::default().dedup_count(0)
    }
}

impl Handle<Check> for Imports {
    fn handle(&self, pause: &Pause, Check { pending }: Check, _: &Context) -> Effect<Self, Pause> {
        match pending.filter(|import| *import >= pause.next && pending > pause.paused) {
            Some(import) => Self::persist(PauseEvent::Paused { import }).reply(|pause| *pause),
            None => Effect::reply(*pause),
        }
    }
}

impl Handle<Resume> for Imports {
    fn handle(&self, pause: &Pause, _: Resume, _: &Context) -> Effect<Self, bool> {
        match pause.paused {
            Some(import) => Self::persist(PauseEvent::Resumed { import }).reply_with(true),
            None => Effect::reply(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_format_is_stable() {
        crate::golden::<PauseEvent>(&[
            (&[PauseEvent::Paused { import: 3 }], "paused", 1, "03"),
            (&[PauseEvent::Resumed { import: 3 }], "resumed", 1, "03"),
        ]);
    }
}
