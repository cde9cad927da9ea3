//! Tests of checkpoint transfer between two logs: the transferred contents, interruptions, a crash
//! at any step, and corruption in the replaced data.

use duractor_journal::{
    Head,
    probe::{Probe, ProbeCut, ProbeImage, ProbeStaged},
};
use duractor_testkit::Keep;

use crate::scenarios::prelude::*;

const SHARDS: u16 = 2;
const ENTITIES: u64 = 12;
const MEMBERS: &[u8] = b"members";

fn entity(n: u64) -> EntityId {
    EntityId::new("thing", &format!("number {n}")).unwrap()
}

fn entities(shard: ShardId) -> Vec<EntityId> {
    (0..ENTITIES).map(entity).filter(|id| id.shard(SHARDS) == shard).collect()
}

async fn open(sim: &SimEnv, dir: &str) -> Result<Probe, JournalError> {
    let mut config = LogConfig::new(dir);
    config.shards = SHARDS;
    config.segment_bytes = 16 << 10;
    let log = Probe::open(config, sim.env()).await?;
    for n in 0..SHARDS {
        // This node is the only voter, so durable entries are committed.
        log.apply_all(ShardId(n)).await?;
    }
    Ok(log)
}

fn batch(rng: &mut Rng, entity: &EntityId, epoch: Term, expected_seq: Seq) -> AppendBatch {
    let event = |rng: &mut Rng| {
        let mut payload = vec![0; rng.index(900)];
        rng.fill(&mut payload);
        NewEvent::new("happened", 1, payload)
    };
    let events = (0..1 + rng.below(4)).map(|_| event(rng)).collect();
    let (entity, timestamp) = (entity.clone(), Timestamp(7));
    AppendBatch { entity, epoch, expected_seq, timestamp, request: None, events }
}

/// Performs random writes, deletions, claims and maintenance.
async fn run_workload(log: &Probe, rng: &mut Rng, steps: u64, maintain: bool, deletions: bool) {
    for _ in 0..steps {
        let entity = entity(rng.below(ENTITIES));
        let shard = entity.shard(SHARDS);
        let head = log.head(&entity).await.unwrap();
        match rng.below(24) {
            0 => drop(log.claim(shard).await.unwrap()),
            1 | 2 if deletions => {
                let (to, epoch) = (Seq(rng.below(head.last_seq.0 + 1)), epoch(log, shard));
                log.delete(&entity, to, epoch).await.unwrap();
            }
            3 if maintain && rng.chance(0.5) => log.maintain().await.unwrap(),
            _ => {
                let batch = batch(rng, &entity, epoch(log, shard), head.last_seq);
                log.write(&batch).await.unwrap();
            }
        }
    }
}

/// Advances a shard on the source until it is ahead of the target, so that the target can install
/// its checkpoint.
async fn ahead(source: &Probe, target: &Probe, shard: ShardId, rng: &mut Rng) -> ProbeCut {
    let index = |log: &Probe| log.applied(shard).map_or(0, |cut| cut.index);
    while index(source) <= index(target) {
        run_workload(source, rng, 10, true, true).await;
    }
    source.applied(shard).unwrap()
}

fn epoch(log: &Probe, shard: ShardId) -> Term {
    log.applied(shard).map_or(Term(0), |cut| cut.epoch)
}

/// A shard's contents as seen by readers.
#[derive(Debug, Clone, PartialEq)]
struct Seen {
    streams: Vec<(EntityId, Head, Vec<EventRecord>)>,
    tail: Vec<EventRecord>,
}

async fn observe(log: &Probe, shard: ShardId) -> Result<Seen, JournalError> {
    let mut streams = Vec::new();
    for entity in entities(shard) {
        let head = log.head(&entity).await?;
        let events = log.replay(&entity).await?;
        streams.push((entity, head, events));
    }
    Ok(Seen { streams, tail: log.tail(shard)? })
}

impl Seen {
    /// Applies the deletions of a later observation.
    fn with_deletions_of(mut self, later: &Seen) -> Seen {
        for ((entity, head, events), (_, newer, _)) in self.streams.iter_mut().zip(&later.streams) {
            head.deleted_to = newer.deleted_to.min(head.last_seq);
            events.retain(|record| record.seq > head.deleted_to);
            self.tail.retain(|r| r.entity != *entity || r.seq > head.deleted_to);
        }
        self
    }
}

