//! Tests of the log's files: golden bytes, corruption, torn tails and the directory lock.

use super::*;

const HEADER: usize = 64;
const FRAME_HEADER: usize = 32;
/// Offset of the kind byte in a frame, and its value for an event batch.
const KIND: usize = 12;
const BATCH: u8 = 1;

/// A counter used as entropy, so that the files are reproducible.
struct Counter(AtomicU64);

impl Entropy for Counter {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// The real file system, except that every third cached read reports a cache miss.
struct CacheMissDisk(StdDisk);

struct CacheMissFile(Arc<dyn DiskFile>, AtomicU64);

impl Disk for CacheMissDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(CacheMissFile(self.0.create(path)?, AtomicU64::new(0))))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(CacheMissFile(self.0.open(path)?, AtomicU64::new(0))))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.0.lock(path)
    }
}

impl DiskFile for CacheMissFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buf)
    }

    fn read_cached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<bool> {
        let n = self.1.fetch_add(1, Ordering::Relaxed);
        Ok(n % 3 != 2 && self.0.read_at(offset, buf)? == buf.len())
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
}

/// After a cache miss, a replay keeps what it has learned about where the entity's events end.
#[tokio::test]
async fn replay_continues_after_cache_miss() {
    let dir = tempfile::tempdir().expect("a directory");
    let env = Env { disk: Arc::new(CacheMissDisk(StdDisk)), ..env() };
    let journal = LogJournal::open(config(dir.path()), env).await.expect("the log opens");
    claim_all(&journal).await;
    for seq in 0..300 {
        append(&journal, "a", seq, &[3; 300]).await;
        append(&journal, "b", seq, &[4; 30]).await;
        if seq == 200 {
            journal.maintain().await.expect("maintenance");
        }
    }
    for _ in 0..20 {
        assert_eq!(replay(&journal, "a").await.expect("readable"), vec![vec![3; 300]; 300]);
        assert_eq!(replay(&journal, "b").await.expect("readable"), vec![vec![4; 30]; 300]);
        assert_eq!(journal.head(&entity("a")).await.expect("a head").last_seq, Seq(300));
    }
}

fn env() -> Env {
    Env { entropy: Arc::new(Counter(AtomicU64::new(1))), ..Env::production() }
}

fn config(dir: &Path) -> LogConfig {
    let mut config = LogConfig::new(dir);
    config.shards = 2;
    config.segment_bytes = 16 << 10;
    config
}

async fn open(dir: &Path) -> Arc<LogJournal> {
    try_open(dir).await.expect("the log opens")
}

async fn try_open(dir: &Path) -> Result<Arc<LogJournal>, JournalError> {
    LogJournal::open(config(dir), env()).await
}

fn entity(key: &str) -> EntityId {
    EntityId::new("order", key).expect("valid")
}

fn batch(key: &str, expected: u64, payload: &'static [u8]) -> AppendBatch {
    let id = RequestId::new("r").expect("valid");
    let request = (expected == 1).then(|| Request { id, reply: b"reply"[..].into() });
    let events = vec![NewEvent::new("placed", 1, payload)];
    AppendBatch { request, ..new_batch(entity(key), expected, 1_000, events) }
}

async fn append(journal: &LogJournal, key: &str, expected: u64, payload: &'static [u8]) {
    journal.append(batch(key, expected, payload)).await.expect("an append");
}

async fn claim_all(journal: &LogJournal) {
    for shard in 0..journal.shards() {
        journal.claim(ShardId(shard)).await.expect("a claim");
    }
}

/// Creates a log in a temporary directory and claims its shards.
async fn create() -> (TempDir, Arc<LogJournal>) {
    let dir = tempfile::tempdir().expect("a directory");
    let journal = open(dir.path()).await;
    claim_all(&journal).await;
    (dir, journal)
}

async fn replay(journal: &LogJournal, key: &str) -> Result<Vec<Vec<u8>>, JournalError> {
    let records = journal.replay(&entity(key), ReplayRange::ALL).try_concat().await?;
    Ok(records.iter().map(|record| record.event.payload.to_vec()).collect())
}

async fn probe(dir: &Path) -> Probe {
    let mut config = config(dir);
    // The golden bytes must not depend on timing.
    config.idle_mark_ms = None;
    Probe::open(config, env()).await.expect("the log opens")
}

