//! The reference model of a group: its log and a minimal state machine.

use super::*;

/// A write.
#[derive(Debug, Clone)]
pub(super) enum Op {
    Claim,
    Batch {
        entity: usize,
        epoch: u64,
        expected: u64,
        events: Vec<Vec<u8>>,
        request: Option<u64>,
    },
    Delete {
        entity: usize,
        epoch: u64,
        to: u64,
    },
    /// Batches that are written atomically.
    Together(Vec<Op>),
}

impl Op {
    /// Returns a batch of one event in epoch 1.
    pub(super) fn event(entity: usize, expected: u64, payload: Vec<u8>) -> Self {
        Self::Batch { entity, epoch: 1, expected, events: vec![payload], request: None }
    }
}

/// The outcome of a write, reduced to what the state machine decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Claimed(u64),
    Appended(u64),
    Together(usize),
    Deleted,
    Stale,
    Wrong(u64),
}

impl From<&Outcome> for Verdict {
    fn from(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Claimed(term) => Verdict::Claimed(term.0),
            Outcome::Appended(appended) => Verdict::Appended(appended.last_seq.0),
            Outcome::Together(all) => Verdict::Together(all.len()),
            Outcome::Deleted => Verdict::Deleted,
            Outcome::Rejected(JournalError::StaleEpoch { .. }) => Verdict::Stale,
            Outcome::Rejected(JournalError::WrongExpectedSeq { actual, .. }) => {
                Verdict::Wrong(actual.0)
            }
            Outcome::Rejected(other) => panic!("{other}"),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Stream {
    pub events: Vec<(Vec<u8>, Option<u64>)>,
    pub deleted_to: u64,
}

/// The applied state.
#[derive(Debug, Clone, Default)]
pub(super) struct Applied {
    pub epoch: u64,
    pub streams: Vec<Stream>,
}

impl Applied {
    pub(super) fn new(entities: usize) -> Self {
        Self { epoch: 0, streams: vec![Stream::default(); entities] }
    }

    /// Applies a write and returns its outcome. An atomic write also returns one outcome per batch.
    pub(super) fn apply(&mut self, term: u64, op: &Op) -> Vec<Verdict> {
        let Op::Together(batches) = op else { return vec![self.apply_one(term, op)] };
        if let Some(rejected) = batches.iter().find_map(|batch| self.rejection(batch)) {
            return vec![rejected; batches.len() + 1];
        }
        let each = batches.iter().map(|batch| self.apply_one(term, batch));
        let each: Vec<_> = each.collect();
        std::iter::once(Verdict::Together(batches.len())).chain(each).collect()
    }

    /// Returns the reason to reject a batch, if any.
    fn rejection(&self, op: &Op) -> Option<Verdict> {
        let Op::Batch { entity, epoch, expected, .. } = op else { panic!("not a batch: {op:?}") };
        let actual = self.streams[*entity].events.len() as u64;
        match *epoch == self.epoch {
            false => Some(Verdict::Stale),
            true => (actual != *expected).then_some(Verdict::Wrong(actual)),
        }
    }

    fn apply_one(&mut self, term: u64, op: &Op) -> Verdict {
        match op {
            Op::Together(_) => panic!("atomic writes cannot be nested"),
            Op::Claim => {
                self.epoch = term.max(self.epoch + 1);
                Verdict::Claimed(self.epoch)
            }
            Op::Batch { epoch, .. } | Op::Delete { epoch, .. } if *epoch != self.epoch => {
                Verdict::Stale
            }
            Op::Delete { entity, to, .. } => {
                let stream = &mut self.streams[*entity];
                stream.deleted_to = stream.deleted_to.max((*to).min(stream.events.len() as u64));
                Verdict::Deleted
            }
            Op::Batch { entity, expected, events, request, .. } => {
                let stream = &mut self.streams[*entity];
                let actual = stream.events.len() as u64;
                if actual == *expected {
                    let last = events.len() - 1;
                    let named = events.iter().enumerate();
                    stream
                        .events
                        .extend(named.map(|(n, e)| (e.clone(), request.filter(|_| n == last))));
                    return Verdict::Appended(stream.events.len() as u64);
                }
                let range = expected + 1..=(expected + events.len() as u64).min(actual);
                let mut range = range.filter(|seq| *seq > stream.deleted_to);
                let repeat = range.find(|seq| {
                    request.is_some() && stream.events[*seq as usize - 1].1 == *request
                });
                repeat.map_or(Verdict::Wrong(actual), Verdict::Appended)
            }
        }
    }
}

/// A log entry and the writes that it encodes.
#[derive(Debug, Clone)]
pub(super) struct Logged {
    pub ops: Vec<Op>,
    pub entry: Entry,
}

pub(super) fn entity(shard: u16, n: usize) -> EntityId {
    let ids = (0..).map(|i| EntityId::new("order", &format!("{n}-{i}")).unwrap());
    let mut ids = ids.filter(|id| id.shard(2) == ShardId(shard));
    ids.next().unwrap()
}

/// Builds an entry from `ops`. Without any, builds a membership entry at even indexes and a blank
/// entry at odd ones.
pub(super) fn logged(shard: u16, term: u64, index: u64, ops: Vec<Op>) -> Logged {
    let id = LogId { term, index };
    let mut builder = OpsBuilder::new(ShardId(shard));
    for op in &ops {
        push(&mut builder, shard, op);
    }
    let body = match builder.is_empty() {
        false => Body::Ops(builder.take()),
        true if index.is_multiple_of(2) => {
            Body::Membership(Bytes::from(index.to_le_bytes().to_vec()))
        }
        true => Body::Blank,
    };
    Logged { ops, entry: Entry { id, body } }
}

fn push(builder: &mut OpsBuilder, shard: u16, op: &Op) {
    match op {
        Op::Together(batches) => {
            builder.push(Kind::Together, Term(0), 1, &encode_together(batches.len()));
            batches.iter().for_each(|batch| push(builder, shard, batch));
        }
        Op::Claim => builder.push(Kind::Claim, Term(0), 1, &[0; HEADER_BYTES]),
        Op::Batch { entity: n, epoch, expected, events, request } => {
            let batch = AppendBatch {
                entity: entity(shard, *n),
                epoch: Term(*epoch),
                expected_seq: Seq(*expected),
                timestamp: Timestamp(0),
                request: request.map(|id| Request {
                    id: RequestId::new(&id.to_string()).unwrap(),
                    reply: Bytes::new(),
                }),
                events: events.iter().map(|e| NewEvent::new("e", 1, e.clone())).collect(),
            };
            let count = events.len() as u32;
            builder.push(Kind::Batch, Term(*epoch), count, &encode_batch(&batch));
        }
        Op::Delete { entity: n, epoch, to } => {
            let frame = encode_delete(&entity(shard, *n), Seq(*to));
            builder.push(Kind::Delete, Term(*epoch), 1, &frame);
        }
    }
}
