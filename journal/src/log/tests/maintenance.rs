//! Tests of sealing, merging and compaction: the space they reclaim, what must not block them, and
//! which files are read.

use std::sync::mpsc as threads;

use super::*;

/// A log whose shard 0 applies and releases every entry immediately.
struct Fixture {
    disk: CrashDisk,
    log: Arc<NodeLog>,
    group: GroupLog,
    requests: mpsc::UnboundedReceiver<LogRequest>,
}

impl Fixture {
    /// Opens a log that merges files up to `merged_bytes`, and writes its first entry and a claim.
    async fn new(merged_bytes: u64) -> Self {
        Self::open(CrashDisk::default(), merged_bytes).await.claimed().await
    }

    async fn claimed(mut self) -> Self {
        self.write(Vec::new()).await;
        self.write(vec![Op::Claim]).await;
        self
    }

    async fn open(disk: CrashDisk, merged_bytes: u64) -> Self {
        let env = env(&disk, 1);
        Self::open_with(disk, env, merged_bytes).await
    }

    async fn open_with(disk: CrashDisk, env: Env, merged_bytes: u64) -> Self {
        let config = LogConfig { merged_bytes, ..config() };
        let (log, requests) = NodeLog::open(config, env).await.unwrap();
        let group = log.group(ShardId(0));
        Self { disk, log, group, requests }
    }

    /// Appends and applies an entry without releasing it.
    async fn commit(&self, ops: Vec<Op>) -> LogId {
        let index = self.group.state().last.map_or(0, |id| id.index + 1);
        let entry = logged(0, 1, index, ops).entry;
        commit(&self.group, std::slice::from_ref(&entry)).await;
        entry.id
    }

    async fn write(&mut self, ops: Vec<Op>) {
        self.group.purge(self.commit(ops).await);
    }

    /// Writes `count` events of 100 bytes, one per entry.
    async fn events(&mut self, of: usize, count: u64) {
        let first = self.log.head(&entity(0, of), Seq::ZERO).await.unwrap().last_seq.0;
        for expected in first..first + count {
            self.write(vec![Op::event(of, expected, vec![5; 100])]).await;
        }
    }

    /// Writes events and runs maintenance, which seals them.
    async fn sealed_events(&mut self, of: usize, count: u64) {
        self.events(of, count).await;
        self.log.maintain().await.unwrap();
    }

    async fn delete(&mut self, of: usize, to: u64) {
        self.write(vec![Op::Delete { entity: of, epoch: 1, to }]).await;
        assert_eq!(self.log.head(&entity(0, of), Seq::ZERO).await.unwrap().deleted_to, Seq(to));
    }

    fn applied(&self) -> u64 {
        self.group.state().applied.unwrap().index
    }

    async fn digest(&self, index: u64) -> Result<u64, JournalError> {
        Ok(self.group.digest(index, first_range()).await?.0.hash)
    }

    /// Returns the sealed files, oldest first.
    fn files(&self) -> Vec<Arc<dyn DiskFile>> {
        let mut names = self.disk.names();
        names.retain(|name| name.ends_with(".sealed"));
        names.sort();
        names.iter().map(|name| self.disk.open(&Path::new("/log").join(name)).unwrap()).collect()
    }

    /// Returns the sizes of the sealed files.
    fn sealed(&self) -> Vec<u64> {
        self.files().iter().map(|file| file.len().unwrap()).collect()
    }
}

/// Deleted events are counted in every file back to the previous deletion, so older files are
/// compacted too.
#[tokio::test(start_paused = true)]
async fn deletion_reclaims_space_in_all_files() {
    let mut fixture = Fixture::new(0).await;
    for _ in 0..3 {
        fixture.sealed_events(0, 50).await;
    }
    let before = fixture.sealed();
    assert_eq!(before.len(), 3, "{before:?}");
    fixture.delete(0, 150).await;
    fixture.sealed_events(0, 1).await;
    let after = fixture.sealed();
    assert!(before.iter().zip(&after).all(|(before, after)| after * 2 < *before), "{after:?}");
}

