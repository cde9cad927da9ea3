//! Sealing, merging and compacting: what they give back, what must not hold them up, and which of the files
//! are read.

use std::{
    io,
    path::Path,
    sync::{Arc, Mutex, mpsc as threads},
    time::Duration,
};

use futures_util::{StreamExt, TryStreamExt, future::BoxFuture};
use tokio::sync::mpsc;

use super::{
    append, config,
    disk::{CrashDisk, Keep},
    env,
    model::{Op, entity, logged},
    vote,
};
use crate::{
    disk::{Disk, DiskFile, DiskLock},
    env::{Env, Offload},
    error::JournalError,
    id::{Seq, ShardId},
    journal::ReplayRange,
    log::{
        group_log::GroupLog,
        node_log::{NodeLog, Wish},
        segment::{
            footer::{PAGE_BYTES, Trailer},
            sealed::Sealed,
        },
        state::options::LogConfig,
    },
};

/// A log of which shard 0 applies and releases at once what is written.
struct Kept {
    disk: CrashDisk,
    log: Arc<NodeLog>,
    group: GroupLog,
    wishes: mpsc::UnboundedReceiver<Wish>,
}

impl Kept {
    /// Opens a log that merges files up to so many bytes, and has a first entry.
    async fn new(merged_bytes: u64) -> Self {
        let mut kept = Self::open(CrashDisk::default(), merged_bytes).await;
        kept.write(Vec::new()).await;
        kept.write(vec![Op::Claim]).await;
        kept
    }

    async fn open(disk: CrashDisk, merged_bytes: u64) -> Self {
        let env = env(&disk, 1);
        Self::open_with(disk, env, merged_bytes).await
    }

    async fn open_with(disk: CrashDisk, env: Env, merged_bytes: u64) -> Self {
        let config = LogConfig { merged_bytes, ..config() };
        let (log, wishes) = NodeLog::open(config, env).await.unwrap();
        let group = log.group(ShardId(0));
        Self { disk, log, group, wishes }
    }

    async fn write(&mut self, ops: Vec<Op>) {
        let index = self.group.state().last.map_or(0, |id| id.index + 1);
        let entry = logged(0, 1, index, ops).entry;
        append(&self.group, vec![entry.clone()]).await.unwrap();
        self.group.apply(std::slice::from_ref(&entry)).await.unwrap();
        self.group.purge(entry.id);
    }

    /// Writes so many events of 100 bytes, each by itself.
    async fn events(&mut self, of: usize, count: u64) {
        let first = self.log.head(&entity(0, of)).await.unwrap().last_seq.0;
        for expected in first..first + count {
            let events = vec![vec![5; 100]];
            self.write(vec![Op::Batch { entity: of, epoch: 1, expected, events, request: None }])
                .await;
        }
    }

    async fn delete(&mut self, of: usize, to: u64) {
        self.write(vec![Op::Delete { entity: of, epoch: 1, to }]).await;
        assert_eq!(self.log.head(&entity(0, of)).await.unwrap().deleted_to, Seq(to));
    }

    /// The sealed files, the oldest first.
    fn files(&self) -> Vec<Arc<dyn DiskFile>> {
        let mut names = self.disk.names();
        names.retain(|name| name.ends_with(".sealed"));
        names.sort();
        names.iter().map(|name| self.disk.open(&Path::new("/log").join(name)).unwrap()).collect()
    }

    /// Their sizes.
    fn sealed(&self) -> Vec<u64> {
        self.files().iter().map(|file| file.len().unwrap()).collect()
    }
}

/// Cause: events that a deletion took away were counted in the newest file that had one of them.
/// Consequence: older files held nothing but deleted events, and were never rewritten. Fix: they are
/// counted in all files, back to what was deleted before.
#[tokio::test(start_paused = true)]
async fn deleted_events_give_their_space_back_in_all_files() {
    let mut kept = Kept::new(0).await;
    for _ in 0..3 {
        kept.events(0, 50).await;
        kept.log.maintain().await.unwrap();
    }
    let before = kept.sealed();
    assert_eq!(before.len(), 3, "{before:?}");
    kept.delete(0, 150).await;
    kept.events(0, 1).await;
    kept.log.maintain().await.unwrap();
    let after = kept.sealed();
    assert!(before.iter().zip(&after).all(|(before, after)| after * 2 < *before), "{after:?}");
}