/// Writes memberships, votes, claims, appends to two entities, a deletion and a sealed file. The
/// writes are sequential and bypass Raft, because group commit boundaries would otherwise depend on
/// timing.
async fn write_sample(dir: &Path) {
    let log = probe(dir).await;
    for shard in (0..2).map(ShardId) {
        log.members(shard, b"members"[..].into()).await.expect("durable");
        log.vote(shard, b"vote"[..].into()).await.expect("durable");
        log.claim(shard).await.expect("a claim");
    }
    for batch in [batch("a", 0, b"first"), batch("b", 0, b"other"), batch("a", 1, b"second")] {
        log.write(&batch).await.expect("an append");
    }
    let rejected = log.write(&batch("b", 0, b"refused")).await;
    assert!(matches!(rejected, Err(JournalError::WrongExpectedSeq { .. })), "{rejected:?}");
    log.delete(&entity("a"), Seq(1), Term(1)).await.expect("a deletion");
    log.maintain().await.expect("maintenance");
    log.write(&batch("a", 2, b"third")).await.expect("an append");
    let shard = entity("b").shard(2);
    log.members(shard, b"new members"[..].into()).await.expect("durable");
    log.shutdown().await;
}

fn golden_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/log-v2")
}

fn segment(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016}.log"))
}

/// Users have this format on disk, so a difference means that their logs may not open. A new format
/// gets a new version and its own directory next to this one, which must remain readable. Set
/// `DURACTOR_WRITE_GOLDEN=1` to write the files.
#[tokio::test]
async fn files_match_golden_bytes() {
    let dir = tempfile::tempdir().expect("a directory");
    write_sample(dir.path()).await;
    let mut names = StdDisk.list(dir.path()).expect("a directory");
    names.retain(|name| name != "LOCK");
    let write = std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some();
    for name in &names {
        let made = fs::read(dir.path().join(name)).expect("a file");
        // Golden files omit a segment's trailing zeros.
        let kept = match name.ends_with(".log") {
            true => made.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1),
            false => made.len(),
        };
        let golden = golden_dir().join(name);
        if write {
            fs::create_dir_all(golden_dir()).expect("a directory");
            fs::write(&golden, &made[..kept]).expect("written");
        }
        let golden = fs::read(&golden).unwrap_or_default();
        assert!(golden == made[..kept], "{name} differs from its golden file");
    }
    let golden = fs::read_dir(golden_dir()).expect("golden files").count();
    assert_eq!(golden, names.len(), "the number of files differs from the golden set");
}

#[tokio::test]
async fn golden_files_open() {
    let dir = tempfile::tempdir().expect("a directory");
    for path in paths_in(&golden_dir()) {
        let mut bytes = fs::read(&path).expect("a file");
        if path.extension().is_some_and(|e| e == "log") {
            bytes.resize(16 << 10, 0);
        }
        fs::write(dir.path().join(path.file_name().expect("a name")), bytes).expect("written");
    }
    let log = probe(dir.path()).await;
    let payloads = async |key| {
        let records = log.replay(&entity(key)).await.expect("readable");
        records.into_iter().map(|record| record.event.payload.to_vec()).collect::<Vec<_>>()
    };
    assert_eq!(payloads("a").await, [&b"second"[..], b"third"]);
    assert_eq!(payloads("b").await, [b"other"]);
    for shard in (0..2).map(ShardId) {
        assert_eq!(log.voted(shard).as_deref(), Some(&b"vote"[..]));
        let members = if shard == entity("b").shard(2) { &b"new members"[..] } else { b"members" };
        assert_eq!(log.membership(shard).as_deref(), Some(members));
    }
    log.write(&batch("a", 3, b"fourth")).await.expect("an append");
}

#[tokio::test]
async fn log_reopens_after_unclean_shutdown() {
    let (dir, journal) = create().await;
    append(&journal, "a", 0, b"first").await;
    let copy = tempfile::tempdir().expect("a directory");
    for path in paths_in(dir.path()) {
        fs::copy(&path, copy.path().join(path.file_name().expect("a name"))).expect("copied");
    }
    let reopened = open(copy.path()).await;
    assert_eq!(replay(&reopened, "a").await.expect("readable"), [b"first"]);
}

