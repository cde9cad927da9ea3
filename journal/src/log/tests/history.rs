//! Random histories of a log with two groups. Each process lifetime ends in a power failure at some
//! disk operation, and the log is checked against the model after each start.

use super::*;

const ENTITIES: usize = 3;
/// An operation that takes longer than this is considered hung.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The model of a group.
#[derive(Default)]
struct Group {
    shard: u16,
    term: u64,
    /// The logs that the disk may hold, given that it holds a prefix of the writes: the log at the
    /// last acknowledged append, and the log after each entry written since.
    possible: Vec<Vec<Logged>>,
    /// The log including all submitted writes.
    wanted: Vec<Logged>,
    /// Number of committed entries, which are never truncated.
    committed: usize,
    votes: (u64, u64),
    payloads: u64,
    requests: Vec<(usize, u64, usize, u64)>,
}

impl Group {
    fn state_at(&self, len: usize) -> Applied {
        let mut state = Applied::new(ENTITIES);
        for logged in &self.wanted[..len] {
            for op in &logged.ops {
                state.apply(logged.entry.id.term, op);
            }
        }
        state
    }

    fn ops(&mut self, rng: &mut Random, state: &mut Applied) -> Vec<Op> {
        let mut ops = Vec::new();
        for _ in 0..rng.below(5) {
            let n = rng.below(ENTITIES as u64) as usize;
            let epoch = state.epoch.saturating_sub(u64::from(rng.below(12) == 0));
            let op = match rng.below(20) {
                0 => Op::Claim,
                1 | 2 => Op::Delete { entity: n, epoch, to: rng.below(40) },
                4 | 5 => self.together(rng, state, epoch),
                3 if !self.requests.is_empty() => {
                    let at = rng.below(self.requests.len() as u64) as usize;
                    let (n, expected, count, request) = self.requests[at];
                    let events = vec![vec![9; 20]; count];
                    Op::Batch { entity: n, epoch, expected, events, request: Some(request) }
                }
                _ => {
                    let len = state.streams[n].events.len() as u64;
                    let expected = if rng.below(10) == 0 { rng.below(len + 2) } else { len };
                    let count = 1 + rng.below(3) as usize;
                    let size = [10, 100, 1500][rng.below(3) as usize];
                    let mut events = Vec::new();
                    for _ in 0..count {
                        self.payloads += 1;
                        let mut payload = self.payloads.to_le_bytes().to_vec();
                        payload.resize(size, 7);
                        events.push(payload);
                    }
                    let request = (rng.below(2) == 0).then_some(self.payloads);
                    if let Some(request) = request {
                        self.requests.push((n, expected, count, request));
                    }
                    Op::Batch { entity: n, epoch, expected, events, request }
                }
            };
            state.apply(self.term, &op);
            ops.push(op);
        }
        ops
    }

    /// Generates an atomic write of batches for several entities. Occasionally one batch has the
    /// wrong expected sequence number.
    fn together(&mut self, rng: &mut Random, state: &Applied, epoch: u64) -> Op {
        let first = rng.below(ENTITIES as u64) as usize;
        let batches = (first..ENTITIES).map(|entity| {
            let len = state.streams[entity].events.len() as u64;
            let expected = if rng.below(8) == 0 { rng.below(len + 2) } else { len };
            self.payloads += 1;
            let payload = self.payloads.to_le_bytes().to_vec();
            let events = vec![payload; 1 + rng.below(3) as usize];
            let request = (rng.below(2) == 0).then_some(self.payloads);
            Op::Batch { entity, epoch, expected, events, request }
        });
        Op::Together(batches.collect())
    }

    /// Adds random entries to the expected log.
    fn write(&mut self, rng: &mut Random) -> Vec<Entry> {
        let mut state = self.state_at(self.wanted.len());
        let mut new = Vec::new();
        for _ in 0..1 + rng.below(4) {
            let index = (self.wanted.len() + new.len()) as u64;
            // The first entry of a group is its membership.
            let ops = if index == 0 { Vec::new() } else { self.ops(rng, &mut state) };
            new.push(logged(self.shard, self.term, index, ops));
        }
        for logged in &new {
            self.wanted.push(logged.clone());
            self.possible.push(self.wanted.clone());
        }
        new.into_iter().map(|logged| logged.entry).collect()
    }

    /// Records that all submitted writes are durable.
    fn durable(&mut self) {
        self.possible = vec![self.wanted.clone()];
    }

