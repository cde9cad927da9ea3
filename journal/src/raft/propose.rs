//! Queued and in-flight write proposals. Queued writes are batched into one Raft entry.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use openraft::{
    Raft, errors::ClientWriteError, raft::ClientWriteResult, storage::RaftStateMachine,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep_until},
};

use super::{
    collecting::Collecting,
    sleep::Sleep,
    types::{Callback, Group, Reply, from_log_id},
};
use crate::{
    buggify::buggify,
    error::JournalError,
    histogram::AtomicHistogram,
    id::{EntityId, Position, Seq, ShardId, Term},
    journal::{Ack, Appended},
    log::{
        format::{
            codec::encode_batch,
            entry::{Ops, OpsBuilder},
            frame::Kind,
        },
        group_log::{GroupLog, Outcome},
    },
    record::AppendBatch,
    shard_map::{PerShard, SharedShardMap},
    transport::Member,
    wait::until,
};

/// Maximum number of records in an entry.
const MAX_RECORDS: u32 = 1024;
/// Maximum size of an entry in bytes, unless it consists of a single larger write.
const MAX_BYTES: usize = 256 << 10;
/// Maximum number of in-flight entries. At this limit, further writes accumulate for the next
/// entry.
const MAX_IN_FLIGHT: usize = 8;

/// A write that is waiting to be proposed.
pub(crate) struct Write {
    pub kind: Kind,
    pub epoch: Term,
    /// The number of positions that the write occupies.
    pub records: u32,
    /// The encoded frame, with space reserved for its header.
    pub frame: Vec<u8>,
    pub ack: Ack,
    /// With [`Ack::Leader`], receives the early acknowledgement in place of `done`, which then
    /// waits for the commit.
    pub on_disk: Option<Box<dyn FnOnce() + Send>>,
    /// For a batch, its entity and expected sequence number.
    pub batch: Option<(EntityId, Seq)>,
    /// The batches of an atomic append, or the placeholder of a skip. They follow this write in the same entry.
    pub linked: Vec<LinkedBatch>,
    pub done: Callback<Outcome>,
}

/// A batch that is part of an atomic append.
pub(crate) struct LinkedBatch {
    pub epoch: Term,
    pub records: u32,
    pub frame: Vec<u8>,
    pub entity: EntityId,
    pub expected: Seq,
}

impl From<AppendBatch> for LinkedBatch {
    fn from(batch: AppendBatch) -> Self {
        let frame = encode_batch(&batch);
        let AppendBatch { entity, epoch, expected_seq: expected, events, .. } = batch;
        Self { epoch, records: events.len() as u32, frame, entity, expected }
    }
}

impl Write {
    /// Creates a write of one record that a quorum acknowledges.
    pub(crate) fn new(kind: Kind, epoch: Term, frame: Vec<u8>, done: Callback<Outcome>) -> Self {
        Self {
            kind,
            epoch,
            records: 1,
            frame,
            ack: Ack::Quorum,
            on_disk: None,
            batch: None,
            linked: Vec::new(),
            done,
        }
    }

    /// Returns the number of positions occupied, including linked batches.
    fn all_records(&self) -> u32 {
        self.records + self.linked.iter().map(|linked| linked.records).sum::<u32>()
    }

    /// Returns the size of the frames, including linked batches.
    pub(crate) fn bytes(&self) -> usize {
        self.frame.len() + self.linked.iter().map(|linked| linked.frame.len()).sum::<usize>()
    }
}

/// A write that has been proposed.
struct Proposed {
    ack: Ack,
    on_disk: Option<Box<dyn FnOnce() + Send>>,
    /// The offset of its last record in the entry.
    last_offset: u32,
    prediction: Prediction,
    entity: Option<EntityId>,
    /// The entities of its linked batches.
    linked: Vec<EntityId>,
    /// `None` once the write has been acknowledged.
    done: Option<Callback<Outcome>>,
}

/// The prediction made for a write at submission.
#[derive(Debug, Clone, Copy, Default)]
struct Prediction {
    /// Whether the write is counted in [`Predicted::heads`].
    counted: bool,
    /// If set, the write may be acknowledged with this last sequence number as soon as it is
    /// locally durable.
    early: Option<Seq>,
}

