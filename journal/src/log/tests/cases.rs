//! Cases with a name.

use std::{
    path::Path,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, sleep};

use super::{
    super::{
        group_log::GroupLog,
        node_log::{NodeLog, Wish},
    },
    append, config,
    disk::{CrashDisk, Keep},
    env,
    model::{Op, entity, logged},
    open, vote,
};
use crate::{
    disk::Disk,
    env::{Env, Offload},
    error::JournalError,
    id::ShardId,
    log::{
        format::{
            entry::{Body, Entry},
            layout::{FileHeader, segment_name},
        },
        segment::{active::Live, checkpoint_receiver::Staged, file_set::Files},
        state::shared::Shared,
        write::writer::Writer,
    },
};

fn batch(expected: u64, size: usize) -> Op {
    Op::Batch { entity: 0, epoch: 1, expected, events: vec![vec![5; size]], request: None }
}

fn entry(term: u64, index: u64, ops: Vec<Op>) -> Entry {
    logged(0, term, index, ops).entry
}

/// Marks ride on commits that are made anyway.
#[tokio::test(start_paused = true)]
async fn applying_costs_no_fsync() {
    let disk = CrashDisk::default();
    let (log, _wishes) = open(&disk, 1).await.unwrap();
    let group = log.group(ShardId(0));
    append(&group, vec![entry(1, 0, Vec::new())]).await.unwrap();
    let before = disk.syncs();
    for index in 1..20 {
        let entry = entry(1, index, vec![Op::Claim]);
        append(&group, vec![entry.clone()]).await.unwrap();
        let first = if index == 1 { vec![self::entry(1, 0, Vec::new())] } else { Vec::new() };
        group.apply(&first.into_iter().chain([entry]).collect::<Vec<_>>()).await.unwrap();
    }
    assert_eq!(disk.syncs() - before, 19);
}

/// What was applied before a crash is known again as far as a later commit told.
#[tokio::test(start_paused = true)]
async fn what_is_applied_is_remembered_with_the_next_commit() {
    let disk = CrashDisk::default();
    let (log, _wishes) = open(&disk, 1).await.unwrap();
    let group = log.group(ShardId(0));
    let entries = vec![entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim, batch(0, 9)])];
    append(&group, entries.clone()).await.unwrap();
    assert_eq!(log.head(&entity(0, 0)).await.unwrap().last_seq.0, 0, "durable is not applied");
    group.apply(&entries).await.unwrap();
    assert_eq!(log.head(&entity(0, 0)).await.unwrap().last_seq.0, 1);
    let lost = disk.after_crash(Keep::Nothing);
    let (log, _wishes) = open(&lost, 2).await.unwrap();
    let state = log.group(ShardId(0)).state();
    assert_eq!((state.applied, state.last.map(|id| id.index)), (None, Some(1)));
    assert_eq!(log.head(&entity(0, 0)).await.unwrap().last_seq.0, 0);
    assert!(!log.is_fresh());

    let disk = lost;
    let group = log.group(ShardId(0));
    let entries = group.read(0, 2, usize::MAX).await.unwrap();
    group.apply(&entries).await.unwrap();
    vote(&log.group(ShardId(1)), 7).await.unwrap();
    let (log, _wishes) = open(&disk.after_crash(Keep::Nothing), 3).await.unwrap();
    let state = log.group(ShardId(0)).state();
    assert_eq!((state.applied.map(|id| id.index), state.epoch.0), (Some(1), 1));
    assert_eq!(log.head(&entity(0, 0)).await.unwrap().last_seq.0, 1);
}

/// Counts what may have to wait, and runs it in place.
#[derive(Default)]
struct Counted(AtomicUsize);

impl Offload for Counted {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        self.0.fetch_add(1, Relaxed);
        job();
    }

    fn worker(&self, _: &str, work: BoxFuture<'static, ()>) {
        tokio::spawn(work);
    }
}

