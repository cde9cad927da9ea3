//! Tests of the event index: its format, what a query reads, and missing or damaged indexes.

use std::os::unix::fs::FileExt;

use super::*;

const SHARD: ShardId = ShardId(0);
const ENTITIES: u64 = 10;
const RARE: u64 = 97;

/// Returns batch `n` of a log. It has a unique tag, and one in [`RARE`] has a rare tag and a
/// timestamp far in the past. The payloads of all others are `common`.
fn batch(n: u64) -> AppendBatch {
    let (entity, is_rare) = (n % ENTITIES, n % RARE == 5);
    let mut event = NewEvent::new("noted", 1, if is_rare { "rare" } else { "common" });
    event.tags =
        [Some(format!("n{n}")), is_rare.then(|| "rare".into())].into_iter().flatten().collect();
    let kind = if entity == 0 { "payment" } else { "order" };
    let entity = EntityId::new(kind, &entity.to_string()).unwrap();
    let timestamp = Timestamp(if is_rare { 7 } else { 1_000 + n });
    AppendBatch { timestamp, ..new_batch(entity, n / ENTITIES, vec![event]) }
}

fn number(record: &EventRecord) -> u64 {
    record.event.tags[0][1..].parse().unwrap()
}

fn tagged(tag: &str) -> Filter {
    Filter { tags: vec![tag.to_owned()], ..Filter::default() }
}

fn between(since: u64, until: u64) -> Filter {
    Filter { since: Some(Timestamp(since)), until: Some(Timestamp(until)), ..Filter::default() }
}

fn rare(count: u64) -> Vec<u64> {
    (0..count).filter(|n| n % RARE == 5).collect()
}

/// Builds a sealed file in which batch `n` is entry `n + 1`.
fn build(count: u64) -> Sealed {
    let mut firsts: Vec<_> = (0..ENTITIES).collect();
    firsts.sort_by_key(|n| batch(*n).entity.hash64());
    super::sealed_file::build(1, |builder| {
        for first in firsts {
            let mut last_seq = 0;
            for n in (first..count).step_by(ENTITIES as usize) {
                let (frame, position) = (encode_batch(&batch(n)), Position::new(n + 1, 0));
                last_seq += 1;
                let header = Header::new(Kind::Batch, frame.len() - HEADER_BYTES);
                let header = Header { position, term: Term(1), ..header };
                builder.batch(header, &frame, (last_seq, last_seq)).unwrap();
            }
            builder.entity(&batch(first).entity, Seq(last_seq), None).unwrap();
        }
    })
}

fn files_of(sealed: Sealed) -> Arc<Files> {
    let files = Files::new(1);
    files.change(|set| set.sealed.push(Arc::new(sealed)));
    Arc::new(files)
}

/// Returns the numbers of the matching batches from `from` on, and their backlog. Checks that the
/// index was usable.
fn query(files: &Arc<Files>, filter: &Filter, from: u64) -> (Vec<u64>, Backlog) {
    let open = || Follow::new(files.clone(), SHARD, filter.clone(), Position::after_entry(from));
    let (mut follow, mut found, end) = (open(), Vec::new(), Position::after_entry(1 << 20));
    while let Some(page) = follow.next(end, ReadMode::Blocking).unwrap() {
        found.extend(page.records.iter().map(number));
    }
    let mut counter = open();
    let backlog = counter.backlog(end).unwrap();
    assert!(!follow.take_rewrite_request() && !counter.take_rewrite_request(), "{filter:?}");
    (found, backlog)
}

/// Users have this format on disk. Never change the files.
#[test]
fn index_matches_golden_bytes() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden");
    let path = golden.join("request-index-v1.sealed");
    let made = build(120);
    let mut bytes = vec![0; made.len as usize];
    made.file.read_exact_at(0, &mut bytes).unwrap();
    if !path.exists() && std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() {
        fs::write(&path, &bytes).unwrap();
    }
    assert!(fs::read(&path).unwrap() == bytes, "the file differs from its golden file");
    // The first file has no request index.
    for path in [golden.join("event-index-v1.sealed"), path] {
        let files = files_of(Sealed::open(path.clone(), StdDisk.open(&path).unwrap()).unwrap());
        assert_eq!(query(&files, &tagged("rare"), 0).0, [5, 102]);
        assert_eq!(query(&files, &between(1_010, 1_013), 0).0, [10, 11, 12]);
    }
}

