//! The checks of a whole configuration, whose fields a program may have changed.

use super::{
    cluster::{DiscoverySection, TimingSection},
    error::{ConfigError, Problem},
    keys::{Allowed, KEYS},
    provenance::PROGRAM,
    sections::Config,
};

impl Config {
    /// Checks the ranges of numbers, and the constraints that involve several keys. Can also be
    /// called after changing fields directly.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] that lists the numbers outside their ranges or, if there are none,
    /// the constraints that are not met.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.check_ranges()?;
        let mut problems = Vec::new();
        let origin = |key: &str| self.origin(key).unwrap_or(PROGRAM);
        let other = |key: &str, value: u64| format!("{key} = {value} ({})", origin(key));
        let mut reject = |key: &str, value: String, what: String| {
            problems.push(Problem { value: Some(value), ..Problem::new(key, origin(key), what) });
        };
        let TimingSection { heartbeat_ms, election_min_ms: min, election_max_ms: max, .. } =
            self.timing;
        if min < 3 * heartbeat_ms {
            let least = 3 * heartbeat_ms;
            let what = format!(
                "must be at least three heartbeats, {least} or more milliseconds; {}",
                other("timing.heartbeat_ms", heartbeat_ms)
            );
            reject("timing.election_min_ms", min.to_string(), what);
        }
        if max <= min {
            let what = format!(
                "must be more than timing.election_min_ms, {} or more milliseconds; {}",
                min + 1,
                other("timing.election_min_ms", min)
            );
            reject("timing.election_max_ms", max.to_string(), what);
        }
        let DiscoverySection { retry_min_ms, retry_max_ms, .. } = self.discovery;
        if retry_max_ms < retry_min_ms {
            let what = format!(
                "must be at least discovery.retry_min_ms, {retry_min_ms} or more milliseconds; {}",
                other("discovery.retry_min_ms", retry_min_ms)
            );
            reject("discovery.retry_max_ms", retry_max_ms.to_string(), what);
        }
        if cfg!(not(feature = "dns")) && !self.discovery.dns.is_empty() {
            let what = "this program was built without duractor's `dns` feature".to_owned();
            reject("discovery.dns", self.discovery.dns.clone(), what);
        }
        if self.log.max_batch_bytes < self.log.max_payload_bytes {
            let what = format!(
                "must be at least log.max_payload_bytes, {} or more bytes; {}",
                self.log.max_payload_bytes,
                other("log.max_payload_bytes", self.log.max_payload_bytes as u64)
            );
            reject("log.max_batch_bytes", self.log.max_batch_bytes.to_string(), what);
        }
        if let [first, second, ..] = self.encryption.sources()[..] {
            let what =
                format!("only one source of keys may be set; {first} is ({})", origin(first));
            reject(second, "<set>".into(), what);
        }
        if (1..64 << 20).contains(&self.runtime.memory_bytes) {
            let what = "expected 0 or at least 64 MiB; add a unit, as in 512MiB";
            reject("runtime.memory_bytes", self.runtime.memory_bytes.to_string(), what.into());
        }
        if !self.tier.url.is_empty() {
            let least = self.log_config().segment_space();
            if self.tier.local_bytes < least {
                let what = format!(
                    "must hold the log's unsealed segments, {least} bytes; raise it, or lower \
                     log.segment_bytes"
                );
                reject("tier.local_bytes", self.tier.local_bytes.to_string(), what);
            }
            if !self.journal.url.is_empty() {
                let what = "events cannot move out of the database of journal.url";
                reject("tier.url", self.tier.url.clone(), what.into());
            } else if places(&self.tier.url).any(|it| places(&self.backup.url).any(|of| it == of)) {
                reject(
                    "tier.url",
                    self.tier.url.clone(),
                    "must not share a location with backup.url".into(),
                );
            }
        }
        if (1..2_000).contains(&self.witness.max_gap_ms) {
            let what = "a node needs at least 2000 milliseconds to read the witness again";
            reject("witness.max_gap_ms", self.witness.max_gap_ms.to_string(), what.into());
        }
        let witness_conflicts = [
            (!self.journal.url.is_empty(), "with journal.url, the database decides who continues"),
            (self.cluster.replication < 2, "a witness needs cluster.replication of 2 or more"),
            (
                self.bootstrap_expect > 2,
                "a witness serves two nodes, but cluster.bootstrap_expect is higher",
            ),
        ];
        for (_, what) in witness_conflicts.iter().filter(|it| it.0 && !self.witness.url.is_empty())
        {
            reject("witness.url", self.witness.url.clone(), (*what).into());
        }
        if let Some((key, value, what)) = self.site.conflict() {
            reject(key, value.into(), what.into());
        }
        let files =
            [("tls.ca", &self.tls.ca), ("tls.cert", &self.tls.cert), ("tls.key", &self.tls.key)];
        if let Some((given, _)) = files.iter().find(|(_, path)| !path.as_os_str().is_empty()) {
            let given = format!("{given} is set ({})", origin(given));
            for (missing, _) in files.iter().filter(|(_, path)| path.as_os_str().is_empty()) {
                let what = format!("tls.ca, tls.cert and tls.key must be set together; {given}");
                reject(missing, String::new(), what);
            }
            if self.net.insecure {
                let what = format!("must be false if certificates are configured; {given}");
                reject("net.insecure", "true".into(), what);
            }
        }
        if ["0.0.0.0:", "[::]:"].iter().any(|any| self.advertised().starts_with(any)) {
            let mut what = "other nodes cannot dial a wildcard address; set it to an address of \
                            this node, such as \"${HOSTNAME}:7400\""
                .to_owned();
            if self.net.advertise.is_empty() {
                what += &format!("; it defaults to net.listen ({})", origin("net.listen"));
            }
            reject("net.advertise", self.advertised().to_owned(), what);
        }
        if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
    }

    /// Checks the numbers. A loader has rejected those of other sources than the program.
    pub(crate) fn check_ranges(&self) -> Result<(), ConfigError> {
        let (values, mut problems) = (self.values()?, Vec::new());
        for key in KEYS {
            if let Allowed::Number(min, max) = key.allowed
                && let Some(number) = values[key.name].as_u64()
                && !(min..=max).contains(&number)
            {
                let problem = Problem::new(key.name, PROGRAM, format!("expected {}", key.range()));
                problems.push(Problem { value: Some(number.to_string()), ..problem });
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
    }
}

/// Returns the path and the endpoint of each URL in a list of locations.
fn places(list: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let urls = list.split(',').map(str::trim).filter(|it| it.contains("://"));
    let parts = urls.map(|url| url.split_once('?').unwrap_or((url, "")));
    parts.map(|(path, options)| {
        let endpoint = options.split('&').find_map(|it| it.strip_prefix("endpoint="));
        (path.trim_end_matches('/'), endpoint.map(|it| it.trim_end_matches('/')))
    })
}