/// Cause: how many events of a file are deleted was known only of deletions since the log was opened.
/// Consequence: a file that is too large to be merged was never rewritten where the node restarted now and
/// then, however much of it was deleted. Fix: what was deleted before is counted after opening.
#[tokio::test(start_paused = true)]
async fn what_was_deleted_before_a_restart_gives_its_space_back() {
    let mut kept = Kept::new(0).await;
    kept.events(0, 30).await;
    kept.events(1, 30).await;
    kept.log.maintain().await.unwrap();
    let before = kept.sealed()[0];
    kept.delete(0, 30).await;
    kept.log.shutdown().await;
    let kept = Kept::open(kept.disk, 0).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = kept.sealed()[0];
    assert!(after + 3000 < before, "{before} bytes before, {after} after");
}

/// Cause: after a start, the entities of each file were looked for in all newer ones. Consequence: with
/// thousands of files, nothing was merged for a quarter of an hour. Fix: each file is read once, from the
/// newest back.
#[tokio::test(start_paused = true)]
async fn each_file_is_read_once_to_count_what_is_deleted() {
    let mut kept = Kept::new(0).await;
    for file in 0..12 {
        for n in 1..=20 {
            kept.events(20 * file + n, 1).await;
        }
        kept.events(0, 1).await;
        kept.delete(0, file as u64 + 1).await;
        kept.log.maintain().await.unwrap();
    }
    assert_eq!(kept.sealed().len(), 12);
    kept.log.shutdown().await;
    let (disk, before) = (kept.disk.clone(), kept.disk.reads());
    let _kept = Kept::open(kept.disk, 0).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let reads = disk.reads() - before;
    assert!(reads < 1000, "{reads} reads for 12 files with 21 entities");
}

/// Cause: who asked how far an entity is deleted looked into all newer files that have any deletion.
/// Consequence: with many files and entities it took hours to rewrite one. Fix: the newest deletion that is
/// found says it. Here a file between cannot be read.
#[tokio::test(start_paused = true)]
async fn the_newest_deletion_is_enough() {
    let mut kept = Kept::new(0).await;
    kept.events(0, 30).await;
    kept.log.maintain().await.unwrap();
    kept.events(0, 30).await;
    kept.delete(0, 1).await;
    kept.log.maintain().await.unwrap();
    let before = kept.sealed()[0];
    kept.delete(0, 30).await;
    kept.log.shutdown().await;
    let between = kept.files().remove(1);
    let mut bytes = vec![0; between.len().unwrap() as usize];
    between.read_exact_at(0, &mut bytes).unwrap();
    // The last time that the entity is named is where the file's index has it.
    let name = bytes.windows(5).rposition(|name| name == b"order").unwrap();
    between.write_at(name as u64, b"ORDER").unwrap();
    let kept = Kept::open(kept.disk, 0).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = kept.sealed()[0];
    assert!(after + 3000 < before, "{before} bytes before, {after} after");
}

/// Cause: who asked for an entity's newest event, or for those after a snapshot, went back through all files
/// to its first one. Consequence: with many files, the first command after a while took long. Fix: it stops
/// where older files have nothing more to say. Here the oldest cannot be read.
#[tokio::test(start_paused = true)]
async fn old_files_are_not_read_for_new_events() {
    let mut kept = Kept::new(0).await;
    for _ in 0..2 {
        kept.events(0, 20).await;
        kept.log.maintain().await.unwrap();
    }
    // So many others that its head is forgotten.
    for other in 1..50 {
        kept.events(other, 1).await;
    }
    let old = kept.files().remove(0);
    old.write_at(64, &vec![0xff; old.len().unwrap() as usize - 64]).unwrap();
    let (expected, events) = (40, vec![vec![5; 100]]);
    kept.write(vec![Op::Batch { entity: 0, epoch: 1, expected, events, request: None }]).await;
    let replay = |from| kept.log.replay(&entity(0, 0), ReplayRange::from(Seq(from))).try_concat();
    let seqs: Vec<_> = replay(21).await.unwrap().iter().map(|record| record.seq.0).collect();
    assert_eq!(seqs, (21..=41).collect::<Vec<_>>());
    assert!(matches!(replay(20).await, Err(JournalError::Corrupt(_))), "the oldest is damaged");
}

