//! A store in a directory.
//!
//! Only their owner can access the files and directories that it creates. `object_store` would let
//! every user read them, so it does not write them.
//!
//! An upload writes `NAME#N` and then renames it. `object_store` hides such files, so one that a
//! killed process left would keep its data and keys forever. This store lists and deletes them like
//! objects.
//!
//! A share that is unmounted leaves an empty directory on the local disk, and a directory that is
//! moved away leaves none. Every request fails until it is back, so that its objects are not taken
//! for lost, and nothing is written in its place.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use duractor_journal::{
    Env,
    disk::{Disk, DiskFile, StdDisk, create_dir_durably},
};
use futures_util::{
    StreamExt, TryFutureExt,
    stream::{self, BoxStream},
};

use super::{
    Store, StoreError, StoreFuture,
    objects::{Objects, STALLED, time_limit},
};
use crate::format::names;

pub(super) struct Directory {
    objects: Objects,
    root: PathBuf,
    env: Env,
    presence: Arc<Presence>,
}

/// What the store has seen of its root, by which it notices that the root is away.
#[derive(Default)]
struct Presence {
    /// The greatest [`mount_depth`] that the root has had.
    mount_depth: AtomicUsize,
    /// Whether the root has been a backup location.
    had_head: AtomicBool,
}

impl Presence {
    /// Fails if the root is no longer on the file system that it was on, or its backups are gone.
    fn check(&self, root: &Path) -> io::Result<()> {
        let depth = mount_depth(root)?;
        let expected = self.mount_depth.fetch_max(depth, Relaxed);
        if depth < expected {
            let mount_point: PathBuf = root.components().take(expected).collect();
            return Err(io::Error::other(format!(
                "{} is no longer mounted",
                mount_point.display()
            )));
        }
        let has = |name| root.join(name).try_exists();
        let has_head = has(names::HEAD)?;
        if self.had_head.fetch_or(has_head, Relaxed) && !has_head && !has(names::MANIFESTS)? {
            return Err(io::Error::other(format!(
                "{} is missing or empty, so it may not be mounted; mount it or move it back, or run \
                 `duractor backup init` to begin new backups there",
                root.display()
            )));
        }
        Ok(())
    }
}

/// Returns the number of components in the path at which the file system of `root` begins. Unlike
/// the device number, this is the same after a share has been mounted again.
fn mount_depth(root: &Path) -> io::Result<usize> {
    let mut found = None;
    for dir in root.ancestors() {
        let device = match fs::metadata(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            metadata => metadata?.dev(),
        };
        if found.is_some_and(|(below, _)| below != device) {
            break;
        }
        found = Some((device, dir.components().count()));
    }
    Ok(found.map_or(0, |(_, depth)| depth))
}

fn is_temporary(name: &str) -> bool {
    name.rsplit_once('#').is_some_and(|(_, number)| number.parse::<u64>().is_ok())
}

/// Adds the temporary files below `dir`.
fn find(root: &Path, dir: &str, found: &mut Vec<String>) -> io::Result<()> {
    let entries = match fs::read_dir(root.join(dir)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = Path::new(dir).join(entry.file_name()).to_string_lossy().into_owned();
        if is_temporary(&name) {
            found.push(name);
        } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find(root, &name, found)?;
        }
    }
    Ok(())
}

/// Creates the first unused temporary file for `path`, and any missing directory if `check` succeeds.
fn create_temporary(
    (dir, path): (&Path, &Path),
    check: impl Fn() -> io::Result<()>,
) -> io::Result<(PathBuf, Arc<dyn DiskFile>)> {
    let (mut number, mut has_dir) = (1, false);
    loop {
        let mut temporary = path.to_owned();
        temporary.as_mut_os_string().push(format!("#{number}"));
        match StdDisk.create(&temporary) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            Err(error) if error.kind() == ErrorKind::NotFound && !has_dir => {
                check()?;
                create_dir_durably(&StdDisk, dir)?;
                has_dir = true;
            }
            file => return Ok((temporary, file?)),
        }
    }
}

/// Gives a temporary file its final name. Returns false if it must not replace the file there.
type Publish = fn(&Path, &Path) -> io::Result<bool>;

fn replace(temporary: &Path, path: &Path) -> io::Result<bool> {
    fs::rename(temporary, path).map(|()| true)
}

fn link(temporary: &Path, path: &Path) -> io::Result<bool> {
    match fs::hard_link(temporary, path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error),
        Ok(()) => {
            // The write has succeeded, and a sweep removes a name that remains.
            let _ = fs::remove_file(temporary);
            Ok(true)
        }
    }
}