/// Deletions from before the log was opened count toward a file's compaction.
#[tokio::test(start_paused = true)]
async fn deletion_before_restart_reclaims_space() {
    let mut fixture = Fixture::new(0).await;
    fixture.events(0, 30).await;
    fixture.sealed_events(1, 30).await;
    let before = fixture.sealed()[0];
    fixture.delete(0, 30).await;
    fixture.log.shutdown().await;
    let fixture = Fixture::open(fixture.disk, 0).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = fixture.sealed()[0];
    assert!(after + 3000 < before, "{before} bytes before, {after} after");
}

#[tokio::test(start_paused = true)]
async fn counting_deleted_events_reads_each_file_once() {
    let mut fixture = Fixture::new(0).await;
    for file in 0..12 {
        for n in 1..=20 {
            fixture.events(20 * file + n, 1).await;
        }
        fixture.events(0, 1).await;
        fixture.delete(0, file as u64 + 1).await;
        fixture.log.maintain().await.unwrap();
    }
    assert_eq!(fixture.sealed().len(), 12);
    fixture.log.shutdown().await;
    let (disk, before) = (fixture.disk.clone(), fixture.disk.reads());
    let _kept = Fixture::open(fixture.disk, 0).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let reads = disk.reads() - before;
    assert!(reads < 1000, "{reads} reads for 12 files with 21 entities");
}

/// An intermediate file is unreadable, so the lookup succeeds only if it stops at the newest
/// deletion.
#[tokio::test(start_paused = true)]
async fn deletion_lookup_stops_at_newest_deletion() {
    let mut fixture = Fixture::new(0).await;
    fixture.sealed_events(0, 30).await;
    fixture.events(0, 30).await;
    fixture.delete(0, 1).await;
    fixture.log.maintain().await.unwrap();
    let before = fixture.sealed()[0];
    fixture.delete(0, 30).await;
    fixture.log.shutdown().await;
    let between = fixture.files().remove(1);
    let mut bytes = vec![0; between.len().unwrap() as usize];
    between.read_exact_at(0, &mut bytes).unwrap();
    // The last occurrence of the entity's name is in the file's index.
    let name = bytes.windows(5).rposition(|name| name == b"order").unwrap();
    between.write_at(name as u64, b"ORDER").unwrap();
    let fixture = Fixture::open(fixture.disk, 0).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = fixture.sealed()[0];
    assert!(after + 3000 < before, "{before} bytes before, {after} after");
}

/// The oldest file is unreadable, so reads of new events succeed only if they stop before it.
#[tokio::test(start_paused = true)]
async fn old_files_are_not_read_for_new_events() {
    let mut fixture = Fixture::new(0).await;
    for _ in 0..2 {
        fixture.sealed_events(0, 20).await;
    }
    // Write enough other entities to evict this one's cached head.
    for other in 1..50 {
        fixture.events(other, 1).await;
    }
    let old = fixture.files().remove(0);
    old.write_at(64, &vec![0xff; old.len().unwrap() as usize - 64]).unwrap();
    fixture.write(vec![Op::event(0, 40, vec![5; 100])]).await;
    let replay =
        |from| fixture.log.replay(&entity(0, 0), ReplayRange::from(Seq(from))).try_concat();
    let seqs: Vec<_> = replay(21).await.unwrap().iter().map(|record| record.seq.0).collect();
    assert_eq!(seqs, (21..=41).collect::<Vec<_>>());
    assert!(
        matches!(replay(20).await, Err(JournalError::Corrupt(_))),
        "the oldest file should be corrupted"
    );
}

/// All sealed files are unreadable, so the listing succeeds only if it skips them.
#[tokio::test(start_paused = true)]
async fn listing_deletions_skips_files_without_any() {
    let mut fixture = Fixture::new(0).await;
    fixture.sealed_events(0, 50).await;
    fixture.disk.make_unreadable(".sealed");
    assert!(fixture.group.deletions().await.next().await.is_none());
}

