//! The state of a worker between reading its position and stopping: where it is, and how that
//! becomes durable.

use std::{
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
    time::Duration,
};

use duractor_journal::{EntityId, InvalidId, Position, ShardId, ShardMap};
use tokio::{sync::Mutex, time::Instant};

use super::{
    api::Resume,
    controls::COMMAND_TIMEOUT,
    cursor::{Names, own_node},
    handled::Handled,
    ignored::Ignored,
    parked::{Claim, Queue, Queues, Record, Step, fingerprint},
    plan::{Item, Plan, RawBatch},
    rewrites::Rewrites,
    sink::{SinkError, Worker},
    spec::FailurePolicy,
};
use crate::{
    codec::command::Command,
    entity::{erased_effect::BoxError, error::AskError, event_sourced::EventSourced},
    runtime::{dispatch, node_context::NodeContext, readers::Report, wakeups::entity_for},
    services::query::progress::reach,
    support::task::deadline,
};

/// The delay between advancing and saving the position. Each save costs a commit, and an
/// at-least-once projection gets the unsaved events again after a crash.
const SAVE_AFTER: Duration = Duration::from_secs(1);

/// The cluster level from which a shard's owner waits for [`Report::unflushed_after`].
const LATE_ERASURES_LEVEL: u16 = 10;

/// Returns what a cursor stores once its read model is reset. It precedes every event.
pub(super) fn reset_mark() -> Position {
    Position::new(0, 1)
}

/// Returns the id of a dead-letter queue.
pub(super) fn queue_of(name: &str, shard: ShardId, map: &ShardMap) -> Result<EntityId, InvalidId> {
    entity_for(Queues::KIND, &format!("{name}@"), shard, map)
}

/// Sends a command to a dead-letter queue. It is not repeated if its outcome is unknown.
pub(super) async fn ask_queue<C: Command>(
    shared: &Arc<NodeContext>,
    queue: &EntityId,
    command: &C,
) -> Result<C::Reply, AskError> {
    dispatch::ask(shared, queue, command, (false, deadline(COMMAND_TIMEOUT))).await
}

pub(super) struct Session<'a> {
    pub(super) shared: &'a Arc<NodeContext>,
    pub(super) plan: &'a Plan,
    pub(super) worker: &'a Worker,
    pub(super) names: Names,
    /// The shard map from before the position was read. The session ends if its shard is split.
    pub(super) map: ShardMap,
    /// The events that some version has handled. A worker holds the lock while it applies others,
    /// so that each event is live only once.
    pub(super) handled: &'a Mutex<Handled>,
    /// How far this worker knows the stored copy of `handled` to be.
    handled_saved: Position,
    /// The read model's position.
    pub(super) at: Position,
    /// The position from which the next worker would resume.
    saved: Position,
    /// Every selected record between `at` and this position is parked.
    pub(super) scanned: Position,
    /// Set if the worker may continue before an erasure is flushed.
    pub(super) rewrites: Option<&'a Rewrites>,
    /// The end of the last batch with an erasure that was left to a later flush.
    erased_at: Position,
    /// Whether it is recorded that the worker has read past fields.
    has_ignored: bool,
    /// Whether the read model stores the position, instead of a cursor.
    pub(super) is_exact: bool,
    pub(super) save_at: Option<Instant>,
    pub(super) queue: Queue,
    /// The lowest position in the queue, or zero until the queue has been read.
    parked_after: Position,
}

impl<'a> Session<'a> {
    /// Reads the worker's position, after resetting the read model if that is due.
    pub(super) async fn open(
        shared: &'a Arc<NodeContext>,
        (plan, worker): (&'a Plan, &'a Worker),
        handled: &'a Mutex<Handled>,
        (resets, map): (u32, ShardMap),
    ) -> Result<Self, BoxError> {
        worker.resets.store(resets, SeqCst);
        let names = Names::new(&plan.reader, worker.lineage(), resets, own_node(shared));
        Ignored { shared, plan, worker, names: &names }.repair().await?;
        let (at, is_exact) = resume(shared, (plan, worker), &names.own, resets).await?;
        let mut session = Self {
            shared,
            plan,
            worker,
            names,
            map,
            handled,
            handled_saved: Position::ZERO,
            at,
            saved: at,
            scanned: at,
            rewrites: None,
            erased_at: Position::ZERO,
            has_ignored: false,
            is_exact,
            save_at: None,
            queue: Queue::default(),
            parked_after: Position::ZERO,
        };
        session.read_handled().await?;
        session.load_exceptions().await?;
        session.claim_queue().await?;
        session.except_parked().await?;
        Ok(session)
    }

