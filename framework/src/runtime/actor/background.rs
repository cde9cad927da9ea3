//! An entity's background work: sending deliveries, firing reminders and calling activities.
//!
//! [`persisting`](super::persisting) parks a batch here until its entity is in the wakeup index.
//! Each work item is a task that ends with the incarnation. The next incarnation restarts it from
//! the committed state.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque, btree_map::Entry},
    mem,
    ops::Bound,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
    time::Duration,
};

use duractor_journal::{EntityId, JournalError, ShardId, Timestamp};
use tokio::{sync::oneshot, time::Instant};

use super::{
    Halt, Incarnation, cycles,
    realign::{is_ahead, realign},
    work::{CallControl, CallHooks, CallWork, DeliveryLimits, conclude, deliver, remind},
};
use crate::{
    entity::{
        erased_effect::BoxEnvelope,
        error::AskError,
        state_machine::PendingBatch,
        system_state::{
            AssignedNumbers, Origin, WorkItem,
            timetable::{Cursor, Slot},
            waits::Awaited,
        },
    },
    runtime::{
        failing_work::WorkKey,
        mailbox::{Mailbox, Notice, WorkOutcome},
    },
    sharding::ownership::ShardOwnership,
    support::task::{AbortOnDrop, spawn},
};

/// The delay before waking an entity that stopped with work pending.
const REWAKE_DELAY: Duration = Duration::from_millis(200);
/// The delay before checking an entity all of whose work is [left](Inner::left). An activity wakes
/// the entity of a parked call earlier, as soon as it has capacity.
const LEFT_WORK_DELAY: Duration = Duration::from_secs(600);

/// The shortest delay before waking an entity that was passivated while its work was backing off.
const BACKOFF_WAKEUP_DELAY: Duration = Duration::from_secs(10);

/// An incarnation's background work. Allocates nothing until there is some.
#[derive(Default)]
pub(super) struct BackgroundWork {
    inner: Option<Box<Inner>>,
}

#[derive(Default)]
struct Inner {
    /// The entity is in the wakeup index for this time or earlier.
    entered: Option<Timestamp>,
    /// The time for which a registration in the wakeup index is in flight.
    entering: Option<Timestamp>,
    /// The batches waiting for that registration.
    held: VecDeque<PendingBatch>,
    /// The highest committed delivery and reminder numbers. Later ones may never be committed, and
    /// the next incarnation may reuse their numbers.
    committed: AssignedNumbers,
    /// The deliveries up to this number have been started, or wait behind one that has.
    seen: u64,
    /// The receivers whose delivery has ended, so that their next one can start.
    freed: Vec<EntityId>,
    reminder_cursor: Cursor,
    /// The reminders that are due and have not been started, in the order in which they fire.
    overdue: BTreeSet<Slot>,
    /// The reminder that was started last. The next waits until it is handled, stashed or failing.
    awaited: Option<u64>,
    /// When the incarnation first had work. Calls wait for the reminders that were overdue then.
    began: Option<Timestamp>,
    call_cursor: Cursor,
    /// The calls that may have to start although the cursor has passed them.
    unchecked_calls: BTreeSet<u64>,
    running: BTreeMap<WorkItem, AbortOnDrop>,
    /// The calls that wait for a wakeup.
    left: BTreeSet<WorkItem>,
    turns: Arc<DeliveryLimits>,
    /// For each call that is running, its control and the value of `wakeups` at its start.
    begun: BTreeMap<u64, (Arc<CallControl>, u64)>,
    /// The number of wakeups. If a call that was running at one reports that it is parked, that
    /// wakeup may have been its last, so it is started again.
    wakeups: u64,
    /// Whether a call was started since the last wakeup that found no work. The entity then stays in
    /// the wakeup index until the next one, because leaving and entering again costs two writes.
    has_called: bool,
}

impl BackgroundWork {
    /// Returns whether a batch can be written without waiting for the wakeup index.
    pub(super) fn may_write(&self, due: Option<Timestamp>) -> bool {
        if planted!(AgendaSkipped) {
            return true;
        }
        match &self.inner {
            None => due.is_none(),
            Some(inner) => inner.held.is_empty() && inner.covers(due),
        }
    }

