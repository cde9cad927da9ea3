//! Tests of rotation, on a disk that can crash.

use duractor::encryption::MasterKey;
use duractor_journal::disk::crash::{CrashDisk, Fault, Keep};

use super::*;

const MAX_BYTES: u64 = 16 << 10;
const DIR: &str = "/data";

fn keyring(keys: &[&str]) -> Keyring {
    let key = |name: &&str| MasterKey::from_bytes(digest(&SHA256, name.as_bytes()).as_ref());
    let keys: Vec<_> = keys.iter().map(key).map(Result::unwrap).collect();
    Keyring::new(keys, &Env::production()).unwrap()
}

fn open(disk: &CrashDisk, keys: &[&str]) -> Arc<AuditLog> {
    let mut config = Config::default();
    config.admin.audit_bytes = MAX_BYTES;
    if !keys.is_empty() {
        config.encryption.set_keyring(keyring(keys));
    }
    let env = Env { disk: Arc::new(disk.clone()), ..Env::production() };
    AuditLog::new(env, Path::new(DIR), &config)
}

/// Appends entries, of which about three fill a file. Returns how many succeeded.
async fn append(log: &Arc<AuditLog>, count: usize) -> usize {
    let change = Change {
        node: 1,
        user: "ann".into(),
        action: "POST /x".into(),
        parameters: String::new(),
        reason: "planted ".repeat(60),
    };
    let mut appended = 0;
    for _ in 0..count {
        appended += usize::from(log.append(change.clone(), AuditOutcome::Succeeded).await.is_ok());
    }
    appended
}

/// Verifies the log in pages that do not end where the files do, and returns its entries.
async fn verified(log: &Arc<AuditLog>) -> Result<Vec<AuditEntry>, ChainError> {
    let mut pages = Vec::new();
    let mut from = Some(1);
    while from.is_some() {
        let page = log.read(from, 7).await.unwrap();
        from = page.next.filter(|next| Some(*next) > from);
        pages.push(page);
    }
    verify(&pages)?;
    Ok(pages.into_iter().flat_map(|page| page.entries).collect())
}

fn stored(log: &AuditLog) -> Vec<u8> {
    log.files().unwrap().iter().flat_map(|file| log.contents(file).unwrap()).collect()
}

#[tokio::test]
async fn size_is_bounded_and_the_chain_continues_across_files_and_restarts() {
    let disk = CrashDisk::default();
    for _ in 0..30 {
        let log = open(&disk, &[]);
        assert_eq!(append(&log, 2).await, 2);
        verified(&log).await.unwrap();
        assert!(stored(&log).len() as u64 <= MAX_BYTES + 1_000);
    }
    let log = open(&disk, &[]);
    let entries = verified(&log).await.unwrap();
    assert!(entries[0].seq > 30 && stored(&log).len() as u64 > MAX_BYTES / 2);
    assert_eq!(log.read(None, 10).await.unwrap().entries, entries[entries.len() - 10..]);
    // A line's number is still that of its entry.
    assert_eq!(log.read(Some(entries[5].seq), 8).await.unwrap().entries, entries[5..13]);
    assert_eq!(parse(&stored(&log)).entries, entries);
}

#[tokio::test]
async fn only_rotation_may_remove_entries() {
    let full = CrashDisk::default();
    append(&open(&full, &[]), 40).await;
    let files = open(&full, &[]).files().unwrap();
    let path = |at: usize| Path::new(DIR).join(&files[at].name);
    for at in [0, 2] {
        let disk = full.copy(Keep::Everything);
        disk.remove(&path(at)).unwrap();
        let gap = ChainError::Gap { seq: files[at + 1].first, after: files[at].first - 1 };
        let log = open(&disk, &[]);
        // The next rotation must not cover up the removal.
        append(&log, 3).await;
        assert_eq!(verified(&log).await, Err(gap));
    }
    let disk = full.copy(Keep::Everything);
    disk.change(&path(1), |bytes| bytes.extend(b"\n\n\nadded\n"));
    let invalid = ChainError::InvalidLine { line: files[1].last };
    assert_eq!(verified(&open(&disk, &[])).await, Err(invalid));
}

