//! A model of the log's allowed contents, derived from its responses and from what was read.
//!
//! A batch is *in flight* until it gets a response. Once it is acknowledged or seen by a reader, it
//! is *committed* permanently. If it is rejected with [`CommitStatus::None`], it must never be
//! seen. If its outcome is unknown, or it was in flight when the process stopped, it must be
//! present completely or not at all; reading everything after a restart settles that permanently.

use duractor_journal::Head;

use super::content::stamp_of;
use crate::scenarios::prelude::*;

/// The known state of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    InFlight,
    Unknown,
    /// Acknowledged or seen by a reader. Holds the position of its last event.
    Committed(Position),
    Rejected,
    /// Not present after a restart.
    Absent,
}

pub(super) struct Sent {
    pub(super) entity: usize,
    pub(super) batch: AppendBatch,
    pub(super) state: State,
}

impl Sent {
    fn last(&self) -> Seq {
        self.batch.expected_seq.plus(self.batch.events.len() as u64)
    }
}

/// The model of one entity.
pub(super) struct Entity {
    pub(super) id: EntityId,
    pub(super) shard: ShardId,
    /// The confirmed deletion point.
    pub(super) deleted_to: Seq,
    /// Deletions with an unknown outcome.
    pub(super) deletions: Vec<Seq>,
    /// The last sequence number that a reader saw.
    seen_to: Seq,
    /// All batches that are or may be committed, by first sequence number.
    batches: BTreeMap<Seq, Vec<usize>>,
}

/// A consistent read of an entity.
pub(super) struct Seen {
    pub(super) head: Head,
    pub(super) records: Vec<EventRecord>,
}

/// The allowed contents of a log.
#[derive(Default)]
pub(super) struct Model {
    pub(super) sent: Vec<Sent>,
    pub(super) entities: Vec<Entity>,
    /// Each shard's latest acknowledged epoch.
    pub(super) epochs: Vec<Term>,
    /// Each shard's last acknowledged position.
    last: Vec<Position>,
    pub(super) acked: u64,
    pub(super) checked: u64,
}

impl Model {
    pub(super) fn new(shards: u16, entities: impl IntoIterator<Item = EntityId>) -> Self {
        let entity = |id: EntityId| Entity {
            shard: id.shard(shards),
            id,
            deleted_to: Seq::ZERO,
            deletions: Vec::new(),
            seen_to: Seq::ZERO,
            batches: BTreeMap::new(),
        };
        Self {
            entities: entities.into_iter().map(entity).collect(),
            epochs: vec![Term(0); usize::from(shards)],
            last: vec![Position::ZERO; usize::from(shards)],
            ..Self::default()
        }
    }

    /// Records that a batch was submitted to the journal.
    pub(super) fn send(&mut self, entity: usize, batch: AppendBatch) {
        let number = self.sent.len();
        let at = self.entities[entity].batches.entry(batch.expected_seq.next()).or_default();
        at.push(number);
        self.sent.push(Sent { entity, batch, state: State::InFlight });
    }

    /// Returns an entity's last confirmed sequence number.
    pub(super) fn committed_to(&self, entity: usize) -> Seq {
        let batches = self.entities[entity].batches.values().flatten();
        let kept =
            batches.map(|n| &self.sent[*n]).filter(|s| matches!(s.state, State::Committed(_)));
        kept.map(Sent::last).max().unwrap_or_default()
    }

    /// Records the response to a batch.
    pub(super) fn record_response(
        &mut self,
        number: usize,
        response: &Result<Appended, JournalError>,
    ) -> Checked {
        let sent = &mut self.sent[number];
        match (response, sent.state) {
            (Ok(appended), State::InFlight | State::Committed(_)) => {
                if appended.last_seq != sent.last() {
                    let reported = appended.last_seq;
                    return violated(format!(
                        "batch #{number} was acknowledged with the wrong last sequence number \
                         {reported}"
                    ));
                }
                if let State::Committed(seen) = sent.state
                    && seen != appended.position
                {
                    return violated(format!(
                        "batch #{number} was acknowledged at a different position than it was \
                         read at"
                    ));
                }
                sent.state = State::Committed(appended.position);
                self.acked += 1;
                let last = &mut self.last[usize::from(self.entities[sent.entity].shard.0)];
                if appended.position <= *last {
                    return violated(format!("batch #{number} was acknowledged out of order"));
                }
                *last = appended.position;
            }
            (Err(error), State::InFlight) => {
                sent.state = match error.commit_status() {
                    CommitStatus::None => State::Rejected,
                    CommitStatus::Unknown => State::Unknown,
                };
            }
            (Err(error), State::Committed(_)) => {
                return violated(format!("batch #{number} was read before it failed: {error}"));
            }
            (_, state) => {
                return violated(format!(
                    "batch #{number} got a second response in state {state:?}"
                ));
            }
        }
        Ok(())
    }

    /// Records the response to a deletion. `to` is its effective deletion point.
    pub(super) fn deleted(&mut self, entity: usize, to: Seq, response: &Result<(), JournalError>) {
        let entity = &mut self.entities[entity];
        let at = entity.deletions.iter().position(|pending| *pending == to);
        match response {
            Ok(()) => {
                self.acked += 1;
                entity.deleted_to = entity.deleted_to.max(to);
            }
            Err(error) if error.commit_status() == CommitStatus::Unknown => return,
            Err(_) => {}
        }
        at.map(|at| entity.deletions.swap_remove(at));
    }

    /// Records that the process stopped, which makes the outcome of all batches in flight unknown.
    pub(super) fn ended(&mut self) {
        let in_flight = self.sent.iter_mut().filter(|sent| sent.state == State::InFlight);
        in_flight.for_each(|sent| sent.state = State::Unknown);
    }

