//! Tests of specific cases.

use super::*;

fn batch(expected: u64, size: usize) -> Op {
    Op::event(0, expected, vec![5; size])
}

fn entry(term: u64, index: u64, ops: Vec<Op>) -> Entry {
    logged(0, term, index, ops).entry
}

/// Opens a log, which closes when dropped, and returns it with the group of shard 0.
async fn open_group(disk: &CrashDisk, seed: u64) -> (Opened, GroupLog) {
    let opened = open(disk, seed).await.unwrap();
    let group = opened.0.group(ShardId(0));
    (opened, group)
}

/// Returns the last sequence number of entity `n` of shard 0.
async fn last_seq(log: &NodeLog, n: usize) -> u64 {
    log.head(&entity(0, n), Seq::ZERO).await.unwrap().last_seq.0
}

/// Applied markers piggyback on other group commits.
#[tokio::test(start_paused = true)]
async fn applying_costs_no_fsync() {
    let disk = CrashDisk::default();
    let (_log, group) = open_group(&disk, 1).await;
    append(&group, vec![entry(1, 0, Vec::new())]).await.unwrap();
    let before = disk.syncs();
    for index in 1..20 {
        let entry = entry(1, index, vec![Op::Claim]);
        append(&group, vec![entry.clone()]).await.unwrap();
        let first = if index == 1 { vec![self::entry(1, 0, Vec::new())] } else { Vec::new() };
        group.apply(&first.into_iter().chain([entry]).collect::<Vec<_>>()).await.unwrap();
    }
    assert_eq!(disk.syncs() - before, 19 + 1, "only the applied membership gets a durability mark");
}

/// After a crash, the applied position is the one recorded by the last group commit.
#[tokio::test(start_paused = true)]
async fn applied_position_is_persisted_with_next_commit() {
    let disk = CrashDisk::default();
    let ((log, _requests), group) = open_group(&disk, 1).await;
    let entries = vec![entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim, batch(0, 9)])];
    append(&group, entries.clone()).await.unwrap();
    assert_eq!(last_seq(&log, 0).await, 0, "a durable entry is not visible until it is applied");
    group.apply(&entries).await.unwrap();
    assert_eq!(last_seq(&log, 0).await, 1);
    let lost = disk.after_crash(Keep::Nothing);
    let (log, _requests) = open(&lost, 2).await.unwrap();
    let state = log.group(ShardId(0)).state();
    assert_eq!((state.applied, state.last.map(|id| id.index)), (None, Some(1)));
    assert_eq!(last_seq(&log, 0).await, 0);
    assert!(!log.is_fresh());

    let disk = lost;
    let group = log.group(ShardId(0));
    let entries = group.read(0, 2, usize::MAX).await.unwrap();
    group.apply(&entries).await.unwrap();
    vote(&log.group(ShardId(1)), 7).await.unwrap();
    let (log, _requests) = open(&disk.after_crash(Keep::Nothing), 3).await.unwrap();
    let state = log.group(ShardId(0)).state();
    assert_eq!((state.applied.map(|id| id.index), state.epoch.0), (Some(1), 1));
    assert_eq!(last_seq(&log, 0).await, 1);
}

/// Counts blocking jobs and runs them inline.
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

#[tokio::test(start_paused = true)]
async fn entries_in_page_cache_are_read_inline() {
    let (disk, jobs) = (CrashDisk::default(), Arc::<Counted>::default());
    let env = Env { offload: jobs.clone(), ..env(&disk, 1) };
    let (log, _requests) = NodeLog::open(config(), env).await.unwrap();
    let group = log.group(ShardId(0));
    let mut entries = vec![entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim])];
    // More than the log's entry cache holds.
    entries.extend((2..8).map(|index| entry(1, index, vec![batch(index - 2, 1000)])));
    commit(&group, &entries).await;
    disk.cache_all();
    let before = jobs.0.load(Relaxed);
    assert_eq!(group.read(0, 3, usize::MAX).await.unwrap(), entries[..3]);
    assert_eq!(jobs.0.load(Relaxed), before);
}