#[tokio::test]
async fn crash_or_error_at_any_step_of_a_rotation_keeps_the_chain() {
    let requests = |entries: &[AuditEntry], after| {
        entries.iter().filter(|it| it.seq > after && it.user == "ann").count()
    };
    for keys in [&[][..], &["key"]] {
        let full = CrashDisk::default();
        append(&open(&full, keys), 25).await;
        let before = verified(&open(&full, keys)).await.unwrap();
        let last = before.last().unwrap().seq;
        let clean = full.copy(Keep::Everything);
        append(&open(&clean, keys), 3).await;
        assert!(verified(&open(&clean, keys)).await.unwrap()[0].seq > before[0].seq);
        for step in 1..=clean.operations() {
            for (fault, keep) in [
                (Fault::CrashAt(step), Keep::Nothing),
                (Fault::TearAt(step), Keep::Everything),
                (Fault::FailAt(step), Keep::Everything),
            ] {
                let disk = full.copy(Keep::Everything);
                disk.set_fault(fault);
                let acknowledged = append(&open(&disk, keys), 3).await;
                let log = open(&disk.copy(keep), keys);
                assert_eq!(append(&log, 1).await, 1);
                let entries = verified(&log).await.unwrap_or_else(|it| panic!("{fault:?}: {it}"));
                assert!(requests(&entries, last) > acknowledged, "{fault:?}");
            }
        }
    }
}

#[tokio::test]
async fn new_key_reaches_the_rotated_files() {
    let disk = CrashDisk::default();
    append(&open(&disk, &[]), 8).await;
    append(&open(&disk, &["old"]), 4).await;
    let log = open(&disk, &["new", "old"]);
    let entries = verified(&log).await.unwrap();
    let keys = async || {
        let usage = log.key_usage().await.unwrap();
        usage.iter().map(|it| it.key).collect::<std::collections::BTreeSet<_>>().len()
    };
    assert_eq!(keys().await, 2);
    let following = tokio::spawn(log.follow(keyring(&["new", "old"])));
    let rekeyed = async { while keys().await > 1 {} };
    tokio::time::timeout(std::time::Duration::from_secs(60), rekeyed).await.unwrap();
    following.abort();
    assert!(!String::from_utf8(stored(&log)).unwrap().contains("planted"));
    assert_eq!(verified(&open(&disk, &["new"])).await, Ok(entries));
}

/// Stored logs must keep verifying. The hashes are `sha256sum` of the other fields' JSON array.
#[tokio::test]
async fn rotated_format_is_stable() {
    let kept = concat!(
        r#"{"seq":8,"at_ms":1,"node":2,"user":"ann","action":"POST /x","parameters":"","#,
        r#""reason":"","outcome":"requested","previous":"07","#,
        r#""hash":"a5403d1b4ba9dfbd09e07421a4300f5e0934dd1acbf3c68aedc1e833af697fc6"}"#,
        "\n",
    );
    let removal = concat!(
        r#"{"seq":9,"at_ms":2,"node":2,"user":"duractor","action":"remove-old-entries","#,
        r#""parameters":"{\"through\":7}","reason":"","outcome":"succeeded","#,
        r#""previous":"a5403d1b4ba9dfbd09e07421a4300f5e0934dd1acbf3c68aedc1e833af697fc6","#,
        r#""hash":"9253fe0e629ba3629fe7b2d06bc369f9a0e8703882f37005e71bb90f14fdca57"}"#,
        "\n",
    );
    let disk = CrashDisk::default();
    disk.create_dir_all(Path::new(DIR)).unwrap();
    disk.put(Path::new("/data/admin-audit.jsonl.000000000008-000000000008"), kept.into());
    disk.put(Path::new("/data/admin-audit.jsonl"), removal.into());
    assert_eq!(verified(&open(&disk, &[])).await.unwrap().len(), 2);
}