/// Checks the matches and the backlog of several filters, from several positions.
fn check_file(count: u64, starts: &[u64]) {
    let files = files_of(build(count));
    let kind = |kind: &str| Filter { kinds: vec![kind.to_owned()], ..Filter::default() };
    let cases: [(Filter, &dyn Fn(u64) -> bool); 6] = [
        (tagged("rare"), &|n| n % RARE == 5),
        (tagged("n1234"), &|n| n == 1_234),
        (between(0, 1_003), &|n| n % RARE == 5 || n < 3),
        (kind("order"), &|n| n % ENTITIES != 0),
        (Filter { key: Some("3".into()), ..Filter::default() }, &|n| n % ENTITIES == 3),
        (Filter { tags: vec!["rare".into()], ..kind("payment") }, &|n| {
            n % (RARE * ENTITIES) == 490
        }),
    ];
    for (filter, is_match) in cases {
        for &from in starts {
            let expected: Vec<_> = (from..count).filter(|n| is_match(*n)).collect();
            let oldest = expected.first().map(|n| batch(*n).timestamp);
            let (found, backlog) = query(&files, &filter, from);
            assert!(found == expected, "{filter:?} from {from}");
            assert_eq!(backlog, Backlog { events: found.len() as u64, oldest }, "{filter:?}");
        }
    }
}

#[test]
fn large_file_is_queried_and_counted_across_blocks() {
    check_file(34_000, &[0, 32_767]);
}

#[cfg(feature = "planted")]
#[test]
fn spilled_index_with_short_blocks_finds_everything() {
    use crate::buggify;
    let has_both = |seed: &u64| {
        buggify::begin(*seed);
        build(300);
        let fired = buggify::end();
        ["index_put_aside", "short_index_block"].iter().all(|point| fired.contains_key(point))
    };
    buggify::begin((0..).find(has_both).unwrap());
    let files = files_of(build(1_500));
    buggify::end();
    for from in [0, 511, 512, 1_000] {
        let expected: Vec<_> = rare(1_500).into_iter().filter(|n| *n >= from).collect();
        assert_eq!(query(&files, &tagged("rare"), from).0, expected);
        assert_eq!(query(&files, &between(7, 8), from).0, expected);
        let orders = Filter { kinds: vec!["order".into()], ..Filter::default() };
        let (found, backlog) = query(&files, &orders, from);
        assert!(found.iter().copied().eq((from..1_500).filter(|n| n % ENTITIES != 0)));
        assert_eq!(backlog.events, found.len() as u64);
    }
}

fn config(dir: &Path) -> LogConfig {
    LogConfig { shards: 1, segment_bytes: 1 << 20, ..LogConfig::new(dir) }
}

async fn open(config: LogConfig) -> Arc<LogJournal> {
    LogJournal::open(config, Env::production()).await.unwrap()
}

async fn write(journal: &LogJournal, numbers: std::ops::Range<u64>) -> Term {
    let epoch = journal.claim(SHARD).await.unwrap();
    try_join_all(numbers.map(|n| journal.append(AppendBatch { epoch, ..batch(n) }))).await.unwrap();
    epoch
}

async fn follow(journal: &LogJournal, filter: Filter) -> Result<Vec<u64>, JournalError> {
    let (end, mut found) = (journal.end(SHARD).await?, Vec::new());
    let mut pages = journal.follow(SHARD, filter, Position::ZERO);
    loop {
        let page = pages.next().await.unwrap()?;
        found.extend(page.records.iter().map(number));
        if page.through >= end {
            return Ok(found);
        }
    }
}

