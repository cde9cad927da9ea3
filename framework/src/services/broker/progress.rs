//! The entity that stores a source's positions and dead letters.
//!
//! The types here are stored or exchanged between releases, so only append variants and never
//! reorder fields.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{EntityId, Timestamp};
use serde::{Deserialize, Serialize};

use super::{attendance::Attendance, source::Source};
use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
        system_state::inbox::SOURCE_KIND,
    },
    runtime::{dispatch, node_context::NodeContext},
    support::task::deadline,
};

/// The time limit for one command.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of dead letters at which a source stops adding more.
pub(super) const MAX_LETTERS: usize = 10_000;
/// The most retries that a reader gets at a time.
const RETRIES_AT_ONCE: usize = 1_000;

/// The hash for a record that retention has removed. Only a restore can bring its offset back.
pub(super) const EXPIRED: u64 = 0;

/// A place in a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) next: u64,
    /// The offset and the hash of the last record that was read or skipped, which may be after `next`.
    pub(super) last: Option<(u64, u64)>,
    pub(super) topic_id: Option<u64>,
}

/// What a reader knows about its partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// Every earlier record is complete.
    pub(super) cursor: Cursor,
    pub(super) end: u64,
    pub(super) error: Option<String>,
    /// Whether the error needs an operator.
    pub(super) is_stopped: bool,
    /// The offset of the first record that its entity keeps failing, and the error.
    pub(super) stuck: Option<(u64, String)>,
}

/// The state of a partition, without its dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Partition {
    /// The random number under which receivers remember the offsets. It changes if they are reused.
    pub(super) sender: u64,
    /// The same for the numbers of retries. It never changes.
    pub(super) retry_sender: u64,
    /// The number of times that an operator has moved the position, or resumed it after it stopped.
    pub(super) revision: u64,
    pub(super) checkpoint: Checkpoint,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Letter {
    pub(super) hash: u64,
    pub(super) reason: String,
    pub(super) since: Timestamp,
    /// The number of its pending retry. A partition's retries run in this order.
    pub(super) retry: Option<u64>,
}

/// A record's partition and offset.
pub(super) type Place = (u32, u64);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    is_paused: bool,
    /// Why the topic's partitions cannot be listed.
    error: Option<String>,
    partitions: BTreeMap<u32, Partition>,
    /// A resolved letter is `None` until the checkpoint passes it, so that it is not added again.
    letters: BTreeMap<Place, Option<Letter>>,
    last_retry: u64,
}

/// An idempotent change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Order {
    /// Adds partitions. If they are `skipping` records, the source must have none yet.
    Begin {
        partitions: Vec<(u32, Partition)>,
        is_skipping: bool,
    },
    /// Pauses or resumes the source. Resuming also lets its stopped partitions check again.
    Pause(bool),
    Fail(Option<String>),
    Reach {
        partition: u32,
        revision: u64,
        checkpoint: Checkpoint,
    },
    /// Moves each partition that is at the revision before its new one.
    Seek(Vec<(u32, Partition)>),
    Reject {
        partition: u32,
        revision: u64,
        letters: Vec<(u64, Letter)>,
    },
    /// Retries one letter, or all.
    Retry(Option<Place>),
    /// Discards one letter, or all, except those that are being retried.
    Discard(Option<Place>),
    /// Ends retries, each given by its offset, its number and the reason if it has failed.
    Retried {
        partition: u32,
        outcomes: Vec<(u64, u64, Option<String>)>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Event)]
#[event(name = "ordered")]
pub(crate) struct Ordered(Order);

/// Carries out an order if there is one, and replies with the state of one partition or of all.
#[derive(Debug, Clone, Command)]
#[command(reply = View, name = "order")]
pub(crate) struct Carry(pub(super) Option<Order>, pub(super) Option<u32>);

/// Lists this many dead letters.
#[derive(Debug, Clone, Command)]
#[command(reply = Vec<(Place, Letter)>, name = "letters")]
pub(crate) struct List(pub(super) u64);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct View {
    /// The number of things that the order has changed. Letters that were known before count too.
    pub(super) changed: u64,
    pub(super) is_paused: bool,
    pub(super) error: Option<String>,
    /// Each partition with the number of its dead letters.
    pub(super) partitions: BTreeMap<u32, (Partition, u64)>,
    /// For one partition, the offsets after its checkpoint that have, or had, a dead letter.
    pub(super) rejected: Vec<u64>,
    /// For one partition, the number, offset and hash of its next retries.
    pub(super) retries: Vec<(u64, u64, u64)>,
}