    /// Returns whether the worker stores `handled`. The first cursor doubles as that record.
    fn saves_handled(&self) -> bool {
        let is_first_cursor = self.names.own == self.names.first && !self.is_exact;
        !self.plan.reader.is_local && !is_first_cursor && self.has_short_name()
    }

    /// A [`Projection`](super::Projection) may have a name that leaves no room for a suffix.
    pub(super) fn has_short_name(&self) -> bool {
        self.queue_id().is_ok() && self.names.handled.len() < 230
    }

    async fn read_handled(&mut self) -> Result<(), BoxError> {
        if !self.plan.reader.is_local && self.has_short_name() {
            for name in [&self.names.first, &self.names.handled] {
                let stored = reach(self.shared, name, self.worker.shard(), Position::ZERO).await?;
                self.handled_saved = self.handled_saved.max(stored);
            }
        }
        if self.is_exact {
            // A position from another history must not make this one's events replays.
            self.check_history(self.handled_saved).await?;
        }
        let mut handled = self.handled.lock().await;
        handled.through = handled.through.max(self.handled_saved).max(self.at);
        self.save_at = (self.at > self.handled_saved).then(Instant::now);
        Ok(())
    }

    pub(super) fn queue_id(&self) -> Result<EntityId, InvalidId> {
        queue_of(&self.names.own, self.worker.shard(), &self.map)
    }

    /// Returns whether failing events may be parked.
    pub(super) fn may_park(&self) -> bool {
        self.plan.on_failure != FailurePolicy::Retry
    }

    /// Reads the dead-letter queue, and records the outcome of an interrupted redelivery.
    async fn claim_queue(&mut self) -> Result<(), BoxError> {
        if self.plan.is_chunked && !self.has_short_name() {
            self.queue_changed();
            return Ok(());
        }
        let token = (!self.plan.reader.is_local).then_some(self.worker.token());
        let claim = Claim { token, may_park: self.may_park() };
        self.queue = ask_queue(self.shared, &self.queue_id()?, &claim).await?.ok_or(FENCED)?;
        // Every report from here on must keep the parked events from deletion.
        self.queue_changed();
        if !claim.may_park && self.queue.entries.is_empty() {
            // The queue was only read, so this worker must not write to it.
            self.queue.turn = u64::MAX;
        }
        if let Some(attempt) = self.queue.attempt.clone() {
            let step = match self.at > attempt.from && !planted!(RedeliveryRepeated) {
                true => Step::Advance { entity: attempt.entity, rest: attempt.rest },
                false => Step::Abandon,
            };
            self.record(step).await?;
        }
        let parked = self.queue.entries.keys().map(fingerprint).collect();
        self.report(|report| report.parked_entities = parked);
        Ok(())
    }

    /// Changes the dead-letter queue.
    pub(super) async fn record(&mut self, step: Step) -> Result<(), BoxError> {
        // The queue must not get ahead of the position that survives a crash.
        self.save().await?;
        let record = Record { turn: self.queue.turn, step };
        if !ask_queue(self.shared, &self.queue_id()?, &record).await? {
            return Err(FENCED.into());
        }
        self.queue.step(&record.step);
        self.queue_changed();
        self.report(|report| match &record.step {
            Step::Park { entity, .. } => {
                report.parked_entities.insert(fingerprint(entity));
            }
            Step::Advance { entity, rest: None } => {
                report.parked_entities.remove(&fingerprint(entity));
            }
            Step::Advance { .. } | Step::Attempt(_) | Step::Abandon => {}
        });
        match record.step {
            Step::Park { entity, .. } => self.except(entity).await,
            Step::Advance { .. } => self.save_exceptions().await,
            Step::Attempt(_) | Step::Abandon => Ok(()),
        }
    }

