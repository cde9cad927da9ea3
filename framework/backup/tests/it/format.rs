//! Locations in released formats must keep restoring.

use duractor::config::witness::WitnessStore;
use duractor_backup::witness::Witness;

use crate::prelude::*;

pub(crate) const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden");

/// Returns a site whose location has the objects of a fixture, after verifying them.
pub(crate) async fn golden(name: &str) -> Site {
    let (site, root) = (Site::new(), Path::new(GOLDEN).join(name));
    load(&site, &root, &root);
    assert!(site.location().verify().run().await.unwrap().problems.is_empty());
    site
}

fn load(site: &Site, root: &Path, dir: &Path) {
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            load(site, root, &path);
        } else {
            let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
            site.store.objects().insert(name, fs::read(&path).unwrap().into());
        }
    }
}

#[tokio::test]
async fn format_1_restores() {
    let site = golden("format-1").await;
    let node = site.restored(Target::Latest, "restored").await;
    assert_eq!(note::<KEPT>(&node, "a", "").await, ["1", "2", "3"]);
    assert_eq!(note::<DELETING>(&node, "a", "").await, ["1", "2", "3"]);
    assert_eq!(note::<PRIVATE>(&node, "a", "").await, ["1", "2", "3"]);
    assert_erased::<PRIVATE>(&node, "erased").await;
    node.shutdown().await;
}

#[tokio::test]
async fn witness_of_format_1_is_read() {
    let witness = Witness::open(&format!("file://{GOLDEN}/witness-1"), &Env::production()).unwrap();
    let (version, record) = witness.newest(0x7636_55c4_b5fb_d508).await.unwrap().unwrap();
    let seat = r#"{"member":{"node":1,"incarnation":1},"token":4288608640357309837}"#;
    let expected = format!(r#"{{"format":1,"in_sync":[{seat}],"claim":7145568239933108743}}"#);
    assert_eq!((version, String::from_utf8(record).unwrap()), (3, expected));
}

/// Mutates real objects, whole and without their envelope, and passes them to the fuzz entries.
#[tokio::test]
async fn decoders_keep_their_properties() {
    let site = golden("format-1").await;
    let mut inputs = Vec::new();
    for (name, object) in site.store.objects().iter().filter(|(name, _)| name.contains("data")) {
        let body = lz4_flex::decompress_size_prepended(&object[10..object.len() - 8]).expect(name);
        inputs.extend([object[8..object.len() - 8].to_vec(), body]);
    }
    for seed in 0..1000_u64 {
        let random = |n: u64| xxhash_rust::xxh3::xxh3_64_with_seed(&n.to_le_bytes(), seed) as usize;
        let mut input = inputs[random(0) % inputs.len()].clone();
        for n in 0..seed % 4 {
            let at = random(2 * n + 1) % input.len();
            input[at] = random(2 * n + 2) as u8;
        }
        if seed % 5 == 0 {
            input.truncate(random(9) % input.len());
        }
        for entry in [duractor_backup::fuzzing::envelope, duractor_backup::fuzzing::data] {
            assert!(std::panic::catch_unwind(|| entry(&input)).is_ok(), "seed {seed}");
        }
    }
}

#[tokio::test]
#[ignore = "writes the fixture for a new format to tests/golden/new"]
async fn write_fixture() {
    let site = Site::new();
    let node = site.node("source").await;
    let backup = site.back_up(&node);
    for text in ["1", "2", "3"] {
        note::<KEPT>(&node, "a", text).await;
        note::<DELETING>(&node, "a", text).await;
        note::<PRIVATE>(&node, "a", text).await;
        note::<PRIVATE>(&node, "erased", text).await;
        backup.flush().await.unwrap();
    }
    node.erase(&EntityId::new("private", "erased").unwrap()).await.unwrap();
    backup.flush().await.unwrap();
    eventually(async || site.count("erasures") == 1).await;
    node.shutdown().await;
    save(&site);
}

pub(crate) fn save(site: &Site) {
    for (name, bytes) in site.store.objects().iter() {
        let path = Path::new(GOLDEN).join("new").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
}
