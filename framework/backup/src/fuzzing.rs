//! The entry points of the fuzz targets. Those with a result return whether their input was valid.

use std::{collections::BTreeSet, time::Duration};

use duractor_journal::Env;
use url::Url;

pub use crate::format::{
    data::fuzz as data, envelope::fuzz as envelope, fragment::fuzz as fragment,
};
use crate::{
    format::{erasures::Erasures, manifest::Manifest, names},
    store::{Integrity, open_list, overlap},
};

/// Decodes a manifest, and uses it as a restore and the retention do.
#[must_use]
pub fn manifest(bytes: &[u8]) -> bool {
    let read = serde_json::from_slice(bytes).ok().filter(Manifest::has_valid_points);
    let Some(mut manifest) = read else { return false };
    let (now, _) = (manifest.time(), manifest.map_of(manifest.positions()));
    manifest.all_fulls().for_each(|full| _ = manifest.needed_with(full));
    manifest.before_step(now).into_iter().for_each(|end| manifest.undo_step(end));
    manifest.retain(1, manifest.horizon(now, Duration::from_secs(60)));
    let again = serde_json::to_vec(&manifest).and_then(|it| serde_json::from_slice(&it));
    assert_eq!(again.ok(), Some(manifest));
    true
}

/// Decodes the tree of erasure keys, destroys those of erased entities, and derives another.
#[must_use]
pub fn erasures(bytes: &[u8]) -> bool {
    let Ok(mut keys) = postcard::from_bytes::<Erasures>(bytes) else { return false };
    keys.update(&BTreeSet::new(), true);
    keys.key(u64::MAX, "a").is_some()
}

/// Parses the name of an object and a list of locations. It makes no request to them.
#[must_use]
pub fn locations(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let _ = (names::number(&text), overlap(&text, "file:///a,file:///b"));
    // Building the client of a cloud store reads the machine's credentials and certificates.
    let is_local = |url: &str| Url::parse(url.trim()).ok().is_none_or(|it| it.scheme() == "file");
    text.split(',').all(is_local)
        && matches!(open_list(&text, Integrity::Server, &Env::production()), Ok(Some(_)))
}