    /// Returns whether any work is running or any batch is parked.
    pub(super) fn is_busy(&self) -> bool {
        let busy = |inner: &Inner| !inner.running.is_empty() || !inner.held.is_empty();
        self.inner.as_deref().is_some_and(busy)
    }

    /// Returns the id of the reminder that the later ones wait for, if this is its command.
    pub(super) fn awaited_reminder(&self, envelope: &BoxEnvelope) -> Option<u64> {
        let Origin::Reminder { id, .. } = envelope.options().origin()? else {
            return None;
        };
        self.inner.as_ref()?.awaited.filter(|awaited| awaited == id)
    }

    pub(super) fn clear(&mut self) {
        self.inner = None;
    }

    /// Forgets the registration, because the entity may no longer be in the wakeup index. The next
    /// batch that needs it registers again.
    pub(super) fn forget_registration(&mut self) {
        if let Some(inner) = &mut self.inner {
            inner.entered = None;
        }
    }
}

impl Inner {
    fn covers(&self, due: Option<Timestamp>) -> bool {
        due.is_none_or(|due| self.entered.is_some_and(|entered| entered <= due))
    }
}

/// Maintenance of the wakeup index.
impl Incarnation {
    /// Parks a batch until the entity is in the wakeup index for the batch's due time.
    pub(super) fn park_batch(&mut self, draft: PendingBatch) {
        self.background_work.inner.get_or_insert_default().held.push_back(draft);
        self.enter();
    }

    fn enter(&mut self) {
        let Some(inner) = &mut self.background_work.inner else { return };
        let Some(due) = inner.held.iter().filter_map(|draft| draft.due).min() else { return };
        let Some(scheduler) = self.mailbox.kind.shared.wakeups() else { return };
        if inner.entering.is_some() {
            return;
        }
        inner.entering = Some(due);
        let (mailbox, generation) = (self.mailbox.clone(), self.generation);
        let done = move |result| mailbox.notice(generation, Notice::Entered(result));
        scheduler.enter(&self.mailbox.id, self.mailbox.shard(), Some(due), false, Box::new(done));
    }

    /// Handles the result of a registration in the wakeup index.
    pub(super) fn entered(&mut self, result: Result<(), AskError>) {
        let Some(inner) = &mut self.background_work.inner else { return };
        let due = inner.entering.take();
        if let Err(error) = result {
            return self.reject_parked(&rejection(self.mailbox.shard(), error));
        }
        inner.entered = [inner.entered, due].into_iter().flatten().min();
        while let Some(inner) = &mut self.background_work.inner
            && inner.held.front().is_some_and(|draft| inner.covers(draft.due))
            && let Some(draft) = inner.held.pop_front()
        {
            self.write(draft);
        }
        self.enter();
    }

    fn reject_parked(&mut self, error: &JournalError) {
        let (Some(inner), Some(core)) = (&mut self.background_work.inner, &mut self.core) else {
            return;
        };
        for draft in mem::take(&mut inner.held) {
            core.resolve(draft.last, Err(error.clone()));
        }
    }

    /// Stops all background work after this node has lost the shard, and fails the parked batches.
    /// The wakeup index is on the same shard, so it waits for the next owner too.
    pub(super) fn stop_background_work(&mut self) {
        if let Some(inner) = &mut self.background_work.inner {
            inner.running.clear();
            inner.begun.clear();
        }
        if let Some(error) = self.mailbox.hold().map(ShardOwnership::not_owner) {
            self.reject_parked(&error);
            self.release();
        }
    }

    /// Returns whether all of the background work has been failing for some time and is backing
    /// off.
    pub(super) fn is_only_backing_off(&self) -> bool {
        let resting = self.mailbox.backing_off.load(Relaxed);
        let backing_off = |inner: &Inner| inner.held.is_empty() && inner.running.len() <= resting;
        self.background_work.is_busy()
            && self.background_work.inner.as_deref().is_some_and(backing_off)
    }