/// Transfers a checkpoint, with interruptions and with corrupted, duplicate and out-of-order
/// chunks.
async fn send(
    from: &Probe,
    to: &Probe,
    shard: ShardId,
    cut: ProbeCut,
    rng: &mut Rng,
) -> Result<ProbeStaged, JournalError> {
    let mut image: ProbeImage = from.image(shard, cut).await?;
    let mut receiver = to.intake(shard, cut)?;
    let max = [1, 700, 5_000, usize::MAX][rng.index(4)];
    let mut last = None;
    while let Some(chunk) = image.next_chunk(max)? {
        let mut damaged = chunk.to_vec();
        let bit = rng.index(damaged.len() * 8);
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(
            matches!(receiver.take(&damaged), Err(JournalError::Corrupt(_))),
            "a corrupted chunk was accepted"
        );
        if rng.chance(0.1) {
            // Simulate losing the link and this chunk.
            image = from.image(shard, cut).await?;
            image.seek(&receiver.cursor())?;
            continue;
        }
        receiver.take(&chunk)?;
        assert!(receiver.take(&chunk).is_err(), "a duplicate chunk was accepted");
        if let Some(last) = last.replace(chunk) {
            assert!(receiver.take(&last).is_err(), "an out-of-order chunk was accepted");
        }
        if rng.chance(0.1) {
            image.seek(&receiver.cursor())?;
        }
    }
    assert!(receiver.is_complete());
    receiver.finish(MEMBERS.into())
}

async fn reopen(log: Probe, sim: &SimEnv, dir: &str, graceful: bool) -> Probe {
    if graceful {
        log.shutdown().await;
        drop(log);
    } else {
        drop(log);
        sim.kill();
    }
    open(sim, dir).await.unwrap()
}

/// Checks that the log can be written, sealed, merged and reopened normally after a checkpoint.
async fn check_still_usable(target: Probe, sim: &SimEnv, rng: &mut Rng, shard: ShardId) {
    run_workload(&target, rng, 60, false, true).await;
    let before = observe(&target, shard).await.unwrap();
    target.maintain().await.unwrap();
    target.maintain().await.unwrap();
    assert_eq!(observe(&target, shard).await.unwrap(), before, "merged");
    target.verify().await.unwrap();
    let target = reopen(target, sim, "/data/target", true).await;
    assert_eq!(observe(&target, shard).await.unwrap(), before, "merged and reopened");
    run_workload(&target, rng, 30, true, true).await;
    target.verify().await.unwrap();
}

/// Creates a source and a target that differ in shard 0, and returns them with the source's cut.
async fn source_and_target(sim: &SimEnv, rng: &mut Rng) -> (Probe, Probe, ProbeCut) {
    let source = open(sim, "/data/source").await.unwrap();
    let target = open(sim, "/data/target").await.unwrap();
    source.claim(ShardId(0)).await.unwrap();
    run_workload(&source, rng, 80, true, true).await;
    run_workload(&target, rng, 60, true, true).await;
    let cut = ahead(&source, &target, ShardId(0), rng).await;
    (source, target, cut)
}

/// Flips a bit in the first batch of a shard in every sealed file.
fn corrupt(sim: &SimEnv, shard: ShardId) -> usize {
    let mut corrupted = 0;
    for (path, _) in sim.disk().files() {
        if !path.starts_with("/data/target") || path.extension().is_none_or(|e| e != "sealed") {
            continue;
        }
        let bytes = sim.disk().peek(&path).unwrap();
        let is_batch = |frame: &Frame| frame.kind == 1 && bytes[frame.at + 14] == shard.0 as u8;
        if let Some(frame) = frames(&bytes).into_iter().find(is_batch) {
            corrupted += usize::from(sim.disk().flip_bit(&path, frame.at as u64 + 34, 1));
        }
    }
    corrupted
}

#[test]
fn corruption_in_replaced_data_is_harmless() {
    let mut seen_damaged = 0;
    for seed in 0..20 {
        run_sim(seed, async |sim| {
            let mut rng = Rng::new(seed);
            let (source, target, cut) = source_and_target(&sim, &mut rng).await;
            target.maintain().await.unwrap();
            let expected = observe(&source, ShardId(0)).await.unwrap();
            let other = observe(&target, ShardId(1)).await.unwrap();
            if corrupt(&sim, ShardId(0)) == 0 {
                return;
            }
            assert!(
                target.verify().await.is_err(),
                "seed {seed}: the corruption should be detectable"
            );
            seen_damaged += u32::from(observe(&target, ShardId(0)).await.is_err());
            let staged = send(&source, &target, ShardId(0), cut, &mut rng).await.unwrap();
            target.install(staged).await.unwrap();
            assert_eq!(observe(&target, ShardId(0)).await.unwrap(), expected, "seed {seed}");
            target.verify().await.unwrap();
            let target = reopen(target, &sim, "/data/target", true).await;
            assert_eq!(observe(&target, ShardId(0)).await.unwrap(), expected, "seed {seed}");
            assert_eq!(observe(&target, ShardId(1)).await.unwrap(), other, "seed {seed}");
            target.verify().await.unwrap();
            check_still_usable(target, &sim, &mut rng, ShardId(0)).await;
        });
    }
    assert!(seen_damaged > 10, "{seen_damaged} of 20");
}