impl View {
    /// Names the cause in the partitions whose readers are absent.
    fn without_readers(mut self, absent: &[u32]) -> Self {
        let cause = "no node reads this partition, so its lag is out of date; check that every \
                     shard has a leader, and that every node registers the source";
        for (_, (partition, _)) in self.partitions.iter_mut().filter(|it| absent.contains(it.0)) {
            if self.error.is_none() && !partition.checkpoint.is_stopped {
                partition.checkpoint.error = Some(cause.to_owned());
            }
        }
        self
    }
}

impl Progress {
    fn letters_of(&self, partition: u32) -> impl Iterator<Item = (u64, &Option<Letter>)> {
        self.letters.range((partition, 0)..=(partition, u64::MAX)).map(|(at, it)| (at.1, it))
    }

    /// Returns the selected letters that are not being retried.
    fn waiting(&self, only: Option<Place>) -> Vec<Place> {
        let range = only.map_or((0, 0)..=(u32::MAX, u64::MAX), |place| place..=place);
        let is_waiting =
            |letter: &Option<Letter>| letter.as_ref().is_some_and(|it| it.retry.is_none());
        self.letters.range(range).filter(|it| is_waiting(it.1)).map(|it| *it.0).collect()
    }

    fn current(&self, partition: u32, revision: u64) -> Option<&Partition> {
        self.partitions.get(&partition).filter(|it| it.revision == revision)
    }

    /// Returns the number of things that an order changes. If that is not 0, all of it is applied.
    fn judge(&self, order: &Order) -> usize {
        match order {
            Order::Begin { is_skipping: true, .. } => self.partitions.is_empty().into(),
            Order::Begin { partitions, .. } => {
                partitions.iter().filter(|it| !self.partitions.contains_key(&it.0)).count()
            }
            Order::Pause(_) | Order::Retried { .. } => 1,
            Order::Fail(error) => (self.error != *error).into(),
            Order::Reach { partition, revision, checkpoint: new } => {
                let old = self.current(*partition, *revision).map(|it| &it.checkpoint);
                let follows = |old: &Checkpoint| {
                    old != new
                        && old.cursor.next <= new.cursor.next
                        && (new.is_stopped || !old.is_stopped)
                };
                old.is_some_and(follows).into()
            }
            Order::Seek(moved) => {
                let is_next =
                    |(at, new): &(u32, Partition)| self.current(*at, new.revision - 1).is_some();
                moved.iter().all(is_next).into()
            }
            Order::Reject { partition, revision, letters } => {
                let has_room = self.letters.values().flatten().count() < MAX_LETTERS
                    || letters.iter().all(|it| self.letters.contains_key(&(*partition, it.0)));
                (has_room && self.current(*partition, *revision).is_some()).into()
            }
            Order::Retry(only) | Order::Discard(only) => self.waiting(*only).len(),
        }
    }

    fn apply(&mut self, order: &Order) {
        match order {
            Order::Begin { partitions, .. } => {
                for (at, new) in partitions {
                    self.partitions.entry(*at).or_insert_with(|| new.clone());
                }
            }
            Order::Pause(is_paused) => {
                self.is_paused = *is_paused;
                let stopped = self.partitions.values_mut().filter(|it| it.checkpoint.is_stopped);
                // The new revision keeps a waiting reader from storing the stopped state again.
                for it in stopped.filter(|_| !is_paused) {
                    (it.checkpoint.is_stopped, it.revision) = (false, it.revision + 1);
                }
            }
            Order::Fail(error) => self.error.clone_from(error),
            Order::Reach { partition, checkpoint, .. } => {
                let stored = &mut self.partitions.entry(*partition).or_default().checkpoint;
                let earlier = std::mem::replace(stored, checkpoint.clone()).cursor;
                // A reader that has just started has not read as far as its predecessor.
                stored.cursor.last = stored.cursor.last.max(earlier.last);
            }
            Order::Seek(moved) => {
                for (at, new) in moved {
                    let stored = self.partitions.entry(*at).or_default();
                    let (old, next) =
                        (std::mem::replace(stored, new.clone()), new.checkpoint.cursor.next);
                    if old.sender == new.sender {
                        stored.checkpoint.cursor.next = next.max(old.checkpoint.cursor.next);
                    } else {
                        // These offsets are read again.
                        self.letters.retain(|place, _| place.0 != *at || place.1 < next);
                    }
                }
            }
            Order::Reject { partition, letters, .. } => {
                let next = self.partitions.entry(*partition).or_default().checkpoint.cursor.next;
                for (offset, letter) in letters.iter().filter(|it| it.0 >= next) {
                    self.letters.entry((*partition, *offset)).or_insert(Some(letter.clone()));
                }
            }
            Order::Retry(only) => {
                for place in self.waiting(*only) {
                    self.last_retry += 1;
                    let letter = self.letters.get_mut(&place).into_iter().flatten();
                    letter.for_each(|it| it.retry = Some(self.last_retry));
                }
            }
            Order::Discard(only) => {
                self.letters.extend(self.waiting(*only).into_iter().map(|place| (place, None)));
            }
            Order::Retried { partition, outcomes } => {
                for (offset, number, reason) in outcomes {
                    let Some(stored) = self.letters.get_mut(&(*partition, *offset)) else {
                        continue;
                    };
                    if let Some(letter) = stored.take_if(|it| it.retry == Some(*number)) {
                        *stored =
                            reason.clone().map(|reason| Letter { reason, retry: None, ..letter });
                    }
                }
            }
        }
        let next =
            |partition: &u32| self.partitions.get(partition).map(|it| it.checkpoint.cursor.next);
        self.letters.retain(|(at, offset), it| it.is_some() || Some(*offset) >= next(at));
    }

