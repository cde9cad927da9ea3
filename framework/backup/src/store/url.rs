//! The stores that a URL can name, through the `object_store` crate.

use std::sync::Arc;

use duractor_journal::Env;
use object_store::{ObjectStore, local::LocalFileSystem, path::Path, prefix::PrefixStore};
use url::Url;

use super::{Store, directory::Directory, objects::Objects, redundant::Redundant};
use crate::{
    error::BackupError,
    format::names::{DATA, ERASURES, FULL, MANIFESTS},
};

/// How a damaged upload is detected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Integrity {
    /// The server checks it.
    Server,
    /// The writer reads each object back, so neither side needs to compute a SHA-256 hash of it.
    ReadBack,
}

fn invalid(reason: impl ToString) -> BackupError {
    BackupError::InvalidUrl { reason: reason.to_string() }
}

/// Returns whether a text has a second URL or a parity. A single path may have commas and spaces.
fn is_list(text: &str) -> bool {
    let starts = ["file://", "s3://", "gs://", "az://", "parity="];
    text.split([',', ';', ' ']).skip(1).any(|part| starts.iter().any(|it| part.starts_with(it)))
}

/// Returns a URL's scheme and bucket, its endpoint, and its decoded path.
fn place_of(url: &str) -> Result<(String, Option<String>, Path), BackupError> {
    let url = Url::parse(url).map_err(invalid)?;
    let endpoint = url.query_pairs().find(|(name, _)| name == "endpoint");
    let endpoint = endpoint.map(|(_, value)| value.trim_end_matches('/').to_owned());
    let path = Path::from_url_path(url.path()).map_err(invalid)?;
    Ok((url[..url::Position::BeforePath].to_owned(), endpoint, path))
}

/// Returns whether a tier would use a backup's objects or the other way round: if two of their
/// locations are equal, or one is in a directory that the other lists.
pub(crate) fn overlap(tier: &str, backup: &str) -> bool {
    let places = |text: &str| {
        let parts =
            if is_list(text) { text.split(',').map(str::trim).collect() } else { vec![text] };
        Vec::from_iter(parts.into_iter().filter_map(|it| place_of(it).ok()))
    };
    let is_in = |inner: &Path, outer: &Path, is_listed: fn(&str) -> bool| {
        inner
            .prefix_match(outer)
            .is_some_and(|mut rest| rest.next().is_none_or(|it| is_listed(it.as_ref())))
    };
    let of_backup = |dir: &str| [MANIFESTS, DATA, FULL, ERASURES].contains(&dir);
    let of_tier = |dir: &str| ["members", "sites"].contains(&dir) || dir.parse::<u64>().is_ok();
    places(tier).iter().any(|tier| {
        places(backup).iter().any(|backup| {
            (&tier.0, &tier.1) == (&backup.0, &backup.1)
                && (is_in(&tier.2, &backup.2, of_backup) || is_in(&backup.2, &tier.2, of_tier))
        })
    })
}

/// Opens a list such as `URL, URL, URL, parity=1`. Returns `None` if the text is a single URL.
pub(crate) fn open_list(
    text: &str,
    integrity: Integrity,
    env: &Env,
) -> Result<Option<Redundant>, BackupError> {
    if !is_list(text) {
        return Ok(None);
    }
    let mut parts: Vec<_> = text.split(',').map(str::trim).collect();
    let parity = match parts.pop_if(|last| last.starts_with("parity=")) {
        Some(last) => {
            last["parity=".len()..].parse().map_err(|_| invalid("parity must be a number"))?
        }
        None => parts.len() - 1,
    };
    let mut stores = Vec::new();
    let mut places = Vec::new();
    for (part, number) in parts.into_iter().zip(1..) {
        if is_list(part) || part.starts_with("parity=") {
            return Err(invalid("separate the URLs with commas, and put parity=N last"));
        }
        let store = open(part, integrity, env).map_err(|error| match error {
            BackupError::InvalidUrl { reason } => invalid(format!("in URL {number}, {reason}")),
            other => other,
        })?;
        let place = place_of(part)?;
        if places.contains(&place) {
            return Err(invalid(format!("{part} is in the list twice")));
        }
        places.push(place);
        stores.push((part.to_owned(), store));
    }
    Redundant::new(stores, parity, env.clone()).map(Some)
}