/// Cause: entries that the log has not in its own memory were read by another thread, also where the system
/// has them. Consequence: the first that a new leader sends waited for one, while nobody served the shard.
/// Fix: they are read where they are asked for.
#[tokio::test(start_paused = true)]
async fn entries_that_the_system_has_in_memory_need_no_thread() {
    let (disk, jobs) = (CrashDisk::default(), Arc::<Counted>::default());
    let env = Env { offload: jobs.clone(), ..env(&disk, 1) };
    let (log, _wishes) = NodeLog::open(config(), env).await.unwrap();
    let group = log.group(ShardId(0));
    let mut entries = vec![entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim])];
    // More than the log keeps in memory.
    entries.extend((2..8).map(|index| entry(1, index, vec![batch(index - 2, 1000)])));
    append(&group, entries.clone()).await.unwrap();
    group.apply(&entries).await.unwrap();
    disk.cache_all();
    let before = jobs.0.load(Relaxed);
    assert_eq!(group.read(0, 3, usize::MAX).await.unwrap(), entries[..3]);
    assert_eq!(jobs.0.load(Relaxed), before);
}

/// Cause: a new segment was synced every 4 MiB, a new sealed file every 8 MiB. Consequence: a group commit
/// next door waited until the disk had written all of that, and a hand-over needs several of them, one
/// after the other. Fix: less is written between two fsyncs.
#[test]
fn little_is_written_to_a_new_segment_between_two_fsyncs() {
    let disk = CrashDisk::default();
    Live::create(&disk, Path::new("/log"), 1, (1, 1), 4 << 20).unwrap();
    assert_eq!(disk.syncs(), 4, "one for each MiB");
}

/// Cause: group commits waited for sealing as soon as more segments were full than may wait, and under load
/// sealing begins with that. Consequence: each seal slowed all writes of its node, for as long as it took.
/// Fix: they wait where yet another one is full.
#[tokio::test(start_paused = true)]
async fn commits_do_not_wait_for_the_first_segment_that_is_sealed() {
    let disk = CrashDisk::default();
    let shared = Shared::new(config(), env(&disk, 1), 1, Arc::new(Files::new(2)), Vec::new());
    // The last one is written to, and one may wait.
    for (segments, waits) in [(1, false), (2, false), (3, false), (4, true)] {
        let live = Live::create(&disk, Path::new("/log"), segments, (1, 1), 4 << 10).unwrap();
        shared.files.change(|set| set.live.push(Arc::new(live)));
        let before = Instant::now();
        Writer::wait_for_sealing(&shared).await;
        assert_eq!(before.elapsed() > Duration::ZERO, waits, "{segments} segments");
    }
}

/// A full disk refuses entries ahead; what was admitted waits; votes go on.
#[tokio::test(start_paused = true)]
async fn a_full_disk_leaves_room_for_votes() {
    let disk = CrashDisk::default();
    let (log, _wishes) = open(&disk, 1).await.unwrap();
    let group = log.group(ShardId(0));
    append(&group, vec![entry(1, 0, Vec::new())]).await.unwrap();
    sleep(Duration::from_millis(10)).await;
    disk.set_room(Some(0));
    let mut index = 1;
    let refused = loop {
        let ops = vec![batch(index - 1, 1000)];
        let entry = entry(1, index, ops);
        match group.admit(entry.bytes()) {
            Ok(()) => append(&group, vec![entry]).await.unwrap(),
            Err(error) => break error,
        }
        sleep(Duration::from_millis(10)).await;
        index += 1;
        assert!(index < 100, "nothing is refused");
    };
    assert!(matches!(refused, JournalError::DiskFull { .. }), "{refused}");
    assert!(index > 20, "the spare was used: {index}");
    // Whoever asks before deciding has heard it earlier.
    let short = log.shortage();
    assert!(matches!(short, Some((0, JournalError::DiskFull { .. }))), "{short:?}");
    for n in 0..10 {
        vote(&group, n).await.unwrap();
    }
    // Entries that came all the same wait until there is room.
    let more: Vec<_> = (index..index + 20).map(|i| entry(1, i, vec![batch(i - 1, 1000)])).collect();
    let waiting = append(&group, more);
    tokio::pin!(waiting);
    let patience = Duration::from_secs(3);
    assert!(tokio::time::timeout(patience, &mut waiting).await.is_err(), "there is no room");
    // A vote that is durable says to the engine that they are, so it waits as well; others' do not.
    let voted = vote(&group, 11);
    tokio::pin!(voted);
    assert!(tokio::time::timeout(patience, &mut voted).await.is_err(), "it came after them");
    vote(&log.group(ShardId(1)), 11).await.unwrap();
    disk.set_room(None);
    waiting.await.unwrap();
    voted.await.unwrap();
    assert!(group.admit(1000).is_ok());
    assert!(log.shortage().is_none());
}