/// The directory is unreadable, so the lookup succeeds only if the Bloom filter rules the entity
/// out.
#[tokio::test(start_paused = true)]
async fn bloom_filter_skips_directory_for_new_entities() {
    let mut fixture = Fixture::new(1 << 20).await;
    for other in 1..=300 {
        fixture.events(other, 1).await;
    }
    fixture.log.maintain().await.unwrap();
    fixture.log.verify().await.unwrap();
    let mut files = fixture.files();
    assert_eq!(files.len(), 1, "all files should be merged into one");
    let old = Sealed::open("/log/old".into(), files.remove(0)).unwrap();
    let Trailer { directory, pages, .. } = old.trailer;
    old.file.write_at(directory, &vec![0xff; pages as usize * PAGE_BYTES]).unwrap();
    assert!(
        fixture.log.head(&entity(0, 1), Seq::ZERO).await.is_err(),
        "the directory should be unreadable"
    );
    fixture.events(0, 1).await;
    assert_eq!(fixture.log.head(&entity(0, 0), Seq::ZERO).await.unwrap().last_seq, Seq(1));
}

/// A corrupted file is reported and skipped, and the others are merged.
#[tokio::test(start_paused = true)]
async fn corrupted_file_does_not_block_other_merges() {
    let mut fixture = Fixture::new(64 << 10).await;
    fixture.sealed_events(0, 50).await;
    fixture.files()[0].write_at(150, &[0xff; 4]).unwrap();
    fixture.events(0, 400).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let sizes = fixture.sealed();
    assert!(sizes[1] > 3 * sizes[0], "four files should be merged: {sizes:?}");
    let reported = |request: &LogRequest| {
        matches!(request, LogRequest::Repair(ShardId(0), JournalError::Corrupt(_)))
    };
    let requests: Vec<_> = std::iter::from_fn(|| fixture.requests.try_recv().ok()).collect();
    assert_eq!(requests.iter().filter(|request| reported(request)).count(), 1, "{requests:?}");
    let result = fixture.log.maintain().await;
    assert!(matches!(result, Err(JournalError::Corrupt(_))), "{result:?}");
}