/// Frequent fsyncs limit how much data a concurrent group commit waits for.
#[test]
fn new_segment_is_synced_every_mebibyte() {
    let disk = CrashDisk::default();
    Live::create(&disk, Path::new("/log"), 1, (1, 1), 4 << 20, None).unwrap();
    assert_eq!(disk.syncs(), 4, "expected one fsync per MiB");
}

/// A split does not wait until the whole of its new segment is zero-filled.
#[test]
fn new_segment_can_end_early() {
    let (disk, size) = (CrashDisk::default(), (8 << 20, &mut |filled| filled < 2 << 20));
    let live = Live::create_paced((&disk, Path::new("/log")), 1, (1, 1), (size.0, size.1), None);
    let live = live.unwrap();
    assert_eq!((live.capacity, live.capacity >> 20), (live.file.len().unwrap(), 2));
}

/// Under load, sealing starts only at the limit of unsealed segments, so group commits wait only
/// once one more segment is full.
#[tokio::test(start_paused = true)]
async fn commits_tolerate_one_extra_unsealed_segment() {
    let disk = CrashDisk::default();
    let env = env(&disk, 1);
    let claims = crate::log::segment::tier::claims::Claims::load(
        &config().tier,
        &env,
        (&config().dir, &[]),
        1,
    );
    let shared = LogContext::new(config(), env, 1, (Arc::new(Files::new(2)), claims), Vec::new());
    // The last segment is active, and one more may be unsealed.
    for (segments, waits) in [(1, false), (2, false), (3, false), (4, true)] {
        let live = Live::create(&disk, Path::new("/log"), segments, (1, 1), 4 << 10, None).unwrap();
        shared.files.change(|set| set.live.push(Arc::new(live)));
        let before = Instant::now();
        Writer::wait_for_sealing(&shared).await;
        assert_eq!(before.elapsed() > Duration::ZERO, waits, "{segments} segments");
    }
}

/// On a full disk, new entries are rejected at admission, admitted entries wait, and votes are
/// still written.
#[tokio::test(start_paused = true)]
async fn full_disk_reserves_space_for_votes() {
    let disk = CrashDisk::default();
    let ((log, _requests), group) = open_group(&disk, 1).await;
    append(&group, vec![entry(1, 0, Vec::new())]).await.unwrap();
    sleep(Duration::from_millis(10)).await;
    disk.set_free_space(Some(0));
    let mut index = 1;
    let rejected = loop {
        let ops = vec![batch(index - 1, 1000)];
        let entry = entry(1, index, ops);
        match group.admit(entry.bytes()) {
            Ok(()) => append(&group, vec![entry]).await.unwrap(),
            Err(error) => break error,
        }
        sleep(Duration::from_millis(10)).await;
        index += 1;
        assert!(index < 100, "no entry was rejected");
    };
    assert!(matches!(rejected, JournalError::DiskFull { .. }), "{rejected}");
    assert!(index > 20, "expected the preallocated segment to be used: {index}");
    // Callers that check for backpressure before handling a command learn of it earlier.
    let short = log.shortage();
    assert!(matches!(short, Some((0, JournalError::DiskFull { .. }))), "{short:?}");
    for n in 0..10 {
        vote(&group, n).await.unwrap();
    }
    // Entries that are appended anyway wait for disk space.
    let more: Vec<_> = (index..index + 20).map(|i| entry(1, i, vec![batch(i - 1, 1000)])).collect();
    let waiting = append(&group, more);
    tokio::pin!(waiting);
    let limit = Duration::from_secs(3);
    assert!(
        tokio::time::timeout(limit, &mut waiting).await.is_err(),
        "the append should wait for disk space"
    );
    // Raft infers from a durable vote that earlier entries are durable, so the vote waits too.
    // Other groups' votes do not.
    let voted = vote(&group, 11);
    tokio::pin!(voted);
    assert!(
        tokio::time::timeout(limit, &mut voted).await.is_err(),
        "the vote should wait for the earlier entries"
    );
    vote(&log.group(ShardId(1)), 11).await.unwrap();
    disk.set_free_space(None);
    waiting.await.unwrap();
    voted.await.unwrap();
    assert!(group.admit(1000).is_ok());
    assert!(log.shortage().is_none());
}

