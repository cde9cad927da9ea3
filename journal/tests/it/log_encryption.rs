//! Tests of encrypted and compressed logs.

use super::*;

const MARKER: &str = "MARKER";
const SHARD: ShardId = ShardId(0);
const SEGMENT_BYTES: usize = 64 << 10;

fn key(number: u8) -> MasterKey {
    MasterKey::from_bytes(&(number..number + 32).collect::<Vec<_>>()).unwrap()
}

fn keyring(number: u8) -> Option<Keyring> {
    Keyring::new(key(number), &Env::production()).ok()
}

fn config(dir: &Path, keyring: Option<Keyring>) -> LogConfig {
    let mut config = LogConfig::new(dir);
    (config.shards, config.segment_bytes, config.keyring) = (1, SEGMENT_BYTES as u64, keyring);
    config
}

/// Returns the only batch of entity `n`. Its key, tag and payload contain the marker.
fn batch(n: usize) -> AppendBatch {
    let mut event = NewEvent::new("noted", 1, format!("{MARKER} {n} ").repeat(20).into_bytes());
    event.tags.push(MARKER.into());
    new_batch(EntityId::new("note", &format!("{MARKER}-{n}")).unwrap(), 0, 1, vec![event])
}

/// Writes a log with `count` entities, of which the last is in a segment and the rest are sealed.
async fn sample(config: LogConfig, count: usize) -> Probe {
    let log = Probe::open(config, Env::production()).await.unwrap();
    log.members(SHARD, b"members"[..].into()).await.unwrap();
    log.claim(SHARD).await.unwrap();
    for n in 0..count {
        if n + 1 == count {
            log.maintain().await.unwrap();
        }
        log.write(&batch(n)).await.unwrap();
    }
    log
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    paths_in(dir).map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn has_marker(dir: &Path) -> bool {
    files(dir).values().any(|bytes| bytes.windows(MARKER.len()).any(|it| it == MARKER.as_bytes()))
}

/// Reads a stopped log completely, and checks that it has the first `count` batches.
fn check(dir: &Path, keyring: Option<Keyring>, count: usize) -> Result<(), JournalError> {
    let log = LogReader::open_with_keyring(dir, None, keyring)?;
    log.verify().try_for_each(|(_, frames)| frames.map(drop))?;
    for batch in (0..count).map(batch) {
        let records = log.entity(&batch.entity).collect::<Result<Vec<_>, _>>()?.concat();
        assert_eq!(records.into_iter().map(|it| it.event).collect::<Vec<_>>(), batch.events);
    }
    assert_eq!(log.shard(SHARD).collect::<Result<Vec<_>, _>>()?.concat().len(), count);
    Ok(())
}

async fn until_only(journal: &LogJournal, key: KeyId) {
    let rewritten = async {
        while journal.key_usage().iter().any(|usage| usage.key != Some(key)) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), rewritten).await.unwrap();
}

#[tokio::test]
async fn enabling_and_rotating_leave_only_the_current_key() {
    let (root, env) = (tempfile::tempdir().unwrap(), Env::production());
    let (dir, key_file) = (root.path().join("log"), root.path().join("key"));
    let journal = LogJournal::open(config(&dir, None), env.clone()).await.unwrap();
    journal.claim(SHARD).await.unwrap();
    for n in 0..20 {
        if n == 10 {
            journal.maintain().await.unwrap();
        }
        journal.append(batch(n)).await.unwrap();
    }
    journal.shutdown().await;
    assert!(has_marker(&dir));

    fs::write(&key_file, key(1).expose_hex()).unwrap();
    let keys = Keyring::new(FileKeys::new(&key_file), &env).unwrap();
    let journal = LogJournal::open(config(&dir, Some(keys.clone())), env.clone()).await.unwrap();
    journal.append(batch(20)).await.unwrap();
    until_only(&journal, key(1).id()).await;
    journal.shutdown().await;
    assert!(!has_marker(&dir));

    let journal = LogJournal::open(config(&dir, Some(keys.clone())), env).await.unwrap();
    fs::write(&key_file, key(2).expose_hex()).unwrap();
    keys.reload().unwrap();
    journal.append(batch(21)).await.unwrap();
    until_only(&journal, key(2).id()).await;
    journal.shutdown().await;
    assert!(!has_marker(&dir));
    check(&dir, keyring(2), 22).unwrap();
}