/// Opening fails if the caller expects a specific log ID and the log's files are missing.
#[tokio::test]
async fn missing_log_with_known_id_is_not_recreated() {
    let dir = tempfile::tempdir().expect("a directory");
    let journal = open(dir.path()).await;
    let mut config = config(dir.path());
    config.log_id = Some(journal.log_id());
    journal.shutdown().await;
    let journal = LogJournal::open(config.clone(), env()).await.expect("the log exists");
    journal.shutdown().await;
    // Delete everything except META first, then META as well.
    for left in ["META", ""] {
        for path in paths_in(dir.path()).filter(|path| path.file_name() != Some(left.as_ref())) {
            fs::remove_file(path).expect("removed");
        }
        let opened = LogJournal::open(config.clone(), env()).await;
        assert!(matches!(opened, Err(JournalError::Corrupt(_))), "with {left:?} left");
    }
}

/// A node forced to be the only voter skips many terms, so that it reuses no epoch or fencing token
/// of the lost nodes.
#[tokio::test]
async fn forced_single_voter_skips_epochs_of_lost_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let journal = open(dir.path()).await;
    let before = journal.claim(ShardId(0)).await.expect("a claim");
    journal.shutdown().await;
    let me = Member::new(1, 1);
    let forced = LogJournal::force_single_voter(config(dir.path()), env(), me).await;
    assert_eq!(forced.expect("forced"), [ShardId(0), ShardId(1)]);
    let journal = open(dir.path()).await;
    let after = journal.claim(ShardId(0)).await.expect("a claim");
    assert!(after.0 > before.0 + 50_000, "{before:?} before, {after:?} after");
}

/// Returns the byte ranges of a segment's frames.
fn frames(bytes: &[u8]) -> Vec<std::ops::Range<usize>> {
    let (mut at, mut found) = (HEADER, Vec::new());
    while bytes[at..at + 4] != [0; 4] {
        let len = u32::from_le_bytes(bytes[at + 4..at + 8].try_into().expect("four bytes"));
        let end = at + FRAME_HEADER + len as usize;
        found.push(at..end);
        at = end;
    }
    found
}

/// Returns a stopped log with three events, and the bytes of its segment.
async fn three_events() -> (TempDir, Vec<u8>) {
    let (dir, journal) = create().await;
    append(&journal, "a", 0, b"first").await;
    append(&journal, "a", 1, b"second").await;
    append(&journal, "a", 2, b"third").await;
    journal.shutdown().await;
    let bytes = fs::read(segment(dir.path(), 1)).expect("the segment");
    (dir, bytes)
}

/// A crash during a write leaves a partial frame, which was never acknowledged.
#[tokio::test]
async fn torn_tail_is_discarded() {
    let (dir, whole) = three_events().await;
    // Without the frames written at shutdown, the last event is in the last group commit.
    let batch = |frame: &&std::ops::Range<usize>| whole[frame.start + KIND] == BATCH;
    let last = frames(&whole).iter().rfind(batch).expect("a batch").clone();
    for cut in [last.start + 1, last.start + 20, last.end - 1] {
        let mut bytes = whole.clone();
        bytes[cut..].fill(0);
        fs::write(segment(dir.path(), 1), &bytes).expect("written");
        let journal = open(dir.path()).await;
        assert_eq!(replay(&journal, "a").await.expect("readable"), [&b"first"[..], b"second"]);
        append(&journal, "a", 2, b"again").await;
        journal.shutdown().await;
        let journal = open(dir.path()).await;
        assert_eq!(replay(&journal, "a").await.expect("readable").len(), 3);
        journal.shutdown().await;
    }
}

/// Corruption followed by later records is not a torn tail: truncating there would lose
/// acknowledged events.
#[tokio::test]
async fn corruption_fails_open_without_truncating() {
    let (dir, whole) = three_events().await;
    let frames = frames(&whole);
    for frame in &frames[..frames.len() - 1] {
        for at in [frame.start, frame.start + 5, frame.end - 1] {
            let mut bytes = whole.clone();
            bytes[at] ^= 0x10;
            fs::write(segment(dir.path(), 1), &bytes).expect("written");
            match try_open(dir.path()).await {
                Err(JournalError::Corrupt(found)) => {
                    assert_eq!(found.offset, frame.start as u64, "{found}");
                }
                Err(other) => panic!("byte {at}: {other}"),
                Ok(_) => panic!("byte {at}: the corrupted log opened"),
            }
            assert_eq!(fs::read(segment(dir.path(), 1)).expect("the segment"), bytes, "untouched");
        }
    }
    fs::write(segment(dir.path(), 1), &whole).expect("written");
    let journal = open(dir.path()).await;
    assert_eq!(replay(&journal, "a").await.expect("readable").len(), 3);
}