/// Opens the store of a URL. Nothing is read or written yet.
#[cfg_attr(not(feature = "s3"), expect(unused_variables, reason = "only S3 has checksums"))]
pub(crate) fn open(
    text: &str,
    integrity: Integrity,
    env: &Env,
) -> Result<Arc<dyn Store>, BackupError> {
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
        "s3" => Box::new(s3(&url, integrity)?),
        #[cfg(feature = "gcs")]
        "gs" => {
            let builder = object_store::gcp::GoogleCloudStorageBuilder::from_env();
            let (key, value) = NO_TIMEOUT;
            let builder =
                builder.with_config(object_store::gcp::GoogleConfigKey::Client(key), value);
            Box::new(builder.with_url(text).with_retry(retries()).build().map_err(invalid)?)
        }
        #[cfg(feature = "azure")]
        "az" => {
            let builder = object_store::azure::MicrosoftAzureBuilder::from_env();
            let (key, value) = NO_TIMEOUT;
            let builder =
                builder.with_config(object_store::azure::AzureConfigKey::Client(key), value);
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
    let versions = (url.scheme() != "gs").then(Default::default);
    let objects = Objects { store: PrefixStore::new(store, prefix), versions };
    Ok(match url.to_file_path() {
        Ok(root) if url.scheme() == "file" => Arc::new(Directory::new(objects, root, env.clone())),
        _ => Arc::new(objects),
    })
}

/// Lifts the client's limit of 30 s for a whole transfer. [`Objects`] detects stalls instead.
#[cfg(any(feature = "s3", feature = "gcs", feature = "azure"))]
const NO_TIMEOUT: (object_store::ClientConfigKey, &str) =
    (object_store::ClientConfigKey::Timeout, "1day");

/// Retries for a few seconds. The archiver retries longer outages itself, and reports them.
#[cfg(any(feature = "s3", feature = "gcs", feature = "azure"))]
fn retries() -> object_store::RetryConfig {
    object_store::RetryConfig { max_retries: 5, ..Default::default() }
}

#[cfg(feature = "s3")]
fn s3(url: &Url, integrity: Integrity) -> Result<impl ObjectStore + use<>, BackupError> {
    use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};

    let bucket = url.host_str().ok_or_else(|| invalid("the URL has no bucket"))?;
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retries());
    let (key, value) = NO_TIMEOUT;
    builder = builder.with_config(Key::Client(key), value);
    // A bucket with Object Lock rejects uploads without a checksum.
    let mut adds_checksum = builder.get_config_value(&Key::Checksum).is_none();
    for (name, value) in url.query_pairs() {
        match (&*name, &*value) {
            // Of the two keys for an endpoint, this one has precedence.
            ("endpoint", _) => builder = builder.with_config(Key::S3Endpoint, &*value),
            ("region", _) => builder = builder.with_config(Key::Region, &*value),
            ("checksum", "off") => adds_checksum = false,
            _ => {
                let known = "use endpoint, region or checksum=off";
                return Err(invalid(format!("{name:?} is not an option; {known}")));
            }
        }
    }
    if integrity == Integrity::ReadBack {
        builder = builder.with_unsigned_payload(true);
    } else if adds_checksum {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let endpoint =
        [Key::S3Endpoint, Key::Endpoint].iter().find_map(|it| builder.get_config_value(it));
    let endpoint = endpoint.unwrap_or_default();
    if endpoint.starts_with("http://") {
        builder = builder.with_allow_http(true);
    } else if !endpoint.is_empty() && !endpoint.starts_with("https://") {
        return Err(invalid("the endpoint must begin with http:// or https://"));
    }
    builder.build().map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let error =
                open(url, Integrity::Server, &Env::production()).err().expect(url).to_string();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{url}: {error}");
        }
    }

    #[test]
    fn tier_and_backups_overlap_if_one_lists_the_other() {
        for (tier, backup, expected) in [
            ("file:///a/%78", "file:///a/x/", true),
            ("file:///b, file:///a/x/data", "file:///a/x", true),
            ("s3://a/x", "s3://b/x, s3://a/x/2027/orders, parity=1", true),
            ("s3://a/x/tier", "s3://a/x", false),
            ("s3://a/x", "s3://a/xy", false),
            ("s3://a/x", "s3://a/x?endpoint=http://other", false),
            ("", "", false),
        ] {
            assert_eq!(overlap(tier, backup), expected, "{tier} and {backup}");
        }
    }

    #[test]
    fn unusable_lists_are_explained() {
        let env = Env::production();
        let many = (0..17).map(|n| format!("file:///{n}")).collect::<Vec<_>>().join(",");
        for (list, cause) in [
            ("file:///a, file:///b, file:///a/", "twice"),
            ("file:///a, parity=1", "needs 2 to 16"),
            (&many, "needs 2 to 16"),
            ("file:///a,file:///b,parity=2", "from 1 to 1"),
            ("file:///a,file:///b,parity=0", "from 1 to 1"),
            ("file:///a,file:///b,parity=two", "a number"),
            ("file:///a,parity=1,file:///b", "last"),
            ("file:///a file:///b", "commas"),
            ("file:///a,file:///b,", "in URL 3"),
            ("file:///a,s3://id:hunter2@bucket", "in URL 2"),
        ] {
            let error = open_list(list, Integrity::Server, &env).err().expect(list).to_string();
            assert!(error.contains(cause) && !error.contains("hunter2"), "{list}: {error}");
        }
        assert!(open_list("file:///my backups,old", Integrity::Server, &env).unwrap().is_none());
    }
}
