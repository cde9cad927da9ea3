//! Describing entities, groups of commands and machines, for the commands and the doctor alike.

use duractor::tenant::Tenant;
use duractor_admin::api::{EntityName, Machine, Measure, Reading, Subject};

use crate::text::{bytes, list, micros};

/// Each measure with its column, its name in a sentence, and its format.
type Column = (Measure, &'static str, &'static str, fn(u64) -> String);

pub(crate) const COLUMNS: [Column; 8] = [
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

pub(crate) fn entity_name(entity: &EntityName) -> String {
    full_name(entity.tenant.as_ref(), &entity.kind, &entity.key)
}

/// Formats an entity like its `EntityId`.
pub(crate) fn full_name(tenant: Option<&Tenant>, kind: &str, key: &str) -> String {
    match tenant.filter(|tenant| !tenant.is_default()) {
        Some(tenant) => format!("/{tenant}/{kind}/{key}"),
        None => format!("{kind}/{key}"),
    }
}

/// Returns the type and the name of a subject.
pub(crate) fn subject(subject: &Subject) -> (&'static str, String) {
    match subject {
        Subject::Entity(entity) => ("entity", entity_name(entity)),
        Subject::Command { kind, name } => ("command", format!("{name} of {kind}")),
        Subject::Kind(kind) => ("kind", kind.clone()),
        Subject::Tenant(tenant) => ("tenant", tenant.clone()),
        _ => ("", String::new()),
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
