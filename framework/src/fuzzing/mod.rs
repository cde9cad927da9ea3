//! Fuzz targets for the code that decodes bytes from other nodes or from disk.
//!
//! Each function accepts arbitrary bytes and must not panic. If the bytes decode, the value must
//! survive a round trip unchanged.
//!
//! `duractor_lab::fuzz` lists these functions and contains their drivers.

mod text;
mod values;

use std::fmt::Debug;

use self::values::command;
pub use self::{
    text::{
        consistency_token, event_cursor, import_file, mirror_file, parses, scan_cursor, schedule,
        stamp, trace_context, witness_record,
    },
    values::{call_result, json_command, json_payload, nested_value, store_command, store_event},
};
use crate::{
    Event,
    cluster::model::event::ClusterEvent,
    codec::shape::compare::Renames,
    entity::{
        settings::EntitySettings,
        state_machine::image,
        system_state::Reserved,
        txn::{Decide, DoTogether, Prepare},
        txn_coordinator::{
            Commit, Coordinator, Inspect, Resolve,
            shared::{Close, Open},
        },
    },
    net::link::fuzzing,
    services::workflow::record::Record,
};

/// Fuzzes a peer's link handshake.
pub fn link_handshake(data: &[u8]) {
    fuzzing::handshake(data);
}

/// Fuzzes the certificate that a peer presents.
pub fn link_certificate(data: &[u8]) {
    fuzzing::certificate(data);
}

/// Fuzzes the records that a peer sends on an established link.
pub fn link_records(data: &[u8]) {
    fuzzing::records(data);
}

/// Fuzzes routed commands and their replies.
pub fn routed_command(data: &[u8]) {
    crate::sharding::router::any_bytes(data);
}

/// Fuzzes messages between cluster members.
pub fn cluster_message(data: &[u8]) {
    crate::cluster::any_bytes(data);
}

/// Fuzzes snapshot replication messages.
pub fn snapshot_message(data: &[u8]) {
    crate::sharding::snapshot_replication::any_bytes(data);
}

/// Fuzzes calls to the cluster leader and their responses.
pub fn leader_message(data: &[u8]) {
    crate::services::leader::any_bytes(data);
}

/// Fuzzes transaction steps and their replies. The first byte selects the step.
pub fn transaction_step(data: &[u8]) {
    match data.split_first() {
        Some((0, payload)) => command::<DoTogether>(payload),
        Some((1, payload)) => command::<Prepare>(payload),
        Some((2, payload)) => command::<Decide>(payload),
        Some((3, payload)) => command::<Commit>(payload),
        Some((4, payload)) => command::<Resolve>(payload),
        Some((5, payload)) => command::<Inspect>(payload),
        Some((6, payload)) => command::<Open>(payload),
        Some((7, payload)) => command::<Close>(payload),
        _ => false,
    };
}

/// Fuzzes the framework's own events in entity streams, the cluster state and workflows. The first
/// byte selects the event.
pub fn framework_event(data: &[u8]) {
    events::<Reserved>(data);
    events::<ClusterEvent>(data);
    events::<Record>(data);
}

/// Fuzzes the event type `E`. The first byte selects the name, and the second the version.
pub fn events<E: Event + Debug + PartialEq>(data: &[u8]) {
    let Some((&[name, version], payload)) = data.split_first_chunk() else { return };
    let schemas = E::schemas();
    let name = schemas[usize::from(name) % schemas.len()].name;
    for event in E::decode(name, u16::from(version), payload).unwrap_or_default() {
        let schema = event.schema();
        let bytes = event.encode().expect("a decoded value can be encoded");
        assert_eq!(E::decode(schema.name, schema.version, &bytes), Ok(vec![event]));
    }
}

/// Fuzzes the encoding of entity snapshots.
pub fn entity_image(data: &[u8]) {
    let settings = EntitySettings::default();
    let entity = crate::entity::erased::erase(Coordinator.into());
    let read = |bytes: &[u8]| {
        let read = image::decode(&*entity, &settings, settings.state_version, bytes);
        read.and_then(|(state, window, meta)| image::encode(None, &state.encode()?, &window, &meta))
    };
    if let Ok(bytes) = read(data) {
        assert_eq!(read(&bytes), Ok(bytes));
    }
}

/// Fuzzes recorded shapes and the conversion of values to and from JSON. A line of JSON precedes the value.
pub fn stored_shape(data: &[u8]) {
    let Some(end) = data.iter().position(|byte| *byte == b'\n') else { return };
    let Ok(shape) = serde_json::from_slice::<crate::Shape>(&data[..end]) else { return };
    drop((shape.to_string(), shape.to_json(&data[end + 1..])));
    drop(str::from_utf8(&data[end + 1..]).map(|json| shape.fields_from_json(json)));
    assert_eq!(shape.reads(&shape, Renames::Rejected), Ok(()));
}