/// A segment stays while a group needs its entries, and goes when they are released; what was in it
/// is known all the same.
#[tokio::test(start_paused = true)]
async fn a_segment_is_sealed_when_all_groups_released_it() {
    let disk = CrashDisk::default();
    let (log, mut wishes) = open(&disk, 1).await.unwrap();
    let (group, other) = (log.group(ShardId(0)), log.group(ShardId(1)));
    vote(&other, 5).await.unwrap();
    let members = logged(1, 1, 0, Vec::new()).entry;
    append(&other, vec![members.clone()]).await.unwrap();
    let mut entries = vec![entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim])];
    entries.extend((2..60).map(|i| entry(1, i, vec![batch(i - 2, 1000)])));
    for entry in &entries {
        append(&group, vec![entry.clone()]).await.unwrap();
    }
    group.apply(&entries).await.unwrap();
    group.purge(entries[59].id);
    sleep(Duration::from_secs(3)).await;
    let segment = "0000000000000001.log".to_owned();
    assert!(disk.names().contains(&segment), "the other group's entry is not released");
    let of_other = async {
        loop {
            if let Wish::Release { shard: ShardId(1), upto, .. } = wishes.recv().await.unwrap() {
                return upto;
            }
        }
    };
    assert_eq!(of_other.await, 0);
    other.apply(std::slice::from_ref(&members)).await.unwrap();
    other.purge(members.id);
    sleep(Duration::from_secs(3)).await;
    assert!(!disk.names().contains(&segment), "{:?}", disk.names());

    let (log, _wishes) = open(&disk.after_crash(Keep::Nothing), 2).await.unwrap();
    let state = log.group(ShardId(1)).state();
    assert_eq!(state.vote, Some(5u64.to_le_bytes().to_vec().into()));
    let Body::Membership(bytes) = members.body else { panic!("a membership") };
    assert_eq!(state.membership, Some((members.id, bytes)));
    assert_eq!((state.purged, state.applied), (Some(members.id), Some(members.id)));
    let state = log.group(ShardId(0)).state();
    assert_eq!(state.last, Some(entries[59].id));
    assert_eq!(log.head(&entity(0, 0)).await.unwrap().last_seq.0, 58);
}