    /// Checks that the recovered log equals the log at the last acknowledged append, or after one
    /// of the entries written since.
    async fn check_log(&mut self, group: &GroupLog, what: &str) {
        let state = group.state();
        let first = state.purged.map_or(0, |id| id.index as usize + 1);
        let len = state.last.map_or(0, |id| id.index as usize + 1);
        assert!(first <= self.committed, "{what}: purged {first} of {}", self.committed);
        let mut found = Vec::new();
        while first + found.len() < len {
            let from = (first + found.len()) as u64;
            let read = group.read(from, len as u64, 3000).await.expect("readable");
            assert!(!read.is_empty(), "{what}: no entry at {from} of {len}");
            found.extend(read);
        }
        let same = |log: &&Vec<Logged>| {
            log.len() == len && log[first..].iter().map(|l| &l.entry).eq(&found)
        };
        let Some(log) = self.possible.iter().find(same) else {
            let ids = |log: &Vec<Logged>| log.iter().map(|l| l.entry.id).collect::<Vec<_>>();
            let possible: Vec<_> = self.possible.iter().map(ids).collect();
            let found: Vec<_> = found.iter().map(|entry| entry.id).collect();
            panic!("{what}: found {found:?} from index {first}, expected one of {possible:?}");
        };
        self.wanted = log.clone();
        self.durable();
    }

    async fn check_applied(&self, log: &NodeLog, len: usize, what: &str) {
        let state = self.state_at(len);
        let mut all = Vec::new();
        for (n, stream) in state.streams.iter().enumerate() {
            let id = entity(self.shard, n);
            let head = log.head(&id, Seq::ZERO).await.expect("the head is readable");
            assert_eq!(log.head(&id, head.deleted_to).await.ok(), Some(head));
            assert_eq!(
                log.head(&id, Seq::MAX).await.ok().map(|it| it.last_seq),
                Some(head.last_seq)
            );
            let expected = (stream.events.len() as u64, stream.deleted_to);
            assert_eq!((head.last_seq.0, head.deleted_to.0), expected, "{what}: {id}");
            let records = log.replay(&id, ReplayRange::ALL).try_concat().await.expect("readable");
            let wanted = &stream.events[stream.deleted_to as usize..];
            assert_eq!(records.len(), wanted.len(), "{what}: {id}");
            for (record, (payload, request)) in records.iter().zip(wanted) {
                assert_eq!(record.event.payload, payload, "{what}: {id} {}", record.seq);
                let known = record.request.as_ref().map(|r| r.id.as_str().to_owned());
                assert_eq!(known, request.map(|r| r.to_string()), "{what}: {id}");
            }
            all.extend(records);
        }
        let count = all.len();
        let mut tail = log.follow(ShardId(self.shard), Default::default(), Position::ZERO);
        let mut last = Position::ZERO;
        let mut found = 0;
        while found < count {
            let next = timeout(STEP_TIMEOUT, tail.next()).await;
            let next = next
                .unwrap_or_else(|_| panic!("{what}: the tail returned {found} of {count} records"));
            for record in next.expect("more").expect("readable").records {
                assert!(
                    record.position > last || last == Position::ZERO,
                    "{what}: the tail is out of order"
                );
                last = record.position;
                found += usize::from(all.contains(&record));
            }
        }
    }

    /// Applies committed entries up to `len` and compares the outcomes with the model.
    async fn apply(&mut self, group: &GroupLog, len: usize) -> Result<(), JournalError> {
        let from = group.state().applied.map_or(0, |id| id.index as usize + 1);
        if from >= len {
            return Ok(());
        }
        self.committed = self.committed.max(len);
        let entries = self.wanted[from..len].iter().map(|logged| logged.entry.clone());
        let entries: Vec<_> = entries.collect();
        let applier = group.take_over().await;
        let turn = applier.turn().await?;
        let outcomes = group.apply(&entries).await?;
        drop(turn);
        let mut state = self.state_at(from);
        for (logged, outcomes) in self.wanted[from..len].iter().zip(&outcomes) {
            let term = logged.entry.id.term;
            let verdicts: Vec<_> = logged.ops.iter().flat_map(|op| state.apply(term, op)).collect();
            let found: Vec<_> = outcomes.iter().map(Verdict::from).collect();
            assert_eq!(found, verdicts, "{:?}", logged.ops);
        }
        assert_eq!(group.state().epoch.0, state.epoch);
        Ok(())
    }
}