/// The state that determines which writes are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gate {
    /// This replica is the leader.
    Open,
    /// This replica was elected but has not yet applied all earlier entries. Claims are accepted,
    /// because they are applied after those entries.
    Elected,
    /// This replica is not the leader. Holds the current leader, if known.
    Closed { leader: Option<Member> },
    /// This replica was the leader and is completing the writes that it accepted.
    Draining,
    /// The journal is shut down or has failed.
    Ended,
}

impl Default for Gate {
    fn default() -> Self {
        Self::Closed { leader: None }
    }
}

#[derive(Default)]
struct State {
    gate: Gate,
    /// The last term in which this replica was the leader.
    led: Term,
    /// The error that ended the gate, if any.
    failed: Option<JournalError>,
    waiting: VecDeque<(Write, Prediction)>,
    waiting_bytes: usize,
    /// In-flight entries by tag, and therefore in proposal order.
    proposed: BTreeMap<u64, Vec<Proposed>>,
    /// The tag of the latest entry. No entry has the tag 0.
    last_tag: u64,
    collecting: Collecting,
    /// Committed writes that are waiting for all voters to have the entry at this index.
    awaiting_all_voters: Vec<(u64, Callback<Outcome>, Outcome)>,
    /// The sequence numbers that entities will have once all pending writes commit. Tracked only
    /// after the first write that requests leader-only acknowledgement.
    predicted: Option<Predicted>,
    /// The number of holds, during which nothing is proposed.
    holds: usize,
    /// The latest epoch that was claimed since the gate was last closed.
    claimed: Option<Term>,
    /// While the lease has [lapsed](Proposals::lapse), the time at which the gate closes.
    grace_ends: Option<Instant>,
    /// Holds that wait for the index of the in-flight entry with this tag.
    awaiting_index: Vec<(u64, oneshot::Sender<u64>)>,
}

/// A hold on a group's proposals, which ends when this is dropped.
pub(crate) struct HoldGuard(Arc<Proposals>);

impl Drop for HoldGuard {
    fn drop(&mut self) {
        self.0.state.lock().holds -= 1;
        self.0.work.notify_one();
    }
}

/// See [`State::predicted`].
#[derive(Default)]
struct Predicted {
    /// Number of writes that were already pending when prediction started.
    uncounted: usize,
    heads: HashMap<EntityId, (Seq, u32)>,
}

/// The proposals of all groups of a node.
pub(crate) struct AllProposals {
    map: SharedShardMap,
    groups: PerShard<Arc<Proposals>>,
    /// Total bytes waiting to be proposed.
    pub(crate) waiting: Arc<AtomicUsize>,
}

impl AllProposals {
    pub(crate) fn new(map: SharedShardMap) -> Arc<Self> {
        Arc::new(Self { map, groups: PerShard::default(), waiting: Arc::default() })
    }

    /// Returns a group's proposals, if the shard exists.
    pub(crate) fn get(&self, shard: ShardId) -> Option<&Arc<Proposals>> {
        let new = |shard| Proposals::new(shard, self.waiting.clone());
        self.groups.get_or_grow(shard, || self.map.count(), new)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Proposals>> {
        self.map.get().shards().filter_map(|shard| self.get(shard))
    }
}

/// The proposals of one group.
#[derive(Default)]
pub(crate) struct Proposals {
    shard: ShardId,
    state: Mutex<State>,
    /// Bytes waiting to be proposed across all groups of the node.
    all_waiting: Arc<AtomicUsize>,
    work: Notify,
    /// Notified when a write completes.
    completed: Notify,
    /// The time from proposing each entry to its commit.
    pub(super) commits: AtomicHistogram,
}

impl Proposals {
    /// Creates the queue. `all_waiting` counts the waiting bytes of all groups of the node.
    pub(crate) fn new(shard: ShardId, all_waiting: Arc<AtomicUsize>) -> Arc<Self> {
        Arc::new(Self { shard, all_waiting, ..Self::default() })
    }

    /// Queues a write, or rejects it immediately through its callback.
    pub(crate) fn submit(&self, write: Write, log: &GroupLog) {
        let mut state = self.state.lock();
        if let Err(error) = self.check(&state, write.kind) {
            drop(state);
            return (write.done)(Err(error));
        }
        let prediction = state.predict(&write, log);
        state.waiting_bytes += write.bytes();
        self.all_waiting.fetch_add(write.bytes(), Relaxed);
        state.waiting.push_back((write, prediction));
        let is_due = state.is_due();
        drop(state);
        if is_due {
            self.work.notify_one();
        }
    }

