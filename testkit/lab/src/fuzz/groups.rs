//! Targets that each cover several related decoders. The first byte selects the decoder.
//!
//! The corpus depends on the order of the decoders, so add new ones at the end.

use duractor::{
    EntityId,
    cluster::Member,
    fuzzing::{self as framework, parses},
    monitoring::NodeEventId,
    watch::WatchCursor,
};
use duractor_admin::fuzzing as admin;
use duractor_backup::fuzzing as backup;
use duractor_brokers::fuzzing as brokers;
use duractor_gateway::fuzzing as gateway;
use duractor_journal::fuzzing as journal;
use duractor_postgres::fuzzing as postgres;
use duractor_sinks::embedded::fuzzing as embedded;
use duractor_snapshot::fuzzing as snapshot;

use super::{
    cli,
    target::{SERDE, SMALL, Target},
};

/// A decoder of a group. Returns `false` if it can tell that the input was rejected.
pub type Decoder = fn(&[u8]) -> bool;

macro_rules! groups {
    ($($name:ident, $room_bytes:expr, $decoders:expr;)*) => {
        /// The targets that have several decoders, with those decoders.
        pub const GROUPS: &[(Target, &[Decoder])] = &[$((
            Target {
                name: stringify!($name),
                read: |data| select(&$decoders, data),
                room_bytes: $room_bytes,
            },
            &$decoders,
        )),*];
    };
}

fn select(decoders: &[Decoder], data: &[u8]) {
    let Some((index, input)) = data.split_first() else { return };
    if let Some(decoder) = decoders.get(usize::from(*index)) {
        decoder(input);
    }
}

/// Runs a decoder that does not tell whether it accepts its input.
fn run(decoder: fn(&[u8]), data: &[u8]) -> bool {
    decoder(data);
    true
}

groups! {
    // The cursors, tokens and stamps that are passed around as text.
    text_token, SMALL, [
        framework::event_cursor,
        framework::scan_cursor,
        framework::consistency_token,
        framework::trace_context,
        framework::stamp,
        embedded::page_cursor,
        parses::<WatchCursor>,
        parses::<NodeEventId>,
        parses::<Member>,
        parses::<EntityId>,
    ];
    // The lines and payloads of an import, and the values of a store.
    user_value, SERDE, [
        framework::import_file,
        framework::json_payload,
        framework::nested_value,
        framework::store_event,
        framework::store_command,
    ];
    // The contents of an embedded read model and of PostgreSQL, and database addresses.
    database_value, SERDE, [
        embedded::header,
        embedded::row,
        embedded::sum,
        embedded::row_id,
        embedded::key_order,
        postgres::row_decodes,
        |data| run(postgres::postgres_address, data),
        postgres::encrypted_row,
    ];
    // Keys, and files that are compressed or encrypted.
    protected_file, 2 * SERDE, [
        journal::packed_file,
        journal::packed_block,
        journal::key_file,
        journal::key_envelope,
        snapshot::store_file,
        |data| run(duractor_admin::audit::fuzz_encrypted, data),
    ];
    // The objects of a backup, and the local records of tiered history.
    backup_object, 2 * SERDE, [
        |data| run(backup::envelope, data),
        |data| run(backup::data, data),
        |data| run(backup::fragment, data),
        journal::tier_record,
        journal::tier_streams,
        backup::manifest,
        backup::erasures,
    ];
    // The messages between sites.
    site_message, 2 * SERDE, [|data| run(duractor_backup::site::fuzz_wire, data)];
    // The requests to the gateway and the admin API, and the records of brokers.
    request, SERDE, [
        framework::json_command,
        gateway::body,
        gateway::idempotency_key,
        admin::change_body,
        admin::log_filter,
        brokers::nats_subject,
        brokers::nats_headers,
    ];
    // Settings that have a syntax of their own.
    setting, SERDE, [framework::schedule, backup::locations, admin::users_file];
    // The other files of a node, and the stored results of calls.
    stored_record, SERDE, [
        journal::origin_file,
        journal::file_name,
        framework::mirror_file,
        framework::witness_record,
        framework::call_result,
        snapshot::salvaged_page,
        admin::audit_chain,
    ];
    // The flags of the `duractor` command, the numbers in its SQL, and its stream of events.
    cli_text, SERDE, [cli::time, cli::duration, cli::address, cli::number, cli::events];
}