/// Cause: a torn tail was overwritten with zeros, and the zeros were lost (a failed fsync, a killed
/// process, a power failure). Consequence: a frame of the torn group commit stood behind a new frame
/// and became part of the log, though it was never acknowledged. Fix: a frame must belong to the
/// group commit of the frame before it, or begin one.
#[tokio::test(start_paused = true)]
async fn a_leftover_of_a_torn_tail_does_not_chain() {
    use crate::disk::Disk;
    let segment = std::path::Path::new("/log/0000000000000001.log");
    let read = |disk: &CrashDisk| {
        let mut bytes = vec![0; 16 << 10];
        disk.open(segment).unwrap().read_exact_at(0, &mut bytes).unwrap();
        bytes
    };
    let ends = |bytes: &[u8]| {
        let (mut at, mut ends) = (64, vec![64]);
        while bytes[at..at + 4] != [0; 4] {
            at += 32 + u32::from_le_bytes(bytes[at + 4..at + 8].try_into().unwrap()) as usize;
            ends.push(at);
        }
        ends
    };
    let disk = CrashDisk::default();
    let (log, _wishes) = open(&disk, 1).await.unwrap();
    let group = log.group(ShardId(0));
    append(&group, vec![entry(1, 0, Vec::new())]).await.unwrap();
    let disk = disk.after_crash(Keep::Nothing);
    let (log, _wishes) = open(&disk, 2).await.unwrap();
    vote(&log.group(ShardId(0)), 1).await.unwrap();
    let before = disk.copy(Keep::Nothing);
    // One group commit of two entries: a long one, and the one that will be left over.
    let two = vec![entry(1, 1, vec![batch(0, 1000)]), entry(1, 2, vec![batch(1, 50)])];
    append(&log.group(ShardId(0)), two).await.unwrap();
    let whole = read(&disk);
    let frames = ends(&whole);
    let (leftover, end) = (frames[frames.len() - 3], frames[frames.len() - 1]);

    // The next process writes an entry that ends where the leftover begins.
    let written = async |size: usize| {
        let disk = before.copy(Keep::Nothing);
        let (log, _wishes) = open(&disk, 3).await.unwrap();
        append(&log.group(ShardId(0)), vec![entry(1, 1, vec![batch(0, size)])]).await.unwrap();
        disk
    };
    let gap = leftover - ends(&read(&written(500).await)).last().unwrap();
    let disk = written(500 + gap).await;
    assert_eq!(ends(&read(&disk)).last(), Some(&leftover), "the test fits");
    let file = disk.open(segment).unwrap();
    file.write_at(leftover as u64, &whole[leftover..end]).unwrap();
    file.sync_data().unwrap();
    assert_eq!(ends(&read(&disk)).last(), Some(&end), "the leftover is there");
    let (log, _wishes) = open(&disk.after_crash(Keep::Everything), 4).await.unwrap();
    assert_eq!(log.group(ShardId(0)).state().last.map(|id| id.index), Some(1));
}

/// Cause: the fsync of a segment's end failed, and the segment after the next one had been made already. When
/// the log was opened again it went on in the next one. Consequence: at the start after that, the segment
/// without an end counted as damaged. Fix: the log goes on in the segment that has no end.
#[tokio::test(start_paused = true)]
async fn a_segment_without_an_end_is_written_on() {
    let mut disk = CrashDisk::default();
    let (log, _wishes) = open(&disk, 1).await.unwrap();
    append(&log.group(ShardId(0)), vec![entry(1, 0, Vec::new())]).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(disk.names().contains(&segment_name(2)), "the next one: {:?}", disk.names());
    let first = Path::new("/log").join(segment_name(1));
    let header = FileHeader::read(&first, &*disk.open(&first).unwrap()).unwrap();
    Live::create(&disk, Path::new("/log"), 3, (9, header.log_id), 16 << 10).unwrap();
    for (seed, indexes) in [(2, 1..3), (3, 3..20), (4, 20..21)] {
        disk = disk.after_crash(Keep::Nothing);
        let (log, _wishes) = open(&disk, seed).await.unwrap();
        let entries = indexes.map(|index| entry(1, index, vec![batch(0, 4500)])).collect();
        append(&log.group(ShardId(0)), entries).await.unwrap();
    }
}

/// Cause: an entry that is superseded does not keep its segment from being sealed, and it stays behind
/// then; the entry that followed it was in the next segment. Consequence: the log was taken for
/// damaged, with entries missing before that one, and did not open. Fix: entries that follow what was
/// sealed with a gap were superseded, too, and are passed over.
#[tokio::test(start_paused = true)]
async fn the_end_of_a_superseded_stretch_may_outlive_its_beginning() {
    let disk = CrashDisk::default();
    let (log, _wishes) = open(&disk, 1).await.unwrap();
    let group = log.group(ShardId(0));
    let mut entries = vec![entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim, batch(0, 4500)])];
    entries.extend((2..5).map(|index| entry(1, index, vec![batch(index - 1, 4500)])));
    append(&group, entries.clone()).await.unwrap();
    assert_eq!(log.usage().segments, 2, "the last one is in the second segment");
    group.truncate_after(Some(entries[2].id));
    entries.truncate(3);
    entries.push(entry(2, 3, vec![batch(2, 10)]));
    append(&group, entries[3..].to_vec()).await.unwrap();
    group.apply(&entries[..3]).await.unwrap();
    group.purge(entries[2].id);
    let waits = log.maintain().await;
    assert!(matches!(waits, Err(JournalError::Unavailable { .. })), "{waits:?}");
    assert_eq!(log.usage().sealed_files, 1);
    let (log, _wishes) = open(&disk.after_crash(Keep::Nothing), 2).await.unwrap();
    let group = log.group(ShardId(0));
    assert_eq!(
        (group.state().purged, group.state().last),
        (Some(entries[2].id), Some(entries[3].id))
    );
    assert_eq!(group.read(3, 4, usize::MAX).await.unwrap(), entries[3..]);
}