/// A segment is kept while any group needs its entries and is sealed once they are released. The
/// group state that it held survives.
#[tokio::test(start_paused = true)]
async fn segment_is_sealed_once_all_groups_release_it() {
    let disk = CrashDisk::default();
    let (log, mut requests) = open(&disk, 1).await.unwrap();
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
            if let LogRequest::Release { shard: ShardId(1), upto, .. } =
                requests.recv().await.unwrap()
            {
                return upto;
            }
        }
    };
    assert_eq!(of_other.await, 0);
    other.apply(std::slice::from_ref(&members)).await.unwrap();
    other.purge(members.id);
    sleep(Duration::from_secs(3)).await;
    assert!(!disk.names().contains(&segment), "{:?}", disk.names());

    let (log, _requests) = open(&disk.after_crash(Keep::Nothing), 2).await.unwrap();
    let state = log.group(ShardId(1)).state();
    assert_eq!(state.vote, Some(5u64.to_le_bytes().to_vec().into()));
    let Body::Membership(bytes) = members.body else { panic!("expected a membership entry") };
    assert_eq!(state.membership, Some((members.id, bytes)));
    assert_eq!((state.purged, state.applied), (Some(members.id), Some(members.id)));
    let state = log.group(ShardId(0)).state();
    assert_eq!(state.last, Some(entries[59].id));
    assert_eq!(last_seq(&log, 0).await, 58);
}

/// If the zeros that erase a torn tail are lost, a leftover frame of the torn group commit must not
/// become part of the log.
#[tokio::test(start_paused = true)]
async fn leftover_of_torn_tail_does_not_chain() {
    let segment = Path::new("/log/0000000000000001.log");
    let read = |disk: &CrashDisk| disk.read(segment);
    let ends = |bytes: &[u8]| {
        let (mut at, mut ends) = (64, vec![64]);
        while bytes[at..at + 4] != [0; 4] {
            at += 32 + u32::from_le_bytes(bytes[at + 4..at + 8].try_into().unwrap()) as usize;
            ends.push(at);
        }
        ends
    };
    let disk = CrashDisk::default();
    let (_log, group) = open_group(&disk, 1).await;
    append(&group, vec![entry(1, 0, Vec::new())]).await.unwrap();
    let disk = disk.after_crash(Keep::Nothing);
    let (log, _requests) = open(&disk, 2).await.unwrap();
    vote(&log.group(ShardId(0)), 1).await.unwrap();
    let before = disk.copy(Keep::Nothing);
    // One group commit with two entries: a long one, and the one that will be left over.
    let two = vec![entry(1, 1, vec![batch(0, 1000)]), entry(1, 2, vec![batch(1, 50)])];
    append(&log.group(ShardId(0)), two).await.unwrap();
    let whole = read(&disk);
    let frames = ends(&whole);
    let (leftover, end) = (frames[frames.len() - 3], frames[frames.len() - 1]);

    // The next process writes an entry that ends where the leftover begins.
    let written = async |size: usize| {
        let disk = before.copy(Keep::Nothing);
        let (log, _requests) = open(&disk, 3).await.unwrap();
        append(&log.group(ShardId(0)), vec![entry(1, 1, vec![batch(0, size)])]).await.unwrap();
        disk
    };
    let gap = leftover - ends(&read(&written(500).await)).last().unwrap();
    let disk = written(500 + gap).await;
    assert_eq!(
        ends(&read(&disk)).last(),
        Some(&leftover),
        "the new entry should end where the leftover begins"
    );
    let file = disk.open(segment).unwrap();
    file.write_at(leftover as u64, &whole[leftover..end]).unwrap();
    file.sync_data().unwrap();
    assert_eq!(ends(&read(&disk)).last(), Some(&end), "the leftover frames should be in the file");
    let (log, _requests) = open(&disk.after_crash(Keep::Everything), 4).await.unwrap();
    assert_eq!(log.group(ShardId(0)).state().last.map(|id| id.index), Some(1));
}

