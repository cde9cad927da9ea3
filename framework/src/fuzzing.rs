//! What reads bytes that come from other nodes or from disk, for fuzzers: a function takes any bytes and
//! must not panic. Where they can be read, what was read is written and read again, and must be the same.
//!
//! `duractor_testkit::fuzz` has the table of all these functions, and what calls them.

use std::{fmt::Debug, time::Duration};

use crate::{
    Event,
    cluster::model::event::ClusterEvent,
    codec::command::{Command, decode_reply, encode_reply},
    entity::{
        settings::EntitySettings,
        state_machine::image,
        system_state::Reserved,
        txn::{Decide, DoTogether, Prepare},
        txn_coordinator::{Commit, Coordinator, Look, Resolve},
    },
    net::link::fuzzing,
};

/// What a peer says in the handshake of a link.
pub fn link_handshake(data: &[u8]) {
    fuzzing::handshake(data);
}

/// The certificate that a peer shows.
pub fn link_certificate(data: &[u8]) {
    fuzzing::certificate(data);
}

/// What a peer sends over the connections of a link that stands.
pub fn link_records(data: &[u8]) {
    fuzzing::records(data);
}

/// Commands on their way between nodes, and their answers.
pub fn routed_command(data: &[u8]) {
    crate::sharding::router::any_bytes(data);
}

/// What members of a cluster say to each other.
pub fn cluster_message(data: &[u8]) {
    crate::cluster::any_bytes(data);
}

/// Snapshots on their way between nodes.
pub fn snapshot_message(data: &[u8]) {
    crate::sharding::snapshot_replication::any_bytes(data);
}

/// Calls to the cluster's leader, and their answers.
pub fn leader_message(data: &[u8]) {
    crate::services::leader::any_bytes(data);
}

/// The steps of a transaction, and what answers them. The first byte says which.
pub fn transaction_step(data: &[u8]) {
    match data.split_first() {
        Some((0, payload)) => command::<DoTogether>(payload),
        Some((1, payload)) => command::<Prepare>(payload),
        Some((2, payload)) => command::<Decide>(payload),
        Some((3, payload)) => command::<Commit>(payload),
        Some((4, payload)) => command::<Resolve>(payload),
        Some((5, payload)) => command::<Look>(payload),
        _ => {}
    }
}

fn command<C: Command>(payload: &[u8]) {
    if let Ok(command) = C::decode(C::VERSION, payload) {
        let bytes = command.encode().expect("what was read can be written");
        let again = C::decode(C::VERSION, &bytes).and_then(|command| command.encode());
        assert_eq!(again, Ok(bytes));
    }
    if let Ok(reply) = decode_reply::<C>(payload) {
        let bytes = encode_reply::<C>(&reply).expect("what was read can be written");
        let again = decode_reply::<C>(&bytes).and_then(|reply| encode_reply::<C>(&reply));
        assert_eq!(again, Ok(bytes));
    }
}

/// The framework's own events: in an entity's stream, and of the cluster's state. The first byte says
/// which.
pub fn framework_event(data: &[u8]) {
    events::<Reserved>(data);
    events::<ClusterEvent>(data);
}

/// An event of a type: the first byte says which name, the second which version.
pub fn events<E: Event + Debug + PartialEq>(data: &[u8]) {
    let Some((&[name, version], payload)) = data.split_first_chunk() else { return };
    let schemas = E::schemas();
    let name = schemas[usize::from(name) % schemas.len()].name;
    for event in E::decode(name, u16::from(version), payload).unwrap_or_default() {
        let (schema, bytes) = (event.schema(), event.encode().expect("what was read is written"));
        assert_eq!(E::decode(schema.name, schema.version, &bytes), Ok(vec![event]));
    }
}

/// A snapshot of an entity, as the framework packs it.
pub fn entity_image(data: &[u8]) {
    // Requests that are too old are forgotten with each reading: here none is.
    let settings = EntitySettings::default().dedup_age(Duration::from_millis(u64::MAX));
    let read = |bytes: &[u8]| {
        let read = image::decode(&Coordinator, &settings, settings.state_version, bytes);
        read.and_then(|(state, window, meta)| image::encode(&state, &window, &meta))
    };
    if let Ok(bytes) = read(data) {
        assert_eq!(read(&bytes), Ok(bytes));
    }
}