/// A checkpoint of what a group has applied, received by another log's.
async fn checkpoint(from: &GroupLog, to: &GroupLog) -> Staged {
    let state = from.state();
    let (cut, epoch) = (state.applied.unwrap(), state.epoch);
    let mut image = from.image(cut, epoch).await.unwrap();
    let mut intake = to.intake(cut, epoch).unwrap();
    while let Some(chunk) = image.next_chunk(1000).unwrap() {
        intake.take(&chunk).unwrap();
    }
    intake.finish(None).unwrap()
}

/// A checkpoint that is cut at a shard's first entry.
async fn first_entry(to: &GroupLog) -> Staged {
    let (log, _wishes) = open(&CrashDisk::default(), 9).await.unwrap();
    let (from, first) = (log.group(ShardId(0)), vec![entry(1, 0, Vec::new())]);
    append(&from, first.clone()).await.unwrap();
    from.apply(&first).await.unwrap();
    checkpoint(&from, to).await
}

/// Runs everything but the maintenance, which is kept until later.
#[derive(Default)]
struct Later(Mutex<Option<BoxFuture<'static, ()>>>);

impl Offload for Later {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        if name == "duractor-log-maintenance" {
            *self.0.lock().unwrap() = Some(work);
        } else {
            tokio::spawn(work);
        }
    }
}

/// Cause: where a checkpoint came before the next segment was there, the writer made it. Consequence: while
/// several shards came to a node, its commits waited time and again until a segment was filled with zeros.
/// Fix: the checkpoint waits.
#[tokio::test(start_paused = true)]
async fn a_checkpoint_waits_for_the_next_segment_and_commits_do_not() {
    let (disk, later) = (CrashDisk::default(), Arc::<Later>::default());
    let env = Env { offload: later.clone(), ..env(&disk, 1) };
    let (log, _wishes) = NodeLog::open(config(), env).await.unwrap();
    let group = log.group(ShardId(0));
    let staged = first_entry(&group).await;
    let mut installed = pin!(group.install(staged));
    assert!(installed.as_mut().now_or_never().is_none());
    vote(&group, 1).await.unwrap();
    assert!(installed.as_mut().now_or_never().is_none(), "the writer made a segment");
    let maintenance = later.0.lock().unwrap().take().unwrap();
    tokio::spawn(maintenance);
    installed.await.unwrap();
}

/// Cause: each checkpoint ends a segment that is hardly begun, and a whole one was made for the next.
/// Consequence: a node to which shards came wrote more zeros than events. Fix: the next one is short.
#[tokio::test(start_paused = true)]
async fn after_a_checkpoint_a_short_segment_is_made() {
    let disk = CrashDisk::default();
    let (log, _wishes) = open(&disk, 1).await.unwrap();
    let group = log.group(ShardId(0));
    group.install(first_entry(&group).await).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let bytes = |id| disk.open(&Path::new("/log").join(segment_name(id))).unwrap().len().unwrap();
    // The checkpoint has the number 2, and the log goes on in segment 3.
    assert_eq!(bytes(4), 4 << 10);
    let entries = (1..5).map(|index| entry(1, index, vec![batch(0, 4500)])).collect();
    append(&group, entries).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(bytes(5), 16 << 10, "no other one has come");
}

