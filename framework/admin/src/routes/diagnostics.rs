//! The route that measures each node's environment.

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use duractor::{
    cluster::Cluster,
    config::Config,
    link::Validity,
    monitoring::{Series, Value},
};
use futures_util::future::{join, join_all};
use rustix::process::{Resource, getrlimit};
use tokio::time::{Instant, timeout};

use crate::{
    api::{CertificateValidity, ClockOffset, DiskSpace, NodeDiagnostics, PeerLink},
    http::tls,
    logged,
    machine::system::open_files,
    routes::prelude::*,
};

/// How often each clock is read. The fastest reading is the most accurate.
const CLOCK_READINGS: usize = 3;
/// How long the file system has to report its free space.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(diagnostics));
    registry.query::<Measure>();
    registry.query::<ReadClock>();
}

/// Measures each node's clock, links, certificates, disk and open files.
#[utoipa::path(get, path = "/api/v1/cluster/diagnostics", tag = "cluster",
    responses((status = OK, description = "The measurements", body = PerNode<NodeDiagnostics>)))]
async fn diagnostics(State(context): State<Shared>) -> ApiResult<PerNode<NodeDiagnostics>> {
    let mut all = context.ask(None, Measure {}).await?;
    let clocks = join_all(all.nodes.iter().map(|it| compare_clock(&context, it.node))).await;
    all.nodes.iter_mut().zip(clocks).for_each(|(node, clock)| node.clock = clock);
    Ok(Json(all))
}

async fn compare_clock(context: &Shared, node: u32) -> Option<ClockOffset> {
    let mut readings = Vec::new();
    for _ in 0..CLOCK_READINGS {
        let sent_ms = context.env.clock.now().0;
        let sent = Instant::now();
        let reply = context.ask(Some(node), ReadClock {}).await;
        let Some(read_ms) = reply.ok().and_then(|mut it| it.nodes.pop()) else { break };
        readings.push(clock_offset(sent_ms, sent.elapsed(), read_ms));
    }
    readings.into_iter().min_by_key(|reading| reading.round_trip_ms)
}

/// Assumes that the other clock was read halfway through the round trip.
fn clock_offset(sent_ms: u64, round_trip: Duration, read_ms: u64) -> ClockOffset {
    let round_trip_ms = round_trip.as_millis() as u64;
    let ahead_ms = read_ms.wrapping_sub(sent_ms.wrapping_add(round_trip_ms / 2)).cast_signed();
    ClockOffset { ahead_ms, round_trip_ms }
}

#[derive(Clone, Serialize, Deserialize)]
struct ReadClock {}

impl Answer for ReadClock {
    const NAME: &'static str = "duractor.admin.clock";
    type Reply = u64;

