//! Tests of the checks that protect a data directory from an operator's mistakes.

mod environment;
mod old_copy;
mod snapshot_file;

use crate::common::*;

/// Returns a builder for a standalone node with small files, whose accounts delete their events.
fn standalone(dir: &Path) -> NodeBuilder {
    let config = Loader::new().set("log.segment_bytes", "65536").load().unwrap();
    let settings = EntitySettings::default().snapshot_every(2).keep_snapshots(1);
    let account = Account { settings: settings.delete_events(true) };
    Node::builder(dir).storage(&config).shards(2).register(account)
}