/// If the fsync of a segment's end frame fails, the reopened log continues in that segment, even if
/// later segments exist.
#[tokio::test(start_paused = true)]
async fn writing_resumes_in_segment_without_end_frame() {
    let mut disk = CrashDisk::default();
    let (log, _requests) = open(&disk, 1).await.unwrap();
    append(&log.group(ShardId(0)), vec![entry(1, 0, Vec::new())]).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(
        disk.names().contains(&segment_name(2)),
        "expected the next segment to exist: {:?}",
        disk.names()
    );
    let first = Path::new("/log").join(segment_name(1));
    let header = FileHeader::read(&first, &*disk.open(&first).unwrap()).unwrap();
    Live::create(&disk, Path::new("/log"), 3, (9, header.log_id), 16 << 10, None).unwrap();
    for (seed, indexes) in [(2, 1..3), (3, 3..20), (4, 20..21)] {
        disk = disk.after_crash(Keep::Nothing);
        let (log, _requests) = open(&disk, seed).await.unwrap();
        let entries = indexes.map(|index| entry(1, index, vec![batch(0, 4500)])).collect();
        append(&log.group(ShardId(0)), entries).await.unwrap();
    }
}

/// Sealing drops superseded entries, so the log must open even if the next segment continues them
/// after a gap.
#[tokio::test(start_paused = true)]
async fn superseded_entries_after_a_sealed_gap_are_skipped() {
    let disk = CrashDisk::default();
    let ((log, _requests), group) = open_group(&disk, 1).await;
    let mut entries = vec![entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim, batch(0, 4500)])];
    entries.extend((2..5).map(|index| entry(1, index, vec![batch(index - 1, 4500)])));
    append(&group, entries.clone()).await.unwrap();
    assert_eq!(log.usage().segments, 2, "the last entry should be in the second segment");
    group.truncate_after(Some(entries[2].id));
    entries.truncate(3);
    entries.push(entry(2, 3, vec![batch(2, 10)]));
    append(&group, entries[3..].to_vec()).await.unwrap();
    group.apply(&entries[..3]).await.unwrap();
    group.purge(entries[2].id);
    let waits = log.maintain().await;
    assert!(matches!(waits, Err(JournalError::Unavailable { .. })), "{waits:?}");
    assert_eq!(log.usage().sealed_files, 1);
    let (_log, group) = open_group(&disk.after_crash(Keep::Nothing), 2).await;
    assert_eq!(
        (group.state().purged, group.state().last),
        (Some(entries[2].id), Some(entries[3].id))
    );
    assert_eq!(group.read(3, 4, usize::MAX).await.unwrap(), entries[3..]);
}

/// Transfers a checkpoint of the applied state of `from` to `to`, a group of another log.
async fn checkpoint(from: &GroupLog, to: &GroupLog) -> Staged {
    let state = from.state();
    let (cut, epoch) = (state.applied.unwrap(), state.epoch);
    let mut image = from.image(cut, epoch).await.unwrap();
    let mut receiver = to.checkpoint_receiver(cut, epoch).unwrap();
    while let Some(chunk) = image.next_chunk(1000).unwrap() {
        receiver.take(&chunk).unwrap();
    }
    receiver.finish(None).unwrap()
}

/// Stages a checkpoint taken at a shard's first entry.
async fn first_entry(to: &GroupLog) -> Staged {
    let (_log, from) = open_group(&CrashDisk::default(), 9).await;
    commit(&from, &[entry(1, 0, Vec::new())]).await;
    checkpoint(&from, to).await
}