/// Cause: who asked for the deletions of a shard went through all its entities, also where none has any.
/// Consequence: each replica that was to vote read the indexes of all files first. Fix: the log knows of each
/// file whether it has deletions. Here none can be read.
#[tokio::test(start_paused = true)]
async fn nothing_is_read_where_nothing_is_deleted() {
    let mut kept = Kept::new(0).await;
    kept.events(0, 50).await;
    kept.log.maintain().await.unwrap();
    kept.disk.wear_out(".sealed");
    assert!(kept.group.deletions().await.next().await.is_none());
}

/// Cause: whoever asked for an entity that is new looked for it in the directories of all files. Consequence:
/// with many files, the first event of each entity held up its shard on every replica. Fix: a file's filter
/// says that it is not there. Here the directory cannot be read.
#[tokio::test(start_paused = true)]
async fn new_entities_are_not_looked_for_in_old_files() {
    let mut kept = Kept::new(1 << 20).await;
    for other in 1..=300 {
        kept.events(other, 1).await;
    }
    kept.log.maintain().await.unwrap();
    kept.log.verify().await.unwrap();
    let mut files = kept.files();
    assert_eq!(files.len(), 1, "all are merged");
    let old = Sealed::open("/log/old".into(), files.remove(0)).unwrap();
    let Trailer { directory, pages, .. } = old.trailer;
    old.file.write_at(directory, &vec![0xff; pages as usize * PAGE_BYTES]).unwrap();
    assert!(kept.log.head(&entity(0, 1)).await.is_err(), "it cannot be read");
    kept.events(0, 1).await;
    assert_eq!(kept.log.head(&entity(0, 0)).await.unwrap().last_seq, Seq(1));
}

/// Cause: a merge that met damage was tried again each second, and nothing else was done. Consequence:
/// all the files of the node stayed as they were, and no other replica was asked for the damaged ones.
/// Fix: a damaged file is left alone and reported, and the others are merged.
#[tokio::test(start_paused = true)]
async fn a_damaged_file_holds_up_no_other() {
    let mut kept = Kept::new(64 << 10).await;
    kept.events(0, 50).await;
    kept.log.maintain().await.unwrap();
    kept.files()[0].write_at(150, &[0xff; 4]).unwrap();
    kept.events(0, 400).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let sizes = kept.sealed();
    assert!(sizes[1] > 3 * sizes[0], "four are merged: {sizes:?}");
    let reported = |wish: &Wish| matches!(wish, Wish::Mend(ShardId(0), JournalError::Corrupt(_)));
    let wishes: Vec<_> = std::iter::from_fn(|| kept.wishes.try_recv().ok()).collect();
    assert_eq!(wishes.iter().filter(|wish| reported(wish)).count(), 1, "{wishes:?}");
    let told = kept.log.maintain().await;
    assert!(matches!(told, Err(JournalError::Corrupt(_))), "{told:?}");
}