/// A checkpoint takes away what is another history, also where the power fails right after, and leaves
/// what is its own.
#[tokio::test(start_paused = true)]
async fn only_entries_that_continue_a_checkpoint_stay() {
    for (term, kept) in [(1, true), (2, false)] {
        let source = CrashDisk::default();
        let (log, _wishes) = open(&source, 1).await.unwrap();
        let mut entries: Vec<_> = (0..4).map(|index| entry(1, index, Vec::new())).collect();
        entries[3] = entry(term, 3, Vec::new());
        let from = log.group(ShardId(0));
        append(&from, entries.clone()).await.unwrap();
        from.apply(&entries).await.unwrap();
        let cut = entries[3].id;

        let disk = CrashDisk::default();
        let (log, _wishes) = open(&disk, 2).await.unwrap();
        let group = log.group(ShardId(0));
        let old: Vec<_> = (0..6).map(|index| entry(1, index, Vec::new())).collect();
        append(&group, old.clone()).await.unwrap();
        if !kept {
            // As the engine does when it hears of the checkpoint.
            group.truncate_after(None);
        }
        group.install(checkpoint(&from, &group).await).await.unwrap();
        let last = if kept { old[5].id } else { cut };
        assert_eq!((group.state().last, group.state().applied), (Some(last), Some(cut)));
        let (log, _wishes) = open(&disk.after_crash(Keep::Nothing), 3).await.unwrap();
        let state = log.group(ShardId(0)).state();
        assert_eq!((state.last, state.applied), (Some(last), Some(cut)), "term {term}");
    }
}

/// Cause: an entry was applied in part, until a write of it needed a damaged file. Consequence: its
/// segment said that the shard had come to this entry. When the files had been replaced and the segment
/// was sealed, the entry counted as gone, whose writes now were in a segment after it. Fix: segments
/// say nothing of what comes after the files that took their place.
#[tokio::test(start_paused = true)]
async fn an_entry_that_was_applied_in_part_is_not_lost_with_the_damaged_files() {
    let of = |entity, expected| Op::Batch {
        entity,
        epoch: 1,
        expected,
        events: vec![vec![5; 9]],
        request: None,
    };
    let first = [entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim, of(0, 0), of(1, 0)])];
    let both = entry(1, 2, vec![of(0, 1), of(1, 1)]);
    let cut = first[1].id;

    let (healthy, _wishes) = open(&CrashDisk::default(), 1).await.unwrap();
    let from = healthy.group(ShardId(0));
    append(&from, first.to_vec()).await.unwrap();
    from.apply(&first).await.unwrap();

    let disk = CrashDisk::default();
    let (log, _wishes) = open(&disk, 2).await.unwrap();
    let group = log.group(ShardId(0));
    append(&group, first.to_vec()).await.unwrap();
    group.apply(&first).await.unwrap();
    group.purge(cut);
    log.maintain().await.unwrap();
    log.shutdown().await;
    let (log, _wishes) = open(&disk, 3).await.unwrap();
    let group = log.group(ShardId(0));
    log.head(&entity(0, 0)).await.unwrap();
    let current = disk.names().into_iter().filter(|name| name.ends_with(".log")).min().unwrap();
    let sealed = disk.names().into_iter().find(|name| name.ends_with(".sealed")).unwrap();
    let file = disk.open(&Path::new("/log").join(sealed)).unwrap();
    let len = file.len().unwrap() as usize;
    file.write_at(64, &vec![0xff; len - 128]).unwrap();
    append(&group, vec![both.clone()]).await.unwrap();
    let failed = group.apply(std::slice::from_ref(&both)).await;
    assert!(matches!(failed, Err(JournalError::Corrupt(_))), "{failed:?}");

    group.install(checkpoint(&from, &group).await).await.unwrap();
    group.apply(std::slice::from_ref(&both)).await.unwrap();
    vote(&group, 7).await.unwrap();
    let waits = log.maintain().await;
    assert!(matches!(waits, Err(JournalError::Unavailable { .. })), "for the entry: {waits:?}");
    assert!(!disk.names().contains(&current), "{current} was not sealed: {:?}", disk.names());

    let (log, _wishes) = open(&disk.after_crash(Keep::Nothing), 4).await.unwrap();
    for n in 0..2 {
        assert_eq!(log.head(&entity(0, n)).await.unwrap().last_seq.0, 2, "entity {n}");
    }
}