    /// Stops proposing. Also returns the leader's term and, if entries are in flight, a receiver
    /// for the index of the last one once it is applied.
    pub(crate) fn hold(
        self: &Arc<Self>,
    ) -> Result<(HoldGuard, Term, Option<oneshot::Receiver<u64>>), JournalError> {
        let mut state = self.state.lock();
        self.check(&state, Kind::Batch)?;
        if state.grace_ends.is_some() {
            return Err(JournalError::NotLeader { shard: self.shard, leader: None });
        }
        state.holds += 1;
        let in_flight = state.proposed.keys().next_back().copied().map(|tag| {
            let (sender, index) = oneshot::channel();
            state.awaiting_index.push((tag, sender));
            index
        });
        Ok((HoldGuard(self.clone()), state.led, in_flight))
    }

    /// Returns the number of bytes waiting to be proposed.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.state.lock().waiting_bytes
    }

    fn check(&self, state: &State, kind: Kind) -> Result<(), JournalError> {
        match &state.gate {
            Gate::Open => Ok(()),
            Gate::Elected if kind == Kind::Claim => Ok(()),
            Gate::Elected => Err(JournalError::NotLeader { shard: self.shard, leader: None }),
            Gate::Closed { leader } => {
                Err(JournalError::NotLeader { shard: self.shard, leader: *leader })
            }
            Gate::Draining => Err(JournalError::Closed),
            Gate::Ended => Err(state.failed.clone().unwrap_or(JournalError::Closed)),
        }
    }

    /// Records that this replica leads in `term`. `complete` is whether it has applied all earlier
    /// entries.
    pub(crate) fn lead(&self, term: Term, complete: bool) {
        let mut state = self.state.lock();
        let before = state.gate;
        let is_new_term = std::mem::replace(&mut state.led, term) != term;
        if !is_new_term && state.grace_ends.take().is_some() {
            self.work.notify_one();
        }
        drop(state);
        if is_new_term && matches!(before, Gate::Open | Gate::Elected) {
            // Writes accepted in an earlier term do not carry over.
            self.set_gate(Gate::Closed { leader: None });
        }
        if complete {
            self.set_gate(Gate::Open);
        } else if is_new_term || before != Gate::Open {
            self.set_gate(Gate::Elected);
        }
    }

    /// Records that this replica still leads in `term`, but without a lease. A quorum that was only
    /// slow soon renews it, so the gate stays open for `grace`, and new writes wait meanwhile.
    pub(crate) fn lapse(&self, term: Term, grace: Duration) {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let is_open = state.gate == Gate::Open && state.led == term && state.claimed.is_some();
        if !is_open || *state.grace_ends.get_or_insert(now + grace) <= now {
            drop(state);
            self.set_gate(Gate::Closed { leader: None });
        }
    }

    /// See [`Consensus::grace`](crate::Consensus::grace). `whole` is the time from the start of a lapse.
    pub(crate) fn grace(&self, epoch: Term, whole: Duration) -> Duration {
        let state = self.state.lock();
        match state.grace_ends {
            _ if state.claimed != Some(epoch) => Duration::ZERO,
            Some(end) => end.saturating_duration_since(Instant::now()),
            None => whole,
        }
    }