    async fn answer(self, _: Shared, node: Node) -> u64 {
        node.env().clock.now().0
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Measure {}

impl Answer for Measure {
    const NAME: &'static str = "duractor.admin.diagnostics";
    type Reply = NodeDiagnostics;

    async fn answer(self, context: Shared, node: Node) -> NodeDiagnostics {
        let policy = context.policy();
        let env = node.env();
        let log = policy.config.log_config();
        let mut paths = vec![
            ("admin.tls_cert", policy.config.admin.tls_cert.clone()),
            ("site.tls_cert", policy.config.site.tls_cert.clone()),
        ];
        paths.retain(|(_, path)| !path.as_os_str().is_empty());
        let settings: Vec<_> = paths.iter().map(|(setting, _)| *setting).collect();
        let fsync = context.fsync.latency(env, log.dir.clone());
        let files = env.offload(move || {
            let read = paths.iter().filter_map(|(setting, path)| read_certificate(setting, path));
            (disk_space(&log.dir, log.segment_bytes), open_files(), read.collect::<Vec<_>>())
        });
        let (fsync, files) = join(fsync, timeout(DISK_TIMEOUT, files)).await;
        let late = (Err(io::ErrorKind::TimedOut.into()), None, Vec::new());
        let (disk, open_files, read) = files.ok().flatten().unwrap_or(late);
        let errors = [
            fsync.as_ref().err().map(|error| format!("cannot measure an fsync: {error}")),
            disk.as_ref().err().map(|error| format!("cannot read the free disk space: {error}")),
        ];
        let cluster = node.cluster();
        let has_log = policy.config.journal.url.is_empty();
        let mut errors: Vec<_> = errors.into_iter().flatten().filter(|_| has_log).collect();
        let unread =
            settings.iter().filter(|setting| read.iter().all(|it| it.setting != **setting));
        errors.extend(unread.map(|setting| format!("cannot read the certificate in {setting}")));
        let warnings = context.warnings.lock().clone();
        let metrics = node.metrics();
        let abandoned = metrics.iter().find_map(|it| match it {
            Series {
                name: "duractor_deliveries_abandoned_total",
                value: Value::Counter(count),
                ..
            } => Some(*count),
            _ => None,
        });
        // The check records when the node is first ready.
        let _ = super::probes::readiness(&context).await;
        NodeDiagnostics {
            ready_for_ms: context.first_ready.get().map(|at| at.elapsed().as_millis() as u64),
            node: context.me().node.0,
            at_ms: env.clock.now().0,
            clock: None,
            peers: cluster.map(peers).unwrap_or_default(),
            certificates: cluster.into_iter().flat_map(certificates).chain(read).collect(),
            disk: disk.ok().flatten(),
            fsync_us: fsync.ok().map(|latency| latency.as_micros() as u64),
            file_limit: getrlimit(Resource::Nofile).current,
            open_files,
            timings: cluster.map(|cluster| timings(cluster.config())).unwrap_or_default(),
            site_delay_ms: policy.config.site.delay_ms,
            errors,
            warnings: Vec::from_iter(warnings),
            logged: logged::recent(),
            failing_activities: metrics.iter().filter_map(failing_activity).collect(),
            abandoned_deliveries: abandoned.unwrap_or_default(),
        }
    }
}

fn failing_activity(series: &Series) -> Option<(String, u64)> {
    let ("duractor_activity_oldest_failing_seconds", Value::Gauge(age)) =
        (series.name, &series.value)
    else {
        return None;
    };
    let (_, activity) = series.labels.iter().find(|(label, _)| *label == "activity")?;
    (*age > 0.0).then(|| (activity.clone(), (age * 1_000.0) as u64))
}

fn peers(cluster: &Cluster) -> Vec<PeerLink> {
    let others = cluster.status().members.into_iter().filter(|it| it.node != cluster.me().node.0);
    others.map(|it| PeerLink { node: it.node, address: it.address, up: it.up }).collect()
}

fn timings(config: &Config) -> BTreeMap<String, u64> {
    let settings = config.settings().into_iter().filter(|it| it.key.starts_with("timing."));
    settings.filter_map(|it| Some((it.key.to_owned(), it.value.parse().ok()?))).collect()
}

fn disk_space(dir: &Path, segment_bytes: u64) -> io::Result<Option<DiskSpace>> {
    let disk = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let free_bytes = bytes(disk.f_bavail);
    let total_bytes = bytes(disk.f_blocks);
    // Some file systems do not track their usage.
    Ok((total_bytes > 0).then_some(DiskSpace { free_bytes, total_bytes, segment_bytes }))
}

fn certificates(cluster: &Cluster) -> Vec<CertificateValidity> {
    let Some(used) = cluster.certificates() else { return Vec::new() };
    let describe = |(setting, validity): (&str, Option<Validity>)| {
        let not_before_ms = validity?.not_before.0;
        let not_after_ms = validity?.not_after.0;
        Some(CertificateValidity { setting: setting.to_owned(), not_before_ms, not_after_ms })
    };
    [("tls.cert", Some(used.own)), ("tls.ca", used.ca)].into_iter().filter_map(describe).collect()
}

fn read_certificate(setting: &str, path: &Path) -> Option<CertificateValidity> {
    let chain = tls::certificates(path).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    let (from, until) = (certificate.validity().not_before, certificate.validity().not_after);
    let [not_before_ms, not_after_ms] =
        [from, until].map(|at| u64::try_from(at.timestamp()).unwrap_or(0).saturating_mul(1000));
    Some(CertificateValidity { setting: setting.to_owned(), not_before_ms, not_after_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_time_is_not_mistaken_for_skew() {
        let ahead = |read_ms| clock_offset(10_000, Duration::from_millis(800), read_ms).ahead_ms;
        assert_eq!([ahead(10_400), ahead(13_400), ahead(7_400)], [0, 3_000, -3_000]);
    }
}