/// Compaction runs even if there is no space to seal or merge, because it frees space.
#[tokio::test(start_paused = true)]
async fn full_disk_reclaims_deleted_events() {
    let mut fixture = Fixture::new(0).await;
    fixture.sealed_events(0, 60).await;
    fixture.disk.set_free_space(Some(8 << 10));
    let before = fixture.sealed()[0];
    assert!(before > 9 << 10, "a file of this size should not fit: {before}");
    fixture.events(1, 90).await;
    assert_eq!(fixture.log.usage().segments, 2, "one segment should be full");
    fixture.delete(0, 54).await;
    // The vote's group commit carries the marker that covers the deletion and allows the full
    // segment to be sealed.
    vote(&fixture.group, 1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = fixture.sealed();
    assert!(after[0] * 2 < before, "{before} bytes before, {after:?} after");
}

/// The threshold is lower while disk space is low, which makes room for incoming checkpoints.
#[tokio::test(start_paused = true)]
async fn rejected_checkpoint_lowers_compaction_threshold() {
    let mut fixture = Fixture::new(0).await;
    fixture.sealed_events(0, 50).await;
    let before = fixture.sealed()[0];
    fixture.delete(0, 12).await;
    // The vote's group commit carries the marker that covers the deletion.
    vote(&fixture.group, 1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(fixture.sealed(), [before], "too little is deleted to compact the file");
    let full = JournalError::DiskFull { message: "no space left".into() };
    fixture.group.record_checkpoint_failure(&full, Duration::ZERO);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = fixture.sealed()[0];
    assert!(after + 1000 < before, "{before} bytes before, {after} after");
}

#[tokio::test(start_paused = true)]
async fn merge_requires_free_disk_space() {
    let mut fixture = Fixture::new(0).await;
    for _ in 0..2 {
        fixture.sealed_events(0, 50).await;
    }
    fixture.log.shutdown().await;
    let disk = fixture.disk;
    let (env, mut begins, hold, _names) = gate(&disk, env(&disk, 1));
    drop(hold);
    // Enough for the next segment, but not for the contents of both files.
    disk.set_free_space(Some(20 << 10));
    let fixture = Fixture::open_with(disk, env, 64 << 10).await;
    let result = fixture.log.maintain().await;
    assert!(matches!(result, Err(JournalError::DiskFull { .. })), "{result:?}");
    let begun: Vec<_> = std::iter::from_fn(|| begins.try_recv().ok()).collect();
    assert!(begun.iter().all(|name| name.contains(".g1.")), "a merge was started: {begun:?}");
}

#[tokio::test(start_paused = true)]
async fn sealing_backs_off_on_full_disk() {
    let disk = CrashDisk::default();
    let (env, mut begins, hold, _names) = gate(&disk, env(&disk, 1));
    drop(hold);
    let mut fixture = Fixture::open_with(disk, env, 0).await.claimed().await;
    // Let the next segment be created, then leave no space for a sealed file.
    tokio::time::sleep(Duration::from_secs(1)).await;
    fixture.disk.set_free_space(Some(8 << 10));
    while fixture.log.usage().segments == 1 {
        fixture.events(0, 1).await;
    }
    vote(&fixture.group, 1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(100)).await;
    let tries = std::iter::from_fn(|| begins.try_recv().ok()).count();
    assert!((2..10).contains(&tries), "{tries} attempts in 100 s");
    fixture.disk.set_free_space(None);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(fixture.sealed().len(), 1, "the segment should be sealed once there is disk space");
}

/// Unapplied entries are rewritten to the newest segment, because the node may never learn whether
/// they were committed.
#[tokio::test(start_paused = true)]
async fn unapplied_entries_do_not_pin_segments() {
    let mut fixture = Fixture::new(64 << 10).await;
    let other = fixture.log.group(ShardId(1));
    vote(&other, 5).await.unwrap();
    let mut left = Vec::new();
    for index in 0..6 {
        left.push(logged(1, 1, index, vec![Op::event(0, index, vec![7; 500])]).entry);
        append(&other, left[index as usize..].to_vec()).await.unwrap();
        fixture.events(0, 40).await;
    }
    fixture.events(0, 1200).await;
    assert!(fixture.log.usage().segments > 10, "{:?}", fixture.log.usage());
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(fixture.log.usage().segments <= 4, "{:?}", fixture.log.usage());

    let fixture = Fixture::open(fixture.disk.after_crash(Keep::Nothing), 64 << 10).await;
    let other = fixture.log.group(ShardId(1));
    assert_eq!((other.state().applied, other.state().last), (None, Some(left[5].id)));
    assert_eq!(other.read(0, 6, usize::MAX).await.unwrap(), left);
    other.apply(&left).await.unwrap();
}

type Paths = mpsc::UnboundedReceiver<String>;

/// Makes `disk` wait for permission before creating a sealed file and before renaming a merged one.
///
/// Returns an environment with that disk, a receiver of the sealed files about to be created, a
/// sender that lets one operation proceed, and a receiver of rename targets.
fn gate(disk: &CrashDisk, env: Env) -> (Env, Paths, threads::Sender<()>, Paths) {
    let (creating, creations) = mpsc::unbounded_channel();
    let (renaming, renames) = mpsc::unbounded_channel();
    let (permit, permits) = threads::channel();
    let permits = Mutex::new(permits);
    disk.set_hook(move |operation| {
        let waits = match operation {
            Operation::Create(path) => {
                let is_sealed = path.to_string_lossy().ends_with(".sealed.tmp");
                if is_sealed {
                    let _ = creating.send(path.display().to_string());
                }
                is_sealed
            }
            Operation::RenameTo(path) => {
                let _ = renaming.send(path.display().to_string());
                path.to_string_lossy().contains(".g2.")
            }
        };
        if waits {
            // An error means that the test dropped the sender and no longer blocks the disk.
            let _ = permits.lock().recv();
        }
    });
    (Env { disk: Arc::new(disk.clone()), ..env }, creations, permit, renames)
}

/// The writer must not have to zero-fill the next segment itself during a long merge.
#[tokio::test]
async fn segments_are_preallocated_during_rewrites() {
    let disk = CrashDisk::default();
    let (env, mut begins, hold, mut names) = gate(&disk, Env::production());
    let mut fixture = Fixture::open_with(disk, env, 0).await.claimed().await;
    while begins.try_recv().is_err() {
        fixture.events(0, 1).await;
    }
    // Maintenance is blocked from here on. The writer takes the preallocated segment.
    let segments = fixture.log.usage().segments;
    while fixture.log.usage().segments == segments {
        fixture.events(0, 1).await;
    }
    while names.try_recv().is_ok() {}
    drop(hold);
    let first = names.recv().await.unwrap();
    assert!(first.ends_with(".log"), "{first} was created before the next segment");
}

#[tokio::test]
async fn segments_are_sealed_during_rewrites() {
    let disk = CrashDisk::default();
    let (env, mut begins, hold, mut names) = gate(&disk, Env::production());
    let mut fixture = Fixture::open_with(disk, env, 64 << 10).await.claimed().await;
    fixture.events(0, 100).await;
    assert!(fixture.log.usage().segments > 1, "the test needs something to merge");
    let log = fixture.log.clone();
    let maintained = tokio::spawn(async move { log.maintain().await });
    while !begins.recv().await.unwrap().contains(".g2.") {
        hold.send(()).unwrap();
    }
    // The merge is blocked from here on. Fill more segments than may stay unsealed.
    while fixture.log.usage().segments < 4 {
        fixture.events(0, 1).await;
    }
    vote(&fixture.group, 1).await.unwrap();
    while names.try_recv().is_ok() {}
    drop(hold);
    let first = loop {
        let name = names.recv().await.unwrap();
        if name.ends_with(".sealed") {
            break name;
        }
    };
    assert!(first.contains(".g1."), "{first} was completed before a segment was sealed");
    maintained.await.unwrap().unwrap();
}

/// Groups are asked to release entries during a rewrite too, because a segment cannot be sealed
/// until they do.
#[tokio::test]
async fn groups_release_entries_during_rewrites() {
    let disk = CrashDisk::default();
    let (env, mut begins, hold, _names) = gate(&disk, Env::production());
    let mut fixture = Fixture::open_with(disk, env, 64 << 10).await.claimed().await;
    fixture.events(0, 100).await;
    let log = fixture.log.clone();
    let maintained = tokio::spawn(async move { log.maintain().await });
    while !begins.recv().await.unwrap().contains(".g2.") {
        hold.send(()).unwrap();
    }
    // From here on, entries are released only on request.
    while fixture.log.usage().segments < 4 {
        let expected = fixture.log.head(&entity(0, 0), Seq::ZERO).await.unwrap().last_seq.0;
        fixture.commit(vec![Op::event(0, expected, vec![5; 100])]).await;
    }
    while fixture.requests.try_recv().is_ok() {}
    // Release requests are sent once per second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    // Let the merge run, but keep the rename of its output blocked.
    hold.send(()).unwrap();
    let asked = tokio::time::timeout(Duration::from_secs(10), fixture.requests.recv()).await;
    assert!(matches!(asked, Ok(Some(LogRequest::Release { .. }))), "{asked:?}");
    drop(hold);
    fixture.group.purge(fixture.group.state().applied.unwrap());
    maintained.await.unwrap().unwrap();
}

/// Runs jobs inline and makes the named worker panic.
struct Panics(&'static str);

impl Offload for Panics {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }

    fn worker(&self, name: &str, work: BoxFuture<'static, ()>) {
        let panics = name == self.0;
        tokio::spawn(async move {
            assert!(!panics, "planted");
            work.await;
        });
    }
}

#[tokio::test]
async fn worker_panic_fails_the_log() {
    for worker in ["duractor-log", "duractor-log-maintenance"] {
        let disk = CrashDisk::default();
        let env = Env { offload: Arc::new(Panics(worker)), ..env(&disk, 1) };
        let (log, _requests) = NodeLog::open(config(), env).await.unwrap();
        let reason = tokio::time::timeout(Duration::from_secs(10), log.stopped()).await;
        assert!(matches!(reason, Ok(JournalError::Failed { .. })), "{worker}: {reason:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn digest_depends_only_on_the_contents_at_its_cut() {
    let mut fixture = Fixture::new(1 << 20).await;
    fixture.events(0, 10).await;
    fixture.events(1, 10).await;
    fixture.delete(0, 4).await;
    let cut = fixture.applied();
    let digest = fixture.digest(cut).await.unwrap();
    assert_ne!(fixture.digest(cut - 1).await.unwrap(), digest, "before the deletion");
    fixture.log.maintain().await.unwrap();
    assert_eq!(fixture.digest(cut).await.unwrap(), digest, "after sealing");
    fixture.delete(0, 5).await;
    fixture.events(2, 1).await;
    assert_eq!(fixture.digest(cut).await.unwrap(), digest, "after later writes");

    // A marker lets compaction apply the deletions, although their segment is not sealed.
    let files = fixture.sealed();
    fixture.delete(1, 10).await;
    vote(&fixture.group, 1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(fixture.sealed().len() == 1 && fixture.sealed() < files, "the file was compacted");
    for _ in 0..2 {
        let refused = fixture.digest(cut).await;
        assert!(matches!(refused, Err(JournalError::Unavailable { .. })), "{refused:?}");
        fixture.digest(fixture.applied()).await.unwrap();
        fixture.log.maintain().await.unwrap();
    }
    // Other releases compare their digests with this one. Never change the expected value.
    assert_eq!(digest, 11_165_055_290_564_350_636);
}

/// Looking up every entity in every newer file would make a projection's rebuild quadratic.
#[tokio::test(start_paused = true)]
async fn tail_stops_looking_for_deletions_of_kinds_that_have_none() {
    const FILES: u64 = 16;
    let disk = CrashDisk::default();
    let config = LogConfig { shards: 1, merged_bytes: 0, ..config() };
    let log = Probe::open(config, env(&disk, 1)).await.unwrap();
    log.members(ShardId(0), "members".into()).await.unwrap();
    let epoch = log.claim(ShardId(0)).await.unwrap();
    let events = vec![NewEvent::new("placed", 1, "")];
    let batch = |id: &EntityId| AppendBatch { epoch, ..new_batch(id.clone(), 0, events.clone()) };
    for file in 0..FILES {
        for n in 0..20 {
            let order = EntityId::new("order", &format!("{file}-{n}")).unwrap();
            log.write(&batch(&order)).await.unwrap();
        }
        let cursor = EntityId::new("cursor", &file.to_string()).unwrap();
        log.write(&batch(&cursor)).await.unwrap();
        log.delete(&cursor, Seq(1), epoch).await.unwrap();
        log.maintain().await.unwrap();
    }
    let before = disk.reads();
    assert_eq!(log.tail(ShardId(0)).unwrap().len() as u64, FILES * 20);
    let reads = disk.reads() - before;
    assert!(reads < 5 * FILES * 20, "{reads} reads");
}

/// Returns a log with `files` sealed files, each with `each` entities of its own.
async fn log_with_files(disk: &CrashDisk, files: u64, each: u64) -> Probe {
    let config = LogConfig { shards: 1, merged_bytes: 0, segment_bytes: 1 << 16, ..config() };
    let log = Probe::open(config, env(disk, 1)).await.unwrap();
    log.members(ShardId(0), "members".into()).await.unwrap();
    let epoch = log.claim(ShardId(0)).await.unwrap();
    for n in 0..files * each {
        let batch = new_batch(order(n), 0, vec![NewEvent::new("placed", 1, "")]);
        log.write(&AppendBatch { epoch, ..batch }).await.unwrap();
        if (n + 1) % each == 0 {
            log.maintain().await.unwrap();
        }
    }
    log
}

fn order(n: u64) -> EntityId {
    EntityId::new("order", &n.to_string()).unwrap()
}

/// A lookup that read every file would allow only a few hundred new entities a second in a large log.
#[tokio::test(start_paused = true)]
async fn new_entities_are_looked_up_without_reading_the_files() {
    let disk = CrashDisk::default();
    let log = log_with_files(&disk, 40, 10).await;
    let before = disk.reads();
    for n in 400..1_400 {
        assert_eq!(log.head(&order(n)).await.unwrap().last_seq, Seq::ZERO);
    }
    let reads = disk.reads() - before;
    assert!(reads < 1_000, "{reads} reads for 1,000 entities and 40 files");
    for n in 0..400 {
        assert_eq!(log.head(&order(n)).await.unwrap().last_seq, Seq(1), "entity {n}");
    }
}

#[tokio::test(start_paused = true)]
async fn stored_entities_are_looked_up_without_reading_all_newer_files() {
    let disk = CrashDisk::default();
    let log = log_with_files(&disk, 200, 2).await;
    let before = disk.reads();
    for n in 0..400 {
        let events = log.replay(&order(n)).await.unwrap();
        assert_eq!(events.len(), 1, "entity {n}");
    }
    let reads = (disk.reads() - before) / 400;
    assert!((1..20).contains(&reads), "{reads} reads for each entity among 200 files");
}

#[tokio::test(start_paused = true)]
async fn many_entities_are_sealed_and_searched_for_erasures_with_few_reads() {
    const ENTITIES: u64 = 20_000;
    let disk = CrashDisk::default();
    let config = LogConfig { shards: 1, segment_bytes: 4 << 20, ..LogConfig::new(config().dir) };
    let journal = LogJournal::open(config, env(&disk, 1)).await.unwrap();
    let epoch = journal.claim(ShardId(0)).await.unwrap();
    let batch = |n| new_batch(order(n), 0, vec![NewEvent::new("placed", 1, "")]);
    let appends = (0..ENTITIES).map(|n| journal.append(AppendBatch { epoch, ..batch(n) }));
    try_join_all(appends).await.unwrap();
    let purge = async || {
        let before = disk.reads();
        let rewritten = journal.purger().unwrap().purge(Vec::new()).await.unwrap();
        (rewritten, disk.reads() - before)
    };
    let (_, reads) = purge().await;
    assert!(reads < ENTITIES / 10, "{reads} reads to seal");
    erasure::record(&*journal, Erasure::of(&order(7), 1), epoch, Timestamp(0)).await.unwrap();
    let (rewritten, reads) = purge().await;
    assert!(rewritten == 1 && reads < ENTITIES / 10, "{reads} reads to rewrite");
    let (rewritten, reads) = purge().await;
    assert!(rewritten == 0 && reads < 40, "{reads} reads of a directory with 80 pages");
}

#[tokio::test(start_paused = true)]
async fn purge_allocates_a_short_segment_unless_the_log_is_busy() {
    const SEGMENT: usize = 1 << 20;
    for (idle, allocated) in [(3_600, SEGMENT / 4), (1, SEGMENT)] {
        let disk = CrashDisk::default();
        let config = LogConfig { shards: 1, segment_bytes: SEGMENT as u64, ..config() };
        let journal = LogJournal::open(config, env(&disk, 1)).await.unwrap();
        let epoch = journal.claim(ShardId(0)).await.unwrap();
        let batch = new_batch(order(1), 0, vec![NewEvent::new("placed", 1, vec![7; 50_000])]);
        journal.append(AppendBatch { epoch, ..batch }).await.unwrap();
        tokio::time::sleep(Duration::from_secs(idle)).await;
        let before = disk.allocated();
        journal.purger().unwrap().purge(Vec::new()).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        let sealed = disk.allocated() - before - allocated;
        assert!(sealed < 100_000, "{sealed} bytes besides the segment after {idle} s");
    }
}

#[tokio::test(start_paused = true)]
async fn lookup_reads_one_directory_page_and_no_older_history() {
    let disk = CrashDisk::default();
    let config = LogConfig { shards: 1, merged_bytes: 0, segment_bytes: 1 << 20, ..config() };
    let journal = LogJournal::open(config, env(&disk, 1)).await.unwrap();
    let epoch = journal.claim(ShardId(0)).await.unwrap();
    let append = |n, expected| {
        let batch = new_batch(order(n), expected, vec![NewEvent::new("placed", 1, "")]);
        journal.append(AppendBatch { epoch, ..batch })
    };
    for file in 0..8 {
        append(0, file).await.unwrap();
        try_join_all((1..=600).map(|n| append(file * 600 + n, 0))).await.unwrap();
        journal.maintain().await.unwrap();
    }
    let before = disk.reads();
    for n in 1..=4_800 {
        assert_eq!(journal.head(&order(n)).await.unwrap().last_seq, Seq(1), "entity {n}");
    }
    assert_eq!((disk.reads() - before) / 4_800, 2, "a directory page and the entity's frame");
    let before = disk.reads();
    assert_eq!(journal.head_from(&order(0), Seq(8)).await.unwrap().last_seq, Seq(8));
    assert_eq!(disk.reads() - before, 2, "only the newest of its eight files");
}

#[tokio::test(start_paused = true)]
async fn later_pages_of_a_listing_read_only_their_own_entities() {
    let disk = CrashDisk::default();
    let config = LogConfig { shards: 1, merged_bytes: 0, ..config() };
    let journal = LogJournal::open(config, env(&disk, 1)).await.unwrap();
    let epoch = journal.claim(ShardId(0)).await.unwrap();
    let batch = |n| new_batch(order(n), 0, vec![NewEvent::new("placed", 1, "")]);
    for n in 0..205 {
        journal.append(AppendBatch { epoch, ..batch(n) }).await.unwrap();
        if n % 10 == 9 {
            journal.maintain().await.unwrap();
        }
    }
    let (before, mut listed) = (disk.reads(), Vec::new());
    for _ in 0..42 {
        listed.extend(journal.entities(ShardId(0), listed.last(), 5).await.unwrap());
    }
    let reads = disk.reads() - before;
    assert_eq!(listed, sealed_file::entities(0..205));
    assert!(reads < 400, "{reads} reads for 200 entities in 20 files");
}

#[tokio::test(start_paused = true)]
async fn scrub_range_continues_without_a_seek() {
    let disk = CrashDisk::default();
    let log = log_with_files(&disk, 30, 40).await;
    let at = log.applied(ShardId(0)).unwrap().index;
    let read = async |from: Bytes| {
        let before = disk.reads();
        let (digest, _) = log.group(ShardId(0)).digest(at, from).await.unwrap();
        (digest, disk.reads() - before)
    };
    let second = read(first_range()).await.0.next.unwrap();
    let ((resumed, fewer), (sought, more)) = (read(second.clone()).await, read(second).await);
    assert_eq!(resumed, sought);
    assert!(fewer + 30 <= more, "{fewer} reads instead of {more} for 30 files");
}

/// A range of a scrub begins with a seek if the files have changed.
#[tokio::test(start_paused = true)]
async fn seek_reads_no_entities_before_its_target() {
    let disk = CrashDisk::default();
    let log = log_with_files(&disk, 3, 100).await;
    let mut image = log.image(ShardId(0), log.applied(ShardId(0)).unwrap()).await.unwrap();
    let target = sealed_file::entities(0..300).swap_remove(250);
    let before = disk.reads();
    image.seek(&crate::log::format::chunk::ImageCursor::Entity(target).encode()).unwrap();
    let reads = disk.reads() - before;
    assert!(reads <= 3 * 4, "{reads} reads for 3 files");
}

#[tokio::test(start_paused = true)]
async fn background_work_gets_a_quarter_of_a_busy_log_and_all_of_an_idle_one() {
    let fixture = Fixture::new(0).await;
    let (shared, step) = (fixture.log.shared(), Duration::from_millis(5));
    let work = async |is_busy: bool| {
        for _ in 0..100 {
            sleep(step).await;
            if is_busy {
                shared.sync_latency.write_queued();
            }
            sleep(shared.rest_after(step)).await;
        }
    };
    sleep(Duration::from_secs(1)).await;
    for (is_busy, expected_ms) in [(false, 500..700), (true, 3_900..4_100)] {
        let began = Instant::now();
        tokio::join!(work(is_busy), work(is_busy));
        assert!(expected_ms.contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    }
    // Work that does not pause delays the rest, but only until shortly after its end.
    let rests = (0..10_000).map(|_| shared.rest_after(step));
    assert_eq!(rests.max(), Some(32 * step));
    sleep(Duration::from_millis(2_100)).await;
    assert_eq!(shared.rest_after(step), Duration::ZERO);
}

#[tokio::test]
async fn only_large_events_get_large_segments() {
    for (event_bytes, per_entry, mebibytes) in [(250, 500, 16), (50_000, 2, 20)] {
        let disk = CrashDisk::default();
        let config = LogConfig { segment_bytes: 20 << 20, ..config() };
        let (log, requests) = NodeLog::open(config, env(&disk, 1)).await.unwrap();
        let group = log.group(ShardId(0));
        let mut fixture = Fixture { disk, log, group, requests }.claimed().await;
        let segments = |log: &NodeLog| log.shared().files.now().live.clone();
        let (first, mut seq) = (segments(&fixture.log)[0].clone(), 0..);
        assert_eq!(first.capacity, 16 << 20);
        while segments(&fixture.log).last().unwrap().id < first.id + 2 {
            let events =
                seq.by_ref().take(per_entry).map(|at| Op::event(0, at, vec![5; event_bytes]));
            fixture.write(events.collect()).await;
        }
        assert_eq!(segments(&fixture.log).last().unwrap().capacity, mebibytes << 20);
    }
}