    /// Updates the wakeup index as the incarnation is passivated with everything committed.
    /// `forget` means that it asked not to be restarted automatically.
    pub(super) fn update_wakeup_index(&mut self, forget: bool) {
        self.forget_ended_failures();
        let Some(core) = &self.core else { return };
        let forget = forget && self.mailbox.kind.settings().remember;
        let deletion = self.deletion_due();
        let due = [core.meta().due(), deletion].into_iter().flatten().min();
        let used =
            deletion.is_some() || core.meta().assigned_numbers() != AssignedNumbers::default();
        let known =
            used || self.background_work.inner.as_ref().is_some_and(|it| it.entered.is_some());
        let (id, shard) = (&self.mailbox.id, self.mailbox.shard());
        let Some(scheduler) = self.mailbox.kind.shared.wakeups() else { return };
        let has_left = self.background_work.inner.as_ref().is_some_and(|it| !it.left.is_empty());
        // If the entity was asked to passivate in the middle of work, it is woken again
        // immediately.
        if self.is_only_backing_off() && !forget {
            scheduler.postpone(id, shard, self.time_to_retry().max(BACKOFF_WAKEUP_DELAY));
        } else if has_left && !self.background_work.is_busy() {
            scheduler.postpone(id, shard, LEFT_WORK_DELAY);
        } else if forget || (known && due != Some(Timestamp(0))) {
            scheduler.leave(id, shard, due, forget);
        } else if known {
            scheduler.recheck(id, shard, Duration::ZERO);
        }
    }

    /// Returns when the entity can delete the events that it keeps only for their request ids.
    pub(super) fn deletion_due(&self) -> Option<Timestamp> {
        let delay = self.core.as_ref()?.deletion_delay(&self.mailbox.kind.rules)?;
        Some(self.mailbox.kind.shared.env.clock.now().plus(delay))
    }

    /// Returns the time until the first of the running work items is retried, or 0 if unknown.
    fn time_to_retry(&self) -> Duration {
        let shard = self.mailbox.kind.shared.shard(self.mailbox.shard());
        let (Some(core), Some(inner), Some(shard)) =
            (&self.core, &self.background_work.inner, shard)
        else {
            return Duration::ZERO;
        };
        let failures = shard.failures.lock();
        let retry_at = |key: WorkKey| Some(failures.get(&(self.mailbox.id.clone(), key))?.retry_at);
        let retried = inner.running.keys().filter(|it| **it != WorkItem::Cycles);
        let times = retried.map(|work_item| match work_item {
            WorkItem::To(receiver) => {
                let (number, _) = core.meta().outbox()?.next_to(receiver)?;
                retry_at(WorkKey::Delivery(number)).or_else(|| retry_at(WorkKey::Outcome(number)))
            }
            WorkItem::Reminder(id) => retry_at(WorkKey::Reminder(*id)),
            WorkItem::Outcome(number) => retry_at(WorkKey::Outcome(*number)),
            WorkItem::Realign | WorkItem::Cycles | WorkItem::Call(_) => None,
        });
        let first = times.min().flatten();
        first.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()))
    }

    /// Forgets the failures of work that has ended without its task, such as a cancelled reminder.
    fn forget_ended_failures(&self) {
        if let Some(core) = &self.core
            && let Some(shard) = self.mailbox.kind.shared.shard(self.mailbox.shard())
        {
            shard.failures.retain(&self.mailbox.id, |key| key.is_pending(core.meta()));
        }
    }

    /// Returns whether the entity has never had background work, so that nothing needs to be done
    /// when it leaves memory.
    pub(super) fn has_never_had_work(&self) -> bool {
        let meta = self.core.as_ref().map(|core| core.meta());
        self.background_work
            .inner
            .as_ref()
            .is_none_or(|it| it.entered.is_none() && it.left.is_empty())
            && !self.mailbox.kind.settings().remember
            && meta.is_some_and(|it| {
                it.is_empty() && it.assigned_numbers() == AssignedNumbers::default()
            })
    }

    /// Schedules a wakeup for an incarnation that ends prematurely and may have work pending.
    pub(super) fn wake_if_work_pending(&self) {
        let Some(core) = &self.core else { return };
        let remembered = self.mailbox.kind.settings().remember;
        // An apparent absence of work may rest on uncommitted events, such as the completion of the
        // last reminder.
        if !remembered && core.meta().is_empty() {
            return;
        }
        self.wake_again();
    }

    /// Schedules another wakeup, because the entity has work pending.
    pub(super) fn wake_again(&self) {
        if let Some(scheduler) = self.mailbox.kind.shared.wakeups() {
            scheduler.recheck(&self.mailbox.id, self.mailbox.shard(), REWAKE_DELAY);
        }
    }
}