    /// Returns the first batch numbered `from` or higher that is absent and may be resent.
    pub(super) fn absent_from(&self, from: usize) -> Option<usize> {
        let absent = |sent: &Sent| sent.state == State::Absent && sent.batch.request.is_none();
        self.sent[from..].iter().position(absent).map(|at| from + at)
    }

    /// Returns the first batch that has not received a response.
    pub(super) fn in_flight(&self) -> Option<usize> {
        self.sent.iter().position(|sent| sent.state == State::InFlight)
    }

    /// Checks a record from any read and marks its batch as committed. Returns the batch number.
    pub(super) fn record(&mut self, record: &EventRecord) -> Checked<usize> {
        self.checked += 1;
        let name = format!("event {} of {}", record.seq, record.entity);
        let Some((number, at)) = stamp_of(&record.event.payload) else {
            return violated(format!("{name} was never written"));
        };
        let Some(sent) = self.sent.get_mut(number) else {
            return violated(format!(
                "{name} was never written: it claims to be from batch #{number}"
            ));
        };
        let count = sent.batch.events.len();
        if at >= count || record.seq != sent.batch.expected_seq.plus(1 + at as u64) {
            return violated(format!(
                "{name} is misplaced: it is from batch #{number}, index {at}"
            ));
        }
        let request = sent.batch.request.clone().filter(|_| at + 1 == count);
        let same = record.entity == sent.batch.entity
            && record.epoch == sent.batch.epoch
            && record.timestamp == sent.batch.timestamp
            && record.request == request
            && record.event == sent.batch.events[at];
        if !same {
            return violated(format!("{name} differs from what batch #{number} wrote"));
        }
        let rest = (count - 1 - at) as u64;
        let position = Position::from_u64(record.position.to_u64() + rest);
        match sent.state {
            State::InFlight | State::Unknown => sent.state = State::Committed(position),
            State::Committed(known) if known == position => {}
            State::Committed(known) => {
                return violated(format!("{name} moved from {known} to {position}"));
            }
            State::Rejected => {
                return violated(format!("{name} is present, but batch #{number} was rejected"));
            }
            State::Absent => {
                return violated(format!(
                    "{name} reappeared after batch #{number} was found absent"
                ));
            }
        }
        Ok(number)
    }

    /// Checks a complete read of an entity. If `decide` is set, missing batches with an unknown
    /// outcome are marked as permanently absent.
    pub(super) fn entity(&mut self, index: usize, seen: &Seen, decide: bool) -> Checked {
        let name = self.entities[index].id.clone();
        let Head { last_seq, deleted_to } = seen.head;
        let mut next = deleted_to.next();
        let mut batches = BTreeSet::new();
        for record in &seen.records {
            if record.entity != name || record.seq != next {
                let (what, seq) = (&record.entity, record.seq);
                return violated(format!("{name}: event {next} is missing before {what} {seq}"));
            }
            batches.insert(self.record(record)?);
            next = next.next();
        }
        if next.0 != last_seq.max(deleted_to).0 + 1 {
            return violated(format!("{name} ends before {next}, but its head is {last_seq}"));
        }
        let kept = self.committed_to(index).max(self.entities[index].seen_to);
        if last_seq < kept {
            return violated(format!("{name} ends at {last_seq}, but {kept} was committed"));
        }
        self.entities[index].seen_to = last_seq;
        self.deletion(index, deleted_to, decide)?;
        for n in self.entities[index].batches.values().flatten().copied() {
            let sent = &mut self.sent[n];
            let inside = batches.contains(&n);
            if inside && sent.last() > last_seq {
                return violated(format!("{name}: batch #{n} is only partially present"));
            }
            let deleted = sent.last() <= deleted_to;
            match sent.state {
                State::Committed(_) if !inside && !deleted => {
                    return violated(format!("{name}: batch #{n} is lost"));
                }
                // If the batch's range is deleted, its presence cannot be determined.
                State::Unknown if decide && !inside && !deleted => sent.state = State::Absent,
                _ => {}
            }
        }
        Ok(())
    }

    fn deletion(&mut self, index: usize, to: Seq, decide: bool) -> Checked {
        let entity = &mut self.entities[index];
        let known = to == entity.deleted_to || entity.deletions.contains(&to);
        if to < entity.deleted_to || !known {
            let (id, had) = (&entity.id, entity.deleted_to);
            return violated(format!(
                "{id} is unexpectedly deleted up to {to}; it was deleted up to {had}"
            ));
        }
        entity.deleted_to = to;
        if decide {
            entity.deletions.clear();
        }
        Ok(())
    }

    /// Checks a shard's commit order against the reads of its entities.
    pub(super) fn order(
        &mut self,
        shard: ShardId,
        tail: &[EventRecord],
        seen: &[(usize, Seen)],
    ) -> Checked {
        let mut last = Position::ZERO;
        let mut at: BTreeMap<&EntityId, BTreeMap<Seq, Position>> = BTreeMap::new();
        for record in tail {
            self.record(record)?;
            if record.position <= last {
                return violated(format!("{shard}: {} comes after {last}", record.position));
            }
            last = record.position;
            at.entry(&record.entity).or_default().insert(record.seq, record.position);
        }
        for (_, seen) in seen {
            for record in &seen.records {
                let found = at.get_mut(&record.entity).and_then(|seqs| seqs.remove(&record.seq));
                if found != Some(record.position) {
                    let (id, seq) = (&record.entity, record.seq);
                    return violated(format!("{shard}: the tail has {id} {seq} at {found:?}"));
                }
            }
        }
        for (id, seqs) in at {
            if let Some((seq, _)) = seqs.last_key_value() {
                return violated(format!(
                    "{shard}: {id} {seq} is in the tail but not in the replay"
                ));
            }
        }
        Ok(())
    }
}