/// Cause: where there was no room to seal a segment or to merge files, nothing else was tried.
/// Consequence: a full disk stayed full, however much was deleted. Fix: what gives room back is done all
/// the same.
#[tokio::test(start_paused = true)]
async fn a_full_disk_gets_the_room_of_deleted_events() {
    let mut kept = Kept::new(0).await;
    kept.events(0, 60).await;
    kept.log.maintain().await.unwrap();
    kept.disk.set_room(Some(8 << 10));
    let before = kept.sealed()[0];
    assert!(before > 9 << 10, "a file like this has no room: {before}");
    kept.events(1, 90).await;
    assert_eq!(kept.log.usage().segments, 2, "one is full");
    kept.delete(0, 54).await;
    // With it goes the mark that tells of the deletion, and lets the full segment be sealed.
    vote(&kept.group, 1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = kept.sealed();
    assert!(after[0] * 2 < before, "{before} bytes before, now {after:?}");
}

/// Cause: a file was rewritten only where 30 % of it was deleted or replaced, whatever room there was.
/// Consequence: copies of shards got no room, though others were installed and had replaced much. Fix: while
/// room is short, less is enough.
#[tokio::test(start_paused = true)]
async fn a_copy_that_has_no_room_gets_that_of_few_deleted_events() {
    let mut kept = Kept::new(0).await;
    kept.events(0, 50).await;
    kept.log.maintain().await.unwrap();
    let before = kept.sealed()[0];
    kept.delete(0, 12).await;
    // With it goes the mark that tells of the deletion.
    vote(&kept.group, 1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(kept.sealed(), [before], "it is not worth it");
    let full = JournalError::DiskFull { message: "no room".into() };
    kept.group.not_taken(&full, Duration::ZERO);
    tokio::time::sleep(Duration::from_secs(3)).await;
    let after = kept.sealed()[0];
    assert!(after + 1000 < before, "{before} bytes before, {after} after");
}

/// Cause: files were merged whatever room there was. Consequence: on a disk that is nearly full, each try took
/// the last byte from others, and failed all the same. Fix: the system is asked first.
#[tokio::test(start_paused = true)]
async fn files_are_merged_only_where_there_is_room() {
    let mut kept = Kept::new(0).await;
    for _ in 0..2 {
        kept.events(0, 50).await;
        kept.log.maintain().await.unwrap();
    }
    kept.log.shutdown().await;
    let disk = kept.disk;
    let (env, mut begins, hold, _names) = held(&disk, env(&disk, 1));
    drop(hold);
    // Enough for the next segment, and not for what is in both files.
    disk.set_room(Some(20 << 10));
    let kept = Kept::open_with(disk, env, 64 << 10).await;
    let told = kept.log.maintain().await;
    assert!(matches!(told, Err(JournalError::DiskFull { .. })), "{told:?}");
    let begun: Vec<_> = std::iter::from_fn(|| begins.try_recv().ok()).collect();
    assert!(begun.iter().all(|name| name.contains(".g1.")), "a merge was begun: {begun:?}");
}

/// Cause: what had no room was tried again each second. Consequence: the disk was written to in vain, and
/// others had not a byte for a moment each time. Fix: it is tried less and less often, until room comes.
#[tokio::test(start_paused = true)]
async fn what_has_no_room_is_not_tried_each_second() {
    let disk = CrashDisk::default();
    let (env, mut begins, hold, _names) = held(&disk, env(&disk, 1));
    drop(hold);
    let mut kept = Kept::open_with(disk, env, 0).await;
    kept.write(Vec::new()).await;
    kept.write(vec![Op::Claim]).await;
    // The next segment is made, and then there is no room for a sealed file.
    tokio::time::sleep(Duration::from_secs(1)).await;
    kept.disk.set_room(Some(8 << 10));
    while kept.log.usage().segments == 1 {
        kept.events(0, 1).await;
    }
    vote(&kept.group, 1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(100)).await;
    let tries = std::iter::from_fn(|| begins.try_recv().ok()).count();
    assert!((2..10).contains(&tries), "{tries} times in 100 s");
    kept.disk.set_room(None);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(kept.sealed().len(), 1, "there is room");
}

/// Cause: a segment was kept for as long as it had an entry that was not applied. When a shard had moved to
/// other nodes, nobody told whether its last entries here were committed. Consequence: no segment of the
/// node was sealed any more, of whatever shard, also after restarts; memory and disk filled up. Fix: such
/// entries are written again in the newest segment.
#[tokio::test(start_paused = true)]
async fn entries_that_are_never_applied_keep_no_segments() {
    let mut kept = Kept::new(64 << 10).await;
    let other = kept.log.group(ShardId(1));
    vote(&other, 5).await.unwrap();
    let mut left = Vec::new();
    for index in 0..6 {
        let events = vec![vec![7; 500]];
        let batch = Op::Batch { entity: 0, epoch: 1, expected: index, events, request: None };
        left.push(logged(1, 1, index, vec![batch]).entry);
        append(&other, left[index as usize..].to_vec()).await.unwrap();
        kept.events(0, 40).await;
    }
    kept.events(0, 1200).await;
    assert!(kept.log.usage().segments > 10, "{:?}", kept.log.usage());
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(kept.log.usage().segments <= 4, "{:?}", kept.log.usage());

    let kept = Kept::open(kept.disk.after_crash(Keep::Nothing), 64 << 10).await;
    let other = kept.log.group(ShardId(1));
    assert_eq!((other.state().applied, other.state().last), (None, Some(left[5].id)));
    assert_eq!(other.read(0, 6, usize::MAX).await.unwrap(), left);
    other.apply(&left).await.unwrap();
}

/// A disk on which a sealed file is begun only when it may be, and a merged one gets its name.
struct Held {
    disk: CrashDisk,
    /// Hears which.
    begun: mpsc::UnboundedSender<String>,
    may_go_on: Mutex<threads::Receiver<()>>,
    /// Hears the names that files get.
    named: mpsc::UnboundedSender<String>,
}

type Heard = mpsc::UnboundedReceiver<String>;

/// An environment with such a disk; what hears of files that are begun, what lets one go on, and what hears of names.
fn held(disk: &CrashDisk, env: Env) -> (Env, Heard, threads::Sender<()>, Heard) {
    let (begun, begins) = mpsc::unbounded_channel();
    let (hold, may_go_on) = threads::channel();
    let (named, names) = mpsc::unbounded_channel();
    let held = Held { disk: disk.clone(), begun, may_go_on: Mutex::new(may_go_on), named };
    (Env { disk: Arc::new(held), ..env }, begins, hold, names)
}

impl Disk for Held {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        if path.to_string_lossy().ends_with(".sealed.tmp") {
            let _ = self.begun.send(path.display().to_string());
            // An error means that nobody holds it any more.
            let _ = self.may_go_on.lock().unwrap().recv();
        }
        self.disk.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let name = to.display().to_string();
        let is_merged = name.contains(".g2.");
        let _ = self.named.send(name);
        if is_merged {
            let _ = self.may_go_on.lock().unwrap().recv();
        }
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(path)
    }

    fn check_room(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        self.disk.check_room(dir, bytes)
    }
}

/// Cause: segments were made ahead of need only between two files that were rewritten. Consequence:
/// during a long merge the writer had to fill the next one with zeros by itself, and all commits of the
/// node waited for that. Fix: segments are made during a merge as well.
#[tokio::test]
async fn segments_are_made_while_files_are_rewritten() {
    let disk = CrashDisk::default();
    let (env, mut begins, hold, mut names) = held(&disk, Env::production());
    let mut kept = Kept::open_with(disk, env, 0).await;
    kept.write(Vec::new()).await;
    kept.write(vec![Op::Claim]).await;
    while begins.try_recv().is_err() {
        kept.events(0, 1).await;
    }
    // From here on the maintenance is held up. The writer takes the segment that was made before.
    let segments = kept.log.usage().segments;
    while kept.log.usage().segments == segments {
        kept.events(0, 1).await;
    }
    while names.try_recv().is_ok() {}
    drop(hold);
    let first = names.recv().await.unwrap();
    assert!(first.ends_with(".log"), "{first} was made before the next segment");
}

/// Cause: no segment was sealed while files were rewritten. Consequence: during a long merge full segments
/// piled up in memory, and each commit waited for them in vain. Fix: those that are due are sealed in
/// between.
#[tokio::test]
async fn segments_are_sealed_while_files_are_rewritten() {
    let disk = CrashDisk::default();
    let (env, mut begins, hold, mut names) = held(&disk, Env::production());
    let mut kept = Kept::open_with(disk, env, 64 << 10).await;
    kept.write(Vec::new()).await;
    kept.write(vec![Op::Claim]).await;
    kept.events(0, 100).await;
    assert!(kept.log.usage().segments > 1, "there will be something to merge");
    let log = kept.log.clone();
    let maintained = tokio::spawn(async move { log.maintain().await });
    while !begins.recv().await.unwrap().contains(".g2.") {
        hold.send(()).unwrap();
    }
    // From here on the merge is held up. More segments fill up than may wait.
    while kept.log.usage().segments < 4 {
        kept.events(0, 1).await;
    }
    vote(&kept.group, 1).await.unwrap();
    while names.try_recv().is_ok() {}
    drop(hold);
    let first = loop {
        let name = names.recv().await.unwrap();
        if name.ends_with(".sealed") {
            break name;
        }
    };
    assert!(first.contains(".g1."), "{first} was complete before a segment was sealed");
    maintained.await.unwrap().unwrap();
}

/// Cause: groups were asked to let go of entries between two rewrites alone, and no segment is sealed before. Consequence:
/// while files were rewritten for hours, segments piled up in memory. Fix: groups are asked meanwhile.
#[tokio::test]
async fn groups_let_go_of_entries_while_files_are_rewritten() {
    let disk = CrashDisk::default();
    let (env, mut begins, hold, _names) = held(&disk, Env::production());
    let mut kept = Kept::open_with(disk, env, 64 << 10).await;
    kept.write(Vec::new()).await;
    kept.write(vec![Op::Claim]).await;
    kept.events(0, 100).await;
    let log = kept.log.clone();
    let maintained = tokio::spawn(async move { log.maintain().await });
    while !begins.recv().await.unwrap().contains(".g2.") {
        hold.send(()).unwrap();
    }
    // From here on nothing is released unasked.
    while kept.log.usage().segments < 4 {
        let expected = kept.log.head(&entity(0, 0)).await.unwrap().last_seq.0;
        let events = vec![vec![5; 100]];
        let batch = Op::Batch { entity: 0, epoch: 1, expected, events, request: None };
        let index = kept.group.state().last.map_or(0, |id| id.index + 1);
        let entry = logged(0, 1, index, vec![batch]).entry;
        append(&kept.group, vec![entry.clone()]).await.unwrap();
        kept.group.apply(std::slice::from_ref(&entry)).await.unwrap();
    }
    while kept.wishes.try_recv().is_ok() {}
    // They are asked once a second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The files are merged now, and what comes of that gets no name yet.
    hold.send(()).unwrap();
    let asked = tokio::time::timeout(Duration::from_secs(10), kept.wishes.recv()).await;
    assert!(matches!(asked, Ok(Some(Wish::Release { .. }))), "{asked:?}");
    drop(hold);
    kept.group.purge(kept.group.state().applied.unwrap());
    maintained.await.unwrap().unwrap();
}

/// Runs everything at once but one worker, which panics.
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

/// Cause: a worker that panicked told nobody, as one does whose logger cannot write to a full disk. Consequence: writes
/// waited for ever, and the node seemed to be well. Fix: the log has failed then.
#[tokio::test]
async fn a_log_whose_worker_panicked_has_failed() {
    for worker in ["duractor-log", "duractor-log-maintenance"] {
        let disk = CrashDisk::default();
        let env = Env { offload: Arc::new(Panics(worker)), ..env(&disk, 1) };
        let (log, _wishes) = NodeLog::open(config(), env).await.unwrap();
        let why = tokio::time::timeout(Duration::from_secs(10), log.stopped()).await;
        assert!(matches!(why, Ok(JournalError::Failed { .. })), "{worker}: {why:?}");
    }
}