/// Registers an entity to be woken after a restart or a shard move.
pub(super) async fn remember(mailbox: &Mailbox) -> Result<(), Halt> {
    let Some(scheduler) = mailbox.kind.shared.wakeups() else { return Ok(()) };
    let (result_tx, result_rx) = oneshot::channel();
    // The receiver has been dropped if the actor was killed.
    let done = move |result| drop(result_tx.send(result));
    scheduler.enter(&mailbox.id, mailbox.shard(), None, true, Box::new(done));
    match result_rx.await.unwrap_or(Err(AskError::ShuttingDown)) {
        Ok(()) => Ok(()),
        Err(AskError::NotOwner { .. }) => Err(Halt::Deposed),
        Err(error) => {
            Err(Halt::Retry(format!("cannot add the entity to the wakeup index: {error}")))
        }
    }
}

/// Execution of background work.
impl Incarnation {
    /// Records that everything up to `committed` is committed, and starts the work that is due.
    pub(super) fn start_due_work(&mut self, committed: AssignedNumbers) {
        let Some(core) = &self.core else { return };
        let shared = &self.mailbox.kind.shared;
        let quiet = shared.wakeups().is_none() || shared.status.closed_error().is_some();
        if core.meta().is_empty() || quiet {
            return;
        }
        let inner = self.background_work.inner.get_or_insert_default();
        let known = &mut inner.committed;
        known.delivery = known.delivery.max(committed.delivery);
        known.reminder = known.reminder.max(committed.reminder);
        known.call = known.call.max(committed.call);
        let now = shared.env.clock.now();
        inner.began.get_or_insert(now);
        if is_ahead(shared, core.meta(), now)
            && let Entry::Vacant(free) = inner.running.entry(WorkItem::Realign)
        {
            let work = realign(self.mailbox.clone());
            free.insert(begin(&self.mailbox, self.generation, WorkItem::Realign, work));
        }
        self.begin_deliveries();
        self.begin_reminders(now);
        self.begin_calls(now);
        self.plan(now);
    }

    /// Starts background work after recovery or a rollback, when all of the state is committed.
    pub(super) fn resume_background_work(&mut self) {
        if let Some(inner) = &mut self.background_work.inner {
            // The state that was rolled back may have lacked some of the work.
            (inner.seen, inner.reminder_cursor, inner.call_cursor) = Default::default();
        }
        let (Some(core), kind) = (&mut self.core, &self.mailbox.kind) else { return };
        core.note_overflow(&kind.rules, kind.shared.env.clock.now());
        let given = core.meta().assigned_numbers();
        self.start_due_work(given);
    }

    /// Handles a wakeup, which means that work is due or that this node has taken over the shard.
    pub(super) fn woken(&mut self) {
        self.forget_ended_failures();
        let Some(core) = &mut self.core else { return };
        if core.meta().due().is_none() {
            let settled = core.pipeline().is_empty() && !self.background_work.is_busy();
            let inner = self.background_work.inner.as_mut();
            let has_called = inner.is_some_and(|inner| mem::take(&mut inner.has_called));
            if settled && !has_called && !self.mailbox.kind.settings().remember {
                self.background_work.forget_registration();
                if let Some(scheduler) = self.mailbox.kind.shared.wakeups() {
                    scheduler.leave(&self.mailbox.id, self.mailbox.shard(), None, false);
                }
            }
            return;
        }
        if let Some(inner) = &mut self.background_work.inner {
            while let Some(&WorkItem::Call(number)) = inner.left.last() {
                inner.left.pop_last();
                inner.unchecked_calls.insert(number);
            }
            inner.wakeups += 1;
        }
        self.start_due_work(AssignedNumbers::default());
    }

    /// Handles the outcome of a work item.
    pub(super) fn work_item_done(&mut self, work_item: WorkItem, done: WorkOutcome) {
        if let Some(inner) = &mut self.background_work.inner {
            let mut is_left = done == WorkOutcome::Left;
            match &work_item {
                WorkItem::To(receiver) => inner.freed.push(receiver.clone()),
                WorkItem::Reminder(id) => inner.awaited = inner.awaited.filter(|it| it != id),
                WorkItem::Outcome(_) | WorkItem::Cycles => {}
                // The reminder may have moved to before the cursor.
                WorkItem::Realign => inner.reminder_cursor = Cursor::default(),
                WorkItem::Call(number) => {
                    let begun = inner.begun.remove(number);
                    is_left &= begun.is_none_or(|(_, wakeups)| wakeups == inner.wakeups);
                    inner.unchecked_calls.insert(*number);
                }
            }
            if done != WorkOutcome::Failing {
                inner.running.remove(&work_item);
            }
            if is_left {
                inner.left.insert(work_item);
            }
        }
        self.start_due_work(AssignedNumbers::default());
    }

