//! The fixture's file format: an LZ4-compressed postcard map from relative paths to contents.
//!
//! Segments and snapshot stores are preallocated, so they are mostly zeros and compress well.

use std::{collections::BTreeMap, fs, path::Path};

type Files = BTreeMap<String, Vec<u8>>;

/// Returns an archive of all files below `root`.
pub(super) fn pack(root: &Path) -> Vec<u8> {
    let mut files = Files::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else {
                let name = path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
                files.insert(name, fs::read(&path).unwrap());
            }
        }
    }
    lz4_flex::compress_prepend_size(&postcard::to_allocvec(&files).unwrap())
}

/// Extracts the files of an archive into `root`.
pub(super) fn unpack(archive: &[u8], root: &Path) {
    let bytes = lz4_flex::decompress_size_prepended(archive).unwrap();
    for (name, contents) in postcard::from_bytes::<BTreeMap<&str, &[u8]>>(&bytes).unwrap() {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }
}
