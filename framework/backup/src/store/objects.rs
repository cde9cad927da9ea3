//! A [`Store`] on top of the `object_store` crate.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::ready, stream, stream::BoxStream};
use object_store::{
    Error, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, path::Path,
    prefix::PrefixStore,
};
use parking_lot::{Mutex, MutexGuard};

use super::{Store, StoreError, StoreFuture, transfer_time};

/// How long a request may make no progress.
const STALL: Duration = Duration::from_secs(30);

pub(super) struct Objects {
    pub(super) store: PrefixStore<Box<dyn ObjectStore>>,
    /// `None` for a provider that always returns versions.
    pub(super) versions: Option<Mutex<Versions>>,
}

/// What the responses have shown about a bucket's versioning.
#[derive(Default)]
pub(super) struct Versions {
    /// Whether writes return a version.
    are_returned: bool,
    /// Whether a read of such a write returned one too. R2 has no versions, but returns one for
    /// each write.
    are_kept: bool,
}

/// A bucket whose versioning is suspended returns the version `null`.
fn is_version(version: Option<String>) -> bool {
    version.is_some_and(|it| it != "null")
}

/// Describes an error. Of a server's XML response, which can repeat the request's headers, only the
/// code and the message are kept.
fn failed(error: Error) -> StoreError {
    let text = error.to_string();
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    if let (Some(code), Some(message)) = (element("Code"), element("Message")) {
        return StoreError(format!("{code}: {message}"));
    }
    // The library's message omits causes such as a refused connection.
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |&it| it.source());
    match causes.last().map(ToString::to_string).filter(|cause| !text.contains(cause)) {
        Some(cause) => StoreError(format!("{text}: {cause}")),
        None => StoreError(text),
    }
}

fn found<T>(result: Result<T, Error>) -> Result<Option<T>, StoreError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

/// Begins the reason of a failure that a wrong list of redundant locations has caused.
pub(super) const UNUSABLE: &str = "too few locations can be used";

/// Returns whether the reason of a failure shows that only an operator can end it.
pub(crate) fn is_permanent(reason: &str) -> bool {
    let codes = ["NoSuchBucket", "AccessDenied", "InvalidAccessKeyId", "SignatureDoesNotMatch"];
    reason.starts_with(UNUSABLE)
        || reason.split_once(':').is_some_and(|(code, _)| codes.contains(&code))
}

/// The reason of a failure after [`time_limit`].
pub(super) const STALLED: &str = "the transfer has stalled";

/// Returns how long a step may take that uploads this many bytes. The progress of an upload cannot
/// be observed.
pub(super) fn time_limit(bytes: usize) -> Duration {
    STALL + transfer_time(bytes as u64)
}

/// Limits a step that uploads this many bytes.
async fn step<T>(bytes: usize, step: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let stalled = || Error::Generic { store: "backup", source: STALLED.into() };
    tokio::time::timeout(time_limit(bytes), step).await.unwrap_or_else(|_| Err(stalled()))
}

impl Objects {
    fn versions(&self) -> Option<MutexGuard<'_, Versions>> {
        Some(self.versions.as_ref()?.lock())
    }

    async fn download(&self, name: &str) -> Result<Bytes, Error> {
        let result = step(0, self.store.get(&name.into())).await?;
        let GetResultPayload::Stream(mut chunks) = result.payload else {
            return result.bytes().await;
        };
        let mut contents = Vec::new();
        while let Some(chunk) = step(0, chunks.try_next()).await? {
            contents.extend_from_slice(&chunk);
        }
        Ok(contents.into())
    }
}

impl Store for Objects {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        self.download(name).map(found).boxed()
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        async move { found(step(0, self.store.head(&name.into())).await.map(|meta| meta.size)) }
            .boxed()
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let path = name.into();
            let put = step(contents.len(), self.store.put(&path, contents.into()));
            let is_returned = is_version(put.await.map_err(failed)?.version);
            // If the read fails, the next write repeats it.
            if self.versions().is_some_and(|it| it.are_returned != is_returned)
                && let Ok(read) = step(0, self.store.head(&path)).await
                && let Some(mut versions) = self.versions()
            {
                let are_kept = is_returned && is_version(read.version);
                *versions = Versions { are_returned: is_returned, are_kept };
            }
            Ok(())
        })
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        Box::pin(async move {
            let path = name.into();
            let bytes = contents.len();
            match step(bytes, self.store.put_opts(&path, contents.into(), PutMode::Create.into()))
                .await
            {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(failed(error)),
            }
        })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        let paths = stream::iter(names).map(|name| Ok(Path::from(name))).boxed();
        self.store.delete_stream(paths).map(found).try_for_each(|_| ready(Ok(()))).boxed()
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        let listed = match after {
            "" => self.store.list(Some(&dir.into())),
            _ => self.store.list_with_offset(Some(&dir.into()), &after.into()),
        };
        let next = async |mut listed: BoxStream<'static, Result<ObjectMeta, Error>>| {
            let meta = step(0, listed.try_next()).await.map_err(failed)?;
            Ok(meta.map(|meta| (meta.location.into(), listed)))
        };
        stream::try_unfold(listed, next).boxed()
    }

    fn dirs(&self) -> StoreFuture<'_, BTreeSet<String>> {
        Box::pin(async move {
            let listed = step(0, self.store.list_with_delimiter(None)).await.map_err(failed)?;
            Ok(listed.common_prefixes.into_iter().map(String::from).collect())
        })
    }

    fn retains_versions(&self) -> bool {
        self.versions().is_some_and(|it| it.are_kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_response_is_shortened() {
        let body = "404: <Error><Code>NoSuchBucket</Code><Message>No bucket</Message><Id>7</Id>";
        let error = Error::Generic { store: "S3", source: body.into() };
        assert_eq!(failed(error).0, "NoSuchBucket: No bucket");
    }
}