    /// Starts the next reminder if the awaited one has been executed or stashed, without waiting
    /// for the commit.
    pub(super) fn reminder_handled(&mut self, id: u64) {
        if let (Some(core), Some(inner)) = (&self.core, &mut self.background_work.inner)
            && core.is_stashed(&Origin::Reminder { id, given_up: None })
        {
            inner.awaited = None;
        }
        self.start_due_work(AssignedNumbers::default());
    }

    /// Starts at most one delivery per receiver at a time, which preserves their order.
    fn begin_deliveries(&mut self) {
        let (Some(core), Some(inner)) = (&self.core, &mut self.background_work.inner) else {
            return;
        };
        let Some(outbox) = core.meta().outbox() else { return };
        for (&number, outcome) in outbox.outcomes() {
            if let Entry::Vacant(free) = inner.running.entry(WorkItem::Outcome(number)) {
                let metadata = core.meta().delivery_metadata(number);
                let work = conclude(self.mailbox.clone(), number, outcome.clone(), metadata);
                free.insert(begin(&self.mailbox, self.generation, WorkItem::Outcome(number), work));
            }
        }
        if core.meta().waits().asks().next().is_none() {
            inner.running.remove(&WorkItem::Cycles);
        } else if let Entry::Vacant(free) = inner.running.entry(WorkItem::Cycles) {
            let work = cycles::watch(self.mailbox.clone());
            free.insert(begin(&self.mailbox, self.generation, WorkItem::Cycles, work));
        }
        let committed = inner.committed.delivery;
        // Visit each delivery only once, because the outbox can be long.
        let unseen = (Bound::Excluded(inner.seen), Bound::Included(committed));
        inner.seen = committed;
        let added = outbox.pending().range(unseen).map(|(_, pending)| pending.to.clone());
        for receiver in mem::take(&mut inner.freed).into_iter().chain(added) {
            let next = outbox.next_to(&receiver).filter(|(number, _)| *number <= committed);
            let Some((number, pending)) = next else { continue };
            let work_item = WorkItem::To(receiver);
            if let Entry::Vacant(free) = inner.running.entry(work_item.clone()) {
                let (mailbox, turns) = (self.mailbox.clone(), inner.turns.clone());
                let metadata = core.meta().delivery_metadata(number);
                let import = core.meta().imported().and_then(|it| it.of_delivery(number));
                let wait = core.meta().waits().get(Awaited::Ask(number)).cloned();
                let work =
                    deliver(mailbox, turns, (number, pending.clone(), wait), metadata, import);
                free.insert(begin(&self.mailbox, self.generation, work_item, work));
            }
        }
    }

    /// Starts the reminders one after another, in the order in which they were due.
    fn begin_reminders(&mut self, now: Timestamp) {
        let (Some(core), Some(inner)) = (&self.core, &mut self.background_work.inner) else {
            return;
        };
        let Some(reminders) = core.meta().reminders() else { return };
        let (cursor, committed) = (&mut inner.reminder_cursor, inner.committed.reminder);
        inner.overdue.extend(reminders.timetable().newly_due(cursor, committed, now));
        inner.awaited = inner.awaited.filter(|id| reminders.get(*id).is_some());
        while inner.awaited.is_none()
            && let Some(&(due, id)) = inner.overdue.first()
            && !reminders.timetable().has_uncommitted_before(committed, due)
        {
            inner.overdue.pop_first();
            let work_item = WorkItem::Reminder(id);
            let is_started = inner.running.contains_key(&work_item);
            let due = reminders.get(id).filter(|(_, it)| it.due <= now && !is_started);
            let Some((name, reminder)) = due else { continue };
            let (mailbox, generation) = (self.mailbox.clone(), self.generation);
            let failing = move || {
                let notice = Notice::WorkItem(WorkItem::Reminder(id), WorkOutcome::Failing);
                mailbox.notice(generation, notice);
            };
            let command = (reminder.call.clone(), core.meta().shared_metadata());
            let import = core.meta().imported().and_then(|it| it.of_reminder(id));
            let work = remind(self.mailbox.clone(), id, name.clone(), command, import, failing);
            let task = begin(&self.mailbox, generation, work_item.clone(), work);
            inner.running.insert(work_item, task);
            inner.awaited = Some(id);
        }
    }