    fn queue_changed(&mut self) {
        let positions = self.queue.entries.values().map(|entry| entry.after);
        self.parked_after = positions.min().unwrap_or(Position::MAX);
    }

    /// Applies items and advances the position to `through`.
    pub(super) async fn apply(
        &mut self,
        items: Vec<&Item>,
        through: Position,
    ) -> Result<(), SinkError> {
        let is_upgrading = self.shared.releases.are_mixed.load(Relaxed);
        if items.iter().any(|it| self.plan.ignores_fields(&it.record)) {
            self.allow_ignoring(is_upgrading).await?;
        }
        let count = items.len() as u64;
        let erases = items.iter().any(|it| it.erased.is_some());
        let guard = self.handled.lock().await;
        let replays: Vec<_> = items.iter().map(|it| guard.covers(&it.record)).collect();
        let guard = (through > guard.through || replays.contains(&false)).then_some(guard);
        let batch = RawBatch { after: self.at, through, items: &items, replays, is_upgrading };
        self.plan.sink.apply(batch, self.worker).await?;
        if let Some(mut handled) = guard {
            handled.advance(&items, through);
        }
        self.at = through;
        match self.rewrites.filter(|_| self.shared.releases.has_level(LATE_ERASURES_LEVEL)) {
            _ if !erases => {}
            Some(rewrites) => {
                self.erased_at = through;
                rewrites.request();
            }
            None => self.plan.sink.flush(self.worker).await?,
        }
        self.scanned = self.scanned.max(through);
        self.save_at.get_or_insert_with(|| match self.plan.reader.is_local {
            // All shards flush at the same time, so that they can share a commit.
            true => {
                self.shared.time.start
                    + Duration::from_secs(self.shared.time.start.elapsed().as_secs() + 1)
            }
            false => Instant::now() + SAVE_AFTER,
        });
        self.report(|report| (report.applied, report.error) = (report.applied + count, None));
        Ok(())
    }

    /// Moves the position past the records that the worker has read but not selected.
    pub(super) async fn pass_unselected(&mut self) -> Result<(), BoxError> {
        if self.scanned > self.at {
            self.apply(Vec::new(), self.scanned).await?;
        }
        Ok(())
    }

    /// Lets the worker read past fields, unless a newer release could not repair the rows, or is about
    /// to take them over.
    async fn allow_ignoring(&mut self, is_upgrading: bool) -> Result<(), SinkError> {
        if self.plan.reader.cannot_rebuild || (is_upgrading && !self.plan.reader.is_local) {
            return Err(SinkError::unavailable(
                "an event has fields that only a newer release knows",
            ));
        }
        if !self.has_ignored {
            let Self { shared, plan, worker, ref names, .. } = *self;
            Ignored { shared, plan, worker, names }.record().await?;
            self.has_ignored = true;
        }
        Ok(())
    }

    /// Makes the position durable.
    pub(super) async fn save(&mut self) -> Result<(), BoxError> {
        if self.save_at.take().is_none() && self.saved == self.at {
            return Ok(());
        }
        let shard = self.worker.shard();
        self.plan.sink.flush(self.worker).await?;
        if !self.is_exact {
            reach(self.shared, &self.names.own, shard, self.at).await?;
        }
        if self.saves_handled() && self.at > self.handled_saved {
            self.handled_saved = reach(self.shared, &self.names.handled, shard, self.at).await?;
        }
        self.saved = self.at;
        self.report(|_| {});
        self.save_exceptions().await
    }

    /// Records that a local sink has flushed everything up to a position.
    pub(super) fn flushed(&mut self, position: Position) {
        self.saved = self.saved.max(position);
        self.report(|_| {});
    }