#[tokio::test]
async fn corruption_in_sealed_file_affects_only_its_entity() {
    let (dir, journal) = create().await;
    append(&journal, "a", 0, b"first event of a").await;
    append(&journal, "b", 0, b"first event of b").await;
    journal.maintain().await.expect("maintenance");
    journal.shutdown().await;
    let sealed = dir.path().join("0000000000000001-0000000000000001.g1.sealed");
    let mut bytes = fs::read(&sealed).expect("the sealed file");
    let found = bytes.windows(16).position(|w| w == b"first event of b").expect("the event");
    let journal = open(dir.path()).await;
    assert!(journal.verify().await.expect("the log verifies") > 4);
    journal.shutdown().await;
    bytes[found] ^= 1;
    fs::write(&sealed, bytes).expect("written");
    let journal = open(dir.path()).await;
    let damaged = journal.verify().await.expect_err("damaged");
    assert!(matches!(damaged, JournalError::Corrupt(_)), "{damaged}");
    assert_eq!(replay(&journal, "a").await.expect("readable"), [b"first event of a"]);
    let rejected = replay(&journal, "b").await.expect_err("damaged");
    assert!(matches!(rejected, JournalError::Corrupt(_)), "{rejected}");
}

#[tokio::test]
async fn scrub_finds_damage_deep_in_a_large_file() {
    use std::{os::unix::fs::FileExt, time::Duration};
    static PAYLOAD: [u8; 300_000] = [7; 300_000];
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    (config.segment_bytes, config.scrub_interval_ms, config.scrub_bytes_per_s) = (4 << 20, 10, 0);
    let journal = LogJournal::open(config, env()).await.expect("the log opens");
    claim_all(&journal).await;
    for expected in 0..10 {
        append(&journal, "a", expected, &PAYLOAD).await;
    }
    journal.maintain().await.expect("maintenance");
    let after_a_whole_pass = async || {
        let status = || journal.scrub_status().expect("the scrub is enabled");
        let passes = status().passes + 2;
        let passed = async {
            while status().passes < passes {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), passed).await.expect("passes complete");
        status()
    };
    let intact = after_a_whole_pass().await;
    assert!(intact.found == 0 && intact.verified_bytes > 3_000_000, "{intact:?}");
    let name = "0000000000000001-0000000000000001.g1.sealed";
    let sealed = fs::OpenOptions::new().write(true).open(dir.path().join(name)).expect("the file");
    sealed.write_all_at(&[6], 2_900_000).expect("written");
    let damaged = after_a_whole_pass().await;
    assert!(damaged.found == 1 && damaged.unrepaired[0].contains(name), "{damaged:?}");
    journal.shutdown().await;
}

#[tokio::test]
async fn missing_file_is_detected() {
    let (dir, journal) = create().await;
    append(&journal, "a", 0, b"first").await;
    journal.maintain().await.expect("maintenance");
    append(&journal, "a", 1, b"second").await;
    journal.shutdown().await;
    let sealed = dir.path().join("0000000000000001-0000000000000001.g1.sealed");
    fs::rename(&sealed, dir.path().join("away")).expect("renamed");
    let rejected = try_open(dir.path()).await.err().expect("refused");
    assert!(matches!(rejected, JournalError::Corrupt(_)), "{rejected}");
}

#[tokio::test]
async fn different_shard_count_is_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    open(dir.path()).await.shutdown().await;
    let mut other = config(dir.path());
    other.shards = 3;
    let rejected = LogJournal::open(other, env()).await.err().expect("refused");
    assert!(
        rejected.to_string().contains("created with 2 shards, but 3 are configured"),
        "{rejected}"
    );
}

#[tokio::test]
async fn newer_format_is_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    open(dir.path()).await.shutdown().await;
    let meta = dir.path().join("META");
    let mut bytes = fs::read(&meta).expect("META");
    bytes[8] = 9;
    let place = [0; 16];
    let crc = crc32c::crc32c_append(crc32c::crc32c(&place), &bytes[..60]);
    bytes[60..64].copy_from_slice(&crc.to_le_bytes());
    fs::write(&meta, bytes).expect("written");
    let rejected = try_open(dir.path()).await.err().expect("refused");
    assert!(rejected.to_string().contains("it has format version 9"), "{rejected}");
}