    /// Opens or closes the gate. Closing it rejects queued writes, and fails in-flight ones with an
    /// unknown outcome because another leader may still commit them.
    pub(crate) fn set_gate(&self, gate: Gate) {
        let mut state = self.state.lock();
        let before = state.gate;
        // Draining and ending are irreversible.
        let leads = |gate| matches!(gate, Gate::Open | Gate::Elected | Gate::Draining);
        if before == Gate::Ended || (before == Gate::Draining && leads(gate)) {
            return;
        }
        state.gate = gate;
        if !leads(before) || leads(gate) {
            return;
        }
        let waiting = std::mem::take(&mut state.waiting);
        self.all_waiting.fetch_sub(std::mem::take(&mut state.waiting_bytes), Relaxed);
        let proposed = std::mem::take(&mut state.proposed);
        let awaiting_all_voters = std::mem::take(&mut state.awaiting_all_voters);
        (state.predicted, state.claimed, state.grace_ends) = (None, None, None);
        state.awaiting_index.clear();
        state.collecting = Collecting::default();
        let rejected = self.check(&state, Kind::Batch).err().unwrap_or(JournalError::Closed);
        let unknown = match &state.failed {
            Some(JournalError::Failed { cause }) => {
                JournalError::FailedUnderWay { cause: cause.clone() }
            }
            _ => self.unknown("this node is no longer the leader"),
        };
        drop(state);
        self.completed.notify_waiters();
        for (write, _) in waiting {
            (write.done)(Err(rejected.clone()));
        }
        for done in proposed.into_values().flatten().filter_map(|proposed| proposed.done) {
            done(Err(unknown.clone()));
        }
        for (_, done, _) in awaiting_all_voters {
            done(Err(self.unknown("committed, but not known to be on all replicas")));
        }
    }

    /// Ends the gate because the log has stopped with the given error.
    pub(crate) fn end(&self, reason: JournalError) {
        self.state.lock().failed.get_or_insert(reason);
        self.set_gate(Gate::Ended);
    }

    /// Stops accepting writes and waits until the accepted ones have completed.
    pub(crate) async fn drain(&self) {
        {
            let mut state = self.state.lock();
            if state.gate != Gate::Open {
                return;
            }
            state.gate = Gate::Draining;
        }
        until(&self.completed, || {
            let state = self.state.lock();
            let idle = state.waiting.is_empty() && state.proposed.is_empty();
            (state.gate != Gate::Draining || (idle && state.awaiting_all_voters.is_empty()))
                .then_some(())
        })
        .await;
    }

    fn unknown(&self, reason: &str) -> JournalError {
        JournalError::OutcomeUnknown { shard: self.shard, reason: reason.into() }
    }