#[test]
fn full_disk_rejects_checkpoint_without_changes() {
    run_sim(1, async |sim| {
        let mut rng = Rng::new(1);
        let (source, target, cut) = source_and_target(&sim, &mut rng).await;
        let before = observe(&target, ShardId(0)).await.unwrap();
        let files = sim.disk().files().len();
        sim.disk().set_capacity(Some(sim.disk().used_bytes() + 1_000));
        let full = send(&source, &target, ShardId(0), cut, &mut rng).await.err();
        assert!(matches!(full, Some(JournalError::DiskFull { .. })), "{full:?}");
        assert_eq!(sim.disk().files().len(), files, "no files should be left behind");
        sim.disk().set_capacity(None);
        assert_eq!(observe(&target, ShardId(0)).await.unwrap(), before);
        let file = sim.disk().mount();
        assert!(file.open(Path::new("/data/target/META")).unwrap().len().unwrap() > 0);
        let staged = send(&source, &target, ShardId(0), cut, &mut rng).await.unwrap();
        target.install(staged).await.unwrap();
        check_still_usable(target, &sim, &mut rng, ShardId(0)).await;
    });
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn installation_is_atomic_under_crashes() {
        let (mut old, mut new) = (0, 0);
        for seed in 0..40 {
            for step in 1.. {
                let completed = run_sim(seed, async |sim| {
                    let mut rng = Rng::new(seed);
                    let (source, target, cut) = source_and_target(&sim, &mut rng).await;
                    let expected = observe(&source, ShardId(0)).await.unwrap();
                    let before = observe(&target, ShardId(0)).await.unwrap();
                    let other = observe(&target, ShardId(1)).await.unwrap();
                    let staged = send(&source, &target, ShardId(0), cut, &mut rng).await.unwrap();
                    sim.disk().crash_at(step);
                    let installed = target.install(staged).await;
                    let completed = !sim.disk().is_down();
                    if completed {
                        sim.disk().heal();
                        sim.crash();
                    } else {
                        sim.kill();
                        sim.disk().crash_keeping(Keep::Random);
                    }
                    drop((source, target));
                    let target = open(&sim, "/data/target").await.unwrap_or_else(|error| {
                        panic!("seed {seed}, step {step}: {error}");
                    });
                    let now = observe(&target, ShardId(0)).await.unwrap();
                    let is_new = target.membership(ShardId(0)).is_some();
                    if is_new {
                        assert_eq!(target.applied(ShardId(0)), Some(cut));
                        assert_eq!(now, expected, "seed {seed}, step {step}");
                        assert_eq!(target.membership(ShardId(0)).as_deref(), Some(MEMBERS));
                        new += 1;
                    } else {
                        assert!(
                            installed.is_err(),
                            "seed {seed}, step {step}: an acknowledged installation was lost"
                        );
                        assert_eq!(now, before, "seed {seed}, step {step}");
                        old += 1;
                    }
                    assert_eq!(observe(&target, ShardId(1)).await.unwrap(), other);
                    let left = sim.disk().files();
                    let left = left
                        .iter()
                        .filter(|(path, _)| path.extension().is_some_and(|e| e == "tmp"));
                    assert_eq!(left.count(), 0, "swept");
                    check_still_usable(target, &sim, &mut rng, ShardId(0)).await;
                    completed
                });
                if completed {
                    assert!(step > 5, "the installation took only {step} steps");
                    break;
                }
            }
        }
        assert!(old > 40 && new > 40, "{old} times old, {new} times new");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn checkpoint_transfers_the_state_at_its_cut() {
        let (mut hidden, mut runs) = (0, 0);
        for seed in 0..60 {
            let done = run_sim(seed, async |sim| {
                let mut rng = Rng::new(seed);
                let shard = ShardId(rng.below(2) as u16);
                let source = open(&sim, "/data/source").await.unwrap();
                let target = open(&sim, "/data/target").await.unwrap();
                let steps = rng.below(300) + 1;
                source.claim(shard).await.unwrap();
                run_workload(&source, &mut rng, steps, true, true).await;
                let steps = rng.below(200);
                run_workload(&target, &mut rng, steps, true, true).await;
                let cut = ahead(&source, &target, shard, &mut rng).await;
                let at_cut = observe(&source, shard).await.unwrap();
                // The shard keeps changing during the transfer.
                let (steps, maintain) = (rng.below(120), rng.chance(0.5));
                run_workload(&source, &mut rng, steps, maintain, seed % 3 > 0).await;
                let later = observe(&source, shard).await.unwrap();
                let staged = match send(&source, &target, shard, cut, &mut rng).await {
                    Ok(staged) => staged,
                    Err(JournalError::Unavailable { .. }) if maintain && seed % 3 > 0 => {
                        return false;
                    }
                    Err(error) => panic!("seed {seed}: {error}"),
                };
                let other = ShardId(1 - shard.0);
                let untouched = observe(&target, other).await.unwrap();
                target.install(staged).await.unwrap();
                let expected = at_cut.with_deletions_of(&later);
                assert_eq!(observe(&target, shard).await.unwrap(), expected, "seed {seed}");
                assert_eq!(observe(&target, other).await.unwrap(), untouched);
                assert_eq!(target.applied(shard), Some(cut));
                let target = reopen(target, &sim, "/data/target", seed % 2 == 0).await;
                assert_eq!(
                    observe(&target, shard).await.unwrap(),
                    expected,
                    "seed {seed}, reopened"
                );
                assert_eq!(observe(&target, other).await.unwrap(), untouched);
                assert_eq!(target.applied(shard), Some(cut));
                assert_eq!(target.membership(shard).as_deref(), Some(MEMBERS));
                check_still_usable(target, &sim, &mut rng, shard).await;
                true
            });
            runs += 1;
            hidden += u32::from(!done);
        }
        assert!(hidden * 3 < runs, "{hidden} of {runs} cuts were too old");
    }

    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn entries_after_the_cut_are_kept() {
        for seed in 0..10 {
            for step in 1.. {
                let completed = run_sim(seed, async |sim| {
                    let mut rng = Rng::new(seed);
                    let shard = ShardId(0);
                    let target = open(&sim, "/data/target").await.unwrap();
                    target.claim(shard).await.unwrap();
                    run_workload(&target, &mut rng, 80, true, true).await;
                    let cut = target.applied(shard).unwrap();
                    // Append entries that are durable and acknowledged to a leader, but not yet
                    // applied.
                    let id = entities(shard)[0].clone();
                    let mut seq = target.head(&id).await.unwrap().last_seq;
                    for _ in 0..12 {
                        let batch = batch(&mut rng, &id, cut.epoch, seq);
                        seq = seq.plus(batch.events.len() as u64);
                        target.append(&batch, 0).await.unwrap();
                    }
                    let last = target.last(shard);
                    let mut image = target.image(shard, cut).await.unwrap();
                    let mut receiver = target.intake(shard, cut).unwrap();
                    while let Some(chunk) = image.next_chunk(4_000).unwrap() {
                        receiver.take(&chunk).unwrap();
                    }
                    let staged = receiver.finish(MEMBERS.into()).unwrap();
                    sim.disk().crash_at(step);
                    let installed = target.install(staged).await;
                    let completed = !sim.disk().is_down();
                    assert!(installed.is_ok() || !completed, "{installed:?}");
                    let target = if completed && seed % 2 == 0 {
                        sim.disk().heal();
                        target
                    } else {
                        drop(target);
                        sim.disk().heal();
                        sim.kill();
                        sim.disk().crash_keeping(Keep::Random);
                        open(&sim, "/data/target").await.unwrap()
                    };
                    assert_eq!(
                        target.last(shard),
                        last,
                        "seed {seed}, step {step}: entries were lost"
                    );
                    target.apply_all(shard).await.unwrap();
                    assert_eq!(target.head(&id).await.unwrap().last_seq, seq, "step {step}");
                    let seen = observe(&target, shard).await.unwrap();
                    let target = reopen(target, &sim, "/data/target", seed % 3 > 0).await;
                    target.apply_all(shard).await.unwrap();
                    assert_eq!(
                        observe(&target, shard).await.unwrap(),
                        seen,
                        "seed {seed}, step {step}"
                    );
                    check_still_usable(target, &sim, &mut rng, shard).await;
                    completed
                });
                if completed {
                    break;
                }
            }
        }
    }
}
