//! Targets that each cover several related decoders. The first byte selects the decoder.
//!
//! The corpus depends on the order of the decoders, so add new ones at the end.

use duractor::fuzzing as framework;
use duractor_backup::fuzzing as backup;
use duractor_journal::fuzzing as journal;
use duractor_postgres::fuzzing as postgres;
use duractor_sinks::embedded::fuzzing as embedded;
use duractor_snapshot::fuzzing as snapshot;

use super::target::{SERDE, SMALL, Target};

/// A decoder of a group. Returns `false` if it can tell that the input was rejected.
pub type Decoder = fn(&[u8]) -> bool;

macro_rules! groups {
    ($($(#[$doc:meta])* $name:ident, $room_bytes:expr, $decoders:expr;)*) => {
        $($(#[$doc])*
        pub fn $name(data: &[u8]) {
            select(&$decoders, data);
        })*

        /// The targets that have several decoders, with those decoders.
        pub const GROUPS: &[(Target, &[Decoder])] = &[$((
            Target { name: stringify!($name), read: $name, room_bytes: $room_bytes },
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
    /// Fuzzes the cursors, tokens and stamps that are passed around as text.
    text_token, SMALL, [
        framework::event_cursor,
        framework::scan_cursor,
        framework::consistency_token,
        framework::trace_context,
        framework::stamp,
        embedded::page_cursor,
    ];
    /// Fuzzes the lines and payloads of an import, and the values of a store.
    user_value, SERDE, [
        framework::import_file,
        framework::json_payload,
        framework::nested_value,
        framework::store_event,
        framework::store_command,
    ];
    /// Fuzzes the contents of an embedded read model and of PostgreSQL, and database addresses.
    database_value, SERDE, [
        embedded::header,
        embedded::row,
        embedded::sum,
        embedded::row_id,
        embedded::key_order,
        postgres::row_decodes,
        |data| run(postgres::postgres_address, data),
    ];
    /// Fuzzes keys, and files that are compressed or encrypted.
    protected_file, 2 * SERDE, [
        journal::packed_file,
        journal::packed_block,
        journal::key_file,
        journal::key_envelope,
        snapshot::store_file,
        |data| run(duractor_admin::audit::fuzz_encrypted, data),
    ];
    /// Fuzzes the objects of a backup, and the local records of tiered history.
    backup_object, 2 * SERDE, [
        |data| run(backup::envelope, data),
        |data| run(backup::data, data),
        |data| run(backup::fragment, data),
        journal::tier_record,
        journal::tier_streams,
    ];
    /// Fuzzes the messages between sites.
    site_message, 2 * SERDE, [|data| run(duractor_backup::site::fuzz_wire, data)];
}
