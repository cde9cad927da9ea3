//! Dropping the data of a group that no longer includes this node.
//!
//! The local engine is stopped first, so that the replica acknowledges nothing more. Another
//! replica must then have applied an entry that is not before the end of the local log, with a
//! membership that excludes this node. The group therefore relies on nothing that is dropped.

use futures_util::future::{BoxFuture, join_all};

use super::{
    checkpoint::CHUNK_TIMEOUT,
    peers::Peers,
    repair::others,
    types::decode_membership,
    wire::{Call, Response},
};
use crate::log::{format::entry::LogId, group_log::GroupLog};

/// Returns the committed entry that proves that this node was removed from the group, if the other
/// nodes know of one.
pub(crate) async fn removed_at(log: &GroupLog, peers: &Peers) -> Option<LogId> {
    let last = log.state().last?;
    let me = peers.me();
    let mut asked = [others(log, peers), peers.linked()].concat();
    asked.sort_unstable();
    asked.dedup();
    let ask = |peer| async move {
        match peers.call(peer, log.shard(), &Call::Members, CHUNK_TIMEOUT).await {
            Ok(Response::Members { committed, members }) => Some((committed, members)),
            _ => None,
        }
    };
    let responses = join_all(asked.into_iter().map(ask)).await;
    let (committed, members) = responses.into_iter().flatten().max_by_key(|(at, _)| *at)?;
    let is_member = decode_membership(&members)?.get_node(&me.to_u64()).is_some();
    (!is_member && committed >= last).then_some(committed)
}

/// Runs `cleanup` and then drops the shard's data. The local engine must be stopped.
pub(crate) async fn run(
    log: &GroupLog,
    peers: &Peers,
    cleanup: BoxFuture<'static, Result<(), String>>,
) -> Result<(), String> {
    if log.diverged_from().is_some() {
        return Err("this replica may have the only copy of some writes".into());
    }
    let _applier = log.take_over().await;
    log.flushed().await.map_err(|error| error.to_string())?;
    let floor = removed_at(log, peers).await.ok_or("no replica confirms this node's removal")?;
    cleanup.await?;
    log.drop_data(floor).await.map_err(|error| error.to_string())?;
    peers.stop_serving(log.shard());
    Ok(())
}