    /// Proposes queued writes until `raft` stops.
    pub(crate) async fn run<M: RaftStateMachine<Group>>(
        self: Arc<Self>,
        raft: Raft<Group, M>,
        sleep: Arc<Sleep>,
    ) {
        let mut builder = OpsBuilder::new(self.shard);
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            let (is_due, until) = {
                let state = self.state.lock();
                (state.is_due(), state.collecting.until(state.waiting.len()))
            };
            if !is_due {
                until.inspect(|until| timer.as_mut().reset(*until));
                tokio::select! {
                    biased;
                    () = self.work.notified() => {}
                    () = &mut timer, if until.is_some() => self.state.lock().collecting.expire(),
                }
                continue;
            }
            sleep.wake_for_write(&raft).await;
            let Some((tag, ops)) = self.next_entry(&mut builder) else { continue };
            let (this, began) = (self.clone(), Instant::now());
            let reply = Reply::new(move |result| this.complete((tag, began), result));
            if raft.client_write_ff(ops.tagged(tag), Some(reply)).await.is_err() {
                return;
            }
        }
    }

    /// Batches the queued writes into one entry, unless the pipeline is full.
    fn next_entry(&self, builder: &mut OpsBuilder) -> Option<(u64, Ops)> {
        let mut state = self.state.lock();
        if !state.is_ready() {
            return None;
        }
        state.last_tag += 1;
        let tag = state.last_tag;
        state.collecting.proposed();
        let mut proposed = Vec::with_capacity(state.waiting.len().min(MAX_RECORDS as usize));
        builder.reserve(state.waiting_bytes.min(MAX_BYTES));
        while let Some((write, _)) = state.waiting.front() {
            let full = builder.records() + write.all_records() > MAX_RECORDS
                || builder.len() + write.bytes() > MAX_BYTES;
            let is_split = write.kind == Kind::Split;
            if !builder.is_empty() && (full || is_split || buggify("small_entry")) {
                break;
            }
            let Some((write, prediction)) = state.waiting.pop_front() else { break };
            state.waiting_bytes -= write.bytes();
            self.all_waiting.fetch_sub(write.bytes(), Relaxed);
            let last_offset = builder.records() + write.all_records() - 1;
            builder.push(write.kind, write.epoch, write.records, &write.frame);
            for linked in &write.linked {
                builder.push(Kind::Batch, linked.epoch, linked.records, &linked.frame);
            }
            proposed.push(Proposed {
                ack: write.ack,
                on_disk: write.on_disk,
                last_offset,
                prediction,
                entity: write.batch.map(|(entity, _)| entity),
                linked: write.linked.into_iter().map(|linked| linked.entity).collect(),
                done: Some(write.done),
            });
            if is_split {
                break;
            }
        }
        state.proposed.insert(tag, proposed);
        Some((tag, builder.take()))
    }

    /// Acknowledges the leader-only writes of the entry with this tag, which has become locally
    /// durable.
    pub(crate) fn durable(&self, tag: u64, index: u64) {
        let (mut ready, mut on_disk) = (Vec::new(), Vec::new());
        let mut state = self.state.lock();
        let Some(proposed) = state.proposed.get_mut(&tag) else { return };
        for write in proposed {
            let Some(last_seq) = write.prediction.early.take() else { continue };
            if let Some(notify) = write.on_disk.take() {
                on_disk.push(notify);
            } else if let Some(done) = write.done.take() {
                let position = Position::new(index, write.last_offset as u16);
                ready.push((done, Outcome::Appended(Appended { last_seq, position })));
            }
        }
        drop(state);
        on_disk.into_iter().for_each(|notify| notify());
        for (done, outcome) in ready {
            done(Ok(outcome));
        }
    }

    /// Handles the result of the proposal that was made at `began`.
    fn complete(&self, (tag, began): (u64, Instant), result: ClientWriteResult<Group>) {
        if result.is_ok() {
            self.commits.record(began.elapsed());
        }
        let mut state = self.state.lock();
        let Some(proposed) = state.proposed.remove(&tag) else { return };
        state.settle(&proposed);
        if state.proposed.is_empty() {
            let writers = proposed.len() + state.waiting.len();
            state.collecting.committed(began, writers);
        }
        for (_, hold) in state.awaiting_index.extract_if(.., |(awaited, _)| *awaited == tag) {
            if let Ok(response) = &result {
                // The hold may have been dropped.
                let _ = hold.send(from_log_id(&response.log_id).index);
            }
        }
        let mut results = Vec::with_capacity(proposed.len());
        match result {
            Ok(response) => {
                let index = from_log_id(&response.log_id).index;
                let mut outcomes = response.data.into_iter();
                for write in proposed {
                    let Some(outcome) = outcomes.next() else { break };
                    // The outcome of the linking record covers all of its batches.
                    outcomes.by_ref().take(write.linked.len()).for_each(drop);
                    let Some(done) = write.done else { continue };
                    if let Outcome::Claimed(epoch) = outcome {
                        state.claimed = Some(epoch);
                        if state.gate == Gate::Elected {
                            // The claimant will write immediately.
                            state.gate = Gate::Open;
                        }
                    }
                    match outcome {
                        Outcome::Rejected(error) => results.push((done, Err(error))),
                        outcome if write.ack == Ack::All => {
                            state.awaiting_all_voters.push((index, done, outcome));
                        }
                        outcome => results.push((done, Ok(outcome))),
                    }
                }
            }
            Err(error) => {
                let error = self.error(error);
                let dones = proposed.into_iter().filter_map(|write| write.done);
                results.extend(dones.map(|done| (done, Err(error.clone()))));
            }
        }
        let has_work = state.is_due() || state.collecting.until(0).is_some();
        drop(state);
        if has_work {
            self.work.notify_one();
        }
        for (done, result) in results {
            done(result);
        }
        self.completed.notify_waiters();
    }

    fn error(&self, error: ClientWriteError<Group>) -> JournalError {
        match error {
            // Rejected before anything was appended.
            ClientWriteError::ForwardToLeader(to) => JournalError::NotLeader {
                shard: self.shard,
                leader: to.leader_id.map(Member::from_u64),
            },
            other => self.unknown(&other.to_string()),
        }
    }

    /// Completes the writes that were waiting for all voters to reach an index up to `index`.
    pub(crate) fn on_replicated_to_all(&self, index: u64) {
        let mut state = self.state.lock();
        if state.awaiting_all_voters.is_empty() {
            return;
        }
        let ready: Vec<_> =
            state.awaiting_all_voters.extract_if(.., |(at, ..)| *at <= index).collect();
        drop(state);
        for (_, done, outcome) in ready {
            done(Ok(outcome));
        }
        self.completed.notify_waiters();
    }

    /// Returns whether any write is waiting for all voters.
    pub(crate) fn is_awaiting_all_voters(&self) -> bool {
        !self.state.lock().awaiting_all_voters.is_empty()
    }
}