/// Runs all work except the maintenance worker, which the test starts later.
#[derive(Default)]
struct Later(Mutex<Option<BoxFuture<'static, ()>>>);

impl Offload for Later {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        if name == "duractor-log-maintenance" {
            *self.0.lock() = Some(work);
        } else {
            tokio::spawn(work);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn checkpoint_waits_for_next_segment_without_blocking_commits() {
    let (disk, later) = (CrashDisk::default(), Arc::<Later>::default());
    let env = Env { offload: later.clone(), ..env(&disk, 1) };
    let (log, _requests) = NodeLog::open(config(), env).await.unwrap();
    let group = log.group(ShardId(0));
    let staged = first_entry(&group).await;
    let mut installed = pin!(group.install(staged));
    assert!(installed.as_mut().now_or_never().is_none());
    vote(&group, 1).await.unwrap();
    assert!(installed.as_mut().now_or_never().is_none(), "the writer created a segment");
    let maintenance = later.0.lock().take().unwrap();
    tokio::spawn(maintenance);
    installed.await.unwrap();
}

/// Each checkpoint ends a nearly empty segment, so a full-size successor would mostly be wasted
/// zero-filling.
#[tokio::test(start_paused = true)]
async fn segment_after_checkpoint_is_short() {
    let disk = CrashDisk::default();
    let (_log, group) = open_group(&disk, 1).await;
    group.install(first_entry(&group).await).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let bytes = |id| disk.open(&Path::new("/log").join(segment_name(id))).unwrap().len().unwrap();
    // The checkpoint takes id 2, and the log continues in segment 3.
    assert_eq!(bytes(4), 4 << 10);
    let entries = (1..5).map(|index| entry(1, index, vec![batch(0, 4500)])).collect();
    append(&group, entries).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(
        bytes(5),
        16 << 10,
        "expected a full-size segment, as no further checkpoint arrived"
    );
}

/// A checkpoint discards conflicting entries and keeps those that continue it, even if the power
/// fails immediately afterwards.
#[tokio::test(start_paused = true)]
async fn checkpoint_keeps_only_entries_that_continue_it() {
    for (term, kept) in [(1, true), (2, false)] {
        let (_source, from) = open_group(&CrashDisk::default(), 1).await;
        let mut entries: Vec<_> = (0..4).map(|index| entry(1, index, Vec::new())).collect();
        entries[3] = entry(term, 3, Vec::new());
        commit(&from, &entries).await;
        let cut = entries[3].id;

        let disk = CrashDisk::default();
        let (_log, group) = open_group(&disk, 2).await;
        let old: Vec<_> = (0..6).map(|index| entry(1, index, Vec::new())).collect();
        append(&group, old.clone()).await.unwrap();
        if !kept {
            // Raft does this when it learns of the checkpoint.
            group.truncate_after(None);
        }
        group.install(checkpoint(&from, &group).await).await.unwrap();
        let last = if kept { old[5].id } else { cut };
        assert_eq!((group.state().last, group.state().applied), (Some(last), Some(cut)));
        let (log, _requests) = open(&disk.after_crash(Keep::Nothing), 3).await.unwrap();
        let state = log.group(ShardId(0)).state();
        assert_eq!((state.last, state.applied), (Some(last), Some(cut)), "term {term}");
    }
}

/// A segment records no progress beyond the files that replaced it, so a partially applied entry
/// does not count as purged.
#[tokio::test(start_paused = true)]
async fn partially_applied_entry_survives_replacement_of_corrupted_files() {
    let of = |entity, expected| Op::event(entity, expected, vec![5; 9]);
    let first = [entry(1, 0, Vec::new()), entry(1, 1, vec![Op::Claim, of(0, 0), of(1, 0)])];
    let both = entry(1, 2, vec![of(0, 1), of(1, 1)]);
    let cut = first[1].id;

    let (_healthy, from) = open_group(&CrashDisk::default(), 1).await;
    commit(&from, &first).await;

    let disk = CrashDisk::default();
    let ((log, _requests), group) = open_group(&disk, 2).await;
    commit(&group, &first).await;
    group.purge(cut);
    log.maintain().await.unwrap();
    log.shutdown().await;
    let ((log, _requests), group) = open_group(&disk, 3).await;
    log.head(&entity(0, 0), Seq::ZERO).await.unwrap();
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
    assert!(
        matches!(waits, Err(JournalError::Unavailable { .. })),
        "maintenance should wait for the entry: {waits:?}"
    );
    assert!(!disk.names().contains(&current), "{current} was not sealed: {:?}", disk.names());

    let (log, _requests) = open(&disk.after_crash(Keep::Nothing), 4).await.unwrap();
    for n in 0..2 {
        assert_eq!(last_seq(&log, n).await, 2, "entity {n}");
    }
}