/// Runs one process lifetime, from startup until it crashes or completes its steps.
async fn run_lifetime(
    disk: &CrashDisk,
    rng: &mut Random,
    groups: &mut [Group],
    steps: u64,
    what: &str,
) {
    let (log, requests) = match open(disk, rng.0).await {
        Ok(opened) => opened,
        Err(error) => {
            assert!(disk.is_down(), "{what}: {error}");
            return;
        }
    };
    release(&log, requests);
    for group in &mut *groups {
        if disk.is_down() {
            return;
        }
        let handle = log.group(ShardId(group.shard));
        group.check_log(&handle, what).await;
        let state = handle.state();
        let applied = state.applied.map_or(0, |id| id.index as usize + 1);
        assert!(applied <= group.committed, "{what}");
        let (kept, sent) = group.votes;
        let found = state.vote.map_or(0, |v| u64::from_le_bytes(v.as_ref().try_into().unwrap()));
        assert!(
            found == kept || found == sent,
            "{what}: found vote {found}, expected {kept} or {sent}"
        );
        group.votes = (found, found);
        let model = group.state_at(applied);
        assert_eq!(state.epoch.0, model.epoch, "{what}");
        let is_membership = |it: &&Logged| matches!(it.entry.body, Body::Membership(_));
        let membership = group.wanted[..applied].iter().rfind(is_membership);
        assert_eq!(state.membership.map(|m| m.0), membership.map(|l| l.entry.id), "{what}");
        group.check_applied(&log, applied, what).await;
    }
    for _ in 0..steps {
        let at = rng.below(groups.len() as u64) as usize;
        let kind = rng.below(15);
        let done = timeout(STEP_TIMEOUT, step(&log, &mut groups[at], rng, kind)).await;
        let done = done.unwrap_or_else(|_| panic!("{what}: step {kind} timed out"));
        match done {
            Err(JournalError::Unavailable { .. }) | Ok(()) if !disk.is_down() => {}
            _ if disk.is_down() => break,
            done => panic!("{what}: {done:?}"),
        }
    }
    if !disk.is_down() && rng.below(3) == 0 {
        log.shutdown().await;
    }
}

async fn step(
    log: &Arc<NodeLog>,
    group: &mut Group,
    rng: &mut Random,
    kind: u64,
) -> Result<(), JournalError> {
    let handle = log.group(ShardId(group.shard));
    match kind {
        0..5 => {
            append(&handle, group.write(rng)).await?;
            group.durable();
        }
        5 => {
            // Do not wait for this append.
            handle.append(group.write(rng), Box::new(|_| {}));
        }
        6 => {
            group.votes.1 += 1;
            vote(&handle, group.votes.1).await?;
            group.votes.0 = group.votes.1;
        }
        7 if group.wanted.len() > group.committed => {
            let uncommitted = group.wanted.len() - group.committed;
            let keep = group.committed + rng.below(uncommitted as u64) as usize;
            group.wanted.truncate(keep);
            // Until the next durable write, truncated entries may reappear, unless their segment
            // was sealed.
            group.possible.push(group.wanted.clone());
            handle.truncate_after(group.wanted.last().map(|l| l.entry.id));
            group.term += 1;
            append(&handle, group.write(rng)).await?;
            group.durable();
        }
        7 => group.term += 1,
        8..11 => {
            let len = group.wanted.len() - rng.below(group.wanted.len() as u64 / 2 + 1) as usize;
            group.apply(&handle, len).await?;
            let applied = handle.state().applied.map_or(0, |id| id.index as usize + 1);
            group.check_applied(log, applied, "after applying").await;
        }
        11 => {
            if let Some(applied) = handle.state().applied {
                let index = rng.below(applied.index + 1);
                let id = group.wanted[index as usize].entry.id;
                handle.purge(id);
                assert!(handle.state().purged >= Some(id));
            }
        }
        12 => {
            let (first, len) = (handle.state().purged, group.wanted.len() as u64);
            let from = first.map_or(0, |id: LogId| id.index + 1);
            if from < len {
                let from = from + rng.below(len - from);
                let read = handle.read(from, len, 1 + rng.below(5000) as usize).await?;
                assert!(!read.is_empty());
                for (entry, logged) in read.iter().zip(&group.wanted[from as usize..]) {
                    assert_eq!(*entry, logged.entry);
                }
            }
        }
        13 => log.maintain().await?,
        // Wait long enough for stalled entries that block sealing to be rewritten.
        _ => tokio::time::sleep(Duration::from_secs(12)).await,
    }
    Ok(())
}

async fn history(seed: u64) {
    let mut rng = Random(seed);
    let mut disk = CrashDisk::default();
    let group = |shard| Group { shard, term: 1, possible: vec![Vec::new()], ..Group::default() };
    let mut groups = [0, 1].map(group);
    for life in 0..2 + rng.below(5) {
        let what = format!("seed {seed}, lifetime {life}");
        let early = 1 + rng.below(12);
        let n = [early, rng.below(60), rng.below(400), u64::MAX / 2][rng.below(4) as usize];
        disk.set_fault(Fault::TearAt(n.max(1)));
        let steps = 1 + rng.below(60);
        run_lifetime(&disk, &mut rng, &mut groups, steps, &what).await;
        let keep = [Keep::Nothing, Keep::Everything, Keep::Sectors][rng.below(3) as usize];
        disk = disk.after_crash(keep);
    }
    run_lifetime(&disk, &mut rng, &mut groups, 8, &format!("seed {seed}, last")).await;
}

/// Runs the history for a seed deterministically.
pub(super) fn run(seed: u64) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(history(seed));
}

#[test]
fn a_few_random_histories_match_the_model() {
    (0..20).for_each(run);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn random_histories_match_the_model() {
        let seeds = std::env::var("LOG_SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(300);
        let first = std::env::var("LOG_SEED").ok().and_then(|n| n.parse().ok()).unwrap_or(0);
        (first..first + seeds).for_each(run);
    }
}