impl State {
    /// Returns whether an entry can be proposed.
    fn is_ready(&self) -> bool {
        !self.waiting.is_empty()
            && self.holds == 0
            && self.grace_ends.is_none()
            && self.proposed.len() < MAX_IN_FLIGHT
    }

    /// Returns whether that entry would gain nothing from waiting for more writes.
    fn is_due(&self) -> bool {
        self.is_ready()
            && (self.collecting.until(self.waiting.len()).is_none()
                || self.waiting_bytes >= MAX_BYTES / 4
                || self.waiting.front().is_some_and(|(write, _)| write.ack == Ack::Leader))
    }

    /// Predicts the write's sequence number, and whether it may be acknowledged before it commits.
    fn predict(&mut self, write: &Write, log: &GroupLog) -> Prediction {
        if self.predicted.is_none() && write.ack == Ack::Leader {
            let uncounted =
                self.waiting.len() + self.proposed.values().map(Vec::len).sum::<usize>();
            self.predicted = Some(Predicted { uncounted, heads: HashMap::new() });
        }
        let Some(predicted) = &mut self.predicted else { return Prediction::default() };
        if let (Kind::Skip, [placeholder]) = (write.kind, &write.linked[..]) {
            predicted.add(&placeholder.entity, Seq::MAX);
            return Prediction { counted: true, early: None };
        }
        if !write.linked.is_empty() {
            predicted.together(&write.linked, log);
            return Prediction { counted: true, early: None };
        }
        let Some((entity, expected)) = &write.batch else { return Prediction::default() };
        let before = predicted.before(entity, log);
        let fits = before == Some(*expected) && write.epoch == log.state().epoch;
        let last = expected.plus(u64::from(write.records));
        predicted.add(entity, if fits { last } else { before.unwrap_or(Seq::MAX) });
        let early = (fits && write.ack == Ack::Leader).then_some(last);
        Prediction { counted: true, early }
    }

    /// Removes completed writes from the prediction.
    fn settle(&mut self, proposed: &[Proposed]) {
        let Some(predicted) = &mut self.predicted else { return };
        for write in proposed {
            if !write.prediction.counted {
                predicted.uncounted = predicted.uncounted.saturating_sub(1);
                continue;
            }
            for entity in write.entity.iter().chain(&write.linked) {
                if let Some((_, in_flight)) = predicted.heads.get_mut(entity) {
                    *in_flight -= 1;
                    if *in_flight == 0 {
                        predicted.heads.remove(entity);
                    }
                }
            }
        }
    }
}

impl Predicted {
    /// Returns the entity's sequence number just before a write submitted now, if it can be
    /// predicted.
    fn before(&self, entity: &EntityId, log: &GroupLog) -> Option<Seq> {
        match self.heads.get(entity) {
            Some((seq, _)) => Some(*seq),
            // No write of this entity is pending, so use the applied state.
            None if self.uncounted == 0 => log.head_of(entity).ok().map(|h| h.last_seq),
            None => None,
        }
    }

    /// Records another pending write of the entity, after which its sequence number will be `head`.
    fn add(&mut self, entity: &EntityId, head: Seq) {
        let in_flight = self.heads.get(entity).map_or(0, |(_, n)| *n);
        self.heads.insert(entity.clone(), (head, in_flight + 1));
    }

    /// Predicts an atomic append. Sequence numbers advance only if all of its batches are valid.
    fn together(&mut self, linked: &[LinkedBatch], log: &GroupLog) {
        let epoch = log.state().epoch;
        let before: Vec<_> = linked.iter().map(|b| self.before(&b.entity, log)).collect();
        let fits = |(b, before): (&LinkedBatch, &Option<Seq>)| {
            *before == Some(b.expected) && b.epoch == epoch
        };
        let all = linked.iter().zip(&before).all(fits);
        for (b, before) in linked.iter().zip(before) {
            let last = b.expected.plus(u64::from(b.records));
            self.add(&b.entity, if all { last } else { before.unwrap_or(Seq::MAX) });
        }
    }
}