    /// Tells the calls that have begun that the entity is deleted.
    pub(super) fn orphan_calls(&self) {
        for (control, _) in self.background_work.inner.iter().flat_map(|it| it.begun.values()) {
            control.is_orphan.store(true, SeqCst);
        }
    }

    fn begin_calls(&mut self, now: Timestamp) {
        let (Some(core), Some(inner)) = (&self.core, &mut self.background_work.inner) else {
            return;
        };
        // A deadline that has passed while the entity was down may cancel a call.
        let awaited = inner.awaited.and_then(|id| core.meta().reminders()?.get(id));
        if awaited.is_some_and(|(_, reminder)| Some(reminder.due) < inner.began) {
            return;
        }
        let committed = inner.committed.call;
        let Some(timetable) = core.meta().call_timetable() else { return };
        let newly_due = timetable.newly_due(&mut inner.call_cursor, committed, now);
        inner.unchecked_calls.extend(newly_due.into_iter().map(|(_, number)| number));
        for number in mem::take(&mut inner.unchecked_calls) {
            let Some(call) = core.meta().calls().get(&number).map(|it| &**it) else { continue };
            let (work_item, is_stopped) = (WorkItem::Call(number), call.stop.is_some());
            if call.revision > committed || call.due > now {
                continue;
            }
            let may_begin = match inner.begun.get(&number) {
                Some((control, _)) => {
                    control.update(call);
                    // Replace a task that still waits for its turn.
                    is_stopped && !control.has_begun.swap(true, SeqCst)
                }
                None => is_stopped || !inner.left.contains(&work_item),
            };
            if may_begin {
                let (mailbox, control) = (self.mailbox.clone(), Arc::new(CallControl::new(call)));
                inner.left.remove(&work_item);
                inner.begun.insert(number, (control.clone(), inner.wakeups));
                inner.has_called = true;
                let CallHooks { run, .. } = mailbox.kind.shared.state();
                let work = (*run)(CallWork {
                    mailbox: mailbox.clone(),
                    number,
                    call: call.clone(),
                    wait: core.meta().waits().get(Awaited::Call(number)).cloned(),
                    holds_up_calls: core.meta().waits().exclusive() == Some(Awaited::Call(number))
                        && core.meta().calls().len() > 1,
                    metadata: core.meta().call_metadata(number),
                    control,
                    import: core.meta().imported().and_then(|it| it.of_call(number)),
                });
                let task = begin(&mailbox, self.generation, work_item.clone(), work);
                inner.running.insert(work_item, task);
            }
        }
    }

    /// Schedules a wakeup for the next reminder or attempt of a call.
    fn plan(&self, now: Timestamp) {
        let Some(meta) = self.core.as_ref().map(|core| core.meta()) else { return };
        let timetables = [meta.reminders().map(|it| it.timetable()), meta.call_timetable()];
        if let Some(next) = timetables.into_iter().filter_map(|it| it?.next_after(now)).min()
            && let Some(scheduler) = self.mailbox.kind.shared.wakeups()
        {
            scheduler.plan(&self.mailbox.id, self.mailbox.shard(), next);
        }
    }
}

fn rejection(shard: ShardId, error: AskError) -> JournalError {
    match error {
        AskError::NotOwner { shard, leader } => JournalError::NotLeader { shard, leader },
        error => {
            let reason = format!("cannot add the entity to the shard's wakeup index: {error}");
            JournalError::Unavailable { shard, reason }
        }
    }
}

fn begin(
    mailbox: &Arc<Mailbox>,
    generation: u32,
    work_item: WorkItem,
    work: impl Future<Output = WorkOutcome> + Send + 'static,
) -> AbortOnDrop {
    let mailbox = mailbox.clone();
    AbortOnDrop::new(&spawn(Box::pin(async move {
        let done = work.await;
        mailbox.notice(generation, Notice::WorkItem(work_item, done));
    })))
}