/// Writes a file atomically and durably. Returns whether it was published.
fn write(
    path: &Path,
    contents: &[u8],
    check: impl Fn() -> io::Result<()>,
    publish: Publish,
) -> io::Result<bool> {
    let dir = path.parent().ok_or(ErrorKind::InvalidInput)?;
    let (temporary, file) = create_temporary((dir, path), check)?;
    let written = file.write_at(0, contents).and_then(|()| file.sync_data());
    // Some FUSE mounts upload a file only when it is closed.
    drop(file);
    let published = written.and_then(|()| publish(&temporary, path));
    if let Ok(true) = published {
        StdDisk.sync_dir(dir)?;
    } else {
        let _ = fs::remove_file(&temporary);
    }
    published
}

/// Names the cause if a conditional write has failed as it does without hard links.
fn explain_link(StoreError(reason): StoreError) -> StoreError {
    let causes = ["Operation not permitted", "Operation not supported", "Function not implemented"];
    StoreError(match causes.iter().any(|cause| reason.contains(cause)) {
        true => {
            format!("{reason}; the directory needs hard links, which some SMB and FUSE mounts lack")
        }
        false => reason,
    })
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => path.parent().map_or(Ok(()), |dir| fs::File::open(dir)?.sync_all()),
    }
}

impl Directory {
    pub(super) fn new(objects: Objects, root: PathBuf, env: Env) -> Self {
        Self { objects, root, env, presence: Arc::default() }
    }

    fn check_mounted(&self) -> StoreFuture<'static, ()> {
        let presence = self.presence.clone();
        self.blocking(move |root| presence.check(root))
    }

    /// Runs a request. Its result counts only if the share was mounted before and after it.
    fn mounted<'a, T: Send + 'a>(&'a self, request: StoreFuture<'a, T>) -> StoreFuture<'a, T> {
        Box::pin(async move {
            self.check_mounted().await?;
            let result = request.await;
            self.check_mounted().await?;
            result
        })
    }

    fn upload(&self, name: &str, contents: Bytes, publish: Publish) -> StoreFuture<'static, bool> {
        let (name, limit) = (object_store::path::Path::from(name), time_limit(contents.len()));
        let presence = self.presence.clone();
        let written = self.blocking(move |root| {
            let path = root.join(name.as_ref());
            write(&path, &contents, || presence.check(root), publish).map_err(|error| {
                io::Error::other(format!("cannot write {}: {error}", path.display()))
            })
        });
        Box::pin(async move {
            let written = tokio::time::timeout(limit, written).await;
            written.unwrap_or_else(|_| Err(StoreError(STALLED.to_owned())))
        })
    }

    fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> StoreFuture<'static, T> {
        let root = self.root.clone();
        let env = self.env.clone();
        Box::pin(async move {
            let done = env.offload(move || job(&root)).await;
            let done = done.unwrap_or_else(|| Err(ErrorKind::Interrupted.into()));
            done.map_err(|error| StoreError(error.to_string()))
        })
    }
}

impl Store for Directory {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        self.mounted(self.objects.get(name))
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        self.mounted(self.objects.size(name))
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        self.mounted(Box::pin(self.upload(name, contents, replace).map_ok(drop)))
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        self.mounted(Box::pin(self.upload(name, contents, link).map_err(explain_link)))
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        let (files, objects): (Vec<_>, _) = names.into_iter().partition(|name| is_temporary(name));
        let removed =
            self.blocking(move |root| files.iter().try_for_each(|it| remove(&root.join(it))));
        self.mounted(Box::pin(removed.and_then(move |()| self.objects.delete(objects))))
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        let objects = self.objects.list(dir, after);
        // Manifests have neither data nor keys, and are listed often.
        let temporary = (dir != names::MANIFESTS).then(|| (dir.to_owned(), after.to_owned()));
        let presence = self.presence.clone();
        let rest = self.blocking(move |root| {
            let mut found = Vec::new();
            if let Some((dir, after)) = temporary {
                find(root, &dir, &mut found)?;
                found.retain(|name| *name > after);
            }
            // The list is incomplete if the share went away meanwhile.
            presence.check(root).map(|()| stream::iter(found).map(Ok))
        });
        let all = objects.chain(rest.try_flatten_stream());
        self.check_mounted().map_ok(|()| all).try_flatten_stream().boxed()
    }

    fn dirs(&self) -> StoreFuture<'_, BTreeSet<String>> {
        self.mounted(self.objects.dirs())
    }

    fn may_be_unmounted(&self) -> bool {
        true
    }
}
