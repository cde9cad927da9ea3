//! The stores that a URL can name, through the `object_store` crate.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::ready, stream, stream::BoxStream};
use object_store::{
    Error, ObjectStore, ObjectStoreExt, PutMode, local::LocalFileSystem, path::Path,
    prefix::PrefixStore,
};
use url::Url;

use super::{Store, StoreError, StoreFuture};
use crate::error::BackupError;

fn invalid(reason: impl ToString) -> BackupError {
    BackupError::InvalidUrl { reason: reason.to_string() }
}

/// Opens the store of a URL. Nothing is read or written yet.
pub(crate) fn open(text: &str) -> Result<Arc<dyn Store>, BackupError> {
    let forms = "expected a URL such as file:///var/backups/orders or s3://bucket/orders";
    let url = Url::parse(text).map_err(|error| invalid(format!("{error}; {forms}")))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(invalid("the URL contains credentials; put them in environment variables"));
    }
    let prefix = Path::from_url_path(url.path()).map_err(invalid)?;
    let store: Box<dyn ObjectStore> = match url.scheme() {
        "file" if url.has_host() || !text.contains("://") => {
            return Err(invalid("a file URL needs an absolute path after file://"));
        }
        "file" if url.query().is_some() || url.fragment().is_some() => {
            return Err(invalid("in a file URL, write ? as %3F and # as %23"));
        }
        "file" => Box::new(LocalFileSystem::new().with_fsync(true)),
        #[cfg(feature = "s3")]
        "s3" => Box::new(s3(&url)?),
        #[cfg(feature = "gcs")]
        "gs" => {
            let builder = object_store::gcp::GoogleCloudStorageBuilder::from_env();
            Box::new(builder.with_url(text).with_retry(retries()).build().map_err(invalid)?)
        }
        #[cfg(feature = "azure")]
        "az" => {
            let builder = object_store::azure::MicrosoftAzureBuilder::from_env();
            Box::new(builder.with_url(text).with_retry(retries()).build().map_err(invalid)?)
        }
        scheme => {
            let features = [("s3", "s3"), ("gs", "gcs"), ("az", "azure")];
            return Err(invalid(match features.iter().find(|(known, _)| *known == scheme) {
                Some((_, feature)) => {
                    format!("this program lacks duractor-backup's `{feature}` feature")
                }
                None => format!("unknown scheme {scheme:?}; {forms}"),
            }));
        }
    };
    Ok(Arc::new(Objects(PrefixStore::new(store, prefix))))
}

/// Retries for a few seconds. The archiver retries longer outages itself, and reports them.
#[cfg(any(feature = "s3", feature = "gcs", feature = "azure"))]
fn retries() -> object_store::RetryConfig {
    object_store::RetryConfig { max_retries: 5, ..Default::default() }
}

#[cfg(feature = "s3")]
fn s3(url: &Url) -> Result<impl ObjectStore + use<>, BackupError> {
    use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

    let bucket = url.host_str().ok_or_else(|| invalid("the URL has no bucket"))?;
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retries());
    for (name, value) in url.query_pairs() {
        builder = match &*name {
            "endpoint" => builder.with_config(Key::Endpoint, value),
            "region" => builder.with_config(Key::Region, value),
            _ => return Err(invalid(format!("{name:?} is not an option; use endpoint or region"))),
        };
    }
    let endpoint = builder.get_config_value(&Key::Endpoint).unwrap_or_default();
    if endpoint.starts_with("http://") {
        builder = builder.with_allow_http(true);
    } else if !endpoint.is_empty() && !endpoint.starts_with("https://") {
        return Err(invalid("the endpoint must begin with http:// or https://"));
    }
    builder.build().map_err(invalid)
}

struct Objects(PrefixStore<Box<dyn ObjectStore>>);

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

impl Store for Objects {
    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<Bytes>> {
        async move { self.0.get(&name.into()).await?.bytes().await }.map(found).boxed()
    }

    fn size<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<u64>> {
        async move { found(self.0.head(&name.into()).await.map(|meta| meta.size)) }.boxed()
    }

    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, ()> {
        async move { self.0.put(&name.into(), contents.into()).await.map(drop).map_err(failed) }
            .boxed()
    }

    fn create<'a>(&'a self, name: &'a str, contents: Bytes) -> StoreFuture<'a, bool> {
        Box::pin(async move {
            match self.0.put_opts(&name.into(), contents.into(), PutMode::Create.into()).await {
                Ok(_) => Ok(true),
                Err(Error::AlreadyExists { .. }) => Ok(false),
                Err(error) => Err(failed(error)),
            }
        })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        let paths = stream::iter(names).map(|name| Ok(Path::from(name))).boxed();
        self.0.delete_stream(paths).map(found).try_for_each(|_| ready(Ok(()))).boxed()
    }

    fn list(&self, dir: &str, after: &str) -> BoxStream<'static, Result<String, StoreError>> {
        let listed = match after {
            "" => self.0.list(Some(&dir.into())),
            _ => self.0.list_with_offset(Some(&dir.into()), &after.into()),
        };
        listed.map(|meta| meta.map(|meta| meta.location.into()).map_err(failed)).boxed()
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

    #[test]
    fn unusable_urls_are_explained() {
        for (url, cause) in [
            ("/var/backups", "expected a URL"),
            ("file://backups/orders", "absolute path"),
            ("file:backups", "absolute path"),
            ("file:///a#b", "%23"),
            ("ftp://host/path", "unknown scheme"),
            ("s3://id:hunter2@bucket", "credentials"),
            #[cfg(feature = "s3")]
            ("s3://bucket?secret_access_key=hunter2", "not an option"),
            #[cfg(feature = "s3")]
            ("s3://bucket?endpoint=localhost:9000", "http://"),
            #[cfg(not(feature = "s3"))]
            ("s3://bucket", "`s3` feature"),
        ] {
            let error = open(url).err().expect(url).to_string();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{url}: {error}");
        }
    }
}