fn paths(dir: &Path, extension: &str) -> Vec<std::path::PathBuf> {
    let all = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    all.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

/// The batches that do not match are corrupted, so reading any of them would fail.
#[tokio::test]
async fn only_matching_batches_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(config(dir.path())).await;
    write(&journal, 0..1_000).await;
    journal.maintain().await.unwrap();
    write(&journal, 1_000..6_000).await;
    for path in [paths(dir.path(), "sealed"), paths(dir.path(), "log")].concat() {
        let (bytes, file) = (fs::read(&path).unwrap(), StdDisk.open(&path).unwrap());
        for (at, _) in bytes.windows(6).enumerate().filter(|(_, it)| it == b"common") {
            file.write_at(at as u64, b"broken").unwrap();
        }
    }
    assert_eq!(follow(&journal, tagged("rare")).await.unwrap(), rare(6_000));
    assert_eq!(follow(&journal, between(0, 1_000)).await.unwrap(), rare(6_000));
    let (kinds, always) = (vec!["absent".into()], vec!["unused".into()]);
    let absent = Filter { kinds, always, ..Filter::default() };
    assert_eq!(follow(&journal, absent).await.unwrap(), [0; 0]);
    let absent = Filter { entity: EntityId::new("payment", "3").ok(), ..Filter::default() };
    assert_eq!(follow(&journal, absent).await.unwrap(), [0; 0]);
    let all = follow(&journal, Filter::default()).await;
    assert!(matches!(all, Err(JournalError::Corrupt(_))), "{all:?}");
}

#[tokio::test]
async fn large_backlog_is_counted_across_files() {
    let dir = tempfile::tempdir().unwrap();
    let journal = open(config(dir.path())).await;
    write(&journal, 0..5_000).await;
    journal.maintain().await.unwrap();
    write(&journal, 5_000..10_000).await;
    let orders = Filter { kinds: vec!["order".into()], ..Filter::default() };
    for (filter, events, oldest) in [(orders, 9_000, 1_001), (Filter::default(), 10_000, 1_000)] {
        let backlog = journal.backlog(SHARD, filter, Position::ZERO).await.unwrap();
        assert_eq!(backlog, Backlog { events, oldest: Some(Timestamp(oldest)) });
    }
}

#[tokio::test]
async fn missing_or_damaged_index_is_bypassed_and_rebuilt() {
    for is_missing in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let journal = open(config(dir.path())).await;
        write(&journal, 0..300).await;
        journal.maintain().await.unwrap();
        journal.shutdown().await;
        let load =
            |path: &Path| Sealed::open(path.to_owned(), StdDisk.open(path).unwrap()).unwrap();
        let old = load(&paths(dir.path(), "sealed")[0]);
        let file = fs::OpenOptions::new().write(true).open(&old.path).unwrap();
        let root = old.event_index.root.unwrap();
        if is_missing {
            // In the files of earlier releases, the trailer directly follows the shards.
            let mut trailer = old.trailer.encode();
            let header = Header::new(Kind::Trailer, trailer.len() - HEADER_BYTES);
            stamp(&mut trailer, old.header.salt, root, header);
            file.set_len(root).and_then(|()| file.write_all_at(&trailer, root)).unwrap();
        } else {
            file.write_all_at(&[0xff; 4], old.trailer.shards - 4).unwrap();
        }
        let journal = open(config(dir.path())).await;
        assert_eq!(journal.verify().await.is_ok(), is_missing);
        assert_eq!(follow(&journal, tagged("rare")).await.unwrap(), rare(300));
        let replaced = async {
            while old.path.exists() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), replaced).await.unwrap();
        journal.verify().await.unwrap();
        let new = files_of(load(&paths(dir.path(), "sealed")[0]));
        assert_eq!(query(&new, &tagged("rare"), 0).0, rare(300));
    }
}

#[tokio::test]
async fn erased_entity_is_not_found_in_an_encrypted_log() {
    let (dir, env) = (tempfile::tempdir().unwrap(), Env::production());
    let keyring = Keyring::new(MasterKey::generate(&env).unwrap(), &env).ok();
    let journal = open(LogConfig { keyring, ..config(dir.path()) }).await;
    write(&journal, 0..600).await;
    journal.maintain().await.unwrap();
    let epoch = write(&journal, 600..1_200).await;
    assert_eq!(follow(&journal, tagged("rare")).await.unwrap(), rare(1_200));
    let erased = Erasure::of(&batch(5).entity, 1);
    erasure::record(&*journal, erased, epoch, Timestamp(0)).await.unwrap();
    let left: Vec<_> = rare(1_200).into_iter().filter(|n| n % ENTITIES != 5).collect();
    assert_eq!(follow(&journal, tagged("rare")).await.unwrap(), left);
    journal.purger().unwrap().purge(Vec::new()).await.unwrap();
    assert_eq!(follow(&journal, tagged("rare")).await.unwrap(), left);
}
