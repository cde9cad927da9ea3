//! The last hour of a node's machine, and the judgment of what is unusual.

pub(crate) mod system;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use duractor::Node;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::system::System;
use crate::{
    api::{Machine, Measure, Reading},
    disk::DiskUse,
};

/// The time between two samples.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
/// The number of samples in an hour.
const KEPT: usize = 360;
/// The number of values from which a median is the node's usual value.
const MIN_USUAL: usize = 6;
/// The number of samples from which the disk's trend is extrapolated.
const MIN_TREND: usize = 60;

/// A machine's counters at one time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    at: Instant,
    system: System,
    /// The free and the total space of the log's file system.
    disk: Option<(u64, u64)>,
    /// The number and the total duration of the log's fsyncs.
    fsyncs: (u64, Duration),
}

impl Sample {
    pub(crate) async fn take(node: &Node, disk: &DiskUse) -> Self {
        let memory = duractor::__private::memory(node);
        let system = node.env().offload(move || System::read(memory)).await;
        let system = system.flatten().unwrap_or_default();
        let fsyncs = node.journal().stats().unwrap_or_default().fsyncs;
        let fsyncs = (fsyncs.count(), fsyncs.total());
        Self { at: Instant::now(), system, disk: disk.available.zip(disk.size), fsyncs }
    }

    /// Returns the measures, with the rates since an earlier sample.
    fn values(&self, before: &Self) -> BTreeMap<Measure, f64> {
        let (now, then) = (&self.system, &before.system);
        let seconds = self.at.duration_since(before.at).as_secs_f64();
        let added = |now: u64, then: u64| now.saturating_sub(then) as f64;
        let machine = now.busy_s.zip(then.busy_s).map(|(a, b)| (a - b) / seconds);
        let own = now.quota_s.zip(then.quota_s).map(|(a, b)| (a - b) / seconds);
        let cpu = machine.into_iter().chain(own).filter(|it| it.is_finite()).reduce(f64::max);
        let traffic = now.traffic.zip(then.traffic);
        let disk = self.disk.map(|(free, all)| 1.0 - free as f64 / all as f64);
        let syncing = self.fsyncs.1.saturating_sub(before.fsyncs.1).as_micros() as f64;
        let values = [
            (Measure::CpuPercent, cpu.map(|share| share.min(1.0) * 100.0)),
            (Measure::MemoryPercent, now.memory_share.map(|share| share * 100.0)),
            (Measure::ProcessBytes, now.resident_bytes.map(|it| it as f64)),
            (Measure::DiskPercent, disk.map(|share| share * 100.0)),
            (Measure::FsyncUs, Some(syncing / added(self.fsyncs.0, before.fsyncs.0))),
            (Measure::OpenFiles, now.open_files.map(|it| it as f64)),
            (Measure::ReceivedBytesPerS, traffic.map(|(a, b)| added(a.0, b.0) / seconds)),
            (Measure::SentBytesPerS, traffic.map(|(a, b)| added(a.1, b.1) / seconds)),
        ];
        // A division by zero means that there was nothing to measure.
        values
            .into_iter()
            .filter_map(|(key, it)| Some((key, it.filter(|it| it.is_finite())?)))
            .collect()
    }
}

/// The samples of the last hour, oldest first.
#[derive(Default)]
pub(crate) struct History(Mutex<VecDeque<Sample>>);