    /// Returns whether the read model is where the worker expects it. It may have been cleared or
    /// restored, or a batch that seemed to fail may have committed.
    pub(super) async fn is_in_step(&self) -> Result<bool, SinkError> {
        Ok(!self.is_exact || self.plan.sink.resume(self.worker).await? == Resume::After(self.at))
    }

    /// Publishes the positions, together with another change of the report.
    pub(super) fn report(&self, change: impl FnOnce(&mut Report)) {
        self.shared.observed.readers.update(&self.plan.reader, self.worker.shard(), |report| {
            // Events that were not selected may have to be kept until `at` has passed them. After a
            // crash, their deletion would look like a loss, and the sink would refuse reads.
            let is_saved = self.saved == self.at && !self.plan.reader.cannot_rebuild;
            let durable = if is_saved { self.scanned } else { self.saved };
            report.needs_after = durable.min(self.parked_after);
            report.reached = self.scanned;
            report.unflushed_after = (self.saved < self.erased_at).then_some(self.saved);
            report.parked = self.queue.entries.len() as u64;
            report.is_caught_up &= report.parked == 0;
            change(report);
        });
    }
}

pub(super) const FENCED: &str = "another worker has claimed the dead-letter queue";

/// Returns where a worker resumes, and whether the read model stores that position.
///
/// Each lineage and reset has its own cursor. One that has never moved shows that the read model
/// has not been cleared for it, also if the read model stores its position itself.
async fn resume(
    shared: &Arc<NodeContext>,
    (plan, worker): (&Plan, &Worker),
    cursor: &str,
    resets: u32,
) -> Result<(Position, bool), BoxError> {
    let (projection, shard, lineage) = (worker.name(), worker.shard(), worker.lineage());
    let read = || reach(shared, cursor, shard, Position::ZERO);
    let is_new = (lineage.number() > 0 || resets > 0) && read().await? == Position::ZERO;
    if is_new {
        let shard = shard.0;
        let lineage = lineage.number();
        match resets {
            0 => tracing::info!(projection, shard, lineage, "rebuilding in a new lineage"),
            _ => tracing::info!(projection, shard, lineage, "rebuilding after a reset"),
        }
        shared.observed.readers.update(&plan.reader, worker.shard(), Report::forget_position);
        plan.sink.reset(worker).await?;
        plan.sink.flush(worker).await?;
    }
    let resume = plan.sink.resume(worker).await?;
    if let Resume::After(at) = resume
        && ((is_new && at != Position::ZERO) || (at.index() > 0 && lineage.is_after(at)))
    {
        let cause = if resets > 0 && is_new {
            "projection was reset"
        } else {
            "cluster was restored or forced"
        };
        return Err(format!(
            "the read model of the projection {projection:?} has the position {at} for {shard}, \
             which is from before the {cause}; clear the read model together with its positions, \
             or do so in `Projection::reset` or `Sink::reset`",
        )
        .into());
    }
    // A shared read model is marked before its first batch, so a position without the mark is not
    // from this cluster. A `Projection` may have stored one under a release without marks.
    let needs_mark = !plan.is_chunked && !plan.reader.is_local;
    let is_unmarked = match resume {
        Resume::After(_) if needs_mark && !is_new => read().await? == Position::ZERO,
        _ => false,
    };
    if is_unmarked && resume != Resume::After(Position::ZERO) {
        return Err(format!(
            "the read model of the projection {projection:?} was built from another cluster's \
             events; use another one, or clear it together with its positions"
        )
        .into());
    }
    if is_new || is_unmarked {
        reach(shared, cursor, shard, reset_mark()).await?;
        // The last error may ask for a reset, and the first batch that would clear it can be slow.
        shared.observed.readers.update(&plan.reader, shard, |report| report.error = None);
    }
    match resume {
        Resume::After(at) => {
            // An earlier worker in this process may have failed before its flush.
            plan.sink.flush(worker).await?;
            Ok((at, true))
        }
        Resume::Recorded if plan.reader.is_local => {
            Err("a local sink must store its positions, and return `Resume::After`".into())
        }
        Resume::Recorded => {
            let at = read().await?;
            Ok((if at == reset_mark() { Position::ZERO } else { at }, false))
        }
    }
}