/// A frame of an unknown kind with a valid checksum makes opening the log fail.
#[tokio::test]
async fn frame_from_later_release_is_not_a_torn_tail() {
    let (dir, mut bytes) = three_events().await;
    let last = frames(&bytes).pop().expect("a frame");
    bytes[last.start + KIND] = 99;
    // The file's salt and the frame's offset.
    let place = [&bytes[40..48], &(last.start as u64).to_le_bytes()].concat();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&place), &bytes[last.start + 4..last.end]);
    bytes[last.start..last.start + 4].copy_from_slice(&crc.to_le_bytes());
    fs::write(segment(dir.path(), 1), &bytes).expect("written");
    let rejected = try_open(dir.path()).await.err().expect("refused");
    assert!(matches!(rejected, JournalError::Incompatible { .. }), "{rejected}");
    assert_eq!(fs::read(segment(dir.path(), 1)).expect("the segment"), bytes, "untouched");
}

/// Runs this test binary again as a second process.
#[tokio::test]
async fn second_process_cannot_open_the_log() {
    const DIR: &str = "DURACTOR_TEST_LOCKED_DIR";
    if let Some(dir) = std::env::var_os(DIR) {
        let rejected = try_open(Path::new(&dir)).await.err().expect("refused");
        assert!(matches!(rejected, JournalError::Locked { .. }), "{rejected}");
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let journal = open(dir.path()).await;
    let run = || {
        Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", "log_files::second_process_cannot_open_the_log"])
            .env(DIR, dir.path())
            .output()
            .expect("a second process")
    };
    let second = run();
    assert!(second.status.success(), "{}", String::from_utf8_lossy(&second.stdout));
    journal.shutdown().await;
    assert!(!run().status.success(), "shutdown should release the lock");
}

/// Free space is checked before a segment is created, so the attempt does not use up what other
/// writers need.
#[test]
fn free_space_check_reports_full_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let full = StdDisk.check_space(dir.path(), u64::MAX).expect_err("no disk has that much space");
    assert_eq!(full.kind(), io::ErrorKind::StorageFull);
    StdDisk.check_space(dir.path(), 1).expect("one byte is free");
}

/// The log keeps all its files open, so it raises the soft limit to the hard limit.
#[tokio::test]
async fn opening_raises_the_open_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = Some(maximum.map_or(1024, |most| most.min(1024)));
    setrlimit(Resource::Nofile, Rlimit { current, maximum })
        .expect("lowering the limit is always allowed");
    let dir = tempfile::tempdir().expect("a directory");
    open(dir.path()).await.shutdown().await;
    let raised = getrlimit(Resource::Nofile).current;
    let is_capped = cfg!(target_os = "macos") && raised >= Some(10_240);
    assert!(raised == maximum || is_capped, "{raised:?} of {maximum:?}");
}

#[tokio::test]
async fn log_files_are_accessible_only_to_their_owner() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a directory");
    let (data, log) = (dir.path().join("data"), dir.path().join("data/log"));
    let journal = open(&log).await;
    claim_all(&journal).await;
    append(&journal, "a", 0, b"first").await;
    journal.shutdown().await;
    for (path, wanted) in [(data, 0o700), (log.clone(), 0o700), (segment(&log, 1), 0o600)] {
        let mode = fs::metadata(&path).expect("the path exists").permissions().mode();
        assert_eq!(mode & 0o777, wanted, "{}", path.display());
    }
}

#[tokio::test]
async fn deletion_reclaims_disk_space() {
    let (dir, journal) = create().await;
    for seq in 0..200 {
        append(&journal, "a", seq, &[7; 500]).await;
    }
    append(&journal, "b", 0, b"stays").await;
    journal.maintain().await.expect("maintenance");
    let before = journal.usage().bytes;
    journal.delete_to(&entity("a"), Seq(190), Term(1)).await.expect("a deletion");
    journal.maintain().await.expect("maintenance");
    let after = journal.usage().bytes;
    assert!(after + 80_000 < before, "{before} bytes before, {after} after");
    assert_eq!(replay(&journal, "a").await.expect("readable").len(), 10);
    assert_eq!(replay(&journal, "b").await.expect("readable"), [b"stays"]);
    journal.shutdown().await;
    let journal = open(dir.path()).await;
    let head = journal.head(&entity("a")).await.expect("a head");
    assert_eq!((head.last_seq, head.deleted_to), (Seq(200), Seq(190)));
    assert_eq!(replay(&journal, "a").await.expect("readable").len(), 10);
}