    fn view(&self, changed: usize, only: Option<u32>) -> View {
        let count = |at| self.letters_of(at).filter(|it| it.1.is_some()).count() as u64;
        let partitions = self.partitions.range(only.map_or(0..=u32::MAX, |at| at..=at));
        let partitions = partitions.map(|(at, it)| (*at, (it.clone(), count(*at)))).collect();
        let letters = || only.into_iter().flat_map(|at| self.letters_of(at));
        let next = only.and_then(|at| self.partitions.get(&at)).map(|it| it.checkpoint.cursor.next);
        let rejected = letters().map(|it| it.0).filter(|offset| Some(*offset) >= next).collect();
        let retry = |offset, it: &Letter| Some((it.retry?, offset, it.hash));
        let mut retries: Vec<_> = letters().filter_map(|it| retry(it.0, it.1.as_ref()?)).collect();
        retries.sort_unstable();
        retries.truncate(RETRIES_AT_ONCE);
        let (is_paused, error) = (self.is_paused, self.error.clone());
        View { changed: changed as u64, is_paused, error, partitions, rejected, retries }
    }
}

#[derive(Default)]
pub(crate) struct SourceProgress(Attendance);

impl EventSourced for SourceProgress {
    const KIND: &'static str = SOURCE_KIND;
    type State = Progress;
    type Event = Ordered;
    type Commands = (Carry, List);

    fn apply(progress: &mut Progress, Ordered(order): &Ordered) {
        progress.apply(order);
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(100).delete_events(true).dedup_count(0)
    }
}

impl Handle<Carry> for SourceProgress {
    fn handle(
        &self,
        state: &Progress,
        Carry(order, only): Carry,
        context: &Context,
    ) -> Effect<Self, View> {
        let absent = self.0.note(context.id(), only, state.partitions.keys().copied());
        match order.map(|order| (state.judge(&order), order)) {
            Some((changed @ 1.., order)) => {
                Self::persist(Ordered(order)).reply(move |state| state.view(changed, only))
            }
            _ => Effect::reply(state.view(0, only).without_readers(&absent)),
        }
    }
}

impl Handle<List> for SourceProgress {
    fn handle(
        &self,
        state: &Progress,
        List(limit): List,
        _: &Context,
    ) -> Effect<Self, Vec<(Place, Letter)>> {
        let letters = state.letters.iter().filter_map(|(place, it)| Some((*place, it.clone()?)));
        Effect::reply(letters.take(limit as usize).collect())
    }
}

/// A source on a node, through which its entity is reached.
#[derive(Clone)]
pub(super) struct Attached {
    pub(super) shared: Arc<NodeContext>,
    pub(super) source: Arc<Source>,
}

impl Attached {
    pub(super) async fn ask<C: Command>(&self, command: &C) -> Result<C::Reply, AskError> {
        self.ask_at(&self.source.id()?, command).await
    }

    /// Sends an idempotent command to any of the service's entities.
    pub(super) async fn ask_at<C: Command>(
        &self,
        to: &EntityId,
        command: &C,
    ) -> Result<C::Reply, AskError> {
        dispatch::ask(&self.shared, to, command, (true, deadline(COMMAND_TIMEOUT))).await
    }

    /// Carries out an order if there is one, and returns the state of one partition or of all.
    pub(super) async fn order(
        &self,
        order: Option<Order>,
        only: Option<u32>,
    ) -> Result<View, AskError> {
        self.ask(&Carry(order, only)).await
    }
}
