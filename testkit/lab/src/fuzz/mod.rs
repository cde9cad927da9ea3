//! Fuzz targets for the decoders of external or on-disk bytes.
//!
//! Each target accepts arbitrary bytes. It must not panic, hang, or allocate much more than the
//! size of its input; in particular, it must not trust a length declared in the input. Any value
//! that decodes must survive an encoding round trip.
//!
//! `tests/fuzz.rs` calls the targets with the files in `fuzz/corpus` and with mutations of them.
//! `fuzz/all.sh` runs the same targets with libFuzzer.

mod application;
mod cli;
mod groups;
mod log;
mod target;

use duractor::fuzzing::{
    cluster_message, entity_image, framework_event, leader_message, link_certificate,
    link_handshake, link_records, routed_command, snapshot_message, stored_shape, transaction_step,
};
use duractor_journal::fuzzing::{group_message, log_payload};
use duractor_snapshot::fuzzing::snapshot_value;

use self::{
    application::{configuration, stored_event},
    log::{checkpoint, log_segment, sealed_file},
    target::{LOG, SERDE, SMALL},
};
pub use self::{
    groups::{Decoder, GROUPS},
    target::Target,
};

/// Returns all fuzz targets.
pub fn targets() -> impl Iterator<Item = Target> {
    TARGETS.into_iter().chain(GROUPS.iter().map(|(target, _)| *target))
}

/// The targets that cover one decoder each.
const TARGETS: [Target; 19] = [
    Target { name: "checkpoint", read: checkpoint, room_bytes: LOG },
    Target { name: "cluster_message", read: cluster_message, room_bytes: SMALL },
    Target { name: "configuration", read: configuration, room_bytes: SERDE },
    Target { name: "entity_image", read: entity_image, room_bytes: SERDE },
    Target { name: "framework_event", read: framework_event, room_bytes: SERDE },
    Target { name: "group_message", read: group_message, room_bytes: SMALL },
    Target { name: "leader_message", read: leader_message, room_bytes: SERDE },
    Target { name: "link_certificate", read: link_certificate, room_bytes: SMALL },
    Target { name: "link_handshake", read: link_handshake, room_bytes: SERDE },
    Target { name: "link_records", read: link_records, room_bytes: SERDE },
    Target { name: "log_payload", read: log_payload, room_bytes: SMALL },
    Target { name: "log_segment", read: log_segment, room_bytes: LOG },
    Target { name: "routed_command", read: routed_command, room_bytes: SERDE },
    Target { name: "sealed_file", read: sealed_file, room_bytes: LOG },
    Target { name: "snapshot_message", read: snapshot_message, room_bytes: SERDE },
    Target { name: "snapshot_value", read: snapshot_value, room_bytes: SMALL },
    Target { name: "stored_event", read: stored_event, room_bytes: SERDE },
    Target { name: "stored_shape", read: stored_shape, room_bytes: LOG },
    Target { name: "transaction_step", read: transaction_step, room_bytes: SERDE },
];