#[tokio::test]
async fn wrong_or_missing_key_is_not_corruption_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    sample(config(dir.path(), keyring(1)), 3).await.shutdown().await;
    let (before, needed) = (files(dir.path()), key(1).id());
    let wrong = EncryptionError::WrongKey { needed, available: vec![key(2).id()] };
    for (keyring, expected) in [(None, EncryptionError::MissingKey { needed }), (keyring(2), wrong)]
    {
        let opened = LogJournal::open(config(dir.path(), keyring), Env::production()).await;
        assert!(matches!(opened, Err(JournalError::Encryption { error, .. }) if error == expected));
    }
    assert!(before == files(dir.path()));
}

/// A checksum can be recomputed by anyone who can write the file.
#[tokio::test]
async fn frame_with_a_forged_checksum_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    sample(config(dir.path(), keyring(1)), 1).await.shutdown().await;
    let path = dir.path().join("0000000000000002.log");
    let (intact, mut at, mut forged) = (fs::read(&path).unwrap(), 64, 0);
    while intact[at + 12] != 0 {
        let len = u32::from_le_bytes(intact[at + 4..at + 8].try_into().unwrap()) as usize;
        // Change the term in the header of an encrypted frame, or the start of any payload.
        let targets = [(at + 24, len > 0 && at > 64), (at + 32, len > 0)];
        for (target, _) in targets.into_iter().filter(|(_, applies)| *applies) {
            let mut bytes = intact.clone();
            bytes[target] ^= 1;
            let place = [&bytes[40..48], &(at as u64).to_le_bytes()[..]].concat();
            let crc = crc32c::crc32c_append(crc32c::crc32c(&place), &bytes[at + 4..at + 32 + len]);
            bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
            fs::write(&path, bytes).unwrap();
            let checked = check(dir.path(), keyring(1), 1);
            assert!(matches!(checked, Err(JournalError::Corrupt(_))), "{target}: {checked:?}");
            forged += 1;
        }
        at += 32 + len;
    }
    assert!(forged >= 7, "{forged}");
}

/// With more than one directory page, the builder also reads back what it has written.
#[tokio::test]
async fn received_checkpoint_is_encrypted_with_the_receivers_key() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let source = sample(config(from.path(), None), 300).await;
    let target = Probe::open(config(to.path(), keyring(2)), Env::production()).await.unwrap();
    let cut = source.applied(SHARD).unwrap();
    let mut image = source.image(SHARD, cut).await.unwrap();
    let mut intake = target.intake(SHARD, cut).unwrap();
    while let Some(chunk) = image.next_chunk(4096).unwrap() {
        intake.take(&chunk).unwrap();
    }
    target.install(intake.finish(b"members"[..].into()).unwrap()).await.unwrap();
    target.write(&batch(300)).await.unwrap();
    source.shutdown().await;
    target.shutdown().await;
    assert!(!has_marker(to.path()));
    check(to.path(), keyring(2), 301).unwrap();
}

/// Users have this format on disk. Nonces are random, so the files are only read, not compared.
#[tokio::test]
async fn version_3_golden_files_open() {
    for (name, keys) in [("log-v3-compressed", None), ("log-v3-encrypted", keyring(1))] {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name);
        if !golden.exists() && std::env::var_os("DURACTOR_WRITE_GOLDEN").is_some() {
            let mut config = config(&golden, keys.clone());
            config.compress = Some(true);
            sample(config, 12).await.shutdown().await;
            fs::remove_file(golden.join("LOCK")).unwrap();
            for (path, bytes) in files(&golden).iter().filter(|it| it.1.len() == SEGMENT_BYTES) {
                let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
                fs::write(path, &bytes[..used + 64]).unwrap();
            }
        }
        check(&golden, keys, 12).unwrap();
    }
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow; .ci/full runs it"]
    async fn any_damage_to_a_packed_file_is_corruption() {
        for keys in [None, keyring(1)] {
            let dir = tempfile::tempdir().unwrap();
            let mut config = config(dir.path(), keys.clone());
            config.compress = Some(true);
            let log = sample(config, 12).await;
            log.shutdown().await;
            let is_sealed = |path: &PathBuf| path.extension().is_some_and(|it| it == "sealed");
            let (path, intact) = files(dir.path()).into_iter().find(|it| is_sealed(&it.0)).unwrap();
            assert!(intact.len() < 2000, "{} bytes are not compressed", intact.len());
            for at in (0..intact.len()).step_by(3) {
                let mut flipped = intact.clone();
                flipped[at] ^= 1 << (at % 8);
                for damaged in [&flipped[..], &intact[..at]] {
                    fs::write(&path, damaged).unwrap();
                    let checked = check(dir.path(), keys.clone(), 12);
                    assert!(matches!(checked, Err(JournalError::Corrupt(_))), "{at}: {checked:?}");
                }
            }
        }
    }
}