impl History {
    fn samples(&self) -> MutexGuard<'_, VecDeque<Sample>> {
        self.0.lock()
    }

    pub(crate) fn add(&self, sample: Sample) {
        let mut samples = self.samples();
        if samples.len() == KEPT {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Describes the machine as of a new sample, without what uses its disk space.
    pub(crate) fn describe(&self, now: &Sample) -> Machine {
        let mut samples = self.samples();
        let samples = &*samples.make_contiguous();
        let before = samples.iter().rfind(|it| now.at.duration_since(it.at) >= INTERVAL / 2);
        let past: Vec<_> = samples.windows(2).map(|pair| pair[1].values(&pair[0])).collect();
        let reading = |(measure, value)| {
            let past: Vec<_> = past.iter().filter_map(|it| it.get(&measure).copied()).collect();
            let usual = Some(past).filter(|past| past.len() >= MIN_USUAL).and_then(median);
            let above_usual = usual.filter(|usual| stands_out(measure, value, *usual));
            Reading { measure, value, above_peers: None, above_usual }
        };
        let values = now.values(before.or(samples.first()).unwrap_or(now));
        let free_bytes = now.disk.map(|(free, _)| free);
        let shrinking = shrinking_per_s(samples);
        let left_s = free_bytes.zip(shrinking.filter(|rate| *rate > 0.0));
        Machine {
            readings: values.into_iter().map(reading).collect(),
            free_bytes,
            shrinking_bytes_per_h: shrinking.map(|rate| (rate * 3_600.0) as i64),
            full_in_ms: left_s.map(|(free, rate)| (free as f64 / rate * 1_000.0) as u64),
            ..Machine::default()
        }
    }
}

/// Returns how fast the free space shrinks. The log takes and frees space in large steps, so this
/// compares the means of the two halves of the samples.
fn shrinking_per_s(samples: &[Sample]) -> Option<f64> {
    let start = samples.first()?.at;
    let point = |it: &Sample| Some((it.at.duration_since(start).as_secs_f64(), it.disk?.0 as f64));
    let points: Vec<_> = samples.iter().filter_map(point).collect();
    let half = (points.len() >= MIN_TREND).then_some(points.len() / 2)?;
    let sum = |points: &[(f64, f64)]| points.iter().fold((0.0, 0.0), |a, b| (a.0 + b.0, a.1 + b.1));
    let (older, newer) = (sum(&points[..half]), sum(&points[points.len() - half..]));
    Some((older.1 - newer.1) / (newer.0 - older.0))
}

/// Marks the readings that stand out from those of the other machines.
pub(crate) fn compare(machines: &mut [Machine]) {
    let all = machines.iter().flat_map(|it| it.readings.iter().map(move |own| (it.node, own)));
    let all: Vec<_> = all.map(|(node, it)| (node, it.measure, it.value)).collect();
    for Machine { node, readings, .. } in machines {
        for own in readings {
            let others = all.iter().filter(|it| it.0 != *node && it.1 == own.measure);
            let peers = median(others.map(|it| it.2).collect());
            own.above_peers = peers.filter(|peers| stands_out(own.measure, own.value, *peers));
        }
    }
}

/// Returns the lower median, so that of three nodes, two slow ones both stand out.
fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len().saturating_sub(1) / 2).copied()
}

/// Returns whether a value is high enough to matter, and well above the normal one.
fn stands_out(measure: Measure, value: f64, normal: f64) -> bool {
    let (least, factor) = match measure {
        Measure::CpuPercent | Measure::MemoryPercent | Measure::DiskPercent => (75.0, 1.5),
        Measure::ProcessBytes => (1e9, 2.0),
        Measure::FsyncUs => (10_000.0, 4.0),
        Measure::OpenFiles => (1_000.0, 2.0),
        Measure::ReceivedBytesPerS | Measure::SentBytesPerS => (50e6, 4.0),
    };
    value >= least && value >= normal * factor
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes a machine after `count` samples, whose last fsync took `last_ms` and the others
    /// 2 ms. Its disk loses 1 MB per sample, and another 50 MB in every tenth.
    fn after(count: u64, last_ms: u64) -> Machine {
        let start = Instant::now();
        let sample = |n: u64, ms| Sample {
            at: start + INTERVAL * n as u32,
            system: System::default(),
            disk: Some(((1_720 - n - if n % 10 == 9 { 50 } else { 0 }) * 1_000_000, 1 << 31)),
            fsyncs: (n, Duration::from_millis(ms)),
        };
        let history = History::default();
        (0..count).for_each(|n| history.add(sample(n, 2 * n)));
        assert!(history.samples().len() <= KEPT);
        history.describe(&sample(count, 2 * (count - 1) + last_ms))
    }

    fn fsync(machine: &Machine) -> &Reading {
        machine.readings.iter().find(|it| it.measure == Measure::FsyncUs).unwrap()
    }

    #[test]
    fn high_value_stands_out_from_the_last_hour_and_from_the_peers() {
        let mut machines = [after(100, 2), after(100, 9), after(100, 40), after(3, 40)];
        machines.iter_mut().zip(1..).for_each(|(it, node)| it.node = node);
        compare(&mut machines);
        let flags = machines.each_ref().map(|it| (fsync(it).above_usual, fsync(it).above_peers));
        let (usual, peers) = (Some(2_000.0), Some(9_000.0));
        assert_eq!(flags, [(None, None), (None, None), (usual, peers), (None, peers)]);
    }

    #[test]
    fn forecast_follows_the_trend_of_the_last_hour() {
        let Machine { free_bytes, shrinking_bytes_per_h, full_in_ms, .. } = after(720, 2);
        assert_eq!((free_bytes, shrinking_bytes_per_h), (Some(1_000_000_000), Some(360_000_000)));
        assert_eq!(full_in_ms, Some(10_000_000));
        assert_eq!(after(59, 2).full_in_ms, None);
    }
}
