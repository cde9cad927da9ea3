//! Copying series to the application's `metrics` recorder.

use std::collections::BTreeSet;

use metrics::{Key, Label, Level, Metadata, Recorder};

use super::series::{Series, Value};

/// The target in the metadata of the metrics that a node publishes to the `metrics` recorder.
pub const TARGET: &str = "duractor::monitoring";

const METADATA: Metadata<'static> = Metadata::new(TARGET, Level::INFO, Some(module_path!()));

/// Publishes the series, which are ordered by name, and returns the keys of the gauges.
///
/// A recorder cannot remove a series. The gauges of the `previous` call that no longer exist are
/// set to 0 instead, which is a healthy value for all that can disappear.
pub(super) fn publish(
    recorder: &dyn Recorder,
    all: Vec<Series>,
    previous: &BTreeSet<Key>,
) -> BTreeSet<Key> {
    let mut gauges = BTreeSet::new();
    let mut described = "";
    for Series { name, help, labels, value } in all {
        let labels: Vec<_> = labels.into_iter().map(|(key, text)| Label::new(key, text)).collect();
        let is_first = std::mem::replace(&mut described, name) != name;
        match value {
            Value::Counter(count) => {
                if is_first {
                    recorder.describe_counter(name.into(), None, help.into());
                }
                let key = Key::from_parts(name, labels);
                recorder.register_counter(&key, &METADATA).absolute(count);
            }
            Value::Gauge(number) => {
                if is_first {
                    recorder.describe_gauge(name.into(), None, help.into());
                }
                let key = Key::from_parts(name, labels);
                recorder.register_gauge(&key, &METADATA).set(number);
                gauges.insert(key);
            }
            // A recorder's histograms take one value at a time, which would cost as much as
            // recording each command there. Publish the series that Prometheus would store instead.
            Value::Histogram(histogram) => {
                let [buckets, count, sum] =
                    ["bucket", "count", "sum"].map(|part| format!("{name}_{part}"));
                recorder.describe_counter(buckets.clone().into(), None, help.into());
                recorder.describe_counter(count.clone().into(), None, help.into());
                recorder.describe_gauge(sum.clone().into(), None, help.into());
                let buckets = Key::from_parts(buckets, labels.clone());
                for (bound, count) in histogram.cumulative() {
                    let le = if bound.is_finite() { bound.to_string() } else { "+Inf".to_owned() };
                    let key = buckets.with_extra_labels(vec![Label::new("le", le)]);
                    recorder.register_counter(&key, &METADATA).absolute(count);
                }
                let count = Key::from_parts(count, labels.clone());
                let sum = Key::from_parts(sum, labels);
                recorder.register_counter(&count, &METADATA).absolute(histogram.count());
                recorder.register_gauge(&sum, &METADATA).set(histogram.total().as_secs_f64());
            }
        }
    }
    for key in previous.difference(&gauges) {
        recorder.register_gauge(key, &METADATA).set(0.0);
    }
    gauges
}

#[cfg(test)]
mod tests {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};

    use super::*;

    #[test]
    fn gauge_that_disappears_is_reset() {
        let recorder = DebuggingRecorder::new();
        let lag = vec![Series::new("lag", "The lag.", Value::Gauge(7.0))];
        let gauges = publish(&recorder, lag, &BTreeSet::new());
        assert_eq!(publish(&recorder, Vec::new(), &gauges), BTreeSet::new());
        let all = recorder.snapshotter().snapshot().into_vec();
        assert!(matches!(all[..], [(_, _, Some(_), DebugValue::Gauge(lag))] if lag.0 == 0.0));
    }
}
