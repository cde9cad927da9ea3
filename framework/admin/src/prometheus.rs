//! The Prometheus text format, and the process-wide recorder for the application's metrics.
//!
//! A node's own series are read when they are requested and never kept in the recorder, which could
//! neither remove them nor tell two standalone nodes apart.

use std::{fmt::Write as _, sync::OnceLock, time::Duration};

use duractor::monitoring::{Histogram as Durations, Series, TARGET, Value};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
    formatting::sanitize_label_value,
};

/// How often the recorder moves the values of the application's histograms into their buckets.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The installed recorder, or `None` if the application had installed its own.
static INSTALLED: OnceLock<Option<PrometheusHandle>> = OnceLock::new();

/// Installs the global recorder, unless the process has one.
pub(crate) fn install_recorder() {
    INSTALLED.get_or_init(|| {
        let bounds: Vec<_> = Durations::BOUNDS_US.iter().map(|us| *us as f64 / 1e6).collect();
        let seconds = Matcher::Suffix("_seconds".to_owned());
        let builder = PrometheusBuilder::new().set_buckets_for_metric(seconds, &bounds).ok()?;
        let recorder = builder.build_recorder();
        let handle = recorder.handle();
        metrics::set_global_recorder(ApplicationRecorder(recorder)).ok()?;
        keep_up(handle.clone());
        Some(handle)
    });
}

/// Bounds the recorder's memory even if it is never scraped.
#[allow(clippy::disallowed_methods, reason = "the recorder outlives every node and runtime")]
fn keep_up(handle: PrometheusHandle) {
    let upkeep = move || {
        loop {
            std::thread::sleep(UPKEEP_INTERVAL);
            handle.run_upkeep();
        }
    };
    if let Err(error) = std::thread::Builder::new().name("metrics-upkeep".into()).spawn(upkeep) {
        tracing::warn!(%error, "cannot start the thread that maintains the metrics recorder");
    }
}

/// A recorder that ignores what nodes publish.
struct ApplicationRecorder(PrometheusRecorder);

impl Recorder for ApplicationRecorder {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.0.describe_counter(name, unit, help);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.0.describe_gauge(name, unit, help);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.0.describe_histogram(name, unit, help);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        match metadata.target() {
            TARGET => Counter::noop(),
            _ => self.0.register_counter(key, metadata),
        }
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        match metadata.target() {
            TARGET => Gauge::noop(),
            _ => self.0.register_gauge(key, metadata),
        }
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.0.register_histogram(key, metadata)
    }
}

/// Renders series, in which those of one name are adjacent, followed by the application's metrics.
pub(crate) fn render(all: &[Series]) -> String {
    let mut out = String::new();
    let mut described = "";
    for series in all {
        let Series { name, help, labels, value, .. } = series;
        if std::mem::replace(&mut described, *name) != *name {
            let kind = match value {
                Value::Counter(_) => "counter",
                Value::Gauge(_) => "gauge",
                Value::Histogram(_) => "histogram",
            };
            // Writing to a string cannot fail.
            let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
        }
        let label = |(key, text): &(_, String)| format!("{key}=\"{}\"", sanitize_label_value(text));
        let labels: Vec<_> = labels.iter().map(label).collect();
        let mut line = |suffix: &str, labels: &[String], value: &dyn std::fmt::Display| {
            let _ = match labels {
                [] => writeln!(out, "{name}{suffix} {value}"),
                _ => writeln!(out, "{name}{suffix}{{{}}} {value}", labels.join(",")),
            };
        };
        match value {
            Value::Counter(count) => line("", &labels, count),
            Value::Gauge(number) => line("", &labels, number),
            Value::Histogram(histogram) => {
                for (bound, count) in histogram.cumulative() {
                    let le = if bound.is_finite() { bound.to_string() } else { "+Inf".to_owned() };
                    line("_bucket", &[&labels[..], &[format!("le=\"{le}\"")]].concat(), &count);
                }
                line("_sum", &labels, &histogram.total().as_secs_f64());
                line("_count", &labels, &histogram.count());
            }
        }
    }
    match INSTALLED.get() {
        Some(Some(recorder)) => out + &recorder.render(),
        _ => out + "# The application has its own recorder, so its metrics are not included.\n",
    }
}
