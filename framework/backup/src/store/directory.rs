//! A store in a directory.
//!
//! An upload writes `NAME#N` and then renames it. `object_store` hides such files, so one that a
//! killed process left would keep its data and keys forever. This store lists and deletes them like
//! objects.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use duractor_journal::Env;
use futures_util::{
    StreamExt, TryFutureExt,
    stream::{self, BoxStream},
};

use super::{Store, StoreError, StoreFuture, objects::Objects};
use crate::format::names;

pub(super) struct Directory {
    pub(super) objects: Objects,
    pub(super) root: PathBuf,
    pub(super) env: Env,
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
        let name = format!("{dir}/{}", entry.file_name().to_string_lossy());
        if is_temporary(&name) {
            found.push(name);
        } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find(root, &name, found)?;
        }
    }
    Ok(())
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => path.parent().map_or(Ok(()), |dir| fs::File::open(dir)?.sync_all()),
    }
}

impl Directory {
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
        self.objects.get(name)
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        self.objects.size(name)
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        self.objects.put(name, contents)
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        self.objects.create(name, contents)
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        let (files, objects): (Vec<_>, _) = names.into_iter().partition(|name| is_temporary(name));
        let removed =
            self.blocking(move |root| files.iter().try_for_each(|it| remove(&root.join(it))));
        Box::pin(removed.and_then(move |()| self.objects.delete(objects)))
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        let objects = self.objects.list(dir, after);
        // Manifests have neither data nor keys, and are listed often.
        if dir == names::MANIFESTS {
            return objects;
        }
        let dir = dir.to_owned();
        let after = after.to_owned();
        let files = self.blocking(move |root| {
            let mut found = Vec::new();
            find(root, &dir, &mut found)?;
            found.retain(|name| *name > after);
            Ok(stream::iter(found).map(Ok))
        });
        objects.chain(files.try_flatten_stream()).boxed()
    }

    fn may_be_unmounted(&self) -> bool {
        true
    }
}
