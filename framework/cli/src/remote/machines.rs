//! `machines`: each machine's load, and its disk space.

use duractor_admin::api::{Machine, Measure, Reading};

use super::Remote;
use crate::{
    client::Route,
    failure::Result,
    output::{Output, row},
    text::{bytes, duration, list, micros, optional},
};

/// Each measure with its column, its name in a sentence, and its format.
type Column = (Measure, &'static str, &'static str, fn(u64) -> String);

const COLUMNS: [Column; 8] = [
    (Measure::CpuPercent, "CPU", "CPU use", percent),
    (Measure::MemoryPercent, "MEMORY", "memory use", percent),
    (Measure::ProcessBytes, "PROCESS", "resident memory", bytes),
    (Measure::DiskPercent, "DISK", "disk use", percent),
    (Measure::FsyncUs, "FSYNC", "disk latency", micros),
    (Measure::OpenFiles, "OPEN FILES", "number of open files", |count| count.to_string()),
    (Measure::ReceivedBytesPerS, "RECEIVED", "incoming traffic", per_second),
    (Measure::SentBytesPerS, "SENT", "outgoing traffic", per_second),
];
/// The number of a data directory's entries that are named.
const LARGEST: usize = 4;

fn percent(value: u64) -> String {
    format!("{value}%")
}

fn per_second(value: u64) -> String {
    format!("{}/s", bytes(value))
}

impl Remote<'_> {
    pub(crate) async fn machines(&self) -> Result {
        self.show_nodes(Route::api("cluster/machines"), show_machines).await
    }
}

/// Describes each reading of a machine that stands out.
pub(crate) fn oddities(machine: &Machine) -> impl Iterator<Item = String> {
    machine.readings.iter().filter_map(
        |Reading { measure, value, above_peers, above_usual, .. }| {
            let (_, _, name, format) = COLUMNS.iter().find(|it| it.0 == *measure)?;
            let peers = above_peers.map(|it| format!("{} on the other nodes", format(it as u64)));
            let usual = above_usual.map(|it| format!("{} in its last hour", format(it as u64)));
            let normal = peers.into_iter().chain(usual).reduce(|a, b| format!("{a} and {b}"))?;
            Some(format!(
                "node {}'s {name} is {}, but {normal}",
                machine.node,
                format(*value as u64)
            ))
        },
    )
}

/// Lists what takes the most space on a machine's disk.
pub(crate) fn space(machine: &Machine) -> String {
    let own =
        machine.space.iter().take(LARGEST).map(|it| format!("{} {}", it.name, bytes(it.bytes)));
    list(own.chain(machine.other_bytes.map(|it| format!("other files {}", bytes(it)))))
}

fn show_machines(out: &Output, machines: &[Machine]) {
    let header = ["NODE"].into_iter().chain(COLUMNS.map(|it| it.1)).map(str::to_owned).collect();
    let rows = machines.iter().map(|machine| {
        let cells = COLUMNS.map(|(measure, _, _, format)| {
            let reading = machine.readings.iter().find(|it| it.measure == measure);
            optional(reading.map(|it| format(it.value as u64)))
        });
        [machine.node.to_string()].into_iter().chain(cells).collect()
    });
    out.columns([header].into_iter().chain(rows));
    out.line("");
    let rows = machines.iter().map(|it| {
        let forecast = match (it.full_in_ms, it.shrinking_bytes_per_h) {
            (Some(ms), Some(rate)) => {
                format!("{}, at {}/h", duration(ms), bytes(rate.unsigned_abs()))
            }
            (_, Some(_)) => "not growing".to_owned(),
            (_, None) => "known after 10 min".to_owned(),
        };
        row![it.node, optional(it.free_bytes.map(bytes)), forecast, space(it)]
    });
    out.table(["NODE", "FREE", "FULL IN", "USED BY"], rows, "No nodes.");
    for oddity in machines.iter().flat_map(oddities) {
        out.line(format!("unusual: {oddity}"));
    }
}
